//! The cluster's conditions, as `health`, `status` and `rollout status` show them. Decides nothing.

use muster_messages::operator::Check;
use muster_types::text::sanitize_within;
use serde::Serialize;

use crate::output::non_empty;

/// Length of the findings in a line below a table. `health` and JSON have all of them.
const MAX_DETAIL: usize = 600;

/// Unknown conditions with one cause that get a row each. One silent node makes a third of all unknown.
const MAX_ALIKE: usize = 5;

/// One condition with the result of its check.
#[derive(Debug, Serialize)]
pub(super) struct ConditionView {
    pub(super) id: String,
    pub(super) name: String,
    result: ConditionResult,
    pub(super) passed: bool,
    /// The condition could not be checked.
    pub(super) unknown: bool,
    /// It has findings that fail it only with `--strict`.
    warning: bool,
    pub(super) detail: String,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    nodes: Vec<String>,
    /// The command to try.
    #[serde(skip_serializing_if = "Option::is_none")]
    next: Option<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
enum ConditionResult {
    Ok,
    Notice,
    Warning,
    Unknown,
    Failed,
}

impl ConditionResult {
    const fn word(self) -> &'static str {
        match self {
            Self::Ok => "ok",
            Self::Notice => "NOTICE",
            Self::Warning => "WARNING",
            Self::Unknown => "UNKNOWN",
            Self::Failed => "FAILED",
        }
    }
}

impl From<Check> for ConditionView {
    fn from(check: Check) -> Self {
        let Check { name, passed, detail, unknown, warning, next, id, notice, nodes } = check;
        let result = match (passed, unknown) {
            (_, true) => ConditionResult::Unknown,
            (true, _) if warning => ConditionResult::Warning,
            (true, _) if notice => ConditionResult::Notice,
            (true, _) => ConditionResult::Ok,
            (false, false) => ConditionResult::Failed,
        };
        let next = non_empty(next);
        Self { id, name, result, passed, unknown, warning, detail, nodes, next }
    }
}

impl ConditionView {
    fn has_finding(&self) -> bool {
        self.result != ConditionResult::Ok
    }

    /// Returns the cells for the table of `health`.
    pub(super) fn row(&self) -> [String; 3] {
        let detail = format!("{}{}", self.detail, hint(self.next.as_ref()));
        [self.name.clone(), self.result.word().to_owned(), detail]
    }

    /// Returns a line for a condition with findings. It does not propose the `running` command again.
    pub(super) fn line(&self, running: &str) -> Option<String> {
        if matches!(self.result, ConditionResult::Ok | ConditionResult::Unknown) {
            return None;
        }
        let next = hint(self.next.as_ref().filter(|next| !next.starts_with(running)));
        let detail = sanitize_within(&self.detail, MAX_DETAIL);
        Some(format!("{} {}: {detail}{next}", self.result.word(), self.id))
    }
}

/// Returns the rows of the conditions with findings. Many that are unknown for one reason share the first one's row.
pub(super) fn finding_rows(conditions: &[ConditionView]) -> Vec<[String; 3]> {
    let row = |condition: &ConditionView| {
        let is_alike = |other: &&ConditionView| other.unknown && other.detail == condition.detail;
        let alike: Vec<_> = conditions.iter().filter(is_alike).map(|one| one.id.as_str()).collect();
        if !condition.unknown || alike.len() <= MAX_ALIKE {
            return Some(condition.row());
        }
        let [name, result, _] = condition.row();
        let (detail, next) = (&condition.detail, hint(condition.next.as_ref()));
        let detail = format!("{detail}; so are {}{next}", alike[1..].join(", "));
        (alike[0] == condition.id).then_some([name, result, detail])
    };
    conditions.iter().filter(|condition| condition.has_finding()).filter_map(row).collect()
}

/// Returns a line for the conditions that could not be checked, which [`ConditionView::line`] leaves out.
pub(super) fn unknown_line(conditions: &[ConditionView]) -> Option<String> {
    let unknown: Vec<_> = conditions.iter().filter(|one| one.unknown).collect();
    let first = unknown.first()?;
    let why = first.detail.strip_prefix("unknown: ").unwrap_or(&first.detail);
    let line = format!("UNKNOWN {}: {}", first.id, sanitize_within(why, MAX_DETAIL));
    Some(match unknown.len() - 1 {
        0 => line,
        more => format!("{line}; `musterctl health` lists {more} more"),
    })
}

fn hint(next: Option<&String>) -> String {
    next.map_or_default(|next| format!("; try `{next}`"))
}
