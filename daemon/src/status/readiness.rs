//! Readiness: the one thing that a node waits for, if it is not ready. Pure: reads no clock and no
//! channel.

use std::time::Duration;

use muster_types::Role;
use muster_units::units::{UnitHealth, UnitName, UnitPhase, UnitStatus};

use super::{BuiltinKubernetesService, NodeLifecycleStage, NodeStatus, PublishedUnit};
use crate::raft::RaftGroup;

/// Advice for a node that runs on with a damaged log.
pub const DAMAGE_ADVICE: &str = "do not restart it; run `musterctl etcd snapshot FILE`, then repair \
    the other control-plane nodes or add two";

/// State of this node's Raft, as far as readiness depends on it.
#[derive(Debug, Clone)]
pub struct RaftReadiness {
    /// Time since Raft got stuck on its disk. `None` if it is not stuck.
    pub stuck_for: Option<Duration>,
    pub has_live_leader: bool,
    /// True if the state is founded and has its authorities.
    pub founded: bool,
    /// True if this node votes.
    pub votes: bool,
}

impl RaftReadiness {
    pub fn of(group: &RaftGroup) -> Self {
        let state = group.state();
        Self {
            stuck_for: group.stuck_for(),
            has_live_leader: group.has_live_leader(),
            founded: state.birth().is_some() && state.authorities().is_some(),
            votes: group.is_voter(),
        }
    }
}

/// Inputs of the readiness check.
#[derive(Debug, Clone)]
pub struct ReadinessInputs {
    /// Role of this node.
    pub role: Role,
    pub node: NodeStatus,
    /// True if this node has a node certificate.
    pub has_certificate: bool,
    /// `None` on a worker, and before Raft has started.
    pub raft: Option<RaftReadiness>,
    /// True if a disk has gone back, on this node or on another one, and that is not settled.
    pub is_history_open: bool,
}

/// Returns the one thing that this node waits for; `None` if it is ready. Reads well after "waits
/// for …". Names the first missing thing, not what follows from it.
pub fn waiting_for(inputs: &ReadinessInputs) -> Option<String> {
    let ReadinessInputs { role, node, has_certificate, raft, is_history_open } = inputs;
    if node.stage == NodeLifecycleStage::Removed {
        return Some(
            "nothing: it was removed from the cluster; to let this machine join as a new node, \
             stop musterd, move its state directory away and start it again \
             (Muster OS: `musterctl os wipe`, then `apply-config`)"
                .to_owned(),
        );
    }
    if node.cluster_shutdown.has_begun() {
        return Some("its next boot: the cluster was told to shut down".to_owned());
    }
    if node.log_damage.is_some() {
        return Some(format!("its replacement: its Raft log is damaged, so {DAMAGE_ADVICE}"));
    }
    if let Some(problem) = &node.port_problem {
        return Some(problem.clone());
    }
    if let NodeLifecycleStage::Forming { waiting_for: Some(condition) } = &node.stage {
        return Some(condition.clone());
    }
    if let Some(since) = raft.as_ref().and_then(|raft| raft.stuck_for) {
        return Some(format!(
            "its disk: Raft has been stuck for {} s, because the disk hangs or the machine is \
             overloaded",
            since.as_secs()
        ));
    }
    let connected = match role {
        Role::ControlPlane => raft.as_ref().is_some_and(|raft| raft.has_live_leader),
        Role::Worker => node.connected,
    };
    if *is_history_open && !connected {
        return Some(
            "one history after a restore or a recovery; see `musterctl health`".to_owned(),
        );
    }
    if let Some(problem) = node.clock_problem.as_ref().filter(|_| !connected) {
        return Some(problem.clone());
    }
    let (founded, votes) = raft.as_ref().map_or((true, true), |raft| (raft.founded, raft.votes));
    let checks = [
        (connected, connected_words(*role)),
        (founded, "the first leader to commit the founding and the authorities"),
        (*has_certificate, "its node certificate"),
        (votes, "a vote in Raft, after it has caught up with the log"),
    ];
    if let Some((_, words)) = checks.iter().find(|(holds, _)| !holds) {
        return Some((*words).to_owned());
    }
    let of_unit = node.units.iter().find_map(|(name, unit)| unit_reason(*name, unit));
    let first = node.kubernetes.waiting_for.first_key_value();
    let of_kubernetes = || first.map(|(_, condition)| condition.clone());
    let needs_units = first.is_some_and(|(part, _)| *part >= BuiltinKubernetesService::DnsZone);
    // Kubernetes starts after etcd. Once it runs, its units depend on its other parts.
    of_kubernetes()
        .filter(|_| node.kubernetes.specs.is_some() && !needs_units)
        .or(of_unit)
        .or_else(of_kubernetes)
        .or_else(|| node.audit_problem.clone())
}

fn connected_words(role: Role) -> &'static str {
    match role {
        Role::ControlPlane => {
            "a leader: a majority of the control-plane nodes must be up and reach each other"
        }
        Role::Worker => "a reply from a control-plane node",
    }
}

/// Returns the condition that a unit waits for; `None` if it serves.
pub fn unit_reason(name: UnitName, unit: &PublishedUnit) -> Option<String> {
    if let Some(blocked) = &unit.blocked {
        return Some(blocked.clone());
    }
    let UnitStatus { phase, health, last_error, problem, .. } = &unit.status;
    let last_error = last_error.as_ref().filter(|_| !unit.status.is_exit_planned);
    let because = |words: String| match problem.as_ref().or(last_error) {
        Some(reason) => Some(format!("{words}: {reason}")),
        None => Some(words),
    };
    match phase {
        UnitPhase::Running => match health {
            UnitHealth::Healthy => None,
            UnitHealth::Unknown => Some(format!("{name} to answer")),
            UnitHealth::Waiting(why) | UnitHealth::Silent(why) => Some(format!("{name}: {why}")),
        },
        UnitPhase::Stopped | UnitPhase::Starting => because(format!("{name} to start")),
        UnitPhase::BackingOff => because(format!("{name} to restart")),
        UnitPhase::Stopping => Some(format!("{name} to stop")),
        UnitPhase::Lost => because(format!("its lost {name} to be replaced")),
        UnitPhase::Refused => because(format!("{name}, which is not allowed to start")),
    }
}
