//! Recovery after the loss of a majority: the decision which survivors' logs continue, and the command that
//! records it. docs/design/16-recovery.md has the reasons.

#[cfg(test)]
pub(crate) mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use aws_lc_rs::digest::{SHA256, digest};
use muster_messages::OperatorMethod;
use muster_types::{LogIndex, NodeId, Timeline, UnixMillis};
use serde::{Deserialize, Serialize};

use super::command::RecoverCluster;
use super::quorum::Voters;
use super::{
    ApplyContext, AuditActor, ClusterState, CommandOutcome, CommandRefusal, RefusalKind, codec,
};

/// Time that every survivor must have been without a leader: several elections.
const MIN_LEADERLESS: Duration = Duration::from_secs(5);

/// Time in which the etcd of a node without a leader starts, and finds the other members.
const ETCD_START: Duration = Duration::from_secs(20);

/// Range of the step from a timeline that is ahead of the clock.
const TIMELINE_STEPS: u64 = 1 << 16;

/// The last entry of a log. A log with a greater one has every committed entry of the other (Raft, section
/// 5.4.1).
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct LogEnd {
    pub term: u64,
    /// openraft orders the leaders of one term by their ids. The default for etcd.
    pub leader: NodeId,
    pub index: LogIndex,
}

/// A control-plane node that answers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SurvivingNode {
    /// Time without a leader; `None` if it has one.
    pub leaderless_for: Option<Duration>,
    pub raft: LogEnd,
    /// `None` if its etcd has no log, or one that cannot be read.
    pub etcd: Option<LogEnd>,
    pub etcd_serves: bool,
    /// Its disk has gone back, or it has missed a recovery. So it votes in neither Raft nor etcd. Its logs may still be the newest.
    pub went_back: bool,
    /// The highest timeline that it has heard of.
    pub timeline: Timeline,
}

/// A recovery that is needed and possible.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RecoveryPlan {
    pub command: RecoverCluster,
    /// The node that appends the command to its own log, and then is the only voter. `None` if a leader can
    /// commit it.
    pub raft_source: Option<NodeId>,
    /// The timeline of a recovery that the survivors have heard of, and lack.
    pub undone: Option<Timeline>,
}

impl RecoveryPlan {
    /// Returns the code that confirms this plan in this cluster, whichever admin asks.
    pub fn code(&self, state: &ClusterState) -> String {
        let RecoverCluster { survivors, lost, etcd_source, .. } = &self.command;
        // That of the command changes with the clock.
        let timeline = self.undone.unwrap_or(state.timeline()).next();
        let cluster = state.birth().map(|birth| birth.cluster_id);
        let plan = (cluster, timeline, survivors, lost, etcd_source, self.raft_source);
        let sum = digest(&SHA256, &codec::encode(&plan));
        let start = sum.as_ref().first_chunk().copied().unwrap_or_default();
        format!("{:08x}", u32::from_be_bytes(start))
    }
}

/// Decides about a recovery. `voters` are Raft's, in two sets while they change. Every control-plane member
/// that is not in `survivors` counts as lost. Returns `None` if Raft and etcd each have a majority.
///
/// # Errors
/// An election may be under way, no survivor has etcd's data, or the cluster would refuse the command.
pub fn decide_recovery(
    state: &ClusterState,
    voters: &[BTreeSet<NodeId>],
    survivors: &BTreeMap<NodeId, SurvivingNode>,
    by: AuditActor,
    now: UnixMillis,
) -> Result<Option<RecoveryPlan>, CommandRefusal> {
    let raft_source = raft_source(voters, survivors)?;
    let etcd_source = etcd_source(state, survivors, raft_source)?;
    if raft_source.is_none() && etcd_source.is_none() {
        return Ok(None);
    }
    let heard = survivors.values().map(|survivor| survivor.timeline).max();
    let timeline = state.next_timeline(heard.unwrap_or_default(), now);
    let survivors: BTreeSet<_> = survivors.keys().copied().collect();
    let lost = state.control_plane_ids().difference(&survivors).copied().collect();
    let command = RecoverCluster { timeline, survivors, lost, etcd_source, by };
    state.check_recover(&command)?;
    let undone = heard.filter(|heard| *heard > state.timeline());
    Ok(Some(RecoveryPlan { command, raft_source, undone }))
}

