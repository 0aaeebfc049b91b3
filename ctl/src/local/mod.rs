//! Local clusters: processes on this machine, on their own loopback addresses or in namespaces, containers, or
//! virtual machines.
//!
//! A local cluster is a directory: `cluster.yaml` (its nodes and their processes), `node.yaml`, and
//! per node its state and its log. Outside the directory are the context of the same name, and what
//! a cluster has in Docker and in a kubeconfig.

mod addresses;
mod bridge;
mod cluster;
mod docker;
mod log;
mod machines;
mod process;
mod program;
mod qemu;
mod record;

pub(crate) use self::addresses::{AddressBlock, AddressError};
pub(crate) use self::bridge::{Bridge, MachineError, find_block, routes};
pub(crate) use self::cluster::LocalCluster;
pub(crate) use self::docker::{
    DockerEngine, DockerError, DockerOptions, DockerRecord, docker_subnets,
};
pub(crate) use self::machines::{LocalMachinesRecord, PROGRAMS_DIR};
pub(crate) use self::program::{MusterdNotFound, NodePrograms};
pub(crate) use self::qemu::{Firmware, QemuRecord, has_kvm};
pub(crate) use self::record::{
    ClusterRecord, ClusterRecordError, KubeconfigRecord, LocalClusterNode, Provider,
};
