//! A host behind a router that translates its address (one-to-one NAT).

use anyhow::Result;

use super::{Lab, LabHost, run};

/// Addresses on the link between the router and the host.
const GATEWAY: &str = "192.168.9.1";
const PRIVATE: &str = "192.168.9.2";

impl Lab {
    /// Moves a new host behind a router, which takes over its address. The host itself keeps only a
    /// private one. Faults of the bridge no longer apply to it. For one host of a lab.
    pub fn translate_address(&self, host: &LabHost) -> Result<()> {
        let router = self.host("router")?;
        let (public, namespace) = (host.address(), &host.namespace);
        let on = |machine: &LabHost, line: &str| {
            let words = ["netns", "exec", machine.namespace.as_str(), "sh", "-ec", line];
            run("ip", &words).map(drop)
        };
        on(host, "ip link del eth0")?;
        let outer = format!(
            "ip link add inner type veth peer name eth0 netns {namespace}
             ip addr add {GATEWAY}/24 dev inner
             ip link set inner up
             ip addr add {public}/24 dev eth0
             echo 1 >/proc/sys/net/ipv4/ip_forward
             nft 'add table ip nat
                  add chain ip nat inbound {{ type nat hook prerouting priority -100; }}
                  add chain ip nat outbound {{ type nat hook postrouting priority 100; }}
                  add rule ip nat inbound ip daddr {public} dnat to {PRIVATE}
                  add rule ip nat outbound ip saddr {PRIVATE} snat to {public}'"
        );
        on(&router, &outer)?;
        let inner = format!(
            "ip addr add {PRIVATE}/24 dev eth0
             ip link set eth0 up
             ip route add default via {GATEWAY}"
        );
        on(host, &inner)
    }
}
