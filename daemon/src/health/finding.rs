//! The result of a rule: the findings that violate its condition.

use std::time::Duration;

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

/// The result of one rule. A rule cannot leave its condition out: the table says where a condition applies.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum RuleOutcome {
    /// The condition holds if there is no finding, and the rule has seen all that it reads.
    Checked(Vec<Finding>),
    /// It held at an earlier check, this long ago.
    Held(Duration),
    /// It does not hold, and that is a failure whatever its usual severity.
    Failed(Vec<Finding>),
    /// It does not hold, and need not hold yet.
    NotDue(Finding),
    /// It could not be checked, for this reason.
    Unknown(String),
    /// It could not be checked for a reason that a sound cluster may have, so it fails only with `--strict`.
    BeyondLimit(Finding),
}

impl RuleOutcome {
    /// Returns true if the rule has found nothing against its condition.
    pub(crate) const fn holds(&self) -> bool {
        match self {
            Self::Checked(findings) => findings.is_empty(),
            Self::Held(_) => true,
            Self::Failed(_) | Self::NotDue(_) | Self::Unknown(_) | Self::BeyondLimit(_) => false,
        }
    }

    /// Makes the outcome unknown if it holds although a part was `unseen`. Findings count in any case.
    pub(crate) fn unless(self, unseen: Option<String>) -> Self {
        unseen.filter(|_| self.holds()).map_or(self, Self::Unknown)
    }
}

pub(crate) fn found(findings: impl IntoIterator<Item = impl Into<Finding>>) -> RuleOutcome {
    RuleOutcome::Checked(findings.into_iter().map(Into::into).collect())
}
