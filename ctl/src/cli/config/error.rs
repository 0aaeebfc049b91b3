//! The errors of making a new version.

use crate::cli::confirm::ConfirmError;
use crate::cli::failure::{CommandError, ExitCode};
use crate::client::CallError;

/// Error of making a new version.
#[derive(Debug, thiserror::Error)]
pub(super) enum ApplyError {
    #[error(transparent)]
    Call(#[from] CallError),
    #[error("{refusal}\nfrom the current version (-) to yours (+):\n{}", diff.trim_end())]
    Conflict { refusal: CallError, diff: String },
    #[error(
        "version {0} is on trial, and a change of it would keep it for good\n\
         try: musterctl config confirm, or repeat this with --try"
    )]
    OnTrial(u64),
    #[error(
        "version {0} has these files already, but it is on trial and will be reverted\n\
         try: musterctl config confirm {0}"
    )]
    StillOnTrial(u64),
    #[error("the trial is over, and version {0} has reverted it\ntry: musterctl config history")]
    Reverted(u64),
    #[error("not every node could make these settings")]
    Problems,
    #[error(
        "version {0} is applied, but not all of it works; see the warnings above\n\
         try: correct these settings; `musterctl backup` tries a bucket again"
    )]
    NotWorking(u64),
    #[error(
        "the dry run has failed; nothing was changed\n{}\n\
         try: correct these settings; to apply them as they are, the same with --no-preview",
        .0.join("\n")
    )]
    FailedDryRun(Vec<String>),
    #[error(
        "the cluster has another manifest with the name {name}, which this upload would replace; nothing was changed\n\
         {}try: the same with --name OTHER to keep both, or with --name {name} to replace it",
        removals.iter().map(|line| ["it would remove ", line, "\n"].concat()).collect::<String>()
    )]
    NameTaken { name: String, removals: Vec<String> },
    #[error(transparent)]
    Confirm(#[from] ConfirmError),
    #[error(
        "{0} would change at once, so it cannot be staged; nothing was changed\n\
         try: --mode auto, or --mode try"
    )]
    NotStaged(String),
    #[error(
        "--mode reboot needs --node; nothing was changed\ntry: without it, then musterctl reboot -n all"
    )]
    NoNodeToReboot,
}

impl CommandError for ApplyError {
    fn exit_code(&self) -> ExitCode {
        match self {
            Self::Call(error) => error.exit_code(),
            Self::Confirm(error) => error.exit_code(),
            Self::NoNodeToReboot => ExitCode::Usage,
            Self::Conflict { .. }
            | Self::NotStaged(_)
            | Self::OnTrial(_)
            | Self::StillOnTrial(_)
            | Self::Reverted(_)
            | Self::FailedDryRun(_)
            | Self::NameTaken { .. }
            | Self::NotWorking(_)
            | Self::Problems => ExitCode::Failed,
        }
    }
}
