//! `apply-config`: a machine document for some nodes, as in talosctl.

use std::path::PathBuf;

use clap::Args;

use super::config::{ApplyOptions, Layer, apply_path, apply_to_members};
use super::failure::{CommandError, CommandFailure, ExitCode};
use crate::client::{ApiClient, NodeArgument};
use crate::output::Printer;

/// Make a machine document of Talos the patch of the nodes of --node; without --node, the same as `config apply`
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  \
    musterctl apply-config --node 10.0.0.21 --file worker.yaml --dry-run\n  \
    musterctl apply-config -n worker-1 -f worker.yaml -p @rack-a.yaml --mode try")]
pub(crate) struct ApplyConfig {
    /// File, or - for standard input. It replaces the earlier patch of each node
    #[arg(short, long, value_name = "PATH")]
    file: PathBuf,
    /// Patch of the file, or @FILE; may be repeated
    #[arg(short = 'p', long, value_name = "PATCH", allow_hyphen_values = true)]
    config_patch: Vec<String>,
    #[arg(from_global)]
    nodes: Vec<NodeArgument>,
    #[command(flatten)]
    options: ApplyOptions,
}

#[derive(Debug, thiserror::Error)]
#[error("--config-patch needs --node\ntry: musterctl patch machineconfig -p PATCH, for all nodes")]
struct PatchWithoutNode;

impl CommandError for PatchWithoutNode {
    fn exit_code(&self) -> ExitCode {
        ExitCode::Usage
    }
}

impl ApplyConfig {
    /// `api` connects to the cluster.
    pub(crate) async fn run<E: Into<CommandFailure>>(
        self,
        api: impl FnOnce() -> Result<ApiClient, E>,
        out: &mut Printer<'_>,
    ) -> Result<(), CommandFailure> {
        let Self { file, config_patch, nodes, options } = self;
        let api = || api().map_err(Into::into);
        if nodes.is_empty() {
            if !config_patch.is_empty() {
                return Err(PatchWithoutNode.into());
            }
            return apply_path(&mut api()?, &file, &options, out).await;
        }
        let mut layers = vec![Layer::read(&file)?.not_empty()?];
        layers.extend(Layer::of_arguments(&config_patch)?);
        apply_to_members(&mut api()?, &layers, options, out).await
    }
}
