//! Joins the list of members with their statuses: a row for each node, and the two quorums. Pure.

use std::collections::BTreeMap;

use muster_messages::hello::NodeRole;
use muster_messages::operator::member::{EtcdMemberPhase, State};
use muster_messages::operator::{
    BootStatus, MachineUsage, Member, MembersReply, NodeStatusReply, StatusReply, unit,
};
use muster_types::wire::NOT_ASKED;

/// The state of a node, the worst first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum NodeState {
    Down,
    /// It has not answered, although gossip does not call it down.
    Silent,
    NotReady,
    /// It has not been asked yet.
    Unknown,
    Ready,
}

impl NodeState {
    fn of(member: &Member, status: Option<&NodeStatusReply>) -> Self {
        match status.filter(|status| status.unreachable != NOT_ASKED) {
            _ if member.state() == State::Down => Self::Down,
            None => Self::Unknown,
            Some(status) if !status.unreachable.is_empty() => Self::Silent,
            Some(status) if status.ready => Self::Ready,
            Some(_) => Self::NotReady,
        }
    }

    pub(super) const fn word(self) -> &'static str {
        match self {
            Self::Down => "down",
            Self::Silent => "silent",
            Self::NotReady => "waiting",
            Self::Unknown => "unknown",
            Self::Ready => "ready",
        }
    }

    const fn is_up(self) -> bool {
        !matches!(self, Self::Down | Self::Silent)
    }
}

/// A member. Shares are in thousandths.
#[derive(Debug)]
pub(super) struct NodeRow {
    pub(super) name: String,
    pub(super) role: String,
    pub(super) address: String,
    pub(super) state: NodeState,
    /// Without `muster-init`, the version of `musterd`. Empty while it is unknown.
    pub(super) release: String,
    pub(super) config: u64,
    pub(super) cpu: Option<u64>,
    pub(super) memory: Option<u64>,
    pub(super) disk: Option<u64>,
    pub(super) load: Option<u64>,
    /// The condition that it waits for, and a switch of releases that is not over or has failed.
    pub(super) note: String,
    usage: Option<MachineUsage>,
}

/// Returns the rows by role and name. `earlier` ones supply the last known release, and the counters for CPU usage.
pub(super) fn rows(
    members: &MembersReply,
    status: Option<&StatusReply>,
    earlier: &[NodeRow],
) -> Vec<NodeRow> {
    let earlier: BTreeMap<_, _> = earlier.iter().map(|row| (&row.name, row)).collect();
    let statuses = status.iter().flat_map(|status| &status.nodes);
    let statuses: BTreeMap<_, _> = statuses.map(|status| (&status.name, status)).collect();
    let mut members: Vec<_> = members.members.iter().collect();
    members.sort_by_key(|member| (member.role() != NodeRole::ControlPlane, &member.name));
    let row = |member: &Member| {
        row(member, statuses.get(&member.name).copied(), earlier.get(&member.name).copied())
    };
    members.into_iter().map(row).collect()
}

fn row(member: &Member, status: Option<&NodeStatusReply>, earlier: Option<&NodeRow>) -> NodeRow {
    let state = NodeState::of(member, status);
    let answer = status.filter(|status| status.unreachable.is_empty() && state.is_up());
    let resources = answer.and_then(|status| status.resources);
    let usage = resources.and_then(|resources| resources.usage);
    let known = earlier.map(|row| &row.release).filter(|release| !release.is_empty());
    let release = match answer {
        Some(status) => Some(status.boot.as_ref().map_or(&status.version, |boot| &boot.release)),
        None => known.or(status.map(|_| &member.version)),
    };
    let used = |total: u64, free| permille(total.saturating_sub(free), total);
    let waits = status
        .map(|status| if answer.is_some() { &status.waiting_for } else { &status.unreachable });
    let switch = answer.and_then(|status| switch(status.boot.as_ref()?));
    let notes = waits.filter(|text| !text.is_empty()).cloned().into_iter().chain(switch);
    NodeRow {
        name: member.name.clone(),
        role: NodeRole::word_of(member.role),
        address: member.address.clone(),
        state,
        release: release.cloned().unwrap_or_default(),
        config: answer
            .and_then(|status| status.config.as_ref())
            .map_or(member.config_version, |config| config.version),
        cpu: usage.zip(earlier).and_then(|(usage, earlier)| cpu(usage, earlier)),
        memory: resources
            .zip(usage)
            .and_then(|(all, usage)| used(all.memory, usage.memory_available)),
        disk: resources.and_then(|all| used(all.disk, all.disk_free)),
        load: usage.map(|usage| usage.load_permille.into()),
        note: notes.collect::<Vec<_>>().join("; "),
        usage,
    }
}

