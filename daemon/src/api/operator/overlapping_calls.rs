//! Calls that take a member of etcd away without the disruption slot: a stop, a restart, a removal. Each is in the
//! audit log before it acts, so that log orders them. A later one counts the earlier ones as done. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use muster_init::units::etcd;
use muster_state::{AuditAction, AuditEntry, ClusterState};
use muster_types::LogIndex;

use super::audit::subject_on;

/// Age at which a call without a result is over: longer than all its time limits together. Its node may have failed.
const MAX_CALL_AGE: Duration = Duration::from_secs(45);

/// Returns the subject of a stop or restart of a node's etcd in the audit log.
pub(super) fn etcd_subject(node: &str) -> String {
    subject_on(etcd::NAME.as_str(), node)
}

/// Returns the subject of a node's removal in the audit log.
pub(super) fn removal_subject(node: &str) -> String {
    format!("node {node}")
}

/// The subjects of the calls whose effect an observation of etcd may lack.
pub(super) struct EarlierCalls<'a>(BTreeSet<&'a str>);

impl<'a> EarlierCalls<'a> {
    /// Finds the calls that began before the last one with the subject `own`, and had no result at the index
    /// `observed`. The observation of etcd must have begun after that index.
    pub(super) fn before(state: &'a ClusterState, own: &str, observed: LogIndex) -> Self {
        let actions = [AuditAction::StopUnit, AuditAction::RestartUnit, AuditAction::RemoveNode]
            .map(AuditAction::as_str);
        let entries = state.audit().filter(|entry| {
            actions.contains(&entry.action.as_str())
                && state.now().abs_diff(entry.time) < MAX_CALL_AGE
                && (entry.outcome == AuditEntry::BEGUN || entry.index <= observed)
        });
        let (mut open, mut earlier) = (BTreeMap::<&str, u32>::new(), BTreeSet::new());
        for AuditEntry { subject, outcome, .. } in entries {
            if outcome == AuditEntry::BEGUN {
                if subject == own {
                    earlier = open.keys().copied().collect();
                }
                *open.entry(subject).or_default() += 1;
            } else if let Some(calls) = open.get_mut(subject.as_str()).filter(|calls| **calls > 1) {
                *calls -= 1;
            } else {
                open.remove(subject.as_str());
                earlier.remove(subject.as_str());
            }
        }
        Self(earlier)
    }

    /// Returns true if one stops or restarts the etcd of this node.
    pub(super) fn stops(&self, node: &str) -> bool {
        self.0.contains(etcd_subject(node).as_str())
    }

    /// Returns true if one removes this node.
    pub(super) fn removes(&self, node: &str) -> bool {
        self.0.contains(removal_subject(node).as_str())
    }
}

#[cfg(test)]
mod tests {
    use muster_state::Command;
    use muster_state::command::RecordAudit;
    use muster_state::fixtures::{ADMIN, TestReplica, id, operator_key, remove};

    use super::*;

    fn record(replica: &mut TestReplica, subject: &str, outcome: &str) {
        let is_removal = subject.starts_with("node ");
        let action = if is_removal { AuditAction::RemoveNode } else { AuditAction::StopUnit };
        replica.done(Command::RecordAudit(RecordAudit {
            by: id(1),
            operator: Some(operator_key(ADMIN)),
            action: action.to_string(),
            subject: subject.to_owned(),
            outcome: outcome.to_owned(),
            address: None,
            is_denial: false,
        }));
    }

    fn before<'a>(replica: &'a TestReplica, own: &str) -> EarlierCalls<'a> {
        EarlierCalls::before(&replica.state, own, replica.state.index())
    }

    #[test]
    fn a_call_counts_the_earlier_ones_until_they_are_over() {
        let mut replica = TestReplica::with_etcd(3);
        let [a, b, c] = ["a", "b", "c"].map(etcd_subject);
        for subject in [&a, &a, &b] {
            record(&mut replica, subject, AuditEntry::BEGUN);
        }
        assert!(!before(&replica, &a).stops("b"));
        for _ in 0..2 {
            assert!(before(&replica, &b).stops("a"));
            record(&mut replica, &a, AuditEntry::OK);
        }
        assert!(!before(&replica, &b).stops("a"));

        record(&mut replica, &c, AuditEntry::BEGUN);
        assert!(before(&replica, &c).stops("b"));
        replica.advance(60_000);
        record(&mut replica, &c, AuditEntry::BEGUN);
        assert!(!before(&replica, &c).stops("b"), "the node with that call has failed");
    }

    /// The bug: each found two other members up, and together they left one of two.
    #[test]
    fn a_removal_and_a_stop_count_each_other() {
        let mut replica = TestReplica::with_etcd(3);
        let (stop, removal) = (etcd_subject("node-1"), removal_subject("node-3"));
        let observed = replica.state.index();
        record(&mut replica, &stop, AuditEntry::BEGUN);
        record(&mut replica, &stop, AuditEntry::OK);
        record(&mut replica, &removal, AuditEntry::BEGUN);
        assert!(EarlierCalls::before(&replica.state, &removal, observed).stops("node-1"));

        record(&mut replica, &stop, AuditEntry::BEGUN);
        assert!(before(&replica, &stop).removes("node-3"));
        replica.run(remove(3));
        assert!(!before(&replica, &stop).removes("node-3"), "the commit is its result");
    }
}
