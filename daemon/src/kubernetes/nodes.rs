//! Keeps the Nodes of Kubernetes as the replicated state has the members: labels, annotations, taints,
//! cordon and drain in rollouts, and deletion after a removal or a rebuild.
//!
//! Every control-plane node does it. A change applies only to the version of the Node that was read before the
//! state, so a slow node undoes nothing newer.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use muster_config::{ClusterConfig, NodeTaint, is_kubernetes_label};
use muster_kubernetes::api::lost_machines::existed_at;
use muster_kubernetes::api::node_extras::NodeExtras;
use muster_kubernetes::api::nodes::{
    CONTROL_PLANE, DesiredNode, KubernetesNode, MEMBER, PATH, shortage,
};
use muster_kubernetes::api::watch::WatchCache;
use muster_kubernetes::api::{
    ApiError, KubernetesApiClient, WriteVerb, conditions, drain, pod_security, rbac,
};
use muster_kubernetes_objects::{Node, Taint};
use muster_pki::authority::AuthorityKind::{FrontProxy, Kubernetes};
use muster_state::feature_level::POD_CONFINEMENT;
use muster_state::rollout::Disruption;
use muster_state::rotation::RotatedKey;
use muster_state::{ClusterState, Member};
use muster_transport::limits::RateLimiter;
use muster_types::error::chain;
use muster_types::{NodeId, NodeName, UnixMillis};
use serde_json::json;
use tokio::time::sleep;
use tracing::{info, warn};

use super::former_nodes::{self, is_former};
use crate::config::agreed;
use crate::process::clock;
use crate::raft::RaftGroup;
use crate::status::{DrainBlockers, StatusWriter};

/// Interval of a pass without events.
const RESYNC_INTERVAL: Duration = Duration::from_mins(1);

/// Shortest interval between two passes, and the interval while one has left something to do.
const RETRY_INTERVAL: Duration = Duration::from_secs(2);

/// Passes in a burst that follow each other sooner, and their interval. A new Node waits for its labels and taints.
const BURST: u32 = 8;
const BURST_INTERVAL: Duration = Duration::from_millis(100);

/// Failed passes in a row that are repeated at that interval.
const FAST_RETRIES: u64 = 10;

/// Runs until it is dropped.
pub(super) async fn run(
    group: RaftGroup,
    mut client: KubernetesApiClient,
    nodes: WatchCache<KubernetesNode>,
    status: StatusWriter,
) {
    let (mut changes, mut nodes) = (group.watch_state(), nodes.subscribe());
    let inputs = |state: &ClusterState| {
        let (is_rotating, level) = (state.rotation().is_some(), state.feature_level());
        (state.config_version(), state.removed().len(), draining(state), is_rotating, level)
    };
    let (mut failures, mut bursts) = (0, RateLimiter::new(BURST, RETRY_INTERVAL, 1));
    loop {
        let seen = inputs(&group.state());
        nodes.mark_unchanged();
        let result = reconcile(&group, &mut client, &status).await;
        // A node stays drained for its turn: a later error of the API must not cancel its order.
        let mut drains: DrainBlockers = status.reader().get(|own| own.kubernetes.drains.clone());
        drains.retain(|holder, why| why.is_none() && seen.2.values().any(|now| now == holder));
        // Without a leader this node's state may be old.
        if !draining(&group.state()).is_empty()
            && !status.reader().cluster_shutdown().has_begun()
            && let Ok(state) = group.catch_up().await
        {
            let stays_off =
                state.rollout().is_some_and(|rollout| rollout.disruption == Disruption::Shutdown);
            for (name, holder) in draining(&state) {
                let blocker = drain::run(&mut client, &name, stays_off).await;
                drains.entry(holder).or_insert(blocker);
            }
        }
        let is_burst = failures == 0 && bursts.try_acquire((), Instant::now());
        failures = if result.is_ok() { 0 } else { failures + u64::from(!is_burst) };
        if let Err(error) = &result
            && failures == FAST_RETRIES
        {
            warn!(error = chain(&**error), "cannot update the Nodes of Kubernetes; retrying");
        }
        // `health` fails without a listing, so that must not wait for the next change of a Node.
        let is_done = (matches!(result, Ok(true)) || failures >= FAST_RETRIES)
            && status.reader().get(|own| own.kubernetes.has_listed_nodes)
            && drains.len() == seen.2.len()
            && drains.values().all(Option::is_none);
        status.set_drains(drains);
        sleep(if is_burst { BURST_INTERVAL } else { RETRY_INTERVAL }).await;
        if is_done {
            tokio::select! {
                Ok(()) = nodes.changed() => {}
                Ok(_) = changes.wait_for(|state| inputs(state) != seen) => {}
                () = sleep(RESYNC_INTERVAL) => {}
            }
        }
    }
}

