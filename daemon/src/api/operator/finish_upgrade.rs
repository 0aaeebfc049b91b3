//! The operator call that raises the feature level, and prepares Kubernetes for it.

use futures::future::join_all;
use muster_config::{ListRule, MERGED_LISTS};
use muster_kubernetes::api::{ApiError, KubernetesApiClient, exposure, pod_security};
use muster_kubernetes::spec::{KeyFile, SpecReceiver};
use muster_messages::operator as wire;
use muster_release::version_rules::OLDEST_PEER;
use muster_state::command::RaiseFeatureLevel;
use muster_state::feature_level::POD_CONFINEMENT;
use muster_state::view::feature_levels;
use muster_state::{ClusterState, Command};
use muster_types::FeatureLevel;
use tonic::Status;

use super::OperatorContext;
use super::context::{CallContext, not_begun, refusal_status};
use super::level_changes::{self, Workloads};
use super::list_gains::{self, Answers};
use crate::config::agreed;
use crate::health::network_policies::without_pod_security;
use crate::operations::config::node_checks::request_for_current;

impl OperatorContext {
    pub(super) async fn finish_upgrade(
        &self,
        caller: &CallContext,
        request: wire::FinishUpgradeRequest,
    ) -> Result<wire::FinishUpgradeReply, Status> {
        let state = self.operations.before_change().await?;
        let level = state.newest_feature_level();
        let mut reply = wire::FinishUpgradeReply::default();
        if level > state.feature_level() {
            check_raise(&state, level, &request)?;
            state.check_support(level).map_err(refusal_status)?;
            // First, because it may refuse and changes nothing.
            if agreed::list_rule(&state) != ListRule::at(level) && level >= MERGED_LISTS {
                reply.changes = Box::pin(self.gains_of_merged_lists(caller, &state)).await?;
            }
            if state.feature_level() < POD_CONFINEMENT && level >= POD_CONFINEMENT {
                reply.changes.extend(Box::pin(self.prepare_level_6(&state, &request)).await?);
            }
            if !request.dry_run {
                let raise = RaiseFeatureLevel { level, by: caller.actor };
                self.operations.propose(Command::RaiseFeatureLevel(raise)).await?;
            }
        } else if request.dry_run {
            reply.restarting = Box::pin(self.restarting_api_servers(caller, &state)).await;
        }
        reply.feature_levels = Some(feature_levels(&*self.operations.current().await?));
        Ok(reply)
    }

    /// Asks every node what its `node.yaml` has, and whether it could use the merged lists.
    async fn gains_of_merged_lists(
        &self,
        caller: &CallContext,
        state: &ClusterState,
    ) -> Result<Vec<wire::LevelChange>, Status> {
        let config = agreed::of_state(state).map_err(Status::failed_precondition)?;
        let nodes: Vec<_> = state.members().map(|one| (one.name.clone(), one.role)).collect();
        let ask = async |rule| {
            let request = request_for_current(state, rule);
            let request = wire::ApplyConfigRequest { only_losses: true, ..request };
            let names = state.members().map(|one| one.name.to_string()).collect();
            Ok::<_, Status>(Answers::new(
                self.operations.ask_machines(caller, names, &request).await,
            ))
        };
        let (replacing, merging) = tokio::try_join!(ask(ListRule::Replace), ask(ListRule::Merge))?;
        let compare = move || list_gains::changes(&config, &nodes, &replacing, &merging);
        let changes = tokio::task::spawn_blocking(compare).await;
        changes
            .map_err(|error| Status::internal(error.to_string()))?
            .map_err(Status::failed_precondition)
    }

    /// Returns what the level changes. Unless it is a dry run, labels the namespaces: that comes first, so that no pod is
    /// refused.
    async fn prepare_level_6(
        &self,
        state: &ClusterState,
        request: &wire::FinishUpgradeRequest,
    ) -> Result<Vec<wire::LevelChange>, Status> {
        if state.kubernetes().is_none() {
            return Ok(level_changes::of_level_6(None));
        }
        let specs = self.node.status.get(|node| node.kubernetes.specs.clone());
        let specs =
            specs.ok_or_else(|| unreadable("it has not started on the node that answers"))?;
        let mut client = KubernetesApiClient::local(&specs, KeyFile::AdminClient);
        let workloads = read_workloads(state, &specs, &mut client).await?;
        if !request.dry_run {
            // An upgrade by hand may have left such a worker.
            let older = state.members().find(|member| member.version.parse() < Some(OLDEST_PEER));
            if let Some(member) = older.filter(|_| !request.allows_older_workers) {
                return Err(Status::failed_precondition(format!(
                    "{} runs a version before {OLDEST_PEER}, and could not enforce network policies; upgrade or remove it",
                    member.name
                )));
            }
            let names = workloads.namespaces.as_deref().unwrap_or_default();
            pod_security::exempt(&mut client, names).await.map_err(|error| {
                Status::failed_precondition(format!(
                    "cannot label the namespaces for Pod Security: {error}\n\
                     the feature level was not raised\n\
                     try: the same again, or `musterctl kubernetes status`"
                ))
            })?;
        }
        Ok(level_changes::of_level_6(Some(&workloads)))
    }

    /// A node that does not answer is left out: its next start brings the default too.
    async fn restarting_api_servers(
        &self,
        caller: &CallContext,
        state: &ClusterState,
    ) -> Vec<String> {
        let mut asked = Vec::new();
        for node in state.control_plane_ids() {
            asked.push(self.operations.status_of(caller, node, caller.node_timeout()));
        }
        let answers = join_all(asked).await;
        without_pod_security(state, answers.iter().flatten())
    }
}

fn check_raise(
    state: &ClusterState,
    level: FeatureLevel,
    request: &wire::FinishUpgradeRequest,
) -> Result<(), Status> {
    if let Some(rollout) = state.open_rollouts().find(|rollout| rollout.disruption.is_switch()) {
        return Err(Status::failed_precondition(format!(
            "rollout {} is not over, and its nodes must be able to fall back; see `musterctl rollout status`",
            rollout.id
        )));
    }
    if !request.dry_run
        && request.confirmed_level.is_some_and(|confirmed| confirmed < u32::from(level))
    {
        state.check_support(level).map_err(refusal_status)?;
        return Err(Status::failed_precondition(format!(
            "feature level {level} has just become available, and was not confirmed; run \
             `musterctl upgrade finish` again"
        )));
    }
    Ok(())
}

async fn read_workloads(
    state: &ClusterState,
    specs: &SpecReceiver,
    client: &mut KubernetesApiClient,
) -> Result<Workloads, Status> {
    let setting = agreed::of_state(state).map_err(Status::failed_precondition)?.network_policy();
    let spec = std::sync::Arc::clone(&specs.borrow());
    let mut workloads = Workloads {
        api_servers: state.control_plane_ids().len(),
        enforces_already: spec.enforces_policies,
        ..Workloads::default()
    };
    let read = async {
        if !pod_security::is_configured(&spec) {
            workloads.namespaces = Some(pod_security::unlabelled(client).await?);
        }
        if spec.network.has_bridge {
            workloads.ports = Some(exposure::forwarded_ports(client).await?);
            if setting != Some(false) {
                workloads.policies = Some(exposure::policies(client).await?);
            }
        }
        Ok::<_, ApiError>(())
    };
    read.await.map_err(unreadable)?;
    Ok(workloads)
}

fn unreadable(why: impl std::fmt::Display) -> Status {
    not_begun(Status::unavailable(format!(
        "cannot read from Kubernetes what feature level {POD_CONFINEMENT} affects: {why}; see \
         `musterctl kubernetes status`"
    )))
}
