//! The first call of an operator claims the cluster, before it is served.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use muster_state::command::RecordAudit;
use muster_state::merging::Standing;
use muster_types::OperatorKey;
use muster_types::error::chain;
use tonic::Status;
use tracing::{debug, warn};

use crate::audit::deferred::DeferredAudit;
use crate::membership::claim::{ClaimError, claim};
use crate::raft::RaftGroup;

/// Claims the cluster for the calls of this node.
#[derive(Debug, Clone)]
pub(super) struct FirstCall {
    group: RaftGroup,
    deferred: DeferredAudit,
    /// A claim waits on this node's disk for a quorum.
    is_deferred: Arc<AtomicBool>,
}

impl FirstCall {
    pub(super) fn new(group: RaftGroup, deferred: DeferredAudit) -> Self {
        Self { group, deferred, is_deferred: Arc::default() }
    }

    /// Fails only in a cluster that has given way. Without a quorum the claim follows later, because the operator needs
    /// `status` and `recover` then.
    pub(super) async fn claim(&self, operator: &OperatorKey) -> Result<(), Status> {
        let state = self.group.state();
        if state.standing() == Standing::Claimed {
            return Ok(());
        }
        let name = state.operator(operator).map_or("", |operator| operator.name.as_str());
        let reason = format!("the first call of the operator {name}");
        if self.group.has_live_leader() {
            match claim(&self.group, &reason).await {
                Err(ClaimError::NoQuorum(error)) => {
                    debug!(error = chain(&error), "cannot claim the cluster now");
                }
                decided => return Ok(decided?),
            }
        }
        if !self.is_deferred.swap(true, Ordering::Relaxed)
            && let Err(error) =
                self.deferred.record(RecordAudit::claim(self.group.me(), reason)).await
        {
            self.is_deferred.store(false, Ordering::Relaxed);
            warn!(error = chain(&error), "cannot keep the claim of the cluster for later");
        }
        Ok(())
    }
}
