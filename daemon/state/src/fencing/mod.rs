//! Fences, and the records by which a machine promises to reset itself. docs/design/23-fencing.md has the rules and the
//! argument for them. [`lease`] is the side of the machine, and [`witness`] that of its peers.

pub mod lease;
#[cfg(test)]
mod simulation;
#[cfg(test)]
pub(crate) mod tests;
pub mod witness;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use muster_messages::OperatorMethod;
use muster_release::Version;
use muster_types::{LogIndex, NodeId};
use serde::{Deserialize, Serialize};

use crate::command::FencingChange;
use crate::{ApplyContext, ClusterState, CommandOutcome, CommandRefusal, Member, RefusalKind};

/// With one witness, its failure would reset the machine.
pub const MIN_WITNESSES: usize = 2;

/// Witnesses of each role. So a machine outlasts the loss of all workers, and that of the control plane.
const WITNESSES_PER_ROLE: usize = 3;

/// Number of other workers from which a worker takes only workers. The control plane cannot answer a large cluster.
const MANY_WORKERS: usize = 12;

/// The first version that answers beats.
const FIRST_WITNESS: Version = Version::new(0, 3, 0);

/// Bytes of a boot id. The kernel's has 36.
const MAX_BOOT: usize = 64;

/// The witnesses of one boot of a member.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FencingRecord {
    /// Log index of the command that has made it.
    pub id: LogIndex,
    pub boot: String,
    pub witnesses: BTreeSet<NodeId>,
}

/// The cluster's knowledge that one boot of a member has ended.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fence {
    /// Log index of the command that has made it.
    pub id: LogIndex,
    pub boot: String,
    /// The machine has booted again, and holds its kubelet back.
    pub has_returned: bool,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Fencing {
    records: BTreeMap<NodeId, Arc<FencingRecord>>,
    fences: BTreeMap<NodeId, Fence>,
}

impl Fencing {
    pub(super) fn forget(&mut self, node: &NodeId) {
        self.records.remove(node);
        self.fences.remove(node);
    }

    /// After a recovery, a member may have gone on to a record that this state has never seen.
    pub(super) fn forget_records(&mut self) {
        self.records.clear();
    }
}

impl ClusterState {
    pub fn fencing_record(&self, node: &NodeId) -> Option<&FencingRecord> {
        self.fencing.records.get(node).map(Arc::as_ref)
    }

    pub fn fences(&self) -> &BTreeMap<NodeId, Fence> {
        &self.fencing.fences
    }

    /// Returns the witnesses that a member should have now; none if there are too few. They follow it in the order of the
    /// ids, so each member is a witness about equally often.
    pub fn choose_witnesses(&self, node: &Member) -> BTreeSet<NodeId> {
        let can_witness = |other: &&Member| {
            let version = other.version.parse::<Version>();
            other.id != node.id
                && !self.is_recorded_as_down(&other.id)
                && !self.fencing.fences.contains_key(&other.id)
                && version.is_some_and(|it| Version::new(it.major, it.minor, 0) >= FIRST_WITNESS)
        };
        let mut others: Vec<_> = self.members().filter(can_witness).collect();
        others.sort_unstable_by_key(|other| (other.id < node.id, other.id));
        let (control_plane, workers): (Vec<_>, Vec<_>) =
            others.into_iter().partition(|other| other.is_control_plane());
        let is_among_many = !node.is_control_plane() && workers.len() >= MANY_WORKERS;
        let of_control_plane = if is_among_many { 0 } else { WITNESSES_PER_ROLE };
        let control_plane = control_plane.iter().take(of_control_plane);
        let workers = workers.iter().take(2 * WITNESSES_PER_ROLE - of_control_plane);
        let chosen: BTreeSet<_> = control_plane.chain(workers).map(|other| other.id).collect();
        if chosen.len() < MIN_WITNESSES { BTreeSet::new() } else { chosen }
    }

    pub(super) fn change_fencing(
        &mut self,
        at: ApplyContext,
        change: &FencingChange,
    ) -> Result<CommandOutcome, CommandRefusal> {
        match change {
            FencingChange::Report { node, boot, holds_kubelet, witnesses } => {
                self.check_boot(node, boot)?;
                if let Some(fence) = self.fencing.fences.get_mut(node) {
                    fence.has_returned |= *holds_kubelet && fence.boot != *boot;
                } else if witnesses.is_empty() {
                    self.fencing.records.remove(node);
                } else {
                    let (boot, witnesses) = (boot.clone(), witnesses.clone());
                    let record = FencingRecord { id: at.index, boot, witnesses };
                    self.fencing.records.insert(*node, Arc::new(record));
                }
            }
            FencingChange::Fence { node, boot, record, by } => {
                self.authorize_actor(by, OperatorMethod::FenceNode)?;
                self.check_boot(node, boot)?;
                // An admin may replace the fence of another boot than the Node has.
                let standing = self.fencing.fences.get(node);
                if standing.is_some_and(|fence| record.is_some() || fence.boot == *boot) {
                    return Ok(CommandOutcome::Unchanged);
                }
                if record.is_some() && *record != self.fencing_record(node).map(|now| now.id) {
                    let message = "the node has reported since its witnesses have testified";
                    return Err(CommandRefusal::new(RefusalKind::Stale, message));
                }
                self.fencing.records.remove(node);
                let fence = Fence { id: at.index, boot: boot.clone(), has_returned: false };
                self.fencing.fences.insert(*node, fence);
            }
            FencingChange::Lift { node, fence } => {
                if self.fencing.fences.get(node).is_none_or(|now| now.id != *fence) {
                    return Ok(CommandOutcome::Unchanged);
                }
                self.fencing.fences.remove(node);
            }
        }
        Ok(CommandOutcome::Done)
    }

    fn check_boot(&self, node: &NodeId, boot: &str) -> Result<(), CommandRefusal> {
        if self.member(node).is_none() {
            let message = format!("node {} is no member", node.short());
            return Err(CommandRefusal::new(RefusalKind::NotAMember, message));
        }
        if boot.len() > MAX_BOOT {
            let message = format!("a boot id has at most {MAX_BOOT} bytes");
            return Err(CommandRefusal::new(RefusalKind::Invalid, message));
        }
        Ok(())
    }
}
