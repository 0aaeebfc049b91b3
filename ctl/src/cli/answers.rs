//! Answers of several nodes: all of them in one output, then the nodes that failed. Makes no calls.

use super::failure::{CommandError, CommandFailure, ExitCode};
use crate::client::{CallError, NodeAnswers};
use crate::output::{Printer, Render};
use muster_types::error::chain;
use muster_types::text::counted;

/// Failure of some or all of the nodes that a command applies to.
#[derive(Debug, thiserror::Error)]
#[error("{} of {} failed\n{}", failures.len(), counted(total, "node"), describe(failures))]
struct NodesFailed {
    total: usize,
    failures: Vec<(String, CallError)>,
}

/// Returns the failure of a command that applied to `total` nodes. `None` if none of them failed. The
/// failure of an only node is its own.
pub(crate) fn failure_of(
    mut failures: Vec<(String, CallError)>,
    total: usize,
) -> Option<CommandFailure> {
    if total == 1 {
        return failures.pop().map(|(_, error)| error.into());
    }
    (!failures.is_empty()).then(|| NodesFailed { total, failures }.into())
}

/// Lists the failures, a line for each node. Their lines with advice would be repeated.
fn describe(failures: &[(String, CallError)]) -> String {
    let line = |(node, error): &(String, CallError)| {
        let text = chain(error);
        let is_unconfirmed = matches!(error, CallError::Unconfirmed(_));
        let doubt = if is_unconfirmed { " (it may have been done)" } else { "" };
        format!("{node}: {}{doubt}", text.lines().next().unwrap_or_default())
    };
    failures.iter().map(line).collect::<Vec<_>>().join("\n")
}

impl CommandError for NodesFailed {
    /// The code of all failures if they have the same one.
    fn exit_code(&self) -> ExitCode {
        let mut codes = self.failures.iter().map(|(_, error)| error.exit_code());
        let first = codes.next().unwrap_or(ExitCode::Failed);
        if codes.all(|code| code == first) { first } else { ExitCode::Failed }
    }
}

/// Shows the answers, and returns the failures as one error.
pub(crate) fn show_answers<T, V: Render>(
    answered: NodeAnswers<T>,
    out: &mut Printer<'_>,
    view: impl FnOnce(Vec<(String, T)>) -> V,
) -> Result<(), CommandFailure> {
    let NodeAnswers { answers, failures } = answered;
    let total = answers.len() + failures.len();
    let shown = if answers.is_empty() { Ok(()) } else { out.show(&view(answers)) };
    verdict(shown, failure_of(failures, total), out)
}

/// Returns the failure of nodes, even if the output was not written. A command that repeats ends with its reader.
pub(crate) fn verdict(
    shown: std::io::Result<()>,
    failure: Option<CommandFailure>,
    out: &Printer<'_>,
) -> Result<(), CommandFailure> {
    match failure {
        Some(failure) if shown.is_ok() || !out.is_repeating() => Err(failure),
        _ => Ok(shown?),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_failed_node_is_named_and_the_exit_code_is_theirs() {
        let silent = |node: &str| {
            let message = format!("{node} did not answer");
            (node.to_owned(), CallError::SilentNode { what: "ask it", message })
        };
        let failed = failure_of(vec![silent("cp-1"), silent("cp-2")], 3).unwrap();
        let text = "2 of 3 nodes failed\ncp-1: cannot ask it: cp-1 did not answer\n\
                    cp-2: cannot ask it: cp-2 did not answer";
        assert_eq!(failed.to_string(), text);
        assert_eq!(failed.exit_code(), ExitCode::Unreachable);
        let mixed = failure_of(vec![silent("cp-1"), ("x".to_owned(), CallError::NoToken)], 3);
        assert_eq!(mixed.unwrap().exit_code(), ExitCode::Failed);
        let only = failure_of(vec![silent("cp-1")], 1).unwrap();
        assert_eq!(only.to_string(), silent("cp-1").1.to_string());
        assert!(failure_of(Vec::new(), 3).is_none());
    }
}
