//! `config apply`, `confirm` and `rollback`: changes of the current version.

use std::path::{Path, PathBuf};

use clap::Args;
use muster_messages::operator::ConfirmConfigRequest;
use muster_messages::operator::member::State;
use muster_types::text::short_list;
use serde::Serialize;

use super::error::ApplyError;
use super::fetch::{Secrets, fetch};
use super::options::{ApplyOptions, Safety, version};
use super::review::review_and_apply;
use super::upload::send_all;
use crate::cli::candidates;
use crate::cli::config_files as files;
use crate::cli::failure::{CommandFailure, summary};
use crate::cli::secret_sources::{SecretSources, SecretsOption};
use crate::client::ApiClient;
use crate::output::{Printer, Render, print_notice};

/// Make a file, or a directory of files, the configuration of the cluster
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  \
    musterctl config apply -f cluster.yaml --dry-run   what would change, on which nodes\n  \
    musterctl config apply -f cluster.yaml --yes       also if that removes settings or objects\n  \
    musterctl config apply -f cluster.yaml --try 5m    returns to the version before unless confirmed\n  \
    musterctl config apply -f settings                 the files of a directory count as one document\n  \
    musterctl config apply -f settings --secrets-file secrets.yaml   has the values of `!secret KEY`")]
pub(crate) struct Apply {
    /// File, directory, or - for standard input. Replaces the whole configuration
    #[arg(short, long, value_name = "PATH")]
    file: PathBuf,
    #[command(flatten)]
    secrets: SecretsOption,
    #[command(flatten)]
    options: ApplyOptions,
}

/// Keep the configuration that is on trial
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  musterctl config confirm 4")]
pub(crate) struct Confirm {
    /// Version to keep [default: the current one]
    #[arg(value_name = "VERSION", value_parser = version, add = candidates::versions())]
    version: Option<u64>,
}

/// Make an earlier version the configuration again, as a new version
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  musterctl config rollback 3 --dry-run")]
pub(crate) struct Rollback {
    /// Version, as `config history` lists it
    #[arg(value_name = "VERSION", value_parser = version, add = candidates::versions())]
    version: u64,
    /// Show what would change, and change nothing
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    safety: Safety,
}

impl Apply {
    pub(super) async fn run(
        self,
        api: &mut ApiClient,
        out: &mut Printer<'_>,
    ) -> Result<(), CommandFailure> {
        apply_path(api, &self.file, &mut self.secrets.sources(), &self.options, out).await
    }
}

/// Makes a file, or a directory of files, the configuration.
pub(crate) async fn apply_path(
    api: &mut ApiClient,
    path: &Path,
    sources: &mut SecretSources,
    options: &ApplyOptions,
    out: &mut Printer<'_>,
) -> Result<(), CommandFailure> {
    let files = files::read_checked(path, sources)?;
    if files.is_empty() {
        return Err(files::ConfigInputError::NoFiles(path.to_owned()).into());
    }
    send_all(api, &files::uploads(path)?).await?;
    review_and_apply(api, files, options).await?.finish(api, options, out).await
}

impl Confirm {
    pub(super) async fn run(
        self,
        api: &mut ApiClient,
        out: &mut Printer<'_>,
    ) -> Result<(), CommandFailure> {
        let what = "confirm the configuration";
        let version = match self.version {
            Some(version) => version,
            None => match fetch(api, what, 0, Secrets::Redacted).await? {
                // Only a revert is made by the cluster itself.
                revert if revert.created_by == "cluster" => {
                    return Err(ApplyError::Reverted(revert.version).into());
                }
                current => current.version,
            },
        };
        let message = ConfirmConfigRequest { version };
        api.confirm_config(what, message).await?;
        warn_of_silent_nodes(api, version).await;
        Ok(out.show(&Confirmed { version })?)
    }
}

/// A node that is off has not tried the version, and one that the version has cut off gets it again.
async fn warn_of_silent_nodes(api: &mut ApiClient, version: u64) {
    let members = match api.list_members_for("find the nodes that are off").await {
        Ok(reply) => reply.members,
        Err(error) => return print_notice(&format!("warning: {}", summary(&error))),
    };
    let silent =
        members.into_iter().filter(|one| matches!(one.state(), State::Suspect | State::Down));
    let names: Vec<_> = silent.map(|member| member.name).collect();
    if !names.is_empty() {
        print_notice(&format!(
            "warning: no answer from {}; a node that returns gets version {version} without a trial",
            short_list(&names)
        ));
    }
}

impl Rollback {
    pub(super) async fn run(
        self,
        api: &mut ApiClient,
        out: &mut Printer<'_>,
    ) -> Result<(), CommandFailure> {
        let what = "read the versions of the configuration";
        let current = fetch(api, what, 0, Secrets::Redacted).await?.version;
        let earlier = fetch(api, what, self.version, Secrets::Shown).await?;
        let options = ApplyOptions {
            if_version: Some(current),
            dry_run: self.dry_run,
            message: format!("version {} again", self.version),
            safety: self.safety,
            ..ApplyOptions::default()
        };
        let applied = review_and_apply(api, files::from_messages(earlier.files), &options).await?;
        applied.finish(api, &options, out).await
    }
}

#[derive(Debug, Serialize)]
struct Confirmed {
    version: u64,
}

impl Render for Confirmed {
    fn prose(&self) -> String {
        format!("Version {} stays.", self.version)
    }
}
