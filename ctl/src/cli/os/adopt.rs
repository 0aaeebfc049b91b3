//! `os adopt`, and `apply-config` for a machine in maintenance mode.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use clap::Args;
use muster_os::maintenance::messages::{MaintenanceAction, Transfer};
use muster_os::stored::hardware_name;

use super::error::OsError;
use super::image::read_node_file;
use super::machine::{MachineAccessOptions, MachineOutcome, MaintainedMachine, parse_address};
use super::worker_file::for_adoption;
use crate::cli::failure::CommandFailure;
use crate::cli::parse;
use crate::cli::release::OsRelease;
use crate::client::ApiClient;
use crate::client::search::allow_search;
use crate::output::Printer;

/// Give machines in maintenance mode their node.yaml; `apply-config --nodes ADDRESS --file FILE` does the same
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  \
    musterctl os adopt 10.0.0.11 10.0.0.12 --file prod/node.yaml\n  \
    musterctl os adopt fe80::1%eth0 --file prod/node.yaml --code    a machine with somebody else's image")]
pub(crate) struct Adopt {
    /// Addresses, as `musterctl discover` shows them
    #[arg(value_name = "ADDRESS", required = true, value_parser = parse_address)]
    pub(crate) addresses: Vec<SocketAddr>,
    /// The cluster's node.yaml
    #[arg(long, short, value_name = "FILE", value_parser = parse::path)]
    pub(crate) file: PathBuf,
    /// Let a member lose the settings, disks and interfaces that the file lacks
    #[arg(long)]
    pub(crate) yes: bool,
    /// Send the whole file, to found a cluster that is gone again
    #[arg(long)]
    pub(crate) founder: bool,
    #[command(flatten)]
    pub(crate) access: MachineAccessOptions,
}

impl Adopt {
    pub(crate) async fn run(
        self,
        api: &mut ApiClient,
        out: &mut Printer<'_>,
    ) -> Result<(), CommandFailure> {
        let context = &api.context().clone();
        let (text, document) = read_node_file(&self.file)?;
        for address in self.addresses {
            let machine = MaintainedMachine::new(address, self.access.clone(), context)?;
            let described = machine.introduce()?;
            let ids = described.hardware_ids();
            let document = document.clone().on_machine(&ids);
            let name = document.hostname().unwrap_or_else(|| hardware_name(&ids));
            // First: a session would time out while the cluster is asked.
            let (role, node_file) =
                for_adoption((&text, &document), &described, self.founder, api).await?;
            let config = document.for_member(Some(role)).effective(&name);
            let config = config.map_err(|error| OsError::Config(error.to_string()))?;
            let mut release = None;
            if let Some(location) = config
                .install
                .image
                .filter(|image| described.is_live && *image != described.version)
            {
                release = Some(
                    OsRelease::fetch(Path::new(&location), &described.architecture, context)
                        .await?,
                );
            }
            let session = machine.open_as(role)?;
            let action = MaintenanceAction::Apply {
                node_file,
                image_key: machine.key_for(&session, role),
                image: release.iter().flat_map(OsRelease::files).collect(),
                refuses_removals: !self.yes,
            };
            let upload =
                |to: &mut dyn Transfer| release.iter().try_for_each(|release| release.send(to));
            let outcome = machine.request_in(session, action, upload)?;
            allow_search(context)?;
            out.item(&MachineOutcome { address: address.ip(), outcome })?;
        }
        Ok(())
    }
}
