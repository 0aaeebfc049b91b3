//! The result of a rule: the findings that violate its condition.

/// One violation of a condition.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Finding {
    pub(crate) text: String,
    /// Name of the node that it is about.
    pub(crate) node: Option<String>,
    /// Arguments of `musterctl` that help more than those of the condition; empty for no command.
    pub(crate) next: Option<String>,
}

impl Finding {
    pub(crate) fn on(node: &str, text: String) -> Self {
        Self { text, node: Some(node.to_owned()), next: None }
    }

    pub(crate) fn with_next(self, next: &str) -> Self {
        Self { next: Some(next.to_owned()), ..self }
    }
}

impl From<String> for Finding {
    fn from(text: String) -> Self {
        Self { text, ..Self::default() }
    }
}

/// The result of one rule.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum RuleOutcome {
    /// The condition holds if there is no finding.
    Checked(Vec<Finding>),
    /// It does not hold, and that is a failure whatever its usual severity.
    Failed(Vec<Finding>),
    /// It does not hold, and need not hold yet.
    NotDue(Finding),
    /// It could not be checked, for this reason.
    Unknown(String),
    /// It does not apply to this cluster, or another condition reports why its input is missing.
    Omitted,
}

pub(crate) fn found(findings: impl IntoIterator<Item = impl Into<Finding>>) -> RuleOutcome {
    RuleOutcome::Checked(findings.into_iter().map(Into::into).collect())
}
