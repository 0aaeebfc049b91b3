//! `discover`: the machines on the local networks, and what they say about themselves.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use clap::Args;
use muster_os::maintenance::discovery::{Announcement, local_links, search};
use muster_os::maintenance::messages::MachineDescription;
use muster_os::status::StateCode;
use muster_types::text::sanitize;
use serde::Serialize;

use super::error::OsError;
use super::machine::{TIMEOUT, describe, parse_address};
use crate::cli::failure::CommandFailure;
use crate::client::search::SEARCH_TIME;
use crate::output::{Printer, Render, format_size, or_dash, table};

/// Machines that are asked for their descriptions at a time.
const AT_A_TIME: usize = 32;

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

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct FoundMachine {
    pub(crate) address: String,
    pub(crate) name: String,
    pub(crate) cluster: String,
    /// Its `musterd` has been started.
    #[serde(skip)]
    pub(crate) has_node: bool,
    /// Only in maintenance mode.
    pub(crate) maintenance: Option<MachineDescription>,
}

#[derive(Debug, Serialize)]
struct FoundMachines {
    machines: Vec<FoundMachine>,
}

impl FoundMachine {
    /// Asks at these addresses, and then each machine in maintenance mode for at most `timeout`. Blocks.
    pub(crate) fn all_at(targets: &[SocketAddr], timeout: Duration) -> io::Result<Vec<Self>> {
        let mut machines = Vec::new();
        for group in search(targets, SEARCH_TIME)?.chunks(AT_A_TIME) {
            std::thread::scope(|scope| {
                let ask = |(at, one): &(SocketAddr, Announcement)| Self::ask(*at, one, timeout);
                let asked: Vec<_> = group.iter().map(|one| scope.spawn(move || ask(one))).collect();
                machines.extend(asked.into_iter().filter_map(|thread| thread.join().ok()));
            });
        }
        Ok(machines)
    }

    fn ask(at: SocketAddr, announcement: &Announcement, timeout: Duration) -> Self {
        let address = match at {
            SocketAddr::V6(at) if at.scope_id() != 0 => format!("{}%{}", at.ip(), at.scope_id()),
            _ => at.ip().to_string(),
        };
        let maintenance =
            announcement.is_in_maintenance.then(|| describe(at, timeout).ok()).flatten();
        Self {
            address,
            name: announcement.name.clone(),
            cluster: announcement.cluster.clone(),
            has_node: announcement.port != 0,
            maintenance,
        }
    }

    fn row(&self) -> [String; 6] {
        let Self { address, name, cluster, maintenance, .. } = self;
        let known = maintenance.clone().unwrap_or_default();
        let disks = known.disks.iter().map(|disk| {
            format!("{} {} {} {}", disk.path, format_size(disk.bytes), disk.model, disk.serial)
                .split_whitespace()
                .collect::<Vec<_>>()
                .join(" ")
        });
        let links = known.interfaces.iter().map(|link| format!("{} {}", link.name, link.mac));
        let state = if maintenance.is_some() {
            super::machine::with_address(&known.state, address)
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
        let machines = FoundMachine::all_at(&targets, TIMEOUT).map_err(OsError::Search)?;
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
