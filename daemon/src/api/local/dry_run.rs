//! This node's part in a dry run of a configuration: the settings that it could not make. Changes nothing.

use std::collections::BTreeMap;
use std::sync::Arc;

use muster_config::{HostConfig, InterfaceConfig, ListRule, ManifestSource, NodeSettings};
use muster_kubernetes::host::KubernetesHost;
use muster_kubernetes::units;
use muster_messages::operator as wire;
use muster_os::stored::{MachineDefinition, PlatformFacts};
use muster_types::Role;
use muster_types::kubernetes::CommandLineFlags;
use muster_units::units::UnitName;
use muster_units::units::etcd::{self, EtcdProgram};
use tonic::Status;

use super::NodeCalls;
use super::reply::blocking;
use crate::config::agreed;
use crate::kubernetes::{dns_loops, floating, manifest_files};
use crate::machine::state_dir::StateDir;
use crate::releases::uploads;

impl NodeCalls {
    /// Only checks the configuration. A node applies it from the replicated state.
    pub(super) async fn apply_config(
        &self,
        request: wire::ApplyConfigRequest,
    ) -> Result<wire::NodeConfigStatus, Status> {
        let files = request.files.into_iter().map(|file| (file.name, file.text)).collect();
        let config = agreed::parse(&files, ListRule::from_flag(request.merges_lists))
            .map_err(Status::invalid_argument)?;
        let (settings, paths) =
            (config.settings(&self.node.name, self.node.role), Arc::clone(&self.node.paths));
        let mut own_host = self.own_host(config.list_rule()).await?;
        let mut node_file = own_host.as_ref().map(|own| node_file_settings(own, &settings.host));
        let of_platform = platform_interfaces().await?;
        if let Some((own, file)) = own_host.as_mut().zip(node_file.as_mut()) {
            file.has_platform_interfaces =
                own.interfaces.take_if(|links| Some(&*links) == of_platform.as_ref()).is_some();
        }
        let host_problems = host_problems(own_host, settings.host.clone()).await?;
        if request.only_losses {
            let problems = agreed::problem_messages(host_problems, BTreeMap::new());
            return Ok(wire::NodeConfigStatus { problems, node_file, ..Default::default() });
        }
        let ineffective =
            agreed::ineffective(&settings, self.node.role, paths.kubernetes.is_some());
        let mut problems = agreed::refused(&settings);
        problems.extend(Box::pin(self.unit_problems(&settings)).await);
        problems.extend(Box::pin(self.etcd_problem(&settings.etcd_flags)).await);
        if self.node.role == Role::ControlPlane && paths.kubernetes.is_some() {
            let (mut manifests, store) =
                (config.manifests(), self.participant.releases.store().clone());
            // This node fetches an upload only once the configuration has it.
            manifests.retain(|manifest| {
                !matches!(&manifest.source, ManifestSource::Upload(digest)
                    if !digest.parse().is_ok_and(|digest| uploads::is_held(&store, &digest)))
            });
            let found = blocking(move || manifest_files::load(&manifests, &store)).await?.problems;
            problems.extend(found.lasting);
        }
        problems
            .extend(dns_loops::problems(&self.node.status, &settings.kubernetes.dns.server).await);
        if let Some(group) = self.node.status.group() {
            let wanted = settings.kubernetes.api_access.floating.clone();
            problems.extend(floating::foresee_problems(wanted, group.state()).await);
        }
        problems.extend(host_problems);
        let devices = settings.devices.clone();
        problems.extend(blocking(move || agreed::missing_devices(&devices)).await?);
        let resources = agreed::resources(settings, paths.kubernetes.is_some());
        problems.extend(
            blocking(move || {
                muster_units::settings::foresee_problems(&resources, &paths.state_dir)
            })
            .await?,
        );
        let problems = agreed::problem_messages(problems, ineffective);
        Ok(wire::NodeConfigStatus { problems, node_file, ..Default::default() })
    }

    /// Returns the settings of this machine without those of the cluster; `None` if they cannot be read.
    async fn own_host(&self, rule: ListRule) -> Result<Option<HostConfig>, Status> {
        if !muster_os::paths::is_muster_os() {
            return Ok(Some(self.node.own_host.clone()));
        }
        // There the file may have been replaced since the start, and a platform may add its network.
        let read = move || {
            let stored = MachineDefinition::stored().ok()?;
            MachineDefinition { cluster: HostConfig::empty(rule), ..stored }.config().ok()
        };
        Ok(blocking(read).await?.map(|config| config.host))
    }

