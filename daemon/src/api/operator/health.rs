//! The operator call that evaluates the conditions of a healthy cluster.

use super::context::{CallContext, OperatorContext};
use crate::etcd::comparison::EtcdHashing;
use crate::process::clock::cluster_now;
use muster_messages::{OperatorMethod, operator as wire};
use tonic::Status;

impl OperatorContext {
    pub(super) async fn health(
        &self,
        caller: &CallContext,
        request: wire::HealthRequest,
    ) -> Result<wire::HealthReply, Status> {
        if !request.compare_large_etcd {
            return Ok(
                Box::pin(self.operations.evaluate_health(caller, EtcdHashing::Cheapest)).await
            );
        }
        let state = self.group.state();
        let now = cluster_now(&state);
        if state.authorize(&caller.key, OperatorMethod::EtcdDefrag, None, now).is_err() {
            return Err(Status::permission_denied(
                "--compare-etcd pauses the members of etcd, so it needs a role that may defragment them; \
                 ask an admin",
            ));
        }
        Ok(Box::pin(self.operations.evaluate_health(caller, EtcdHashing::Whole)).await)
    }
}