/// Returns the nodes that the rollout drains, and since when.
fn draining(state: &ClusterState) -> BTreeMap<NodeName, (NodeId, UnixMillis)> {
    let holders = state.rollout().into_iter().flat_map(|rollout| rollout.draining());
    holders
        .filter_map(|holder| {
            Some((state.member(&holder.node)?.name.clone(), (holder.node, holder.since)))
        })
        .collect()
}

fn desired(config: &ClusterConfig, member: &Member, is_cordoned: bool) -> DesiredNode {
    let mut settings = config.settings(&member.name, member.role);
    // An older version may have stored an invalid label. The API server would reject the cordon with it.
    settings.labels.retain(|key, _| is_kubernetes_label(key));
    settings
        .labels
        .extend(member.is_control_plane().then(|| (CONTROL_PLANE.to_owned(), String::new())));
    let taints = settings.kubernetes.taints.into_iter();
    let taints = taints.map(|(key, NodeTaint { value, effect })| Taint::new(&key, &value, effect));
    // The usual taint of the control plane has a record of its own.
    let (usual, taints): (Vec<_>, _) =
        taints.partition(|taint| taint.key == CONTROL_PLANE && taint.effect == "NoSchedule");
    DesiredNode {
        member: member.id.to_string(),
        is_inherited: false,
        labels: settings.labels,
        extras: NodeExtras { taints, annotations: settings.kubernetes.annotations },
        is_tainted: member.is_control_plane() && settings.kubernetes.taints_control_plane
            || !usual.is_empty(),
        is_cordoned,
    }
}

/// Keeps the objects that decide who may do what. They follow the feature level alone: a worker can claim any version.
async fn keep_rights(
    state: &ClusterState,
    config: &ClusterConfig,
    client: &mut KubernetesApiClient,
) -> Result<(), ApiError> {
    let is_confined = state.feature_level() >= POD_CONFINEMENT;
    let is_enforced = (state.kubernetes_network())
        .is_some_and(|network| network.enforces_policies(config.network_policy()));
    let granted = rbac::grant_policy_reads(client, is_enforced, !is_confined).await;
    rbac::apply(client).await?;
    pod_security::exempt_restored(client).await.and(granted)
}

fn name_of(node: &Node) -> Option<NodeName> {
    node.metadata.name.parse().ok()
}

/// Returns true if a Node has the id of a removed member of its name.
fn is_marked_for_removed(state: &ClusterState, node: &Node) -> bool {
    let member = node.metadata.annotation(MEMBER).parse().ok();
    let gone = member.and_then(|member| state.tombstone(&member));
    gone.is_some_and(|gone| gone.name.as_str() == node.metadata.name)
}

/// Returns true for the Node of a removed member, and false for a later one of that name. The mark needs no clock. The
/// age finds a Node that 0.2.0 has not marked, or whose kubelet has deleted the mark.
fn is_of_removed(state: &ClusterState, node: &Node) -> bool {
    is_marked_for_removed(state, node)
        || state.removed().any(|(_, gone)| {
            gone.name.as_str() == node.metadata.name && existed_at(&node.metadata, gone.removed_at)
        })
}

