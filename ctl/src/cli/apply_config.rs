//! `apply-config`: a machine document for some nodes, as in talosctl, or `node.yaml` for machines in maintenance mode.

use std::net::SocketAddr;
use std::path::PathBuf;

use clap::Args;
use muster_os::maintenance::PORT;

use super::config::{ApplyOptions, Layer, apply_path, apply_to_members};
use super::failure::{CommandError, CommandFailure, ExitCode};
use super::os::{Adopt, MachineAccessOptions, needs_adoption};
use super::secret_sources::SecretsOption;
use crate::client::{ApiClient, NodeArgument};
use crate::output::Printer;

/// Adopt the machines of --node in maintenance mode, or make a machine document of Talos the patch of these members; without --node, the same as `config apply`
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  \
    musterctl apply-config --node 10.0.0.11 --file prod/node.yaml    after: musterctl discover\n  \
    musterctl apply-config --node 10.0.0.21 --file worker.yaml --dry-run\n  \
    musterctl apply-config -n worker-1 -f worker.yaml -p @rack-a.yaml --mode try")]
pub(crate) struct ApplyConfig {
    /// File, or - for standard input. It replaces the earlier patch of each node
    #[arg(short, long, value_name = "PATH")]
    file: PathBuf,
    /// Patch of the file, or @FILE; may be repeated
    #[arg(short = 'p', long, value_name = "PATCH", allow_hyphen_values = true)]
    config_patch: Vec<String>,
    /// For a machine in maintenance mode: send it the whole node.yaml, to found a cluster that is gone again
    #[arg(long)]
    founder: bool,
    #[arg(from_global)]
    nodes: Vec<NodeArgument>,
    #[command(flatten)]
    secrets: SecretsOption,
    #[command(flatten)]
    options: ApplyOptions,
    #[command(flatten)]
    access: MachineAccessOptions,
}

#[derive(Debug, thiserror::Error)]
enum ApplyConfigError {
    #[error(
        "--config-patch needs --node\ntry: musterctl patch machineconfig -p PATCH, for all nodes"
    )]
    PatchWithoutNode,
    #[error(
        "a machine in maintenance mode is named by its address, and takes a whole node.yaml without a dry run, a trial or a patch\n\
         try: musterctl apply-config --node ADDRESS --file node.yaml; it checks the file before it writes anything"
    )]
    NoAdoption,
}

impl CommandError for ApplyConfigError {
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
        let Self { file, config_patch, founder, nodes, secrets, options, access } = self;
        let api = || api().map_err(Into::into);
        let addresses = nodes.iter().filter_map(|node| match node {
            NodeArgument::Address(address) => Some(SocketAddr::new(*address, PORT)),
            _ => None,
        });
        let addresses: Vec<_> = addresses.collect();
        if founder
            || access.code
            || access.insecure
            || access.recovery_key.is_some()
            || addresses.first().is_some_and(|at| needs_adoption(*at))
        {
            if addresses.len() != nodes.len().max(1)
                || options.is_tentative()
                || !config_patch.is_empty()
            {
                return Err(ApplyConfigError::NoAdoption.into());
            }
            return Adopt { addresses, file, yes: options.is_confirmed(), founder, access }
                .run(&mut api()?, out)
                .await;
        }
        let mut sources = secrets.sources();
        if nodes.is_empty() {
            if !config_patch.is_empty() {
                return Err(ApplyConfigError::PatchWithoutNode.into());
            }
            return apply_path(&mut api()?, &file, &mut sources, &options, out).await;
        }
        let mut layers = vec![Layer::read(&file, &mut sources)?.not_empty()?];
        layers.extend(Layer::of_arguments(&config_patch, &mut sources)?);
        apply_to_members(&mut api()?, &layers, options, out).await
    }
}
