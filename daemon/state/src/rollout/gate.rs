//! The gate before each disruption: the reasons why a node must not be disrupted now.

use std::collections::BTreeMap;
use std::time::Duration;

use muster_messages::AuditAction;
use muster_types::{NodeId, UnixMillis};

use super::{Disruption, Rollout, SlotClaim};
use crate::etcd::EtcdMemberPhase;
use crate::{ClusterState, QuorumEvidence};

/// Time after an operator's rollout, or an abort, in which no node restarts its kubelet.
pub(super) const OPERATOR_PRIORITY: Duration = Duration::from_mins(10);

/// Answers of the nodes, collected just now.
#[derive(Debug, Clone)]
pub struct RolloutObservation {
    pub evidence: QuorumEvidence,
    /// The nodes that answered, of those that were asked: the control plane, and the nodes of the rollout
    /// that matter now.
    pub nodes: BTreeMap<NodeId, NodeHealth>,
    /// etcd's alarms apart from NOSPACE, or the reason why they are unknown.
    pub alarms: Vec<String>,
    /// etcd has the alarm NOSPACE.
    pub is_etcd_full: bool,
    /// The nodes that wait for the slot, and could not use it now.
    pub unprepared: BTreeMap<NodeId, DisruptionBlocker>,
    /// The nodes on which the release of a plan has failed before, with the reason.
    pub denied: BTreeMap<NodeId, String>,
}

/// The reason why a node could not carry out its order.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum DisruptionBlocker {
    /// It is preparing, such as by a download.
    NotYet,
    Refused(String),
}

impl RolloutObservation {
    /// Describes the first node that cannot carry out its order.
    pub fn refusal(&self, state: &ClusterState) -> Option<String> {
        self.unprepared.iter().find_map(|(node, why)| match why {
            DisruptionBlocker::NotYet => None,
            DisruptionBlocker::Refused(why) => {
                Some(format!("{} cannot take part: {why}", state.name_or_id(node)))
            }
        })
    }
}

/// The health of one node, as it says itself.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeHealth {
    /// Number of this start of its `musterd`.
    pub instance: u64,
    /// The one thing that it waits for; `None` if it is ready.
    pub waiting_for: Option<String>,
    /// Time for which it has been ready without a break, as far as the observer knows.
    pub ready_for: Duration,
    /// Result of the disruption that was ordered. `None` if it is not made yet, or none was ordered.
    pub disrupted: Option<Result<(), String>>,
}

/// Time for which nodes must have been ready.
#[derive(Debug, Clone, Copy)]
pub struct SettleTime(pub Duration);

impl NodeHealth {
    /// Returns why the node does not count as healthy.
    pub(crate) fn problem(&self, settle: SettleTime) -> Option<String> {
        match &self.waiting_for {
            Some(waiting_for) => Some(format!("waits for {waiting_for}")),
            None if self.ready_for < settle.0 => Some(format!(
                "has been ready for {:.1} s of {:.1} s",
                self.ready_for.as_secs_f32(),
                settle.0.as_secs_f32()
            )),
            None => None,
        }
    }
}

/// Returns the reasons why `node` must not be disrupted now. Each reads well after "waits, because".
///
/// A control-plane node needs: no other one in the slot, no change of membership in progress, a majority of
/// Raft's and of etcd's voters without it, and all others ready for the settle time. `allow_outage` waives
/// the majority, not the rest. Any node must answer: otherwise nothing can be ordered.
pub fn obstacles(
    state: &ClusterState,
    observed: &RolloutObservation,
    node: &NodeId,
    (settle, allow_outage): (SettleTime, bool),
) -> Vec<String> {
    obstacles_under(
        GateRules { settle, allow_outage, allow_full_etcd: false },
        state,
        observed,
        node,
    )
}

/// What the gate asks of one disruption.
#[derive(Debug, Clone, Copy)]
pub(super) struct GateRules {
    settle: SettleTime,
    allow_outage: bool,
    allow_full_etcd: bool,
}

