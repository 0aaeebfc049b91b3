//! A disk of its own for the state directory of each node, so that it can fail.

use anyhow::Result;

use crate::cluster::LabCluster;
use crate::lab::LabDisk;

/// Size of a disk in MiB: enough for musterd and for the log that etcd preallocates.
pub const SIZE: u64 = 256;

/// Mounts the disks before the first start. Returns them in the order of [`LabCluster::names`].
pub fn mount(cluster: &mut LabCluster) -> Result<Vec<LabDisk>> {
    let mut disks = Vec::new();
    for name in cluster.names() {
        let host = &mut cluster.node_mut(&name).host;
        let state = host.dir().join("state");
        disks.push(host.disk(&state, SIZE)?);
    }
    Ok(disks)
}
