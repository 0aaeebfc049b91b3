//! The call about Kubernetes on this node. Only its warnings need an API server.

use std::collections::HashMap;
use std::time::Duration;

use muster_kubernetes::api::KubernetesApiClient;
use muster_kubernetes::api::deprecations::removed_apis;
use muster_kubernetes::host::KubernetesHost;
use muster_kubernetes::program_versions::program_versions;
use muster_kubernetes::spec::KeyFile;
use muster_messages::operator as wire;
use muster_messages::operator::kubernetes_node::RollbackTarget;
use muster_release::Digest;
use muster_types::Role;
use muster_types::kubernetes::API_SERVER;
use tokio::time::timeout;
use tonic::Status;

use super::NodeCalls;
use crate::backup::server_version;
use crate::disruption::LeftReleases;
use crate::health::node_status::unit_message;
use crate::machine::state_dir::StateDir;
use crate::status::readiness::unit_reason;

/// Time limit for the metrics of the API server. The node that asks waits a second longer.
const METRICS_TIMEOUT: Duration = Duration::from_secs(2);

impl NodeCalls {
    /// Returns the warnings about an upgrade to a minor version. The API endpoint prefers this node's server.
    async fn upgrade_warnings(&self, minor: u32) -> Vec<String> {
        let specs = self.node.status.get(|node| node.kubernetes.specs.clone());
        let specs = specs.filter(|_| minor != 0 && self.node.role == Role::ControlPlane);
        let Some(specs) = specs else { return Vec::new() };
        let mut client = KubernetesApiClient::local(&specs, KeyFile::AdminClient);
        let why = match timeout(METRICS_TIMEOUT, Box::pin(removed_apis(&mut client, minor))).await {
            Ok(Ok(apis)) => {
                let warning = |api| {
                    format!("Kubernetes 1.{minor} no longer has {api}, which a client has used")
                };
                return apis.into_iter().map(warning).collect();
            }
            Ok(Err(error)) => error.to_string(),
            Err(_) => "no answer in time".to_owned(),
        };
        vec![format!("cannot ask the API server of {} for removed APIs: {why}", self.node.name)]
    }

    /// Returns the versions of the programs that are no units, and that of the API server also before its start.
    async fn program_versions(&self) -> HashMap<String, String> {
        let paths = &self.node.paths;
        let Some(installed) = &paths.kubernetes else { return HashMap::new() };
        let host = KubernetesHost::inspect(installed, &StateDir::kubernetes_in(&paths.state_dir));
        let (versions, server) =
            tokio::join!(program_versions(&host), server_version::of_node(&self.node));
        (versions.into_iter().chain(server.map(|version| (API_SERVER, Some(version)))))
            .map(|(name, version)| (name.to_owned(), version.map_or_default(String::from)))
            .collect()
    }

    /// Returns the part of a node's status that only the node knows.
    pub(super) async fn kubernetes_status(
        &self,
        request: wire::KubernetesStatusRequest,
    ) -> Result<wire::KubernetesNode, Status> {
        let upgrade_warnings = self.upgrade_warnings(request.next_minor).await;
        let (after_rollback, runtime) = match Digest::from_slice(&request.rollback_of) {
            Some(release) => {
                let left = || LeftReleases::new(release, &request.also_leaves);
                let upgrades = &self.participant.executor.upgrades;
                tokio::join!(
                    Box::pin(upgrades.kubernetes_after_rollback(left())),
                    Box::pin(upgrades.runtime_after_rollback(left()))
                )
            }
            None => (None, None),
        };
        let (rollback_target, rollback_version) = match after_rollback {
            None => (RollbackTarget::Unchanged, String::new()),
            Some(Err(_)) => (RollbackTarget::Unknown, String::new()),
            Some(Ok(version)) => (RollbackTarget::Known, version.to_string()),
        };
        let kept_programs =
            self.participant.executor.upgrades.kept_programs().await.into_iter().collect();
        let program_versions = if request.with_program_versions {
            Box::pin(self.program_versions()).await
        } else {
            HashMap::new()
        };
        Ok(self.node.status.get(|node| {
            let units = node.kubernetes.versions.iter().filter_map(|(name, version)| {
                let unit = node.units.get(name)?;
                Some(wire::KubernetesUnit {
                    name: name.to_string(),
                    phase: unit_message(*name, &unit.status).phase,
                    version: version.map_or_default(String::from),
                    waiting_for: unit_reason(*name, unit).unwrap_or_default(),
                })
            });
            wire::KubernetesNode {
                units: units.collect(),
                waiting_for: node
                    .kubernetes
                    .waiting_for
                    .values()
                    .next()
                    .cloned()
                    .unwrap_or_default(),
                floating_addresses: node.kubernetes.held_addresses(),
                upgrade_warnings,
                kept_programs,
                program_versions,
                rollback_version,
                rollback_runtime: runtime.map_or_default(String::from),
                rollback_target: rollback_target.into(),
                ..wire::KubernetesNode::default()
            }
        }))
    }
}
