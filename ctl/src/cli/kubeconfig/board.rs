//! What each machine is doing while `kubeconfig` waits. The machines' sentences are only shown.

use std::time::Duration;

use muster_os::maintenance::discovery::local_links;
use muster_types::text::{counted, sanitize};
use tokio::task::spawn_blocking;

use crate::cli::os::FoundMachine;
use crate::output::ProgressDisplay;

/// Time limit for a machine to describe itself. The next round asks again.
const DESCRIBE_TIMEOUT: Duration = Duration::from_secs(5);

/// Lines of machines that fit on a small terminal.
const MAX_LINES: usize = 16;

/// The subject of the line about the whole cluster. No node has such a name.
const CLUSTER: &str = "(cluster)";

/// Returns the machines on the local networks.
pub(super) async fn find_machines() -> Vec<FoundMachine> {
    let find = || FoundMachine::all_at(&local_links(), DESCRIBE_TIMEOUT).unwrap_or_default();
    spawn_blocking(find).await.unwrap_or_default()
}

/// The latest answers of the broadcast and of the nodes.
#[derive(Debug, Default)]
pub(super) struct MachineStates {
    pub(super) cluster: String,
    /// What the whole waits for.
    pub(super) summary: String,
    pub(super) machines: Vec<FoundMachine>,
    /// Name and state of each node that has proved itself.
    pub(super) nodes: Vec<(String, String)>,
}

impl MachineStates {
    /// Returns a subject and a text for each machine.
    pub(super) fn lines(&self) -> Vec<(String, String)> {
        let is_foreign =
            |one: &&FoundMachine| !one.cluster.is_empty() && one.cluster != self.cluster;
        let (foreign, own): (Vec<_>, Vec<_>) = self.machines.iter().partition(is_foreign);
        let unseen = self.nodes.iter().filter(|(name, _)| own.iter().all(|one| one.name != *name));
        let mut lines: Vec<_> = unseen.cloned().collect();
        for machine in own.into_iter().chain(foreign) {
            let FoundMachine { address, name, cluster, has_node, maintenance } = machine;
            let node = self.nodes.iter().find(|(node, _)| node == name);
            let state = match (node, maintenance) {
                _ if is_foreign(&machine) => format!("belongs to the cluster {cluster}"),
                (Some((_, state)), _) => state.clone(),
                (None, Some(described)) => described.state.clone(),
                (None, None) if *has_node => "runs its node".to_owned(),
                (None, None) => "starts or reboots".to_owned(),
            };
            lines.push((format!("{address} {name}").trim_end().to_owned(), state));
        }
        if lines.len() > MAX_LINES {
            let more = counted(lines.split_off(MAX_LINES).len(), "further machine");
            lines.push(("…".to_owned(), format!("{more}; see `musterctl discover`")));
        }
        lines.iter().map(|(subject, text)| (sanitize(subject), sanitize(text))).collect()
    }

    pub(super) fn show(&self, progress: &mut ProgressDisplay) {
        let mut lines = self.lines();
        if !self.summary.is_empty() {
            lines.insert(0, (CLUSTER.to_owned(), self.summary.clone()));
        }
        progress.keep_only(&lines.iter().map(|(subject, _)| subject.as_str()).collect::<Vec<_>>());
        for (subject, text) in &lines {
            progress.update(subject, text);
        }
    }
}

#[cfg(test)]
mod tests {
    use muster_os::maintenance::messages::MachineDescription;

    use super::*;

    fn machine(address: &str, name: &str, cluster: &str, state: Option<&str>) -> FoundMachine {
        let described =
            |state: &str| MachineDescription { state: state.to_owned(), ..Default::default() };
        FoundMachine {
            address: address.to_owned(),
            name: name.to_owned(),
            cluster: cluster.to_owned(),
            has_node: false,
            maintenance: state.map(described),
        }
    }

    #[test]
    fn each_machine_has_one_safe_line_and_a_proven_state_comes_first() {
        let mut states = MachineStates {
            cluster: "prod".to_owned(),
            machines: vec![
                machine("1", "cp-1", "old", None),
                machine("2", "cp-1", "prod", Some("unproven")),
                machine("3", "", "", Some("installs\n\u{1b}[2J")),
                machine("4", "", "prod", None),
            ],
            nodes: [("cp-1", "ready"), ("far", "waits")].map(|(a, b)| (a.into(), b.into())).into(),
            ..MachineStates::default()
        };
        let lines: Vec<_> = states.lines().iter().map(|(a, b)| format!("{a}: {b}")).collect();
        assert_eq!(lines[..2], ["far: waits", "2 cp-1: ready"]);
        assert!(lines[2].starts_with("3: installs") && !lines[2].contains(['\n', '\u{1b}']));
        assert_eq!(lines[3..], ["4: starts or reboots", "1 cp-1: belongs to the cluster old"]);
        states.machines = (0..4096).map(|n| machine(&n.to_string(), "", "", None)).collect();
        assert_eq!(states.lines().len(), MAX_LINES + 1);
    }
}
