//! `config`: the configuration that all nodes of the cluster agree on.

mod addon;
mod applied;
mod apply;
mod chart_changes;
mod diff;
mod edit;
mod error;
mod explain;
mod fetch;
mod first;
mod for_releases;
mod history;
mod import;
mod machine;
mod old_values;
mod options;
mod patch;
mod removals;
mod resume;
mod review;
mod rollout;
mod schema;
mod show;
mod status;
mod talos;
mod upload;
mod validate;

use clap::Subcommand;

use self::addon::Addon;
pub(crate) use self::apply::{Apply, apply_path};
use self::apply::{Confirm, Rollback};
use self::diff::Diff;
use self::edit::Edit;
pub(crate) use self::explain::Explain;
pub(crate) use self::fetch::snapshot_store;
pub(crate) use self::first::{give_first_settings, has_first_settings};
pub(crate) use self::for_releases::{has_version_with_message, patch_with_message, release_trust};
use self::history::History;
use self::import::Import;
pub(crate) use self::machine::{PatchMachine, apply_to_members};
pub(crate) use self::options::ApplyOptions;
use self::patch::Patch;
use self::rollout::Rollout;
use self::schema::Schema;
pub(crate) use self::show::Get;
use self::status::Status;
pub(crate) use self::status::unapplied;
pub(crate) use self::talos::layer::Layer;
use self::upload::Upload;
pub(crate) use self::upload::send_bytes as send_upload;
use self::validate::Validate;
use super::failure::CommandFailure;
use crate::client::ApiClient;
use crate::output::Printer;

/// Change the settings of all nodes: versions, differences, rollback
#[derive(Debug, Subcommand)]
pub(crate) enum ConfigCommand {
    Get(Get),
    Apply(Apply),
    Patch(Patch),
    Upload(Upload),
    Confirm(Confirm),
    Diff(Diff),
    Edit(Edit),
    History(History),
    Rollback(Rollback),
    Rollout(Rollout),
    Resume(resume::Resume),
    Import(Import),
    Status(Status),
    Validate(Validate),
    Explain(Explain),
    Addon(Addon),
    Schema(Schema),
}

impl ConfigCommand {
    /// Returns true if `--node` applies to this command.
    pub(super) fn takes_node(&self) -> bool {
        matches!(self, Self::Get(_) | Self::Edit(_) | Self::Rollout(_))
    }

    /// `api` connects to the cluster. Some commands need none.
    pub(crate) async fn run<E: Into<CommandFailure>>(
        self,
        api: impl FnOnce() -> Result<ApiClient, E>,
        endpoints: &[String],
        out: &mut Printer<'_>,
    ) -> Result<(), CommandFailure> {
        let api = || api().map_err(Into::into);
        match self {
            Self::Get(get) => get.run(&mut api()?, out).await,
            Self::Apply(apply) => apply.run(&mut api()?, out).await,
            Self::Patch(patch) => patch.run(&mut api()?, out).await,
            Self::Upload(upload) => upload.run(&mut api()?, out).await,
            Self::Confirm(confirm) => confirm.run(&mut api()?, out).await,
            Self::Diff(diff) => diff.run(&mut api()?, out).await,
            Self::Edit(edit) => edit.run(&mut api()?, out).await,
            Self::History(history) => history.run(&mut api()?, out).await,
            Self::Rollback(rollback) => rollback.run(&mut api()?, out).await,
            Self::Status(status) => status.run(&mut api()?, out).await,
            Self::Rollout(rollout) => rollout.run(&mut api()?, out).await,
            Self::Resume(resume) => resume.run(&mut api()?, out).await,
            Self::Import(import) => import.run(endpoints, out),
            Self::Validate(validate) => validate.run(out),
            Self::Explain(explain) => explain.run(out),
            Self::Addon(addon) => addon.run(out),
            Self::Schema(schema) => schema.run(out),
        }
    }
}
