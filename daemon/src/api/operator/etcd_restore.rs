//! Operator calls that plan, begin and follow a restore of etcd. They need a leader, and no etcd.

use std::cmp::Reverse;
use std::time::Duration;

use muster_backup::BackupContents;
use muster_messages::operator::etcd_restore_reply::Phase;
use muster_messages::{OperatorMethod, operator as wire};
use muster_state::command::{BeginEtcdRestore, EtcdRestoreStep};
use muster_state::etcd::EtcdMemberPhase;
use muster_state::{ClusterState, Command, EtcdRestorePhase, Member};
use muster_types::NodeId;
use tonic::Status;
use tracing::warn;

use super::OperatorContext;
use super::context::{CallContext, refusal_status};
use crate::config::agreed;
use crate::etcd::live_restore::check::{UnfitBackup, check_origin, check_readable};
use crate::machine::convert;

/// Time limit for the source to store a chunk.
const CHUNK_TIMEOUT: Duration = Duration::from_secs(45);

impl From<UnfitBackup> for Status {
    fn from(error: UnfitBackup) -> Self {
        Self::failed_precondition(error.to_string())
    }
}

/// The backup may have a release that was uninstalled by mistake, and the request would delete its claims again.
/// In a rebuild, the configuration is as old as the data.
fn check_charts(state: &ClusterState) -> Result<(), Status> {
    if state.awaits_restore() {
        return Ok(());
    }
    let charts = agreed::of_state(state).map_or_default(|config| config.charts());
    charts.iter().find(|chart| chart.source.is_none()).map_or(Ok(()), |chart| {
        Err(Status::failed_precondition(format!(
            "{} has `uninstall: true`, so Muster would uninstall the restored release\n\
             try: remove that entry from the configuration first",
            chart.setting
        )))
    })
}

impl OperatorContext {
    pub(super) async fn plan_etcd_restore(
        &self,
        caller: &CallContext,
        request: wire::PlanEtcdRestoreRequest,
    ) -> Result<wire::PlanEtcdRestoreReply, Status> {
        let state = self.operations.current().await?;
        state.check_restore().map_err(refusal_status)?;
        check_charts(&state)?;
        let backup = BackupContents {
            etcd_version: request.etcd_version,
            peer_urls: request.peer_urls,
            encrypted_samples: request.encrypted_samples,
            ..Default::default()
        };
        if !request.allow_foreign {
            check_origin(&state, &backup)?;
        }
        check_readable(&state, &backup)?;
        let named = caller.node.as_deref().map(|name| control_plane_node(&state, name));
        let named = named.transpose()?;
        let (members, nodes) = self.ask_control_plane(caller, &state).await?;
        let candidates = members.iter().zip(&nodes).filter(|(member, node)| {
            node.raft.is_some() && named.is_none_or(|named| named == member.id)
        });
        let (member, source) = candidates
            .min_by_key(|(member, node)| rank(&state, member, node))
            .ok_or_else(|| {
            Status::failed_precondition("that node does not answer; name another one, or none")
        })?;
        if !is_current(&state, member, source)
            && members.iter().zip(&nodes).any(|(member, node)| is_current(&state, member, node))
        {
            return Err(Status::failed_precondition(format!(
                "the etcd of {} does not serve, so it cannot save the present data; start it, or name another node",
                source.name
            )));
        }
        let others = || nodes.iter().filter(|node| node.name != source.name);
        let name = |node: &wire::NodeInventory| node.name.clone();
        Ok(wire::PlanEtcdRestoreReply {
            source: name(source),
            others: others().map(name).collect(),
            silent: others().filter(|node| node.raft.is_none()).map(name).collect(),
            has_data: source.etcd.is_some() || !source.etcd_problem.is_empty(),
            restarts_api_servers: state.kubernetes().is_some(),
            last_id: state.last_restore_id(),
            suspends_object: request.allow_foreign && state.kubernetes().is_some(),
        })
    }

    pub(super) async fn upload_etcd_backup(
        &self,
        caller: &CallContext,
        request: wire::UploadEtcdBackupRequest,
    ) -> Result<wire::UploadEtcdBackupReply, Status> {
        let source = control_plane_node(&self.group.state(), &request.source)?;
        let call = OperatorMethod::UploadEtcdBackup;
        self.operations.call_node_within(caller, source, call, &request, CHUNK_TIMEOUT).await
    }

