//! The metrics that only a control-plane node has. They are as old as its replica of the state.

use std::fmt;

use muster_messages::operator as wire;
use muster_state::rollout::{NodeProgress, Rollout, RolloutPhase};
use muster_state::{ClusterAuthorities, ClusterState};
use muster_types::UnixMillis;
use openraft::rt::WatchReceiver as _;

use super::writer::MetricWriter;
use crate::health::inputs::HealthInputs;
use crate::raft::RaftGroup;
use crate::status::NodeStatus;

/// Members that are named as down. It bounds the series in a large outage, which `muster_members` counts in full.
const MAX_NAMED_MEMBERS: usize = 100;

pub(super) fn conditions(out: &mut MetricWriter<'_>, checks: &[wire::Check]) -> fmt::Result {
    let samples = checks.iter().flat_map(|check| {
        let states = [
            ("passed", check.passed && !check.warning && !check.notice),
            ("failed", !check.passed && !check.unknown),
            ("warning", check.warning && !check.unknown),
            ("notice", check.notice),
            ("unknown", check.unknown),
        ];
        states.map(|(state, holds)| {
            ([("condition", check.id.as_str()), ("state", state)], u64::from(holds))
        })
    });
    out.gauges("muster_condition", "1 for the state of a condition of `musterctl health`.", samples)
}

pub(super) fn down_members(out: &mut MetricWriter<'_>, inputs: &HealthInputs<'_>) -> fmt::Result {
    let down = inputs.silent.iter().take(MAX_NAMED_MEMBERS);
    let samples = down.map(|id| ([("member", inputs.state.name_or_id(id))], 1_u64));
    out.gauges("muster_member_down", "A member that is down in this node's gossip.", samples)
}

pub(super) fn raft(out: &mut MetricWriter<'_>, group: &RaftGroup) -> fmt::Result {
    let (metrics, state) = (group.metrics().borrow_watched().clone(), group.state());
    let has_leader = u64::from(group.leader().is_some());
    out.gauge(
        "muster_raft_has_leader",
        "1 if the node follows a leader, or leads a majority.",
        has_leader,
    )?;
    out.gauge(
        "muster_raft_is_leader",
        "1 if the node leads a majority.",
        u64::from(group.is_leader()),
    )?;
    out.gauge("muster_raft_term", "Term of the last election.", metrics.current_term)?;
    let voters = metrics.membership_config.membership().voter_ids().count();
    out.gauge("muster_raft_voters", "Members that vote.", voters)?;
    let last = metrics.last_log_index.unwrap_or_default();
    out.gauge("muster_raft_last_log_index", "Last entry of the node's log.", last)?;
    out.gauge(
        "muster_raft_applied_index",
        "Last entry that the node has applied.",
        state.index().0,
    )?;
    let help =
        "Median time of the last writes of the log with fsync, or the age of one that hangs.";
    let latency = group.disk_latency().unwrap_or_default();
    out.gauge("muster_raft_commit_duration_seconds", help, latency.as_secs_f64())?;
    out.gauge(
        "muster_feature_level",
        "Feature level of the cluster.",
        u64::from(state.feature_level().0),
    )
}

pub(super) fn authorities(out: &mut MetricWriter<'_>, state: &ClusterState) -> fmt::Result {
    let all = state.authorities().into_iter().flat_map(ClusterAuthorities::all);
    let samples = all.map(|ca| ([("ca", ca.kind().to_string())], seconds(ca.not_after().into())));
    out.gauges("muster_ca_expiry_timestamp_seconds", "End of a CA of the cluster.", samples)
}

pub(super) fn snapshots(out: &mut MetricWriter<'_>, status: &NodeStatus) -> fmt::Result {
    let snapshots = status.snapshots.clone().unwrap_or_default();
    let saved = snapshots.files.saved.iter().map(|saved| seconds(saved.time)).max().unwrap_or(0);
    let help = "Time of the node's newest scheduled snapshot of etcd; 0 for none.";
    out.gauge("muster_etcd_snapshot_timestamp_seconds", help, saved)?;
    let uploaded = snapshots.files.last_upload.map_or(0, seconds);
    let help = "Time of the newest one that the node has uploaded; 0 for none.";
    out.gauge("muster_etcd_snapshot_upload_timestamp_seconds", help, uploaded)?;
    let interval = status.config.snapshots.interval.unwrap_or_default().as_secs();
    out.gauge(
        "muster_etcd_snapshot_interval_seconds",
        "Time between two of them; 0 for off.",
        interval,
    )?;
    let help = "1 if the last one that was due is not saved, or not uploaded.";
    out.gauge("muster_etcd_snapshot_failing", help, u64::from(snapshots.problem.is_some()))
}

pub(super) fn rollout(out: &mut MetricWriter<'_>, rollout: Option<&Rollout>) -> fmt::Result {
    let phase = rollout.map(|rollout| phase_word(&rollout.phase));
    let phases = ["running", "paused", "aborted", "finished"];
    let samples = phases.map(|word| ([("phase", word)], u64::from(phase == Some(word))));
    out.gauges("muster_rollout", "1 for the phase of the last rollout.", samples)?;
    let nodes = rollout.map_or(&[][..], |rollout| rollout.nodes.as_slice());
    let samples = ["waiting", "disrupted", "done", "failed", "skipped", "abandoned"].map(|word| {
        (
            [("progress", word)],
            nodes.iter().filter(|node| progress_word(&node.progress) == word).count(),
        )
    });
    out.gauges("muster_rollout_nodes", "Nodes of the last rollout.", samples)
}

const fn phase_word(phase: &RolloutPhase) -> &'static str {
    match phase {
        RolloutPhase::Running => "running",
        RolloutPhase::Paused(_) => "paused",
        RolloutPhase::Aborted => "aborted",
        RolloutPhase::Finished => "finished",
    }
}

const fn progress_word(progress: &NodeProgress) -> &'static str {
    match progress {
        NodeProgress::Waiting => "waiting",
        NodeProgress::Disrupted { .. } => "disrupted",
        NodeProgress::Done => "done",
        NodeProgress::Failed { .. } => "failed",
        NodeProgress::Skipped => "skipped",
        NodeProgress::Abandoned => "abandoned",
    }
}

fn seconds(time: UnixMillis) -> i64 {
    time.as_millis() / 1000
}
