//! Hosts in several subnets, with a router between them.

use std::net::Ipv4Addr;

use anyhow::Result;

use super::{Lab, LabHost};

impl Lab {
    /// Makes a router that knows only the subnets of its hosts. It sends no redirects.
    pub fn router(&self) -> Result<LabHost> {
        let router = self.host("router")?;
        router.script(
            "cd /proc/sys/net
             echo 1 | tee ipv4/ip_forward ipv6/conf/all/forwarding
             echo 0 | tee ipv4/conf/all/send_redirects ipv4/conf/eth0/send_redirects
             nft 'add table ip6 router
                  add chain ip6 router output { type filter hook output priority 0; }
                  add rule ip6 router output icmpv6 type nd-redirect drop'",
        )?;
        Ok(router)
    }
}

impl LabHost {
    /// Moves a host to `10.77.SUBNET.0/24` and `fd77:SUBNET::/64`. It gets routes to the lab, and no default route.
    pub fn move_behind(&mut self, router: &Self, subnet: u8) -> Result<()> {
        let number = self.address().octets()[3];
        self.change_address(Ipv4Addr::new(10, 77, subnet, number))?;
        let (v4, v6) = (format!("10.77.{subnet}.254"), format!("fd77:{subnet}::ffff"));
        router.script(&format!(
            "ip address replace {v4}/24 dev eth0; ip address replace {v6}/64 dev eth0 nodad"
        ))?;
        self.script(&format!(
            "ip address add fd77:{subnet}::{number}/64 dev eth0 nodad
             ip -4 route flush exact 0.0.0.0/0; ip -6 route flush exact ::/0
             ip route add 10.77.0.0/16 via {v4}; ip route add fd77::/16 via {v6}"
        ))?;
        Ok(())
    }
}
