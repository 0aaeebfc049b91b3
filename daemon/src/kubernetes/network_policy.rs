//! Runs the enforcement of network policies, and publishes its status.

use std::sync::Arc;

use muster_kubernetes::api::nodes::KubernetesNode;
use muster_kubernetes::api::watch::{WatchCache, WatchHealth};
use muster_kubernetes::host::KubernetesHost;
use muster_kubernetes::policy::{PolicyEnforcer, PolicyStatus};
use muster_kubernetes::spec::SpecReceiver;

use super::policy_pods;
use crate::process::tasks::CriticalTasks;
use crate::status::LocalNode;
use crate::status::{BuiltinKubernetesService, StatusWriter};

/// Returns once kubelet may start: no pod is open then before its policies are known.
pub(super) async fn start(
    host: &KubernetesHost,
    specs: &SpecReceiver,
    nodes: &WatchCache<KubernetesNode>,
    node: Arc<LocalNode>,
    status: StatusWriter,
    tasks: &mut CriticalTasks,
) {
    if !specs.borrow().network.has_bridge {
        return;
    }
    let (pods, health) = (WatchCache::default(), WatchHealth::default());
    let follow = policy_pods::follow(node, specs.clone(), pods.clone(), health.clone());
    tasks.spawn("policy-pods", follow);
    let report = move |current: PolicyStatus| {
        let condition = current.is_waiting.then_some("the network policies from the API");
        status.set_kubernetes_waiting(BuiltinKubernetesService::NetworkPolicies, condition);
        status.set_network_policy(current);
    };
    let enforcer = PolicyEnforcer::start(host, specs).await;
    tasks.spawn("network-policy", enforcer.run(nodes.clone(), (pods, health), report));
}
