//! The check that a stop or a restart of etcd leaves a majority. Two such calls may overlap without the disruption
//! slot. Each is in the audit log before it acts, so that log orders them: the later one counts the other as done.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::future::join_all;
use muster_init::units::etcd;
use muster_state::{AuditAction, AuditEntry, ClusterState};
use muster_types::NodeId;
use tokio::time::{Instant, sleep, timeout};
use tonic::Status;

use super::OperatorContext;
use super::audit::subject_on;
use super::context::not_begun;
use crate::api::status::unavailable;

/// Age at which a call without a result is over: longer than all its time limits together. Its node may have failed.
const MAX_CALL_AGE: Duration = Duration::from_secs(45);

/// Time limit for a member of etcd to answer.
const STATUS_TIMEOUT: Duration = Duration::from_secs(2);

/// Time for which a call waits for the majority, and the interval of its checks. A member may only be slow.
const MAJORITY_TIMEOUT: Duration = Duration::from_secs(3);
const CHECK_INTERVAL: Duration = Duration::from_millis(250);

impl OperatorContext {
    /// Refuses the call about `node` unless etcd keeps a majority without it and the nodes that are `stopping`. The
    /// call must be in the audit log. Without any such nodes, the caller expects no majority.
    pub(super) async fn check_etcd_majority(
        &self,
        node: &NodeId,
        stopping: &[String],
    ) -> Result<(), Status> {
        if stopping.is_empty() {
            return Ok(());
        }
        let deadline = Instant::now() + MAJORITY_TIMEOUT;
        while let Some(loss) = self.etcd_loss(node, stopping).await? {
            if Instant::now() >= deadline {
                return Err(Status::failed_precondition(format!(
                    "{loss}\ntry: musterctl etcd status; then repeat the command, or accept an outage with --yes"
                )));
            }
            sleep(CHECK_INTERVAL).await;
        }
        Ok(())
    }

    /// Describes the loss of the majority; `None` if one remains.
    async fn etcd_loss(
        &self,
        node: &NodeId,
        stopping: &[String],
    ) -> Result<Option<String>, Status> {
        // In this order: the members are asked after the calls that are over by now.
        let state = &self.before_change().await?;
        let earlier = earlier_calls(state, &self.name(node));
        let others = state.etcd().nodes().map(|(other, _)| other);
        let others = others.filter(|other| *other != node && !stopping.contains(&self.name(other)));
        let asked = join_all(others.map(|other| async move {
            let status = timeout(STATUS_TIMEOUT, self.one_status(state, other)).await;
            (*other, matches!(status, Ok(Ok(_))))
        }));
        // Members reach each other through `musterd`, so that must answer too.
        let (evidence, answers) = tokio::join!(self.group.quorum_evidence(), asked);
        let evidence = evidence.map_err(|error| not_begun(unavailable(&error)))?;
        let (mut remaining, mut reasons) =
            (BTreeSet::new(), vec!["etcd would have no majority".to_owned()]);
        for (other, answers) in answers {
            let name = self.name(&other);
            if earlier.contains(subject(&name).as_str()) {
                reasons.push(format!("a stop or restart of the etcd of {name} has no result yet"));
            } else if !evidence.answers(&other) {
                reasons.push(format!("{name} does not answer"));
            } else if !answers {
                reasons.push(format!("the etcd of {name} does not answer"));
            } else {
                remaining.insert(other);
            }
        }
        Ok((!state.etcd().has_majority(|voter| remaining.contains(voter)))
            .then(|| reasons.join("; ")))
    }
}

fn subject(node: &str) -> String {
    subject_on(etcd::NAME.as_str(), node)
}

/// Returns the subjects of the stops and restarts that are not over, and began before the last one about `node`.
fn earlier_calls<'a>(state: &'a ClusterState, node: &str) -> BTreeSet<&'a str> {
    let actions = [AuditAction::StopUnit, AuditAction::RestartUnit].map(AuditAction::as_str);
    let entries = state.audit().filter(|entry| {
        actions.contains(&entry.action.as_str()) && state.now().abs_diff(entry.time) < MAX_CALL_AGE
    });
    let (own, mut open, mut earlier) =
        (subject(node), BTreeMap::<&str, u32>::new(), BTreeSet::new());
    for AuditEntry { subject, outcome, .. } in entries {
        if outcome == AuditEntry::BEGUN {
            if *subject == own {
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
    earlier
}

#[cfg(test)]
mod tests {
    use muster_state::Command;
    use muster_state::command::RecordAudit;
    use muster_state::fixtures::{ADMIN, TestReplica, id, operator_key};

    use super::*;

    fn record(replica: &mut TestReplica, node: &str, outcome: &str) {
        replica.done(Command::RecordAudit(RecordAudit {
            by: id(1),
            operator: Some(operator_key(ADMIN)),
            action: AuditAction::RestartUnit.to_string(),
            subject: subject(node),
            outcome: outcome.to_owned(),
            address: None,
            is_denial: false,
        }));
    }

    #[test]
    fn a_call_counts_the_earlier_ones_until_they_are_over() {
        let mut replica = TestReplica::with_etcd(3);
        for node in ["a", "a", "b"] {
            record(&mut replica, node, AuditEntry::BEGUN);
        }
        assert!(!earlier_calls(&replica.state, "a").contains("etcd of b"));
        for _ in 0..2 {
            assert_eq!(earlier_calls(&replica.state, "b"), ["etcd of a"].into());
            record(&mut replica, "a", AuditEntry::OK);
        }
        assert!(earlier_calls(&replica.state, "b").is_empty());

        record(&mut replica, "c", AuditEntry::BEGUN);
        assert_eq!(earlier_calls(&replica.state, "c"), ["etcd of b"].into());
        replica.advance(60_000);
        record(&mut replica, "c", AuditEntry::BEGUN);
        assert!(
            earlier_calls(&replica.state, "c").is_empty(),
            "the node with that call has failed"
        );
    }
}