fn cpu(now: MachineUsage, earlier: &NodeRow) -> Option<u64> {
    let before = earlier.usage?;
    if before == now {
        return earlier.cpu;
    }
    let busy = now.busy_ticks.checked_sub(before.busy_ticks)?;
    permille(busy, now.total_ticks.checked_sub(before.total_ticks)?)
}

pub(super) fn permille(part: u64, whole: u64) -> Option<u64> {
    part.saturating_mul(1000).checked_div(whole)
}

fn switch(boot: &BootStatus) -> Option<String> {
    match boot.attempts_left {
        Some(left) => Some(format!("on trial; starts left: {left}")),
        None if !boot.next_release.is_empty() => {
            Some(format!("waits for a restart into {}", boot.next_release))
        }
        None if boot.failed_release.is_empty() => None,
        None => Some(format!("fell back from {}: {}", boot.failed_release, boot.failure)),
    }
}

/// The voters of Raft or of etcd.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Quorum {
    pub(super) voters: usize,
    pub(super) up: usize,
    /// The cluster reports that it does not work, however many are up.
    pub(super) is_leaderless: bool,
}

impl Quorum {
    /// Returns the number of voters that may still fail; `None` without a quorum.
    pub(super) fn tolerance(self) -> Option<usize> {
        self.up.checked_sub(self.voters / 2 + 1).filter(|_| !self.is_leaderless)
    }

    pub(super) fn of_raft(members: &MembersReply, status: Option<&StatusReply>) -> Self {
        let voters = members.members.iter().filter(|member| member.raft_voter);
        let is_up = |member: &&Member| NodeState::of(member, status_of(status, member)).is_up();
        let up = voters.clone().filter(is_up).count();
        Self { voters: voters.count(), up, is_leaderless: members.stale }
    }

    pub(super) fn of_etcd(members: &MembersReply, status: &StatusReply) -> Self {
        let condition = |id: &str| status.conditions.iter().find(|check| check.id == id);
        let is_voter = |member: &&Member| {
            matches!(member.etcd(), EtcdMemberPhase::Voter | EtcdMemberPhase::Lost)
        };
        let is_up = |member: &&Member| {
            let own = status_of(Some(status), member);
            let mut units = own.into_iter().flat_map(|own| &own.units);
            member.etcd() == EtcdMemberPhase::Voter
                && NodeState::of(member, own).is_up()
                && units.any(|unit| unit.name == "etcd" && unit.phase() == unit::Phase::Running)
                && condition("etcd-reachable")
                    .is_none_or(|check| !check.nodes.contains(&member.name))
        };
        let voters = members.members.iter().filter(is_voter);
        let up = voters.clone().filter(is_up).count();
        let is_leaderless =
            condition("etcd-quorum").is_some_and(|check| !check.passed && !check.unknown);
        Self { voters: voters.count(), up, is_leaderless }
    }
}

fn status_of<'a>(status: Option<&'a StatusReply>, member: &Member) -> Option<&'a NodeStatusReply> {
    status?.nodes.iter().find(|node| node.name == member.name)
}