    /// Lets the programs of Kubernetes check their flags and documents.
    async fn unit_problems(&self, settings: &NodeSettings) -> BTreeMap<String, String> {
        let (paths, mut problems) = (&self.node.paths, BTreeMap::new());
        let network = self
            .node
            .status
            .get(|node| Some(node.kubernetes.specs.as_ref()?.borrow().network.clone()));
        let (Some(programs), Some(network)) = (&paths.kubernetes, network) else { return problems };
        let host = KubernetesHost::inspect(programs, &StateDir::kubernetes_in(&paths.state_dir));
        let documents = settings.unit_documents();
        for unit in units::of_node(self.node.role, &network) {
            let flags =
                &settings.kubernetes.flags.get(unit.name.as_str()).cloned().unwrap_or_default();
            let name = &self.node.name;
            for (flag, port) in unit.busy_ports(flags, &self.present_flags(unit.name)) {
                problems.insert(
                    format!("{} --{flag}", unit.name),
                    format!(
                        "TCP port {port} is in use; see `musterctl netstat --listening -n {name}`"
                    ),
                );
            }
            if !flags.is_empty()
                && let Err(error) = unit.check_flags(&host, flags).await
            {
                problems.insert(unit.name.to_string(), error.to_string());
            }
            // With `criSocket` the node has no containerd of its own.
            if self.node.status.get(|node| node.units.contains_key(&unit.name))
                && let Err((setting, why)) =
                    units::check_documents(&host, unit.name.as_str(), &documents, flags).await
            {
                problems.insert(format!("{} {setting}", unit.name), why);
            }
        }
        problems
    }

    async fn etcd_problem(&self, flags: &CommandLineFlags) -> Option<(String, String)> {
        if flags.is_empty() || self.node.role != Role::ControlPlane {
            return None;
        }
        let program = self.node.paths.etcd.clone().or_else(|| etcd::on_path(EtcdProgram::Etcd))?;
        let checked =
            etcd::extra_flags::check(&program, flags, &self.present_flags(etcd::NAME)).await;
        Some((etcd::NAME.to_string(), checked.err()?))
    }

    /// Returns the flags that a unit may be running with. Until its restart, it has the ports of an earlier version.
    fn present_flags(&self, unit: UnitName) -> Vec<CommandLineFlags> {
        self.node.status.get(|node| {
            let (agreed, started) =
                (node.config.flags.get(unit.as_str()), node.kubernetes.started_flags.get(&unit));
            agreed.into_iter().chain(started).cloned().collect()
        })
    }
}

async fn platform_interfaces() -> Result<Option<Vec<InterfaceConfig>>, Status> {
    if !muster_os::paths::is_muster_os() {
        return Ok(None);
    }
    blocking(|| PlatformFacts::read().network.interfaces).await
}

/// Returns the machine's own lists with identities, and its own values of the other fields that the cluster sets.
fn node_file_settings(own: &HostConfig, cluster: &HostConfig) -> wire::NodeFileSettings {
    let set_by_cluster = cluster.values();
    let mut values = own.as_written();
    values.retain(|path, _| HostConfig::has_identities(path) || set_by_cluster.contains_key(path));
    let values = values
        .into_iter()
        .map(|(path, value)| wire::ConfigValue { path, value: value.to_string() });
    wire::NodeFileSettings { values: values.collect(), ..Default::default() }
}

/// Returns what a machine of Muster OS cannot have of the cluster's settings, together with its own lists.
async fn host_problems(
    own: Option<HostConfig>,
    cluster: HostConfig,
) -> Result<BTreeMap<String, String>, Status> {
    if !muster_os::paths::is_muster_os() {
        return Ok(BTreeMap::new());
    }
    // What the cluster leaves alone is no problem of this change.
    let HostConfig { interfaces, disks, .. } = own.unwrap_or_default();
    let touched = HostConfig {
        interfaces: interfaces.filter(|_| cluster.interfaces.is_some()),
        disks: disks.filter(|_| cluster.disks.is_some()),
        ..HostConfig::default()
    };
    match touched.with_cluster(&cluster) {
        Ok(host) => blocking(move || muster_os::host::foresee_problems(&host)).await,
        Err(why) => Ok([("machine".to_owned(), why)].into()),
    }
}
