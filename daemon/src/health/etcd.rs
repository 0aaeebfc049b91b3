//! The rules that read the answers of etcd's members. Pure.

use std::time::Duration;

use muster_messages::operator as wire;
use muster_messages::operator::unit::Phase;
use muster_state::etcd::EtcdMemberPhase;
use muster_units::units::etcd::EtcdTuning;
use muster_units::units::version_rules::etcd_warning;

use super::checks::differing_lists;
use super::finding::{Finding, RuleOutcome, found};
use super::inputs::HealthInputs;
use super::warnings::{is_control_plane, lagging};
use crate::etcd::alarms::is_alarm;
use crate::etcd::comparison::DataComparison;

/// Age from which the result of a comparison names its age.
const NOTABLE_AGE: Duration = Duration::from_secs(10);

/// The error in the status of a member that knows no leader.
const NO_LEADER: &str = "etcdserver: no leader";

/// The state of a voter, in the order in which an operator should repair them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Voter {
    Stopped,
    NodeDown,
    Silent,
    /// It has lost its data, or its node was removed.
    Lost,
    Leaderless,
    Serving,
}

impl Voter {
    fn of(inputs: &HealthInputs, name: &str, is_node_down: bool) -> Self {
        let mut answers = inputs.etcd.iter().flatten().filter(|one| one.unreachable.is_empty());
        if let Some(member) = answers.find(|member| member.node == name) {
            let is_leaderless = member.errors.iter().any(|error| error.contains(NO_LEADER));
            return if is_leaderless { Self::Leaderless } else { Self::Serving };
        }
        match inputs.node(name).and_then(|node| node.units.iter().find(|unit| unit.name == "etcd"))
        {
            // Only the path from this node to its client port is blocked.
            Some(unit) if unit.phase() == Phase::Running && unit.waiting_for.is_empty() => {
                Self::Serving
            }
            Some(unit) if unit.phase() == Phase::Stopped => Self::Stopped,
            _ if is_node_down => Self::NodeDown,
            _ => Self::Silent,
        }
    }

    fn finding(self, name: &str) -> Option<Finding> {
        let on = |text| Finding::on(name, text);
        Some(match self {
            Self::Stopped => {
                on(format!("etcd is stopped on {name}")).with_next("service start etcd -n NODE")
            }
            Self::NodeDown => on(format!("{name} is down or cut off")).with_next("describe NODE"),
            Self::Silent => {
                on(format!("etcd does not answer on {name}")).with_next("logs etcd -n NODE")
            }
            Self::Lost => on(format!("the member of {name} is lost")).with_next("etcd members"),
            Self::Leaderless => on(format!("{name} has no leader")).with_next("logs etcd -n NODE"),
            Self::Serving => return None,
        })
    }
}

/// Checks that a majority of the voters follows a leader.
pub(super) fn quorum(inputs: &HealthInputs) -> RuleOutcome {
    let state = inputs.state;
    if state
        .etcd()
        .nodes()
        .all(|(_, node)| matches!(node.phase, EtcdMemberPhase::Founding | EtcdMemberPhase::Waiting))
    {
        let restore = state.check_no_restore().err().map(|refusal| refusal.message);
        return found([restore.unwrap_or_else(|| "etcd has not started yet".to_owned())]);
    }
    let voters = state.etcd_voters().map(|(id, has_data)| {
        let name = state.name_or_id(&id);
        let is_down = inputs.silent.contains(&id);
        (if has_data { Voter::of(inputs, &name, is_down) } else { Voter::Lost }, name)
    });
    let mut voters: Vec<_> = voters.collect();
    voters.sort();
    let at_least = |least| voters.iter().filter(|(voter, _)| *voter >= least).count();
    let (all, needed, up) = (voters.len(), voters.len() / 2 + 1, at_least(Voter::Leaderless));
    if at_least(Voter::Serving) >= needed {
        return RuleOutcome::Checked(Vec::new());
    }
    let cause = if up < needed { "no majority" } else { "no leader" };
    let summary =
        format!("quorum lost, so etcd accepts no writes: {cause} with {up} of {all} voters up");
    // Without a majority, the lack of a leader is only a consequence.
    voters.retain(|(voter, _)| up >= needed || *voter != Voter::Leaderless);
    let causes = voters.iter().filter_map(|(voter, name)| voter.finding(name));
    found([Finding::from(summary)].into_iter().chain(causes))
}