/// Makes one pass. Returns false if the conditions of a Node may need another one.
async fn reconcile(
    group: &RaftGroup,
    client: &mut KubernetesApiClient,
    status: &StatusWriter,
) -> Result<bool, Box<dyn std::error::Error + Send + Sync>> {
    let mut nodes = Vec::new();
    let listed = client.list(PATH, |node: Node| nodes.push(node)).await;
    listed.inspect_err(|_| status.set_has_listed_nodes(false))?;
    let cordoned = nodes.iter().filter(|node| node.spec.unschedulable);
    status.set_unschedulable(
        cordoned.filter_map(name_of).collect(),
        nodes.iter().filter_map(|node| name_of(node).zip(shortage(node))).collect(),
    );
    status.set_has_listed_nodes(true);
    let state = group.catch_up().await?;
    let config = agreed::of_state(&state)?;
    let mut result = keep_rights(&state, &config, client).await;
    result = result.and(withdraw_authorities(&state, client).await);
    if let Err(error) = former_nodes::detach_volumes(&state, client, &nodes).await {
        nodes.retain(|node| !is_former(&state, node));
        result = Err(error);
    }
    let has_member =
        |node: &Node| name_of(node).is_some_and(|it| state.member_by_name(&it).is_some());
    let (lost, nodes): (Vec<_>, _) =
        nodes.into_iter().partition(|node| is_former(&state, node) && !has_member(node));
    // The new Nodes come first: a deletion may need a webhook whose pods wait for them.
    let updated = update(&state, &config, client, status, nodes).await;
    result.and(former_nodes::delete(client, &lost).await)?;
    Ok(updated?)
}

/// Changes each Node as its member needs. Returns like [`reconcile`].
async fn update(
    state: &ClusterState,
    config: &ClusterConfig,
    client: &mut KubernetesApiClient,
    status: &StatusWriter,
    nodes: Vec<Node>,
) -> Result<bool, ApiError> {
    let was_configured = |label: &str| {
        state
            .revisions()
            .rev()
            .any(|revision| revision.files.values().any(|text| text.contains(label)))
    };
    let mut result = Ok(());
    let (holders, drains) =
        (draining(state), status.reader().get(|own| own.kubernetes.drains.clone()));
    let mut is_final = holders.values().all(|holder| drains.get(holder) == Some(&None));
    for node in nodes {
        let Some(name) = name_of(&node) else { continue };
        let change = match state.member_by_name(&name) {
            // Its kubelet may have taken the Node of a removed member, and would not register again.
            Some(member) => DesiredNode {
                is_inherited: is_marked_for_removed(state, &node) || is_former(state, &node),
                ..desired(config, member, holders.contains_key(&name))
            }
            .patch(&node, was_configured)
            .map(|patch| (WriteVerb::Merge, patch)),
            // Any other Node is not Muster's.
            None => is_of_removed(state, &node).then(|| {
                (
                    WriteVerb::Delete,
                    json!({"preconditions": {"resourceVersion": node.metadata.resource_version}}),
                )
            }),
        };
        let maintenance = holders.get(&name).map(|holder @ &(_, since)| {
            conditions::MaintenancePeriod { since, is_drained: drains.get(holder) == Some(&None) }
        });
        let patch = conditions::patch(&node, maintenance, clock::now_millis());
        let Some((verb, body)) = change else {
            if let Some(patch) = patch {
                result = result.and(
                    client.change(WriteVerb::Merge, &format!("{PATH}/{name}/status"), &patch).await,
                );
            }
            continue;
        };
        is_final &= patch.is_none() || matches!(verb, WriteVerb::Delete);
        match client.change(verb, &format!("{PATH}/{name}"), &body).await {
            Ok(()) => info!(node = %name, ?verb, %body, "Node changed"),
            Err(error) => result = Err(error),
        }
    }
    result.map(|()| is_final)
}

/// Removes replaced authorities from those that extension API servers trust. The API server only adds to them.
async fn withdraw_authorities(
    state: &ClusterState,
    client: &mut KubernetesApiClient,
) -> Result<(), ApiError> {
    if state.rotation().is_some()
        || !state.rollouts().any(|rollout| matches!(rollout.disruption, Disruption::Rotate { .. }))
    {
        return Ok(());
    }
    let trusted = |kind| state.trusted_pem(RotatedKey::Authority(kind));
    let data = json!({"client-ca-file": trusted(Kubernetes), "requestheader-client-ca-file": trusted(FrontProxy)});
    let path = "/api/v1/namespaces/kube-system/configmaps/extension-apiserver-authentication";
    client.change(WriteVerb::Merge, path, &json!({"data": data})).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stored_label_that_kubernetes_rejects_is_left_out() {
        let text = "machine: {nodeLabels: {Example.com/rack: a, zone: b}}".to_owned();
        let config = ClusterConfig::parse(&[("a.yaml".to_owned(), text)].into()).unwrap();
        let state = muster_state::fixtures::TestReplica::founded(1).state;
        let node = desired(&config, state.members().next().unwrap(), true);
        assert!(node.labels.keys().eq([CONTROL_PLANE, "zone"]), "{node:?}");
    }
}
