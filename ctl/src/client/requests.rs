//! Requests that several commands make, and the node that a command is about. Shows nothing.

use std::time::Duration;

use muster_messages::hello::NodeRole;
use muster_messages::operator::{
    HealthReply, HealthRequest, MembersReply, MembersRequest, NodeStatusReply, NodeStatusRequest,
    StatusReply, StatusRequest, VersionReply, VersionRequest,
};
use muster_poll::Poller;

use super::api::ApiClient;
use super::error::CallError;
use super::nodes::NodeAnswers;
use super::selector::NodeArgument;

impl ApiClient {
    /// Asks any node for its list of members.
    pub(crate) async fn list_members(&mut self) -> Result<MembersReply, CallError> {
        self.list_members_for("list the members").await
    }

    /// Lists the members as a part of another action. `what` completes "cannot …".
    pub(crate) async fn list_members_for(
        &mut self,
        what: &'static str,
    ) -> Result<MembersReply, CallError> {
        self.request_members(what, MembersRequest::default()).await
    }

    /// Lists the members, each with the release that it runs.
    pub(crate) async fn list_members_with_releases(&mut self) -> Result<MembersReply, CallError> {
        self.request_members("list the members", MembersRequest { with_releases: true }).await
    }

    async fn request_members(
        &mut self,
        what: &'static str,
        request: MembersRequest,
    ) -> Result<MembersReply, CallError> {
        let reply = self.members(what, request).await?;
        let control_planes = reply.members.iter().filter(|m| m.role() == NodeRole::ControlPlane);
        self.learn(control_planes.map(|m| m.address.clone()).collect());
        Ok(reply)
    }

    /// Waits, for the time of a call at most, until a cluster that is just starting has taken its key for backups.
    pub(crate) async fn deliver_backup_key(&mut self) -> Result<(), CallError> {
        let poller = Poller::new(Duration::from_millis(250), self.timeout());
        let is_owed = |api: &Self| api.context().description.owed_backup_key.is_some();
        while is_owed(self) {
            self.fetch_version("give the cluster its key for backups").await?;
            if is_owed(self) && !poller.next_attempt().await {
                break;
            }
        }
        Ok(())
    }

    /// Returns the version and the name of the node that answers. `what` completes "cannot …".
    pub(crate) async fn fetch_version(
        &mut self,
        what: &'static str,
    ) -> Result<VersionReply, CallError> {
        self.version(what, VersionRequest {}).await
    }

    /// Asks any node to run the health checks.
    pub(crate) async fn check_health(&mut self) -> Result<HealthReply, CallError> {
        self.check_health_with(HealthRequest::default()).await
    }

    pub(crate) async fn check_health_with(
        &mut self,
        request: HealthRequest,
    ) -> Result<HealthReply, CallError> {
        let what = "check the health";
        self.health(what, request).await
    }

    /// Asks any node for the status of all.
    pub(crate) async fn status_of_all(&mut self) -> Result<StatusReply, CallError> {
        let what = "ask the nodes for their status";
        self.status(what, StatusRequest {}).await
    }

    /// Asks each node that `--node` selects for its status. `what` completes "cannot …".
    pub(crate) async fn status_of_selected(
        &mut self,
        what: &'static str,
    ) -> Result<NodeAnswers<NodeStatusReply>, CallError> {
        self.on_each_node(what, async |api| {
            api.node_status(what, NodeStatusRequest::default()).await
        })
        .await
    }

    /// Keeps only the nodes that `--node` selects; without `--node`, all of them.
    pub(crate) async fn keep_target_nodes<T>(
        &mut self,
        nodes: Vec<T>,
        name_of: impl Fn(&T) -> &str,
    ) -> Result<Vec<T>, CallError> {
        let Some(selected) = self.selected_nodes("list the members").await? else {
            return Ok(nodes);
        };
        let is_selected = |node: &T| selected.iter().any(|name| name == name_of(node));
        Ok(nodes.into_iter().filter(is_selected).collect())
    }

    /// Fixes the target node that `--node` gives. Unlike [`Self::fix_target_node`] it does not need the list
    /// of members, which the role `backup` may not read.
    pub(crate) async fn target_node(&mut self, what: &'static str) -> Result<String, CallError> {
        if let [NodeArgument::Node(given)] = self.selectors.as_slice() {
            let given = given.clone();
            self.node = Some(self.parse_node(&given)?);
            return Ok(given);
        }
        self.fix_target_node(what).await
    }

    /// Fixes the target node of the next calls: the one that `--node` selects, otherwise the one that
    /// answers now. Later calls name it, even if another node takes them. Returns its name. `what`
    /// completes "cannot …".
    pub(crate) async fn fix_target_node(
        &mut self,
        what: &'static str,
    ) -> Result<String, CallError> {
        let name = match self.selected_nodes(what).await?.as_deref() {
            Some([name]) => name.clone(),
            Some(nodes) => return Err(CallError::SeveralNodes { what, nodes: nodes.to_vec() }),
            None => self.fetch_version(what).await?.node,
        };
        self.node = Some(self.parse_node(&name)?);
        Ok(name)
    }
}
