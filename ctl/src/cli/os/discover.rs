//! `discover`, and the same search for a context that knows no node.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use clap::Args;
use muster_os::maintenance::discovery::{Announcement, local_links, search};
use muster_os::maintenance::messages::MachineDescription;
use muster_os::status::StateCode;
use muster_types::text::sanitize;
use serde::Serialize;

use super::error::OsError;
use super::machine::{TIMEOUT, describe, parse_address};
use crate::cli::failure::CommandFailure;
use crate::context::{ClusterContext, ContextError};
use crate::files::{self, FileError};
use crate::output::{Printer, Render, format_size, or_dash, table};

const SEARCH_TIME: Duration = Duration::from_secs(2);

/// Machines that are asked for their descriptions at a time.
const AT_A_TIME: usize = 32;

/// File in the directory of a context whose nodes run Muster OS. No other context sends a broadcast by itself.
const MARKER: &str = "muster-os";

/// List the machines with Muster OS on the local networks, and the disks and interfaces of those in maintenance mode
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  \
    musterctl discover\n  \
    musterctl discover 10.1.0.11 -o yaml    a machine behind a router, with every detail")]
pub(crate) struct Discover {
    /// Ask these addresses instead
    #[arg(value_name = "ADDRESS", value_parser = parse_address)]
    addresses: Vec<SocketAddr>,
}

pub(super) fn allow_search(context: &ClusterContext) -> Result<(), FileError> {
    files::replace(&context.directory.join(MARKER), b"")
}

/// Gives a context without endpoints the machines that name its cluster. The token proves later whether they are of it.
pub(crate) fn find_endpoints(
    context: &mut ClusterContext,
    timeout: Duration,
) -> Result<(), ContextError> {
    let description = &context.description;
    if !description.endpoints.is_empty()
        || !context.directory.join(MARKER).exists()
        || !description.learned.is_empty() && context.anchor()?.is_some()
    {
        return Ok(());
    }
    let end = Instant::now() + timeout;
    while let Ok(found) = search(&local_links(), SEARCH_TIME) {
        let own = found
            .into_iter()
            .filter(|(_, one)| one.cluster == context.description.cluster_name && one.port != 0);
        let own = own
            .filter(|(at, _)| at.is_ipv4())
            .map(|(at, one)| SocketAddr::new(at.ip(), one.port).to_string());
        let own: Vec<_> = own.collect();
        if !own.is_empty() || Instant::now() > end {
            return context.learn(own);
        }
    }
    Ok(())
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct FoundMachine {
    address: String,
    name: String,
    cluster: String,
    /// Only in maintenance mode.
    maintenance: Option<MachineDescription>,
}

#[derive(Debug, Serialize)]
struct FoundMachines {
    machines: Vec<FoundMachine>,
}

impl FoundMachine {
    fn ask(at: SocketAddr, announcement: &Announcement) -> Self {
        let address = match at {
            SocketAddr::V6(at) if at.scope_id() != 0 => format!("{}%{}", at.ip(), at.scope_id()),
            _ => at.ip().to_string(),
        };
        let maintenance =
            announcement.is_in_maintenance.then(|| describe(at, TIMEOUT).ok()).flatten();
        Self {
            address,
            name: announcement.name.clone(),
            cluster: announcement.cluster.clone(),
            maintenance,
        }
    }

    fn row(&self) -> [String; 6] {
        let Self { address, name, cluster, maintenance } = self;
        let known = maintenance.clone().unwrap_or_default();
        let disks = known.disks.iter().map(|disk| {
            format!("{} {} {} {}", disk.path, format_size(disk.bytes), disk.model, disk.serial)
                .split_whitespace()
                .collect::<Vec<_>>()
                .join(" ")
        });
        let links = known.interfaces.iter().map(|link| format!("{} {}", link.name, link.mac));
        let state = if maintenance.is_some() {
            known.state.clone()
        } else {
            "not in maintenance mode".to_owned()
        };
        let [disks, links] = [disks.collect::<Vec<_>>(), links.collect()].map(|all| all.join(", "));
        [address, name, cluster, &disks, &links, &state].map(|text| or_dash(sanitize(text)))
    }
}

impl Discover {
    pub(crate) fn run(self, out: &mut Printer<'_>) -> Result<(), CommandFailure> {
        let targets = if self.addresses.is_empty() { local_links() } else { self.addresses };
        let mut machines = Vec::new();
        for group in search(&targets, SEARCH_TIME).map_err(OsError::Search)?.chunks(AT_A_TIME) {
            std::thread::scope(|scope| {
                let asked: Vec<_> = group
                    .iter()
                    .map(|(at, one)| scope.spawn(|| FoundMachine::ask(*at, one)))
                    .collect();
                machines.extend(asked.into_iter().filter_map(|thread| thread.join().ok()));
            });
        }
        Ok(out.show(&FoundMachines { machines })?)
    }
}

impl Render for FoundMachines {
    fn text(&self) -> String {
        if self.machines.is_empty() {
            return String::new();
        }
        table(
            ["ADDRESS", "NAME", "CLUSTER", "DISKS", "INTERFACES", "STATE"],
            self.machines.iter().map(FoundMachine::row),
        )
    }

    fn prose(&self) -> String {
        if self.machines.is_empty() {
            return "No machine answers on UDP port 50001. Name one behind a router: musterctl discover ADDRESS".to_owned();
        }
        let is_new = |one: &MachineDescription| one.state_code != StateCode::Locked;
        let waits = self.machines.iter().any(|machine| {
            machine.maintenance.as_ref().is_some_and(is_new) && machine.cluster.is_empty()
        });
        if waits {
            "To adopt one: musterctl apply-config --nodes ADDRESS --file node.yaml".to_owned()
        } else {
            String::new()
        }
    }
}
