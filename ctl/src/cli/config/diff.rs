//! `config diff`: the differences between two versions, or between a version and files.

use std::path::PathBuf;

use clap::Args;
use muster_config::{as_patch, keeps_object_file, redact, redact_changes};
use muster_types::ConfigFiles;
use serde::Serialize;

use super::fetch::{Secrets, fetch, fetch_compared};
use super::options;
use super::review::with_kept_file;
use crate::cli::candidates;
use crate::cli::config_files as files;
use crate::cli::failure::{CommandError, CommandFailure, ExitCode};
use crate::cli::secret_sources::SecretsOption;
use crate::client::{ApiClient, CallError};
use crate::output::{Printer, Render};

const WHAT: &str = "compare the configurations";

/// Show the differences between two versions, or to files; exit code 2 if there are any
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  \
    musterctl config diff 3             from version 3 to the current one\n  \
    musterctl config diff 3 5\n  \
    musterctl config diff -f settings   what `apply` of this directory would change")]
pub(crate) struct Diff {
    /// Older version [default: the current one with -f, otherwise the one before it]
    #[arg(value_name = "FROM", value_parser = options::version, add = candidates::versions())]
    from: Option<u64>,
    /// Newer version [default: the current one]
    #[arg(value_name = "TO", value_parser = options::version, conflicts_with = "file",
        add = candidates::versions())]
    to: Option<u64>,
    /// Compare with a file, a directory, or - for standard input
    #[arg(short, long, value_name = "PATH")]
    file: Option<PathBuf>,
    #[command(flatten)]
    secrets: SecretsOption,
    /// Show comments and values that may be secrets too; only for admins, and audited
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
#[error("the result depends on values that may be secrets\ntry: --show-secrets, as an admin")]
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
        let secrets = Secrets::of_option(self.show_secrets);
        let (from, to, mut after, own) = if let Some(path) = &self.file {
            let own = files::read_checked(path, &mut self.secrets.sources())?;
            let shown = if self.show_secrets { own.clone() } else { redact(&own) };
            let current = files::from_messages(fetch(api, WHAT, 0, secrets).await?.files);
            let after = with_kept_file(shown, &own, &current);
            (self.from.unwrap_or(0), path.display().to_string(), after, Newer::Files(own))
        } else {
            let newer = fetch(api, WHAT, self.to.unwrap_or(0), secrets).await?;
            let from = self.from.unwrap_or(newer.version.saturating_sub(1).max(1));
            let to = format!("version {}", newer.version);
            (from, to, files::from_messages(newer.files), Newer::Version(newer.version))
        };
        let older = fetch(api, WHAT, from, secrets).await?;
        let (from, before) = (older.version, files::from_messages(older.files));

        let has_secrets = |files: &ConfigFiles| {
            !self.show_secrets && files.values().any(|text| text.contains("REDACTED"))
        };
        if self.as_patch && has_secrets(&after) {
            return Err(NeedsSecrets.into());
        }
        let mut is_complete = true;
        if has_secrets(&before) && has_secrets(&after) {
            match own.compared(api, from).await? {
                Some(marked) => after = marked,
                None => is_complete = false,
            }
        }
        let diff =
            if self.as_patch { as_patch(&before, &after) } else { files::diff(&before, &after) };
        let is_equal = diff.is_empty();
        // A pipeline takes exit code 0 for proof that the files are applied.
        if is_equal && !is_complete {
            return Err(NeedsSecrets.into());
        }
        let (from, is_redacted) = (format!("version {from}"), !self.show_secrets);
        out.show_before_verdict(&DiffView { is_redacted, is_complete, from, to, diff })?;
        if is_equal { Ok(()) } else { Err(Differs.into()) }
    }
}

/// The newer side of a comparison.
enum Newer {
    Version(u64),
    Files(ConfigFiles),
}

impl Newer {
    /// Returns the redacted files, with a mark on each value that differs from version `older`. `None` if that needs
    /// the secrets and this operator may not read them: a comparison with files would let it guess them.
    async fn compared(
        self,
        api: &mut ApiClient,
        older: u64,
    ) -> Result<Option<ConfigFiles>, CallError> {
        let own = match self {
            Self::Files(own) => own,
            Self::Version(newer) => {
                let marked = fetch_compared(api, WHAT, newer, older).await?;
                return Ok(Some(files::from_messages(marked.files)));
            }
        };
        let before = match fetch(api, WHAT, older, Secrets::Shown).await {
            Err(error) if error.exit_code() == ExitCode::Refused => return Ok(None),
            before => files::from_messages(before?.files),
        };
        let after = if keeps_object_file(&own) {
            let current = files::from_messages(fetch(api, WHAT, 0, Secrets::Shown).await?.files);
            with_kept_file(own.clone(), &own, &current)
        } else {
            own
        };
        Ok(Some(redact_changes(&after, &before)))
    }
}

#[derive(Debug, Serialize)]
struct DiffView {
    #[serde(skip)]
    is_redacted: bool,
    /// The redacted values have been compared.
    #[serde(skip)]
    is_complete: bool,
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
        let Self { is_redacted, is_complete, from, to, diff } = self;
        let equal = diff.is_empty().then(|| format!("No difference between {from} and {to}."));
        let hidden = if *is_complete {
            "Comments are not compared, and values that may be secrets are not shown: `--show-secrets` does both."
        } else {
            "Comments, and values that may be secrets, are not compared: only an admin can do that."
        };
        let hidden = is_redacted.then(|| hidden.to_owned());
        equal.into_iter().chain(hidden).collect::<Vec<_>>().join("\n")
    }
}
