//! The operator call that replaces the `node.yaml` of Muster OS.

use futures::TryStreamExt as _;
use muster_config::{
    ConfigDocument, MAX_BYTES, POST_QUANTUM_KEYS, changed_owner_field, for_workers,
};
use muster_messages::{OperatorMethod, operator as wire};
use muster_os::paths::CONFIG;
use muster_os::stored::NODE_FILE;
use muster_pki::Zeroizing;
use muster_state::AuditAction;
use muster_types::NodeId;
use tokio::time::timeout;
use tonic::Status;

use super::OperatorContext;
use super::audit::subject_on;
use super::context::CallContext;

impl OperatorContext {
    pub(super) async fn replace_node_file(
        &self,
        caller: &CallContext,
        mut request: wire::ReplaceNodeFileRequest,
    ) -> Result<wire::ReplaceNodeFileReply, Status> {
        let (node, call) = (self.target(caller)?, OperatorMethod::ReplaceNodeFile);
        let state = self.group.state();
        // Until then the node may return to an image that could not read its file. The node itself reports any mistake.
        if state.feature_level() < POST_QUANTUM_KEYS
            && ConfigDocument::parse_without_token(&request.text)
                .is_ok_and(|document| document.has_post_quantum_keys())
        {
            return Err(Status::failed_precondition(
                "machine.systemDiskEncryption.recoveryKeys has a post-quantum key, which the release before cannot \
                 read after a rollback; run `musterctl upgrade finish` first",
            ));
        }
        if !state.is_control_plane(&node) {
            // A file with a mistake may have its secrets anywhere.
            ConfigDocument::parse_without_token(&request.text)
                .map_err(|error| Status::failed_precondition(error.in_file(NODE_FILE)))?;
            request.text = for_workers(&request.text, None, &[]).to_string();
        }
        if let Some(operator) = state.operator(&caller.key).filter(|one| one.is_limited())
            && let Some(field) = self.changed_owner_field(caller, node, &request.text).await?
        {
            return Err(Status::permission_denied(format!(
                "operator {} is limited to some nodes and may not change {field}, which decides who can open {}; \
                 leave it as it is in `musterctl read {CONFIG}/{NODE_FILE} -n {1}`, or ask an admin for all nodes",
                operator.name,
                self.operations.name(&node)
            )));
        }
        if request.dry_run {
            return self.operations.call_node(caller, node, call, &request).await;
        }
        let subject = subject_on("node.yaml", &self.operations.name(&node));
        let action =
            self.operations.record_audit(caller, AuditAction::ReplaceNodeFile, &subject).await?;
        action.finish(self.operations.call_node(caller, node, call, &request).await).await
    }

    /// Compares a file with the one that the node has. A worker knows no operator's limits, so it cannot decide.
    async fn changed_owner_field(
        &self,
        caller: &CallContext,
        node: NodeId,
        text: &str,
    ) -> Result<Option<&'static str>, Status> {
        // The node's own refusal says best what is wrong with the file, or with the node.
        let check = wire::ReplaceNodeFileRequest { text: text.to_owned(), dry_run: true };
        let _: wire::ReplaceNodeFileReply = self
            .operations
            .call_node(caller, node, OperatorMethod::ReplaceNodeFile, &check)
            .await?;
        let request = wire::ReadFileRequest { path: format!("{CONFIG}/{NODE_FILE}") };
        let mut pieces =
            self.stream_from_target(caller, OperatorMethod::ReadFile, &request).await?;
        let mut stored = Zeroizing::new(Vec::new());
        let read = async {
            while let Some(wire::ReadFileReply { body }) = pieces.try_next().await? {
                stored.extend(body);
                if stored.len() > MAX_BYTES {
                    return Err(Status::internal("the node's node.yaml is too large"));
                }
            }
            Ok(())
        };
        let late = |_| Status::unavailable("the node has not sent its node.yaml in time");
        timeout(caller.node_timeout(), read).await.map_err(late)??;
        Ok(changed_owner_field(&String::from_utf8_lossy(&stored), text))
    }
}
