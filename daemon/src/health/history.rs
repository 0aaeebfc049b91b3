//! The condition `history`: restored disks that wait for a node or for a person, and nodes that have missed a restore or a recovery.

use std::collections::{BTreeMap, BTreeSet};

use muster_messages::operator::{Fork, HistoryStatus, UnsharedChanges};
use muster_state::EtcdRestorePhase;
use muster_types::UnixMillis;

use super::finding::{Finding, RuleOutcome, found};
use super::inputs::HealthInputs;

pub(super) fn findings(inputs: &HealthInputs) -> RuleOutcome {
    let nodes = inputs.answering().filter_map(|it| Some((it.name.as_str(), it.history.as_ref()?)));
    let nodes: Vec<_> = nodes.collect();
    let mut findings = forks(&nodes);
    let is_named = |name: &str| findings.iter().any(|it| it.node.as_deref() == Some(name));
    let absent = inputs.state.members().filter(|member| {
        inputs.state.has_newer_data(&member.id)
            && inputs.node(member.name.as_str()).is_none()
            && !is_named(member.name.as_str())
    });
    let absent = absent.map(|member| {
        let name = member.name.as_str();
        let text = format!("{name} has newer data than the others, and does not answer; start it");
        Finding::on(name, text).with_next("status")
    });
    findings.extend(absent.collect::<Vec<_>>());
    findings.extend(waiting(&nodes, inputs.leaderless.is_none()));
    findings.extend(nodes.iter().filter_map(|(name, status)| stopped(name, status)));
    findings.extend(behind_recovery(inputs));
    findings.extend(behind_restore(inputs));
    found(findings)
}

/// Describes a node that knows what it has missed, and so serves nothing.
fn stopped(name: &str, status: &HistoryStatus) -> Option<Finding> {
    if status.missed_recovery && status.forks.is_empty() {
        let text = format!(
            "the cluster was recovered without {name}, which serves nothing; use the survivors as `--endpoint`; \
             only if they are gone for good, `musterctl recover` continues from here"
        );
        return Some(Finding::on(name, text).with_next("status"));
    }
    let text = format!(
        "etcd was replaced without {name}, which has stopped its member; it continues once it reaches the \
         other control-plane nodes"
    );
    status.missed_restore.then(|| Finding::on(name, text).with_next("status"))
}

/// Describes the nodes that answer, and have not seen the last recovery.
fn behind_recovery<'a>(inputs: &'a HealthInputs) -> impl Iterator<Item = Finding> + 'a {
    let timeline = inputs.state.timeline().0;
    let behind = inputs.answering().filter(move |it| it.timeline.is_some_and(|own| own < timeline));
    behind.map(|node| {
        let name = &node.name;
        let text = format!(
            "{name} has not seen the recovery yet, and may follow the nodes that it has removed; power those off"
        );
        Finding::on(name, text).with_next("status")
    })
}

/// Describes the silent nodes that have not reported their new member of etcd since a restore.
fn behind_restore(inputs: &HealthInputs) -> Vec<Finding> {
    use EtcdRestorePhase::{Joining, Starting};
    let state = inputs.state;
    if !matches!(state.etcd_restore(), Some((_, Starting | Joining))) {
        return Vec::new();
    }
    let silent = state.etcd().nodes().filter(|(node, _)| inputs.silent.contains(*node));
    let behind = silent.filter_map(|(node, plan)| {
        let member = state.member(node)?;
        (member.etcd.as_ref()?.generation < plan.generation).then_some(member.name.as_str())
    });
    let finding = |name: &str| {
        let text = format!(
            "{name} has missed the restore of etcd, and may still serve the former data; connect it again, or \
             power it off"
        );
        Finding::on(name, text).with_next("status")
    };
    behind.map(finding).collect()
}

fn join<'a>(names: impl IntoIterator<Item = &'a str>) -> String {
    names.into_iter().collect::<Vec<_>>().join(", ")
}

/// Describes the nodes whose disks have gone back.
fn waiting(nodes: &[(&str, &HistoryStatus)], has_leader: bool) -> Option<Finding> {
    let restored = join(nodes.iter().filter(|(_, it)| it.went_back).map(|(name, _)| *name));
    let awaited = nodes.iter().flat_map(|(_, it)| it.awaited.iter().map(String::as_str));
    // Nodes whose images differ in their roles may not know each other.
    let has_answered = |name: &&str| nodes.iter().any(|(other, _)| other == name);
    let awaited: BTreeSet<_> = awaited.filter(|name| !has_answered(name)).collect();
    let disk =
        if restored.is_empty() { "a disk".to_owned() } else { format!("the disk of {restored}") };
    let Some(first) = awaited.first() else {
        let text = format!("{disk} was restored; its repair is under way");
        return (!restored.is_empty()).then(|| Finding::from(text).with_next("status"));
    };
    let silent = join(awaited.iter().copied());
    let command = if has_leader { format!("node remove {first}") } else { "recover".to_owned() };
    let text = format!(
        "{disk} was restored, and {silent} may have newer data and does not answer; start {silent}, which loses \
         nothing; or `musterctl {command}` removes {silent}, and loses what only it has"
    );
    Some(Finding::on(first, text).with_next(if has_leader { "status" } else { "recover" }))
}

