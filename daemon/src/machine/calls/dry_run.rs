//! This node's part in a dry run of a configuration: the settings that it could not make. Changes nothing.

use std::sync::Arc;

use muster_config::ClusterConfig;
use muster_kubernetes::host::KubernetesHost;
use muster_kubernetes::units;
use muster_messages::operator as wire;
use muster_types::Role;
use muster_types::kubernetes::CommandLineFlags;
use tonic::Status;

use super::NodeCalls;
use super::reply::blocking;
use crate::config::agreed;
use crate::kubernetes::{dns_loops, manifest_files};
use crate::startup::state_dir::StateDir;

impl NodeCalls {
    /// Only checks the configuration. A node applies it from the replicated state.
    pub(super) async fn apply_config(
        &self,
        request: wire::ApplyConfigRequest,
    ) -> Result<wire::NodeConfigStatus, Status> {
        let files = request.files.into_iter().map(|file| (file.name, file.text)).collect();
        let config = ClusterConfig::parse(&files)
            .map_err(|error| Status::invalid_argument(error.to_string()))?;
        let (settings, paths) = (
            config.settings(&self.status.name, self.status.role),
            Arc::clone(&self.disruptions.paths),
        );
        let mut problems =
            agreed::ineffective(&settings, self.status.role, paths.kubernetes.is_some());
        let network = self
            .status
            .status
            .get(|node| Some(node.kubernetes.specs.as_ref()?.borrow().network.clone()));
        if let (Some(programs), Some(network)) = (&paths.kubernetes, network) {
            let host =
                KubernetesHost::inspect(programs, &StateDir::kubernetes_in(&paths.state_dir));
            for unit in units::of_node(self.status.role, &network) {
                let Some(flags) = settings.kubernetes.flags.get(unit.name.as_str()) else {
                    continue;
                };
                // Until its restart, the unit has the ports of an earlier version.
                let present: Vec<CommandLineFlags> = self.status.status.get(|node| {
                    let agreed = node.config.flags.get(unit.name.as_str());
                    let started = node.kubernetes.started_flags.get(&unit.name);
                    agreed.into_iter().chain(started).cloned().collect()
                });
                let name = &self.status.name;
                for (flag, port) in unit.busy_ports(flags, &present) {
                    problems.insert(
                        format!("{} --{flag}", unit.name),
                        format!("TCP port {port} is in use; see `musterctl netstat --listening -n {name}`"),
                    );
                }
                if let Err(error) = unit.check_flags(&host, flags).await {
                    problems.insert(unit.name.to_string(), error.to_string());
                }
            }
        }
        if self.status.role == Role::ControlPlane && paths.kubernetes.is_some() {
            let manifests = config.manifests();
            problems.extend(blocking(move || manifest_files::load(&manifests)).await?.problems);
        }
        problems.extend(
            dns_loops::problems(&self.status.status, &settings.kubernetes.dns.server).await,
        );
        if muster_os::paths::is_muster_os() {
            let host = settings.host.clone();
            problems.extend(blocking(move || muster_os::host::foresee_problems(&host)).await?);
        }
        let devices = settings.devices.clone();
        problems.extend(blocking(move || agreed::missing_devices(&devices)).await?);
        let resources = agreed::resources(settings, paths.kubernetes.is_some());
        problems.extend(
            blocking(move || muster_init::settings::foresee_problems(&resources, &paths.state_dir))
                .await?,
        );
        let problems =
            problems.into_iter().map(|(path, message)| wire::ConfigProblem { path, message });
        Ok(wire::NodeConfigStatus { problems: problems.collect(), ..Default::default() })
    }
}