/// Returns the survivor with the newest Raft log; `None` if Raft has a leader.
fn raft_source(
    voters: &[BTreeSet<NodeId>],
    survivors: &BTreeMap<NodeId, SurvivingNode>,
) -> Result<Option<NodeId>, CommandRefusal> {
    let leaderless = survivors.values().map(|survivor| survivor.leaderless_for).min().flatten();
    let has_majority = |voters: &BTreeSet<NodeId>| {
        let is_sound = |voter| survivors.get(voter).is_some_and(|survivor| !survivor.went_back);
        let answers = voters.iter().map(|voter| (*voter, is_sound(voter)));
        answers.collect::<Voters<_>>().has_quorum()
    };
    let not_now = |why: &str| Err(CommandRefusal::new(RefusalKind::NotNow, why));
    if voters.iter().all(has_majority) {
        if leaderless.is_none() {
            return Ok(None);
        }
        return not_now(
            "a majority of the control-plane nodes answers, and has no leader yet; see `musterctl status`",
        );
    }
    // A leader without a majority needs a moment to notice that. An older `musterd` does not mark its appends once
    // it has stepped down, so its own word counts for its followers.
    let leaderless_for = |survivor: &SurvivingNode| {
        survivor.leaderless_for.or_else(|| survivors.get(&survivor.raft.leader)?.leaderless_for)
    };
    if survivors
        .values()
        .map(leaderless_for)
        .min()
        .flatten()
        .is_none_or(|time| time < MIN_LEADERLESS)
    {
        return not_now("the cluster had a leader a moment ago; try again in a few seconds");
    }
    Ok(survivors
        .iter()
        .max_by_key(|(_, survivor)| (survivor.raft, survivor.leaderless_for.is_some()))
        .map(|(node, _)| *node))
}

/// Returns the voter with the newest log of etcd; `None` if etcd has a majority once its members run.
fn etcd_source(
    state: &ClusterState,
    survivors: &BTreeMap<NodeId, SurvivingNode>,
    raft_source: Option<NodeId>,
) -> Result<Option<NodeId>, CommandRefusal> {
    let log = |node: &NodeId| survivors.get(node).and_then(|survivor| survivor.etcd);
    let holders = |voters: Voters<NodeId>| -> Voters<NodeId> {
        voters.all().map(|(node, is_planned)| (node, is_planned && log(&node).is_some())).collect()
    };
    let plan = state.etcd();
    // etcd may have promoted the learner before the plan has it.
    let with_learner = plan.learner().into_iter().fold(plan.voters(), |all, node| all.with(*node));
    // A learner counts as healthy without a majority too.
    let mut serving = survivors.iter().filter(|(_, survivor)| survivor.etcd_serves);
    let serves = serving.any(|(node, _)| plan.learner() != Some(node));
    let is_sound = |node: &NodeId| survivors.get(node).is_some_and(|survivor| !survivor.went_back);
    let has_majority = plan.has_majority(|node| log(node).is_some() && is_sound(node));
    if (serves && raft_source.is_none())
        || (has_majority && (serves || holders(with_learner).has_quorum()))
    {
        return Ok(None);
    }
    let is_starting = |it: &SurvivingNode| it.leaderless_for.is_some_and(|time| time < ETCD_START);
    // Only a running etcd shows whether it has promoted the learner.
    if has_majority && survivors.values().any(is_starting) {
        let why = "etcd may be about to find its majority; try again in a few seconds";
        return Err(CommandRefusal::new(RefusalKind::NotNow, why));
    }
    let candidates = holders(plan.voters()).all().filter(|(_, has_data)| *has_data);
    let newest = candidates.map(|(node, _)| node);
    let can_restore = state.feature_level() >= super::feature_level::ETCD_RESTORE;
    match newest.max_by_key(|node| (log(node), Some(*node) == raft_source)) {
        Some(node) => Ok(Some(node)),
        // Raft continues without etcd, and a restore follows.
        None if can_restore && raft_source.is_some() => Ok(None),
        None if can_restore => Err(CommandRefusal::new(
            RefusalKind::QuorumAtRisk,
            "no control-plane node that answers has the data of an etcd voter; start another one, or run \
             `musterctl etcd restore FILE`",
        )),
        None => Err(CommandRefusal::new(
            RefusalKind::QuorumAtRisk,
            "no control-plane node that answers has the data of an etcd voter; start another one, or found \
             a new cluster from a snapshot with `musterd --restore-etcd`",
        )),
    }
}

impl ClusterState {
    /// A number that rises with each recovery; 0 before the first.
    pub fn timeline(&self) -> Timeline {
        self.timeline
    }

