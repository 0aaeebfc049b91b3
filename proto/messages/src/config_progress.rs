//! What the nodes' statuses say about a version of the configuration. `musterctl` and the leader judge alike.

use std::collections::BTreeSet;

use muster_types::wire::{MACHINE, NOT_ASKED};

use crate::operator::disruption::{Kind, Reboot, RestartNode, RestartUnit};
use crate::operator::{ConfigProblem, NodeConfigStatus};

/// How far a node has come with the current version.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ConfigProgress {
    NotAsked,
    Unreachable,
    Behind,
    Problems,
    RestartPending,
    Applied,
}

impl ConfigProgress {
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::NotAsked => "not-asked",
            Self::Unreachable => "unreachable",
            Self::Behind => "behind",
            Self::Problems => "problems",
            Self::RestartPending => "restart-pending",
            Self::Applied => "applied",
        }
    }
}

impl NodeConfigStatus {
    /// The settings that the node could not make. It lists its outdated units among the problems too.
    pub fn failures(&self) -> impl Iterator<Item = &ConfigProblem> {
        self.problems.iter().filter(|one| !one.harmless && !self.outdated_units.contains(&one.path))
    }

    pub fn progress(&self, current: u64) -> ConfigProgress {
        if self.unreachable == NOT_ASKED {
            ConfigProgress::NotAsked
        } else if !self.unreachable.is_empty() {
            ConfigProgress::Unreachable
        } else if self.version != current {
            ConfigProgress::Behind
        } else if self.failures().next().is_some() {
            ConfigProgress::Problems
        } else if !self.pending.is_empty() {
            ConfigProgress::Behind
        } else if self.outdated_units.is_empty() {
            ConfigProgress::Applied
        } else {
            ConfigProgress::RestartPending
        }
    }
}

/// The next rollout that the configuration needs.
#[derive(Debug, Clone, PartialEq)]
pub struct NeededRestart {
    pub kind: Kind,
    pub nodes: Vec<String>,
    /// The nodes that need a further rollout, because this one only reboots.
    pub left: Vec<String>,
}

impl NeededRestart {
    /// Returns `None` if every unit runs with the current settings.
    pub fn of(nodes: &[NodeConfigStatus]) -> Option<Self> {
        let mut units: BTreeSet<_> = nodes.iter().flat_map(|node| &node.outdated_units).collect();
        let is_machine = |unit: &String| unit == MACHINE;
        let reboots = units.iter().copied().any(is_machine);
        let unit = units.pop_first()?.clone();
        let kind = if reboots {
            Kind::Reboot(Reboot::default())
        } else if units.is_empty() {
            Kind::RestartUnit(RestartUnit { unit })
        } else {
            Kind::RestartNode(RestartNode {})
        };
        let mut needed = Self { kind, nodes: Vec::new(), left: Vec::new() };
        for node in nodes.iter().filter(|node| !node.outdated_units.is_empty()) {
            let is_next = !reboots || node.outdated_units.iter().any(is_machine);
            if is_next { &mut needed.nodes } else { &mut needed.left }.push(node.node.clone());
        }
        Some(needed)
    }
}
