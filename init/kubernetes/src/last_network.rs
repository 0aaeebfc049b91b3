//! The agreed networks on this node's disk. With them DNS starts before the control plane answers. Those in the
//! node's own file may differ. With dual stack, also the node's address of the second family. And the cluster whose
//! name an API server must have.

use std::net::IpAddr;
use std::path::Path;
use std::{fs, io};

use muster_files::{PRIVATE_MODE, create_private_directory, replace_if_changed};
use muster_types::ClusterId;
use muster_types::kubernetes::ClusterNetwork;

const FILE: &str = "network.json";
const SECONDARY_ADDRESS_FILE: &str = "secondary-address";
const CLUSTER_FILE: &str = "cluster";

/// Returns `None` on a node that has not run Kubernetes, and for a damaged file. The next write replaces that.
pub fn read(state_dir: &Path) -> Option<ClusterNetwork> {
    serde_json::from_slice(&fs::read(state_dir.join(FILE)).ok()?).ok()
}

/// Records the networks. Blocks.
pub fn write(state_dir: &Path, network: &ClusterNetwork) -> io::Result<()> {
    create_private_directory(state_dir)?;
    Ok(replace_if_changed(&state_dir.join(FILE), &serde_json::to_vec(network)?, PRIVATE_MODE)?)
}

/// Returns `None` if none was chosen, and for a damaged file. Ignores all lines but the first.
pub fn read_secondary_address(state_dir: &Path) -> Option<IpAddr> {
    fs::read_to_string(state_dir.join(SECONDARY_ADDRESS_FILE)).ok()?.lines().next()?.parse().ok()
}

/// Records the address of the second family. Blocks.
pub fn write_secondary_address(state_dir: &Path, address: IpAddr) -> io::Result<()> {
    create_private_directory(state_dir)?;
    let path = state_dir.join(SECONDARY_ADDRESS_FILE);
    Ok(replace_if_changed(&path, format!("{address}\n").as_bytes(), PRIVATE_MODE)?)
}

/// Returns `None` if none was recorded, and for a damaged file. Ignores all lines but the first.
pub fn read_cluster(state_dir: &Path) -> Option<ClusterId> {
    fs::read_to_string(state_dir.join(CLUSTER_FILE)).ok()?.lines().next()?.parse().ok()
}

/// Records that all API servers have the name of this cluster. Blocks.
pub fn write_cluster(state_dir: &Path, cluster: ClusterId) -> io::Result<()> {
    create_private_directory(state_dir)?;
    let path = state_dir.join(CLUSTER_FILE);
    Ok(replace_if_changed(&path, format!("{cluster}\n").as_bytes(), PRIVATE_MODE)?)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::spec::NodeSpec;

    #[test]
    fn the_networks_are_read_as_they_were_written() {
        let (dir, network) = (tempfile::tempdir().unwrap(), NodeSpec::with_dual_stack().network);
        assert_eq!(read(dir.path()), None);
        write(dir.path(), &network).unwrap();
        let path = dir.path().join(FILE);
        let sample =
            muster_compat::check("node/kubernetes-network.json", &fs::read(&path).unwrap());
        let newer = String::from_utf8(sample).unwrap().replacen('{', r#"{"new":1,"#, 1);
        fs::write(&path, newer).unwrap();
        assert_eq!(read(dir.path()), Some(network));
    }

    #[test]
    fn the_cluster_is_the_first_line_of_its_file() {
        let (dir, cluster) = (tempfile::tempdir().unwrap(), ClusterId::from_bytes([3; 32]));
        write_cluster(dir.path(), cluster).unwrap();
        let path = dir.path().join(CLUSTER_FILE);
        let sample = muster_compat::check("node/kubernetes-cluster.txt", &fs::read(&path).unwrap());
        fs::write(&path, [&sample[..], b"new\n"].concat()).unwrap();
        assert_eq!(read_cluster(dir.path()), Some(cluster));
    }

    #[test]
    fn the_second_address_is_the_first_line_of_its_file() {
        let (dir, address) = (tempfile::tempdir().unwrap(), "fd00::7".parse().unwrap());
        write_secondary_address(dir.path(), address).unwrap();
        let path = dir.path().join(SECONDARY_ADDRESS_FILE);
        let sample = muster_compat::check("node/secondary-address.txt", &fs::read(&path).unwrap());
        fs::write(&path, [&sample[..], b"new\n"].concat()).unwrap();
        assert_eq!(read_secondary_address(dir.path()), Some(address));
        fs::write(&path, &sample[..5]).unwrap();
        assert_eq!(read_secondary_address(dir.path()), None);
    }
}
