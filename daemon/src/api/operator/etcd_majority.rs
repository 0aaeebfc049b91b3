//! The check that a stop or a restart of etcd leaves a majority.

use std::collections::BTreeSet;
use std::time::Duration;

use futures::future::join_all;
use muster_poll::Poller;
use muster_types::NodeId;
use tokio::time::timeout;
use tonic::Status;

use super::OperatorContext;
use super::context::not_begun;
use crate::raft::grpc_status::unavailable;

/// Time limit for a member of etcd to answer.
const STATUS_TIMEOUT: Duration = Duration::from_secs(2);

/// Time for which a call waits for the majority, and the interval of its checks. A member may only be slow.
const MAJORITY_TIMEOUT: Duration = Duration::from_secs(3);
const CHECK_INTERVAL: Duration = Duration::from_millis(250);

impl OperatorContext {
    /// Refuses the call about `node` unless etcd keeps a majority without it and the nodes that are `stopping`. The
    /// call must hold the disruption slot. Checks nothing if `stopping` is empty.
    pub(super) async fn check_etcd_majority(
        &self,
        node: &NodeId,
        stopping: &[String],
    ) -> Result<(), Status> {
        if stopping.is_empty() {
            return Ok(());
        }
        self.await_etcd_majority(
            node,
            stopping,
            "then repeat the command, which states the loss anew",
        )
        .await
    }

    /// Waits briefly until etcd has a majority without these nodes. `next` ends the refusal.
    pub(super) async fn await_etcd_majority(
        &self,
        node: &NodeId,
        stopping: &[String],
        next: &str,
    ) -> Result<(), Status> {
        let poller = Poller::new(CHECK_INTERVAL, MAJORITY_TIMEOUT);
        while let Some(loss) = self.etcd_loss(node, stopping).await? {
            if !poller.next_attempt().await {
                return Err(Status::failed_precondition(format!(
                    "{loss}; see `musterctl etcd status`, {next}"
                )));
            }
        }
        Ok(())
    }

    /// Describes the loss of the majority; `None` if one remains.
    async fn etcd_loss(
        &self,
        node: &NodeId,
        stopping: &[String],
    ) -> Result<Option<String>, Status> {
        let state = &self.operations.before_change().await?;
        let others = state.etcd().nodes().map(|(other, _)| other);
        let others = others
            .filter(|other| *other != node && !stopping.contains(&self.operations.name(other)));
        let asked = join_all(others.map(|other| async move {
            let status = timeout(STATUS_TIMEOUT, self.operations.one_status(state, other)).await;
            (*other, matches!(status, Ok(Ok(_))))
        }));
        // Members reach each other through `musterd`, so that must answer too.
        let (evidence, answers) = tokio::join!(self.group.quorum_evidence(), asked);
        let evidence = evidence.map_err(|error| not_begun(unavailable(&error)))?;
        let (mut remaining, mut reasons) = (
            BTreeSet::new(),
            vec![format!("without {}, etcd would have no majority", self.operations.name(node))],
        );
        let absent = state.etcd().absent_voters();
        reasons.extend(
            absent.iter().map(|name| format!("the member of {name} is lost or being removed")),
        );
        for (other, answers) in answers {
            let name = state.name_or_id(&other);
            if absent.contains(&name) {
                continue;
            }
            if !evidence.answers(&other) {
                reasons.push(format!("{name} does not answer"));
            } else if !answers {
                reasons.push(format!("the etcd of {name} does not answer"));
            } else if state.is_etcd_held(&other) {
                reasons.push(format!("the etcd of {name} is not back from its disruption"));
            } else {
                remaining.insert(other);
            }
        }
        Ok((!state.etcd().has_majority(|voter| remaining.contains(voter)))
            .then(|| reasons.join("; ")))
    }
}