impl GateRules {
    pub(super) fn of(rollout: &Rollout, settle: SettleTime) -> Self {
        // A restart writes nothing to etcd, and it is the way to a larger quota.
        let allow_full_etcd =
            matches!(rollout.disruption, Disruption::RestartNode | Disruption::RestartUnit { .. });
        Self { settle, allow_outage: rollout.options.allow_outage, allow_full_etcd }
    }
}

pub(super) fn obstacles_under(
    GateRules { settle, allow_outage, allow_full_etcd }: GateRules,
    state: &ClusterState,
    observed: &RolloutObservation,
    node: &NodeId,
) -> Vec<String> {
    let mut found = Vec::new();
    let name = |id: &NodeId| state.name_or_id(id);
    if !observed.nodes.contains_key(node) {
        found.push(format!("{} does not answer", name(node)));
    }
    found.extend(state.check_no_restore().err().map(|refusal| refusal.message));
    if !state.is_control_plane(node) {
        return found;
    }
    if let Some(holder) = state.disrupted_control_plane().filter(|holder| holder != node) {
        found.push(format!("{} is being disrupted", name(&holder)));
    }
    let claim = SlotClaim::Rollout { node: *node };
    let holds = state.slot_holds().iter().filter(|hold| claim.waits_for(hold));
    found.extend(holds.map(|hold| state.describe_hold(hold)));
    found.extend(membership_changes(state, &observed.evidence));
    if !allow_outage {
        found.extend(lost_majorities(state, observed, node));
    }
    for other in state.control_plane_ids().iter().filter(|other| *other != node) {
        let problem = match observed.nodes.get(other) {
            None => Some("does not answer".to_owned()),
            Some(health) => health.problem(settle),
        };
        found.extend(problem.map(|problem| format!("{} {problem}", name(other))));
    }
    found.extend(observed.alarms.iter().cloned());
    if observed.is_etcd_full && !allow_full_etcd {
        found.push("etcd has the alarm NOSPACE".to_owned());
    }
    let diverged =
        state.diverged().map(|(id, _)| format!("{} has another state than the others", name(id)));
    found.extend(diverged);
    found
}

/// Describes each group, of Raft and etcd, that would have no majority without this node.
fn lost_majorities(
    state: &ClusterState,
    observed: &RolloutObservation,
    node: &NodeId,
) -> Vec<String> {
    let raft = observed.evidence.raft_voters();
    let etcd = state.etcd().observed_voters(|id| observed.evidence.etcd_answers(id));
    let lost = [("Raft", raft), ("etcd", etcd)]
        .into_iter()
        .filter(|(_, voters)| !voters.has_quorum_without(node));
    lost.map(|(group, voters)| {
        format!(
            "without {}, {} of {} voters of {group} would answer, which is no majority",
            state.name_or_id(node),
            voters.answering_without(node),
            voters.len(),
        )
    })
    .collect()
}

/// Returns true if the node that has the slot waits because no majority would remain without it.
pub fn holder_lacks_majority(state: &ClusterState, observed: &RolloutObservation) -> bool {
    state.rollout().is_some_and(|rollout| !rollout.options.allow_outage)
        && state
            .holder_before_second_gate()
            .is_some_and(|node| !lost_majorities(state, observed, &node).is_empty())
}

/// Returns the reasons why a node that has the slot must not go down now. Another node may have failed since the grant.
pub fn obstacles_of_holder(
    state: &ClusterState,
    observed: &RolloutObservation,
    node: &NodeId,
) -> Vec<String> {
    let settle = SettleTime(Duration::ZERO);
    match state.rollout() {
        Some(rollout) => obstacles_under(GateRules::of(rollout, settle), state, observed, node),
        None => obstacles(state, observed, node, (settle, false)),
    }
}

