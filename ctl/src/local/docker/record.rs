//! What a cluster has in Docker, and the arguments that create it. No I/O.

use std::collections::BTreeMap;
use std::net::IpAddr;

use muster_types::NodeName;
use serde::{Deserialize, Serialize};

use super::ports::PublishedPorts;
use crate::local::addresses::AddressBlock;

/// Options of every container. `--privileged` would also let a node set the host's clock, and fails where the
/// engine itself lacks a capability, usually `SYS_RESOURCE`.
const NODE_OPTIONS: [&str; 13] = [
    "--pull=never",
    "--cgroupns=private",
    // The entry program must be the only process, whatever the engine's default is.
    "--init=false",
    "--cap-add=ALL",
    "--cap-drop=SYS_BOOT",
    "--cap-drop=SYS_RESOURCE",
    "--cap-drop=SYS_TIME",
    "--security-opt=seccomp=unconfined",
    "--security-opt=apparmor=unconfined",
    "--security-opt=label=disable",
    "--security-opt=systempaths=unconfined",
    // For kubelet.
    "--device=/dev/kmsg",
    // For privileged pods.
    "--device-cgroup-rule=a *:* rwm",
];

/// The part of a cluster's record that only a cluster in Docker has. It is written before anything is created.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct DockerRecord {
    /// Random. Everything of the cluster has it in a label, and only that is ever stopped or removed.
    pub(super) id: String,
    /// The engine, as in `DOCKER_HOST`.
    pub(super) endpoint: String,
    pub(super) image: String,
    /// Name of the network, and prefix of the containers' names.
    pub(crate) network: String,
    /// The nodes have no route out of the network.
    pub(super) isolated: bool,
    /// Of the control-plane nodes.
    pub(crate) ports: BTreeMap<NodeName, PublishedPorts>,
}

impl DockerRecord {
    pub(crate) fn container(&self, node: &NodeName) -> String {
        format!("{}-{node}", self.network)
    }

    pub(super) fn label(&self) -> String {
        format!("internal.muster.cluster={}", self.id)
    }

    /// Arguments of `docker network create`.
    pub(super) fn network_arguments(&self, block: AddressBlock) -> Vec<String> {
        let mut all = vec![
            format!("--label={}", self.label()),
            format!("--subnet={block}"),
            format!("--gateway={}", block.caller()),
            format!("--ip-range={}", block.guests()),
        ];
        if self.isolated {
            // `--internal` would drop the published ports too.
            all.push("--opt=com.docker.network.bridge.enable_ip_masquerade=false".to_owned());
        }
        all.push(self.network.clone());
        all
    }

    /// Arguments of `docker create`.
    pub(super) fn container_arguments(&self, node: &NodeName, address: IpAddr) -> Vec<String> {
        let label = self.label();
        let mut all = vec![
            format!("--name={}", self.container(node)),
            format!("--hostname={node}"),
            format!("--label={label}"),
            format!("--network={}", self.network),
            format!("--ip={address}"),
            // Without a name, so that no data of an earlier cluster is found.
            format!("--mount=type=volume,target=/var,volume-label={label}"),
        ];
        all.extend(NODE_OPTIONS.map(str::to_owned));
        all.extend(self.ports.get(node).into_iter().flat_map(|ports| ports.options()));
        if self.isolated {
            // Docker's DNS then forwards to the container itself, where nothing listens.
            let isolation = ["--env=MUSTER_ISOLATED=1", "--dns=127.0.0.1", "--dns-search=."];
            all.extend(isolation.map(str::to_owned));
        }
        all.extend(["--".to_owned(), self.image.clone()]);
        all.extend([format!("--name={node}"), format!("--address={address}")]);
        all
    }

    #[cfg(test)]
    pub(crate) fn sample() -> Self {
        let ports = PublishedPorts { operator: 20_001, kubernetes: 20_002 };
        Self {
            id: "c0ffee".to_owned(),
            endpoint: "unix:///var/run/docker.sock".to_owned(),
            image: "muster.internal/node:0.1.0".to_owned(),
            network: "muster-demo".to_owned(),
            isolated: false,
            ports: [("cp-1".parse().unwrap(), ports)].into(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The tests with Docker run only isolated clusters.
    #[test]
    fn only_an_isolated_cluster_loses_nat_and_outside_dns() {
        let block = AddressBlock::parse("10.77.3.0/24").unwrap();
        for isolated in [false, true] {
            let record = DockerRecord { isolated, ..DockerRecord::sample() };
            let node = record.container_arguments(&"cp-1".parse().unwrap(), block.control_plane(1));
            let all = [record.network_arguments(block), node].concat().join(" ");
            for word in ["masquerade=false", "--dns=", "MUSTER_ISOLATED"] {
                assert_eq!(all.contains(word), isolated, "{all}");
            }
            assert!(all.contains("--publish=127.0.0.1:20002:6443"), "{all}");
        }
    }
}
