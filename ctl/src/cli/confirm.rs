//! Confirmation of a change that cannot be undone: `--yes`, or an answer on a terminal.

use std::io::{self, IsTerminal as _, Write as _};

use muster_types::text::sanitize_lines;

use super::failure::{CommandError, ExitCode};

/// Error of a change that was not confirmed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ConfirmError {
    #[error(
        "{reason}, so this needs a confirmation, and there is no terminal to ask on\n\
         nothing was changed\n\
         try: the same with --yes"
    )]
    NoTerminal { reason: String },
    #[error(
        "this removes something, so it needs a confirmation, and there is no terminal to ask on\n\
         {}\n\
         nothing was changed\n\
         try: to remove that, the same with --yes",
        list_removals(.0)
    )]
    Removals(Vec<String>),
    #[error("not confirmed; nothing was changed")]
    Declined,
    #[error(
        "the cluster has changed since the question: {loss}\n\
         nothing was done\n\
         try: the same again"
    )]
    Outdated { loss: String },
}

impl CommandError for ConfirmError {
    fn exit_code(&self) -> ExitCode {
        match self {
            Self::NoTerminal { .. } | Self::Removals(_) => ExitCode::Usage,
            Self::Declined | Self::Outdated { .. } => ExitCode::Failed,
        }
    }
}

/// Returns true if a question can be asked.
pub(crate) fn has_terminal() -> bool {
    io::stdin().is_terminal() && io::stderr().is_terminal()
}

/// Asks on the terminal, unless `yes`. `reason` completes "…, so this needs a confirmation".
pub(crate) fn confirm(yes: bool, reason: &str, question: &str) -> Result<(), ConfirmError> {
    if yes {
        return Ok(());
    }
    let (stdin, mut stderr) = (io::stdin(), io::stderr());
    if !has_terminal() {
        return Err(ConfirmError::NoTerminal { reason: reason.to_owned() });
    }
    write!(stderr, "{} [y/N] ", sanitize_lines(question)).ok();
    stderr.flush().ok();
    let mut answer = String::new();
    // An error, like the end of the input, is no confirmation.
    stdin.read_line(&mut answer).ok();
    if !answer.ends_with('\n') {
        writeln!(stderr).ok();
    }
    if is_yes(&answer) { Ok(()) } else { Err(ConfirmError::Declined) }
}

/// Asks on the terminal if there are any removals. `context` comes before them in the question.
pub(crate) fn confirm_removals(removals: &[String], context: &str) -> Result<(), ConfirmError> {
    if removals.is_empty() {
        return Ok(());
    }
    let question = format!("{context}\n{}\nRemove that?", list_removals(removals));
    confirm(false, "", question.trim_start()).map_err(|error| match error {
        ConfirmError::NoTerminal { .. } => ConfirmError::Removals(removals.to_vec()),
        other => other,
    })
}

pub(crate) fn list_removals(removals: &[String]) -> String {
    let lines = removals.iter().map(|line| format!("removes {}", sanitize_lines(line)));
    lines.collect::<Vec<_>>().join("\n")
}

fn is_yes(answer: &str) -> bool {
    ["y", "yes"].contains(&answer.trim().to_lowercase().as_str())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_yes_confirms() {
        for (answer, confirmed) in [
            ("y\n", true),
            ("Yes\n", true),
            ("\n", false),
            ("", false),
            ("no\n", false),
            ("yy", false),
        ] {
            assert_eq!(is_yes(answer), confirmed, "{answer:?}");
        }
    }
}