/// Returns the reason why a repair must not stop a control-plane node; `is_lasting`: for good. A group that has no
/// majority loses none. One or two voters never tolerate a stop, so they are refused only what they cannot undo.
pub fn maintenance_obstacle(
    state: &ClusterState,
    evidence: &QuorumEvidence,
    node: &NodeId,
    is_lasting: bool,
) -> Option<String> {
    let etcd = state.etcd().observed_voters(|id| evidence.etcd_answers(id));
    [("Raft", evidence.raft_voters()), ("etcd", etcd)].into_iter().find_map(|(group, voters)| {
        if voters.len() == 1 || !voters.has_quorum() || voters.has_quorum_without(node) {
            return None;
        }
        let (name, silent) = (state.name_or_id(node), voters.silent().next());
        let next = match silent {
            Some(other) => {
                format!(
                    "{} does not answer; {}",
                    state.name_or_id(other),
                    state.advice_for_silent(other)
                )
            }
            None if is_lasting => format!("run `musterctl node remove {name}` first"),
            None => return None,
        };
        Some(format!("without {name}, {group} would lose its majority: {next}"))
    })
}

/// Returns the reasons why `node` must not start the rollout that restarts its kubelet. No person has asked for
/// that rollout, and it holds back all others. So it begins only if it can end at once. It stops no voter.
pub fn kubelet_obstacles(
    state: &ClusterState,
    observed: &RolloutObservation,
    node: &NodeId,
) -> Vec<String> {
    let settle = SettleTime(Duration::ZERO);
    let mut found = obstacles(state, observed, node, (settle, true));
    let own = observed.nodes.get(node).and_then(|health| health.problem(settle));
    found.extend(own.map(|problem| format!("{} {problem}", state.name_or_id(node))));
    found
}

/// Returns true if an operator's rollout has just ended, or an operator has just aborted one. The next command may
/// follow, and waiting kubelets must not take the slot before it.
pub fn is_slot_kept_for_operator(state: &ClusterState, now: UnixMillis) -> bool {
    // A time far ahead is from a clock that was wrong.
    let is_recent = |time: UnixMillis| now.abs_diff(time) < OPERATOR_PRIORITY;
    let of_operators = state.rollouts().filter(|rollout| !rollout.disruption.is_routine());
    // An abort may change no node, and the restart of a kubelet is not kept.
    let changes = of_operators.flat_map(|rollout| &rollout.nodes).map(|node| node.since);
    changes.chain(abort_times(state)).any(is_recent)
}

/// Returns the times at which operators have aborted a rollout. They show intent; no lock depends on them.
pub(super) fn abort_times(state: &ClusterState) -> impl Iterator<Item = UnixMillis> {
    let aborts = state.audit().filter(|entry| entry.action == AuditAction::AbortRollout.as_str());
    aborts.filter(|entry| entry.is_ok()).map(|entry| entry.time)
}

/// Returns the changes of Raft's and etcd's membership that are not complete.
fn membership_changes(state: &ClusterState, evidence: &QuorumEvidence) -> Vec<String> {
    let without_vote =
        state.control_plane_ids().into_iter().filter(|id| !evidence.voters.contains(id));
    let without_vote =
        without_vote.map(|id| format!("{} has no vote in Raft yet", state.name_or_id(&id)));
    let plan = state.etcd();
    let joining = plan.nodes().filter_map(|(_, node)| match node.phase {
        EtcdMemberPhase::Voter { .. } => None,
        EtcdMemberPhase::Founding
        | EtcdMemberPhase::Waiting
        | EtcdMemberPhase::Learner { .. }
        | EtcdMemberPhase::Lost { .. } => {
            Some(format!("the etcd of {} is {}", node.peer.name, node.phase.as_str()))
        }
    });
    let leaving = plan.leftover_members();
    let leaving = leaving.map(|(_, gone)| format!("{} is still a member of etcd", gone.peer.name));
    without_vote.chain(joining).chain(leaving).collect()
}
