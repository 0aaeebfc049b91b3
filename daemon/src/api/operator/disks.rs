//! The operator call that wipes a disk of one node.

use std::time::Duration;

use muster_messages::{OperatorMethod, operator as wire};
use muster_state::AuditAction;
use muster_types::text::sanitize;
use tonic::Status;

use super::OperatorContext;
use super::audit::subject_on;
use super::context::CallContext;

/// Time limit for the node. A disk may have to spin up, and udev has to read it again.
const WIPE_TIMEOUT: Duration = Duration::from_mins(1);

impl OperatorContext {
    pub(super) async fn wipe_disk(
        &self,
        caller: &CallContext,
        request: wire::WipeDiskRequest,
    ) -> Result<wire::WipeDiskReply, Status> {
        if caller.node.is_none() {
            return Err(Status::invalid_argument("name the node of the disk in muster-node"));
        }
        let node = self.target(caller)?;
        let call = async |request: &wire::WipeDiskRequest| {
            let call = OperatorMethod::WipeDisk;
            self.operations
                .call_node_within::<_, wire::WipeDiskReply>(
                    caller,
                    node,
                    call,
                    request,
                    WIPE_TIMEOUT,
                )
                .await
        };
        // The log names the disk by its serial too: a name such as sdb means nothing after a reboot.
        let plan =
            call(&wire::WipeDiskRequest { fingerprint: String::new(), ..request.clone() }).await?;
        if request.fingerprint.is_empty() {
            return Ok(plan);
        }
        let subject = subject_on(&sanitize(&plan.disk), &self.operations.name(&node));
        let action = self.operations.record_audit(caller, AuditAction::WipeDisk, &subject).await?;
        action.finish(call(&request).await).await
    }
}
