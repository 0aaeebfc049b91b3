//! Operator calls that give a new cluster the backup of a lost one. The restore of etcd comes between the last two.

use futures::future::join_all;
use muster_backup::{BackupContents, is_newer};
use muster_messages::{OperatorMethod, operator as wire};
use muster_state::command::{BackedUpState, BeginRebuild, FinishRebuild, RestoredBackup};
use muster_state::gitops::ObjectChange;
use muster_state::{ClusterState, Command, RebuildStage, codec, rotation, view};
use muster_transport::hello::former_members;
use muster_types::error::chain;
use muster_types::kubernetes::{API_SERVER, CONTROLLER_MANAGER, SCHEDULER};
use muster_types::text::sanitize;
use muster_types::{ClusterId, ConfigFiles, NodeId, UnixMillis};
use tonic::Status;
use tracing::warn;

use super::context::{CallContext, OperatorContext, refusal_status};
use crate::backup::server_version;
use crate::config::agreed;
use crate::etcd::live_restore::check::check_readable;
use crate::process::clock::cluster_now;

/// Directories in etcd: of the controllers' leases, and of the API servers that the Service `kubernetes` lists.
const CONTROLLER_LEASES: &str = "/registry/leases/kube-system";
const SERVER_LEASES: &str = "/registry/masterleases";

/// A backup that the cluster can take.
struct FitBackup {
    description: wire::BackupDescription,
    cluster_id: ClusterId,
    digest: [u8; 32],
    backed_up: BackedUpState,
    files: ConfigFiles,
    has_gitops: bool,
}

fn digest_of(sha256: Vec<u8>) -> Result<[u8; 32], Status> {
    sha256.try_into().map_err(|_| Status::invalid_argument("a SHA-256 has 32 bytes"))
}

fn invalid(error: impl std::error::Error) -> Status {
    Status::invalid_argument(format!("the description of the backup: {}", chain(&error)))
}

fn check(state: &ClusterState, request: wire::PlanRebuildRequest) -> Result<FitBackup, Status> {
    let description = request.description.unwrap_or_default();
    let cluster_id = ClusterId::try_from(description.cluster_id.as_slice()).map_err(invalid)?;
    let digest = digest_of(request.sha256)?;
    state.check_rebuild(&cluster_id, &digest).map_err(refusal_status)?;
    let written = sanitize(&description.muster_version);
    let mut control_plane = state.members().filter(|member| member.is_control_plane());
    if let Some(older) =
        control_plane.find(|member| is_newer(&written, &member.version.to_string()))
    {
        return Err(Status::failed_precondition(format!(
            "the backup is of Muster {written}, and {} runs {}; install the machines with {written} or later",
            older.name, older.version
        )));
    }
    let etcd = BackupContents { etcd_version: request.etcd_version, ..BackupContents::default() };
    check_readable(state, &etcd)?;
    let backed_up = codec::decode(&description.state, "state").map_err(invalid)?;
    let files: ConfigFiles = description.config_files.clone().into_iter().collect();
    let config = agreed::parse(&files, agreed::list_rule(state)).map_err(|why| {
        Status::failed_precondition(format!("the configuration in the backup is invalid: {why}"))
    })?;
    let has_gitops = config.has_gitops();
    Ok(FitBackup { description, cluster_id, digest, backed_up, files, has_gitops })
}

impl OperatorContext {
    pub(super) async fn plan_rebuild(
        &self,
        caller: &CallContext,
        request: wire::PlanRebuildRequest,
    ) -> Result<wire::PlanRebuildReply, Status> {
        let state = self.operations.current().await?;
        if let Some(only_id) = request.description.as_ref().filter(|it| it.state.is_empty()) {
            let former = ClusterId::try_from(only_id.cluster_id.as_slice()).map_err(invalid)?;
            state.check_rebuild(&former, &digest_of(request.sha256)?).map_err(refusal_status)?;
            return Ok(wire::PlanRebuildReply::default());
        }
        let backup = check(&state, request)?;
        self.check_api_servers(caller, &state, &backup).await?;
        let FitBackup { description, digest, backed_up, has_gitops, .. } = backup;
        let progress = match state.rebuild_stage(&digest) {
            RebuildStage::Waiting => wire::RebuildStage::Waiting,
            RebuildStage::Begun => wire::RebuildStage::Begun,
            RebuildStage::Restored => wire::RebuildStage::Restored,
            RebuildStage::Finished => wire::RebuildStage::Finished,
        };
        let suspects = if state.awaits_restore() { &description.members[..] } else { &[] };
        let answering = Box::pin(former_members::answering(suspects)).await;
        let answering = answering.map_err(|error| {
            Status::failed_precondition(format!("cannot look for old machines: {}", chain(&error)))
        })?;
        let (returning, skipped) = state.returning_operators(&backed_up.inherited.operators);
        let rotation = backed_up.inherited.kubernetes.as_ref().and_then(|it| it.rotation.as_ref());
        let now = cluster_now(&state);
        let has_config = state.current_revision().is_some_and(|it| !it.files.is_empty());
        Ok(wire::PlanRebuildReply {
            stage: progress.into(),
            operators: returning.into_iter().map(|one| view::operator(one, now)).collect(),
            skipped_operators: skipped.into_iter().map(|one| one.name.clone()).collect(),
            answering,
            members: state.members().map(|member| member.name.to_string()).collect(),
            has_gitops,
            replaces_config: has_config && progress == wire::RebuildStage::Waiting,
            rotation: rotation.map_or_default(|rotation| rotation::names(&rotation.keys)),
        })
    }

