//! A running node's view of the other role: a worker's check that it could start as a control-plane node, and the settings
//! that `node.yaml` has for each role.

use std::net::IpAddr;
use std::sync::Arc;

use muster_config::{ConfigDocument, HostConfig, ListRule, NodeConfig};
use muster_kubernetes::host::KubernetesHost;
use muster_kubernetes::preflight;
use muster_os::hardware::machine_ids;
use muster_os::paths::is_muster_os;
use muster_os::stored::PlatformFacts;
use muster_types::kubernetes::{API_SERVER, API_SERVER_PORT};
use muster_types::{FeatureLevel, LogIndex, Role};
use tracing::debug;

use super::{ConfigFile, components, ports};
use crate::config::role_settings::NodeFileSummary;
use crate::machine::state_dir::StateDir;
use crate::process::fatal::FatalError;
use crate::status::LocalNode;

/// Free bytes for Raft's log and for a usual etcd. etcd alone reserves 128 MiB for its log.
const MIN_FREE: u64 = 1 << 30;

/// `last_change`: the log index of this node's demotion, if it had one. The error has the reasons against it.
pub(crate) async fn check(node: Arc<LocalNode>, last_change: LogIndex) -> Result<(), String> {
    let is_current =
        node.status.cluster_view().is_some_and(|view| view.roles_index >= last_change.0);
    let address = node.status.get(|own| own.local_address);
    let Some(address) = address.filter(|_| node.role == Role::Worker && is_current) else {
        return Err("it does not run as a worker yet".to_owned());
    };
    let own = Arc::clone(&node);
    let checked = tokio::task::spawn_blocking(move || check_etcd(&own, address)).await;
    let Some(kubernetes) = checked.map_err(|error| error.to_string())??.kubernetes else {
        return Ok(());
    };
    let directory = StateDir::kubernetes_in(&node.paths.state_dir);
    let host = KubernetesHost::inspect(&kubernetes.binaries, &directory)
        .with_cri_socket(kubernetes.cri_socket);
    let network = &kubernetes.network;
    let mut own_ports = preflight::unit_port_problems(Role::Worker, network);
    if node.status.get(|own| own.kubernetes.holds_api_port) {
        own_ports.extend(preflight::port_problem(API_SERVER, API_SERVER_PORT));
    }
    let mut problems = preflight::unit_port_problems(Role::ControlPlane, network);
    problems.retain(|problem| !own_ports.contains(problem));
    problems.extend(preflight::problems(&host, Role::ControlPlane, network, address).await);
    if problems.is_empty() { Ok(()) } else { Err(problems.join("; ")) }
}

/// Returns the configuration that the node would have. Blocks.
fn check_etcd(node: &LocalNode, address: IpAddr) -> Result<NodeConfig, String> {
    let (state_dir, describe) =
        (&node.paths.state_dir, |error: FatalError| error.operator_message());
    let file = ConfigFile::read(&node.config_file).map_err(describe)?;
    let mut config = file.effective(&node.name, Some(Role::ControlPlane)).map_err(describe)?.config;
    components::resolve(&mut config, state_dir);
    components::find_etcd(&config, state_dir, false)
        .map_err(|error| describe(error.into_fatal()))?;
    if let Some(problem) = ports::etcd_problems(address).next() {
        return Err(format!("etcd cannot listen on {problem}"));
    }
    let disk = rustix::fs::statvfs(state_dir).map_err(|error| error.to_string())?;
    if disk.f_bavail.saturating_mul(disk.f_frsize) < MIN_FREE {
        return Err(format!("the disk of {} has less than 1 GiB free", state_dir.display()));
    }
    Ok(config)
}

/// Reads `node.yaml` as the next start would. `None` for a pipe, which has been read, and for an invalid file.
pub(crate) async fn summarize_file(node: Arc<LocalNode>) -> Option<NodeFileSummary> {
    let level = match node.status.group() {
        Some(group) => group.state().feature_level(),
        None => FeatureLevel::from(node.status.cluster_view()?.feature_level),
    };
    let read = move || {
        if !node.config_file.is_file() {
            return Err("it is no regular file".to_owned());
        }
        let file = ConfigFile::read(&node.config_file).map_err(|error| error.operator_message())?;
        let platform =
            if is_muster_os() { PlatformFacts::read().network } else { HostConfig::default() };
        let summary = ConfigDocument::parse_without_token(file.text()).and_then(|document| {
            let document = document.on_machine(&machine_ids()).with_rule(ListRule::at(level));
            NodeFileSummary::read(&document, file.text(), &node.name, &platform)
        });
        summary.map_err(|problems| file.describe(&problems))
    };
    let summary = tokio::task::spawn_blocking(read).await.ok()?;
    summary.inspect_err(|reason| debug!(reason, "cannot read node.yaml again")).ok()
}