/// One side of a fork.
#[derive(Default)]
struct Side<'a> {
    nodes: BTreeSet<&'a str>,
    changes: Option<UnsharedChanges>,
}

/// Describes each fork once, by the node that has the newer data. The restored side has written after it, by the clock.
pub(crate) fn forks(nodes: &[(&str, &HistoryStatus)]) -> Vec<Finding> {
    let mut by_newer: BTreeMap<&str, (Option<UnsharedChanges>, Side)> = BTreeMap::new();
    for (name, status) in nodes {
        for Fork { node, own, other } in &status.forks {
            let mut sides = [(*name, *own), (node.as_str(), *other)];
            sides.sort_by_key(|(name, changes)| {
                (changes.map(|it| it.changed_ms), own.map(|_| *name))
            });
            let [(newer, of_newer), (restored, changes)] = sides;
            let (known, side) = by_newer.entry(newer).or_default();
            (*known, side.changes) = (of_newer, changes);
            side.nodes.insert(restored);
        }
    }
    let finding = |(newer, (of_newer, restored)): (&str, (_, Side))| {
        let other = restored.nodes.first().copied().unwrap_or_default();
        let (names, since, kept) = (join(restored.nodes), loss(restored.changes), loss(of_newer));
        let text = format!(
            "{newer} has newer data, which {names} lost when a disk was restored, and both sides have changes of \
             their own; `musterctl recover --keep {newer}` loses those of {names} ({since}); `musterctl recover \
             --keep {other}` loses those of {newer} ({kept})"
        );
        Finding::on(newer, text).with_next("recover")
    };
    by_newer.into_iter().map(finding).collect()
}

fn loss(changes: Option<UnsharedChanges>) -> String {
    changes.map_or_else(
        || "a node of 0.2.0 does not count them".to_owned(),
        |UnsharedChanges { etcd_writes, actions, changed_ms }| {
            let time = UnixMillis::from_millis(changed_ms).to_rfc3339();
            format!("at least {etcd_writes} writes to etcd and {actions} actions, until {time}")
        },
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn status(forks: &[(&str, u32, u32)]) -> HistoryStatus {
        // The side with more writes has written later.
        let changes = |etcd_writes| {
            Some(UnsharedChanges { etcd_writes, actions: 0, changed_ms: etcd_writes.into() })
        };
        let fork = |(node, own, other): &(&str, u32, u32)| Fork {
            node: (*node).to_owned(),
            own: changes(*own),
            other: changes(*other),
        };
        HistoryStatus { forks: forks.iter().map(fork).collect(), ..HistoryStatus::default() }
    }

    #[test]
    fn a_node_is_named_until_it_has_seen_the_recovery() {
        use muster_messages::operator::NodeStatusReply;
        use muster_state::command::RecoverCluster;
        use muster_state::fixtures::{ADMIN, TestReplica, by, id};

        let mut replica = TestReplica::with_etcd(3);
        replica.done(muster_state::Command::Recover(RecoverCluster {
            timeline: muster_types::Timeline(1),
            survivors: [id(1)].into(),
            lost: [id(2), id(3)].into(),
            etcd_source: Some(id(1)),
            by: by(ADMIN),
        }));
        let mut inputs = HealthInputs::new(&replica.state, UnixMillis::default());
        for (name, timeline) in [("behind", Some(0)), ("current", Some(1)), ("older-version", None)]
        {
            inputs.nodes.push(NodeStatusReply {
                name: name.to_owned(),
                timeline,
                ..Default::default()
            });
        }
        let RuleOutcome::Checked(found) = findings(&inputs) else { panic!() };
        let named: Vec<_> = found.iter().map(|finding| finding.node.as_deref()).collect();
        assert_eq!(named, [Some("behind")]);
    }

    #[test]
    fn a_fork_is_one_finding_whichever_nodes_report_it() {
        let restored = status(&[("cp-2", 25, 10)]);
        let newer = status(&[("cp-1", 10, 25), ("cp-3", 10, 25)]);
        let all = forks(&[("cp-1", &restored), ("cp-2", &newer), ("cp-3", &restored)]);
        assert_eq!(all, forks(&[("cp-2", &newer)]));
        let [Finding { text, node, .. }] = all.as_slice() else { panic!("{all:?}") };
        assert_eq!(node.as_deref(), Some("cp-2"));
        assert!(text.contains("--keep cp-2` loses those of cp-1, cp-3 (at least 25 "), "{text}");
        assert!(text.contains("--keep cp-1` loses those of cp-2 (at least 10 "), "{text}");
    }
}
