//! kube-proxy. It has no configuration file, with which it would ignore the operator's flags.

use muster_init::supervisor::Privileges;
use muster_init::units::UnitName;
use muster_init::units::Version;
use muster_types::Subnet;
use muster_types::kubernetes::PROXY;

use super::definition::{Definition, Dependency, Renderer, UnitProbe};
use crate::host::Host;
use crate::program;
use crate::spec::KeyFile::{Authority, ProxyClient};

/// The minor version since which the mode nftables is stable.
const NFTABLES_SINCE: u32 = 33;

/// The oldest kernel and `nft` that the mode supports (KEP-3866).
const OLDEST_KERNEL: Version = Version { major: 5, minor: 13, patch: 0 };
const OLDEST_NFT: Version = Version { major: 1, minor: 0, patch: 1 };

pub(super) static UNIT: Definition = Definition {
    name: UnitName::new(PROXY),
    after: Dependency::Api,
    keys: &[Authority, ProxyClient],
    ports: &[10256, 10249],
    privileges: Privileges::Network,
    check: UnitProbe::Http,
    render,
};

fn render(unit: &mut Renderer<'_>) {
    let spec = unit.spec;
    unit.kubeconfig(&["kubeconfig"], ProxyClient);
    unit.flag("hostname-override", &spec.name);
    unit.flag("bind-address", spec.address);
    unit.list("cluster-cidr", spec.network.pod_subnets());
    // Another pod network may have to be configured for the mode, as Calico is.
    if unit.minor >= NFTABLES_SINCE && unit.host.has_nftables && spec.network.has_bridge {
        unit.flag("proxy-mode", "nftables");
        // As with iptables: a floating address serves node ports too.
        let any = |pods: Subnet| if pods.is_ipv6() { "::/0" } else { "0.0.0.0/0" };
        unit.list("nodeport-addresses", spec.network.pod_subnets().map(any));
    } else {
        unit.flag("proxy-mode", "iptables");
    }
    // Leaves the size of the table to `machine.sysctls`. In a container it cannot be set.
    unit.flag("conntrack-max-per-core", 0);
}

/// Returns true if the kernel and `nft` are new enough, and the kernel answers `nft`.
pub(super) async fn has_nftables(host: &Host) -> bool {
    let nft = host.program("nft");
    let Ok(printed) = program::run(&nft, &["--version"]).await else { return false };
    are_new_enough(&rustix::system::uname().release().to_string_lossy(), &printed)
        && program::run(&nft, &["list", "tables"]).await.is_ok()
}

fn are_new_enough(kernel: &str, nft: &str) -> bool {
    let nft =
        nft.split_whitespace().find_map(|word| word.strip_prefix('v')?.parse::<Version>().ok());
    kernel.parse::<Version>().is_ok_and(|kernel| kernel >= OLDEST_KERNEL)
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
            let host = Host { has_nftables, ..Host::inspect("/opt".as_ref(), "/var".as_ref()) };
            let mut spec = NodeSpec::example();
            spec.network.has_bridge = has_bridge;
            assert_eq!(UNIT.rendered(&host, &spec, 34).flags["proxy-mode"], mode);
        }
    }
}