/// Finds the members without an answer, and then those with an error.
pub(super) fn unreachable(inputs: &HealthInputs) -> RuleOutcome {
    let mut members: Vec<_> = inputs.etcd.iter().flatten().collect();
    members.sort_by_key(|member| (member.unreachable.is_empty(), &member.node));
    found(members.into_iter().filter_map(|member| {
        // An alarm is an answer, and another condition reports it.
        let errors: Vec<_> =
            member.errors.iter().filter(|error| !is_alarm(error)).cloned().collect();
        let text = format!("{}{}", member.unreachable, errors.join(", "));
        let finding = Finding::on(&member.node, format!("{}: {text}", member.node));
        let has_logs = inputs.node(&member.node).is_some();
        (!text.is_empty())
            .then(|| if has_logs { finding } else { finding.with_next("describe NODE") })
    }))
}

pub(super) fn alarms(inputs: &HealthInputs) -> RuleOutcome {
    let finding = |alarm: &wire::EtcdAlarm| match alarm.node.as_str() {
        "" => format!("unknown member {}: {}", alarm.member_id, alarm.alarm).into(),
        node => Finding::on(node, format!("{node}: {}", alarm.alarm)),
    };
    inputs.probes.alarms.judge(|alarms| found(alarms.iter().map(finding)))
}

pub(super) fn member_lists(inputs: &HealthInputs) -> RuleOutcome {
    let lists = &inputs.probes.member_lists;
    let mut answering = inputs.etcd.iter().flatten().filter(|one| one.unreachable.is_empty());
    let missing = answering.find(|member| lists.iter().all(|(node, _)| *node != member.node));
    differing_lists(lists)
        .map_or_else(RuleOutcome::Unknown, found)
        .unless(missing.map(|member| format!("the etcd of {} lists no members", member.node)))
}

pub(super) fn data(inputs: &HealthInputs) -> RuleOutcome {
    let is_complete = inputs.etcd.iter().flatten().all(|member| member.unreachable.is_empty());
    inputs.probes.data.judge(|comparison| match comparison {
        DataComparison::Different(one) => found([Finding::on(&one.member, one.text.clone())]),
        DataComparison::Equal { age } if *age >= NOTABLE_AGE => RuleOutcome::Held(*age),
        DataComparison::MixedVersions => {
            let text = "the hashes of different versions of etcd cannot be compared".to_owned();
            RuleOutcome::BeyondLimit(Finding::from(text).with_next("etcd status"))
        }
        DataComparison::Incomplete(why) if is_complete => RuleOutcome::Unknown((*why).to_owned()),
        // The table makes a silent member unknown, and names it.
        DataComparison::Incomplete(_) | DataComparison::Equal { .. } => {
            RuleOutcome::Checked(Vec::new())
        }
    })
}

pub(super) fn near_quota(inputs: &HealthInputs) -> RuleOutcome {
    let flags = crate::config::agreed::of_state(inputs.state).map(|config| config.etcd_flags());
    let given = flags.ok().and_then(|flags| flags.get("quota-backend-bytes")?.parse().ok());
    let quota: u64 = given.unwrap_or(EtcdTuning::default().quota);
    found(inputs.etcd.iter().flatten().filter_map(
        |wire::EtcdMemberStatus { node, db_size, .. }| {
            let percent = db_size / (quota / 100);
            (percent >= 80).then(|| Finding::on(node, format!("{node} uses {percent} %")))
        },
    ))
}

pub(super) fn lag(inputs: &HealthInputs) -> RuleOutcome {
    let members = inputs.etcd.iter().flatten();
    inputs.compared(lagging(members.map(|member| (&member.node, member.raft_applied_index))))
}

/// Lists the versions of the members that answer, if they differ.
pub(super) fn mixed_versions(inputs: &HealthInputs) -> RuleOutcome {
    let versions = inputs.etcd.iter().flatten().map(|member| member.version.as_str());
    let mut versions: Vec<_> = versions.filter(|version| !version.is_empty()).collect();
    versions.sort_unstable();
    versions.dedup();
    found((versions.len() > 1).then(|| versions.join(" and ")))
}

pub(super) fn outdated_versions(inputs: &HealthInputs) -> RuleOutcome {
    let members = inputs.etcd.iter().flatten();
    let mut versions: Vec<_> = members.filter_map(|member| member.version.parse().ok()).collect();
    versions.sort_unstable();
    versions.dedup();
    let has_kubernetes = inputs.state.kubernetes().is_some();
    found(versions.into_iter().filter_map(|version| etcd_warning(version, has_kubernetes)))
}

pub(super) fn foreign_members(inputs: &HealthInputs) -> RuleOutcome {
    inputs.probes.listed.judge(|listed| {
        let others = listed.iter().filter(|member| !is_control_plane(inputs.state, &member.name));
        found(others.map(|member| format!("not {}", member.id)))
    })
}