    /// The number of recoveries in this history.
    pub fn recoveries(&self) -> u64 {
        self.timeline.0.saturating_sub(self.progress.skipped_timelines)
    }

    /// Returns the timeline of a recovery that happens `now`. This state may lack recoveries of which a node has
    /// `heard`, and others that no node can tell of. Only the clock keeps it apart from those, and above them.
    pub fn next_timeline(&self, heard: Timeline, now: UnixMillis) -> Timeline {
        if self.feature_level() < super::feature_level::ONE_HISTORY {
            return self.timeline.next();
        }
        let least = self.timeline.max(heard).next().0;
        let now = u64::try_from(now.as_millis()).unwrap_or_default();
        // A clock that is behind still tells two recoveries apart.
        Timeline(if now >= least { now } else { least.saturating_add(now % TIMELINE_STEPS) })
    }

    /// Returns a digest of what [`decide_recovery`] takes from the log: the control plane, these voters of Raft,
    /// and the etcd plan.
    pub fn membership_digest(&self, voters: &[BTreeSet<NodeId>]) -> Vec<u8> {
        let members = (self.control_plane_ids(), voters, &self.etcd);
        digest(&SHA256, &codec::encode(&members)).as_ref().to_vec()
    }

    /// Checks a recovery against this state, and changes nothing.
    ///
    /// # Errors
    /// The refusal that `apply` would give.
    pub fn check_recover(&self, recover: &RecoverCluster) -> Result<(), CommandRefusal> {
        self.authorize_actor(&recover.by, OperatorMethod::Recover)?;
        if self.feature_level() < super::feature_level::RECOVERY {
            return Err(CommandRefusal::new(
                RefusalKind::NotEnabled,
                "the cluster's feature level has no recovery; if it has a leader, run `musterctl upgrade \
                 finish`; otherwise found a new cluster from a snapshot with `musterd --restore-etcd`",
            ));
        }
        let RecoverCluster { timeline, survivors, lost, etcd_source, .. } = recover;
        let votes = |node: &NodeId| self.etcd.node(node).is_some_and(|plan| plan.phase.has_vote());
        let may_skip = self.feature_level() >= super::feature_level::ONE_HISTORY;
        let is_current = (*timeline == self.timeline.next()
            || may_skip && *timeline > self.timeline)
            && !survivors.is_empty()
            && survivors.is_disjoint(lost)
            && self.control_plane_ids() == survivors | lost
            && etcd_source.is_none_or(|node| survivors.contains(&node) && votes(&node));
        if is_current {
            return Ok(());
        }
        Err(CommandRefusal::new(
            RefusalKind::Stale,
            "the control plane is not the one of this plan; run `musterctl recover` again, with the \
             newest node as `--endpoint`",
        ))
    }

    pub(super) fn recover(
        &mut self,
        at: ApplyContext,
        recover: &RecoverCluster,
    ) -> Result<CommandOutcome, CommandRefusal> {
        if recover.timeline == self.timeline
            && recover.lost.iter().all(|node| self.is_removed(node))
        {
            return Ok(CommandOutcome::Unchanged);
        }
        self.check_recover(recover)?;
        self.progress.skipped_timelines += recover.timeline.0 - self.timeline.next().0;
        let chosen = self.chosen_timeline();
        self.timeline = recover.timeline;
        if recover.by == AuditActor::Cluster
            && self.feature_level() >= super::feature_level::ONE_HISTORY
        {
            (self.progress.repaired, self.progress.chosen) = (recover.timeline, chosen);
        }
        self.pause_rollout(at);
        self.cancel_restore();
        self.fencing.forget_records();
        for node in &recover.lost {
            self.remove_member(at, node, None);
        }
        if let Some(source) = &recover.etcd_source {
            self.etcd.recover(at, source, recover.timeline);
        }
        Ok(CommandOutcome::Done)
    }

    /// Describes a recovery for the audit log.
    pub(super) fn describe_recovery(&self, recover: &RecoverCluster) -> String {
        let lost: Vec<_> = recover.lost.iter().map(|node| self.name_or_id(node)).collect();
        let lost = (!lost.is_empty()).then(|| format!(", without {}", lost.join(" ")));
        let etcd = recover.etcd_source.map(|node| format!(", etcd of {}", self.name_or_id(&node)));
        format!(
            "timeline {}{}{}",
            recover.timeline,
            etcd.unwrap_or_default(),
            lost.unwrap_or_default()
        )
    }
}