    pub(super) async fn restore_etcd(
        &self,
        caller: &CallContext,
        request: wire::RestoreEtcdRequest,
    ) -> Result<wire::EtcdRestoreReply, Status> {
        let state = self.operations.before_change().await?;
        if request.only_in_rebuild && !state.awaits_restore() {
            return Err(Status::failed_precondition(
                "another command has finished the rebuild meanwhile; etcd is unchanged",
            ));
        }
        check_charts(&state)?;
        let digest = request.sha256.try_into();
        let begin = BeginEtcdRestore {
            id: request.last_id.saturating_add(1),
            source: control_plane_node(&state, &request.source)?,
            digest: digest.map_err(|_| Status::invalid_argument("a SHA-256 has 32 bytes"))?,
            allows_foreign: request.allow_foreign,
            by: caller.actor,
        };
        self.operations.propose(Command::RestoreEtcd(EtcdRestoreStep::Begin(begin))).await?;
        // The restore has begun, and the leader finds the suspension in the state too.
        if request.allow_foreign
            && let Err(error) = Box::pin(self.suspend_object(caller)).await
        {
            warn!(reason = error.message(), "cannot record that the MusterConfig object must wait");
        }
        Ok(progress(&*self.operations.current().await?))
    }

    pub(super) async fn abort_etcd_restore(
        &self,
        caller: &CallContext,
        _: wire::AbortEtcdRestoreRequest,
    ) -> Result<wire::EtcdRestoreReply, Status> {
        let id = self.operations.before_change().await?.last_restore_id();
        let (reason, by) = ("an operator has aborted it".to_owned(), caller.actor);
        self.operations
            .propose(Command::RestoreEtcd(EtcdRestoreStep::Fail { id, reason, by }))
            .await?;
        Ok(progress(&*self.operations.current().await?))
    }

    pub(super) async fn etcd_restore_status(
        &self,
        _: &CallContext,
        _: wire::EtcdRestoreStatusRequest,
    ) -> Result<wire::EtcdRestoreReply, Status> {
        Ok(progress(&*self.operations.current().await?))
    }
}

fn control_plane_node(state: &ClusterState, name: &str) -> Result<NodeId, Status> {
    let member = state.find(name).map_err(refusal_status)?;
    if member.is_control_plane() {
        return Ok(member.id);
    }
    let name = &member.name;
    Err(Status::failed_precondition(format!("{name} is a worker; name a control-plane node")))
}

fn votes(state: &ClusterState, node: &NodeId) -> bool {
    state.etcd().node(node).is_some_and(|plan| matches!(plan.phase, EtcdMemberPhase::Voter { .. }))
}

fn is_current(state: &ClusterState, member: &Member, node: &wire::NodeInventory) -> bool {
    node.etcd_serves && votes(state, &member.id)
}

/// Orders the nodes by the data that they would save: voters that serve come first, then the newest log.
fn rank(state: &ClusterState, member: &Member, node: &wire::NodeInventory) -> impl Ord + use<> {
    (!is_current(state, member, node)).then(|| Reverse(node.etcd.as_ref().map(convert::log_end)))
}

fn progress(state: &ClusterState) -> wire::EtcdRestoreReply {
    let Some((restore, phase)) = state.etcd_restore() else {
        return wire::EtcdRestoreReply::default();
    };
    let (phase, problem) = match phase {
        EtcdRestorePhase::Preparing => (Phase::Preparing, ""),
        EtcdRestorePhase::Starting => (Phase::Starting, ""),
        EtcdRestorePhase::Joining => (Phase::Joining, ""),
        EtcdRestorePhase::Done => (Phase::Done, ""),
        EtcdRestorePhase::Failed(reason) => (Phase::Failed, reason),
    };
    let nodes = state.etcd().nodes().map(|(node, _)| node);
    let waiting = nodes.filter(|node| phase == Phase::Joining && !votes(state, node));
    let mut waiting: Vec<_> = waiting.map(|node| state.name_or_id(node)).collect();
    waiting.sort();
    let restored = restore.restored();
    wire::EtcdRestoreReply {
        id: restore.request.id,
        phase: phase.into(),
        source: state.name_or_id(&restore.request.source),
        sha256: restore.request.digest.to_vec(),
        revision: restored.map_or(0, |restored| restored.revision),
        previous_data: restored.and_then(|it| it.previous_data.clone()).unwrap_or_default(),
        problem: problem.to_owned(),
        waiting,
    }
}
