//! kube-proxy. It has no configuration file, with which it would ignore the operator's flags.

use std::fs::{self, OpenOptions, Permissions};
use std::io;
use std::os::unix::fs::{PermissionsExt as _, chown};
use std::path::{Path, PathBuf};

use muster_types::Subnet;
use muster_types::kubernetes::{CommandLineFlags, PROXY, UnitDescriptor};
use muster_units::supervisor::Privileges;
use muster_units::units::ProgramVersion;
use muster_units::units::UnitName;

use super::definition::{Renderer, StartDependency, UnitDefinition, UnitProbe};
use crate::host::{KubernetesHost, failed};
use crate::spec::KeyFile::{Authority, ProxyClient};
use crate::{minors, program};

/// The oldest kernel and `nft` that the mode nftables supports (KEP-3866).
const OLDEST_KERNEL: ProgramVersion = ProgramVersion { major: 5, minor: 13, patch: 0 };
const OLDEST_NFT: ProgramVersion = ProgramVersion { major: 1, minor: 0, patch: 1 };

const USER: u32 = UnitDescriptor::of(PROXY).user.expect("the unit's row has a user");

/// Kernel parameters of the network. `CAP_NET_ADMIN` may write them.
const NETWORK_PARAMETERS: &str = "/proc/sys/net";

/// The lock that all callers of the legacy iptables take. They open it for reading.
const XTABLES_LOCK: &str = "/run/xtables.lock";

/// Size of the hash table of connections. kube-proxy reads and raises it if it sets their limit.
const HASH_SIZE: &str = "/sys/module/nf_conntrack/parameters/hashsize";

/// The flag for that limit; 0 leaves it as it is.
const CONNECTION_LIMIT: &str = "conntrack-max-per-core";

/// The default port of its metrics, on 127.0.0.1.
pub(super) const METRICS_PORT: u16 = 10249;

pub(super) static UNIT: UnitDefinition = UnitDefinition {
    name: UnitName::new(PROXY),
    after: StartDependency::Api,
    keys: &[Authority, ProxyClient],
    ports: &[10256, METRICS_PORT],
    privileges: Privileges::Network(USER),
    check: UnitProbe::Http,
    invalid_flags: &["--oom-score-adj=-1001"],
    render,
};

fn render(unit: &mut Renderer<'_>) {
    let spec = unit.spec;
    unit.kubeconfig(&["kubeconfig"], ProxyClient);
    unit.flag("hostname-override", &spec.name);
    unit.flag("bind-address", spec.address);
    unit.list("cluster-cidr", spec.network.pod_subnets());
    // Another pod network may have to be configured for the mode, as Calico is.
    if unit.has(minors::NFTABLES_MODE) && unit.host.has_nftables && spec.network.has_bridge {
        unit.flag("proxy-mode", "nftables");
        // As with iptables: a floating address serves node ports too.
        let any = |pods: Subnet| if pods.is_ipv6() { "::/0" } else { "0.0.0.0/0" };
        unit.list("nodeport-addresses", spec.network.pod_subnets().map(any));
    } else {
        unit.flag("proxy-mode", "iptables");
    }
    // Leaves the size of the table to `machine.sysctls`. In a container it cannot be set.
    unit.flag(CONNECTION_LIMIT, 0);
}

/// Gives kube-proxy's group the files of root that it needs with these flags. Returns the paths that it writes.
pub(super) fn grant_access(flags: &CommandLineFlags) -> io::Result<Vec<PathBuf>> {
    let lock = OpenOptions::new().append(true).create(true).open(XTABLES_LOCK);
    lock.map_err(failed(format!("create {XTABLES_LOCK}")))?;
    share(XTABLES_LOCK, 0o640)?;
    let writable = writable_paths(flags);
    if writable.iter().any(|path| path == Path::new(HASH_SIZE)) {
        share(HASH_SIZE, 0o660)?;
    }
    Ok(writable)
}

fn writable_paths(flags: &CommandLineFlags) -> Vec<PathBuf> {
    let sets_limit = flags.get(CONNECTION_LIMIT).is_some_and(|limit| limit != "0");
    sets_limit
        .then_some(HASH_SIZE)
        .into_iter()
        .chain([NETWORK_PARAMETERS])
        .map(Into::into)
        .collect()
}

fn share(path: &str, mode: u32) -> io::Result<()> {
    chown(path, None, Some(USER))
        .and_then(|()| fs::set_permissions(path, Permissions::from_mode(mode)))
        .map_err(failed(format!("give {PROXY} access to {path}")))
}

/// Returns true if the kernel and `nft` are new enough, and the kernel answers `nft`.
pub(super) async fn has_nftables(host: &KubernetesHost) -> bool {
    let nft = host.program("nft");
    let Ok(printed) = program::run(&nft, &["--version"]).await else { return false };
    are_new_enough(&rustix::system::uname().release().to_string_lossy(), &printed)
        && program::run(&nft, &["list", "tables"]).await.is_ok()
}

fn are_new_enough(kernel: &str, nft: &str) -> bool {
    let nft = nft
        .split_whitespace()
        .find_map(|word| word.strip_prefix('v')?.parse::<ProgramVersion>().ok());
    kernel.parse::<ProgramVersion>().is_ok_and(|kernel| kernel >= OLDEST_KERNEL)
        && nft.is_some_and(|nft| nft >= OLDEST_NFT)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::spec::NodeSpec;

    #[test]
    fn nftables_needs_a_new_kernel_and_a_new_nft() {
        let nft = "nftables v1.0.6 (Lester Gooch #5)";
        assert!(
            are_new_enough("6.1.0-18-amd64", nft) && are_new_enough("5.14.0-427.el9.x86_64", nft)
        );
        assert!(!are_new_enough("5.10.0-28-amd64", nft));
        assert!(!are_new_enough("6.1.0-18-amd64", "nftables v0.9.8 (E.D.S.)"));
    }

    #[test]
    fn an_unfit_machine_and_another_pod_network_keep_iptables() {
        for (has_nftables, has_bridge, mode) in
            [(true, true, "nftables"), (false, true, "iptables"), (true, false, "iptables")]
        {
            let host = KubernetesHost {
                has_nftables,
                ..KubernetesHost::inspect("/opt".as_ref(), "/var".as_ref())
            };
            let mut spec = NodeSpec::example();
            spec.network.has_bridge = has_bridge;
            assert_eq!(UNIT.rendered(&host, &spec, 34).flags["proxy-mode"], mode);
        }
    }

    #[test]
    fn the_hash_size_is_writable_only_if_a_flag_limits_connections() {
        let host = KubernetesHost::inspect("/opt".as_ref(), "/var".as_ref());
        let mut flags = UNIT.rendered(&host, &NodeSpec::example(), 34).flags;
        assert_eq!(writable_paths(&flags), [NETWORK_PARAMETERS].map(PathBuf::from));
        flags.insert(CONNECTION_LIMIT.to_owned(), "65536".to_owned());
        assert_eq!(writable_paths(&flags), [HASH_SIZE, NETWORK_PARAMETERS].map(PathBuf::from));
    }
}
