//! `config diff`: the differences between two versions, or between a version and files.

use std::path::PathBuf;

use clap::Args;
use muster_config::{as_patch, redact};
use serde::Serialize;

use super::fetch::{Secrets, fetch};
use super::{apply, files};
use crate::cli::candidates;
use crate::cli::failure::{CommandError, CommandFailure, ExitCode};
use crate::client::ApiClient;
use crate::output::{Printer, Render};

/// Show the differences between two versions, or to files; exit code 2 if there are any
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  \
    musterctl config diff 3             from version 3 to the current one\n  \
    musterctl config diff 3 5\n  \
    musterctl config diff -f settings   what `apply` of this directory would change")]
pub(crate) struct Diff {
    /// Older version [default: the current one with -f, otherwise the one before it]
    #[arg(value_name = "FROM", value_parser = apply::version, add = candidates::versions())]
    from: Option<u64>,
    /// Newer version [default: the current one]
    #[arg(value_name = "TO", value_parser = apply::version, conflicts_with = "file",
        add = candidates::versions())]
    to: Option<u64>,
    /// Compare with a file, a directory, or - for standard input
    #[arg(short, long, value_name = "PATH")]
    file: Option<PathBuf>,
    /// Compare comments and values that may be secrets too; only for admins, and audited
    #[arg(long)]
    show_secrets: bool,
    /// Show them as a patch for `config patch`
    #[arg(long)]
    as_patch: bool,
}

/// There are differences. They are the output, so the text only says so.
#[derive(Debug, thiserror::Error)]
#[error("the configurations differ")]
struct Differs;

impl CommandError for Differs {
    fn exit_code(&self) -> ExitCode {
        ExitCode::Usage
    }
}

#[derive(Debug, thiserror::Error)]
#[error("the result depends on values that may be secrets\ntry: --show-secrets")]
struct NeedsSecrets;

impl CommandError for NeedsSecrets {
    fn exit_code(&self) -> ExitCode {
        ExitCode::Failed
    }
}

impl Diff {
    pub(super) async fn run(
        self,
        api: &mut ApiClient,
        out: &mut Printer<'_>,
    ) -> Result<(), CommandFailure> {
        let what = "compare the configurations";
        let secrets = Secrets::of_option(self.show_secrets);

        let (from, to, after) = if let Some(path) = &self.file {
            let after = files::read_checked(path)?;
            let after = if self.show_secrets { after } else { redact(&after) };
            (self.from.unwrap_or(0), path.display().to_string(), after)
        } else {
            let newer = fetch(api, what, self.to.unwrap_or(0), secrets).await?;
            let from = self.from.unwrap_or(newer.version.saturating_sub(1).max(1));
            (from, format!("version {}", newer.version), files::from_messages(newer.files))
        };
        let older = fetch(api, what, from, secrets).await?;
        let (from, before) =
            (format!("version {}", older.version), files::from_messages(older.files));

        let diff =
            if self.as_patch { as_patch(&before, &after) } else { files::diff(&before, &after) };
        let is_equal = diff.is_empty();
        let has_secrets =
            !self.show_secrets && after.values().any(|text| text.contains("REDACTED"));
        // A pipeline takes exit code 0 for proof that the files are applied.
        if has_secrets && (self.as_patch || (is_equal && self.file.is_some())) {
            return Err(NeedsSecrets.into());
        }
        out.show_before_verdict(&DiffView { is_redacted: !self.show_secrets, from, to, diff })?;
        if is_equal { Ok(()) } else { Err(Differs.into()) }
    }
}

#[derive(Debug, Serialize)]
struct DiffView {
    #[serde(skip)]
    is_redacted: bool,
    from: String,
    to: String,
    /// Unified diff; empty for equal configurations.
    diff: String,
}

impl Render for DiffView {
    fn text(&self) -> String {
        self.diff.trim_end().to_owned()
    }

    fn prose(&self) -> String {
        let Self { is_redacted, from, to, diff } = self;
        let equal = diff.is_empty().then(|| format!("No difference between {from} and {to}."));
        let hidden =
            "Comments, and values that may be secrets, are not compared: `--show-secrets` does it.";
        let hidden = is_redacted.then(|| hidden.to_owned());
        equal.into_iter().chain(hidden).collect::<Vec<_>>().join("\n")
    }
}