    pub(super) async fn begin_rebuild(
        &self,
        caller: &CallContext,
        request: wire::BeginRebuildRequest,
    ) -> Result<wire::BeginRebuildReply, Status> {
        let state = self.operations.before_change().await?;
        let backup = check(&state, request.backup.unwrap_or_default())?;
        self.check_api_servers(caller, &state, &backup).await?;
        let FitBackup { description, cluster_id, digest, backed_up, files, .. } = backup;
        let members = description.members.iter().map(|one| NodeId::try_from(one.id.as_slice()));
        let backup = RestoredBackup {
            digest,
            taken_at: UnixMillis::from_millis(description.taken_ms),
            members: members.collect::<Result<_, _>>().map_err(invalid)?,
        };
        // The former authority certifies the new one and is then dropped, so no old node gets a session.
        let certified =
            state.authorities().map(|own| backed_up.machine.cross_certify(&own.machine));
        let certified = certified.map(|certificate| certificate.to_vec());
        let begin = BeginRebuild {
            cluster_id,
            backup,
            inherited: backed_up.inherited,
            cross_certificates: certified.into_iter().chain(backed_up.cross_certificates).collect(),
            config_files: files,
            by: caller.actor,
        };
        self.operations.propose(Command::BeginRebuild(Box::new(begin))).await?;
        Ok(wire::BeginRebuildReply {})
    }

    pub(super) async fn finish_rebuild(
        &self,
        caller: &CallContext,
        request: wire::FinishRebuildRequest,
    ) -> Result<wire::FinishRebuildReply, Status> {
        let digest = digest_of(request.sha256)?;
        let state = self.operations.before_change().await?;
        if state.rebuild_stage(&digest) == RebuildStage::Restored {
            if let Err(error) = self.delete_leases(&state).await {
                warn!(
                    error = chain(&*error),
                    "the leases of the lost machines will expire instead"
                );
            }
            // An interrupted attempt may have had the other answer.
            if request.continues_gitops {
                let resumed = ObjectChange::resumed(&state).record(&state, caller.actor);
                self.operations.propose(resumed).await?;
            } else if !state.has_foreign_object() {
                self.suspend_object(caller).await?;
            }
        }
        let finish = FinishRebuild { digest, by: caller.actor };
        self.operations.propose(Command::FinishRebuild(finish)).await?;
        Ok(wire::FinishRebuildReply {})
    }

    /// A silent node is left out. At its start it compares its version with that of the others.
    async fn check_api_servers(
        &self,
        caller: &CallContext,
        state: &ClusterState,
        backup: &FitBackup,
    ) -> Result<(), Status> {
        if !state.awaits_restore() || backup.backed_up.inherited.kubernetes.is_none() {
            return Ok(());
        }
        let request =
            wire::KubernetesStatusRequest { with_program_versions: true, ..Default::default() };
        let (method, limit) = (OperatorMethod::KubernetesStatus, caller.node_timeout());
        let members: Vec<_> = state.members().filter(|member| member.is_control_plane()).collect();
        let ask = |id| self.operations.call_node_within(caller, id, method, &request, limit);
        let answers = join_all(members.iter().map(|member| ask(member.id))).await;
        let written = backup.description.kubernetes_version.parse().ok();
        for (member, answer) in members.into_iter().zip(answers) {
            let Ok(wire::KubernetesNode { program_versions, .. }) = answer else { continue };
            let installed = program_versions.get(API_SERVER).and_then(|text| text.parse().ok());
            server_version::check_for_backup(member.name.as_str(), installed, written)
                .map_err(Status::failed_precondition)?;
        }
        Ok(())
    }

    /// Each would count for another 15 s. No unit runs yet, so none has a living holder.
    async fn delete_leases(&self, state: &ClusterState) -> anyhow::Result<()> {
        if state.kubernetes().is_none() {
            return Ok(());
        }
        let etcd = self.operations.etcd(state)?;
        for unit in [CONTROLLER_MANAGER, SCHEDULER] {
            etcd.delete(format!("{CONTROLLER_LEASES}/{unit}").as_bytes()).await?;
        }
        Ok(etcd.delete_directory(SERVER_LEASES).await?)
    }
}
