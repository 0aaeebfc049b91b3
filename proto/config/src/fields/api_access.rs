//! Fields of the cluster's configuration for the addresses at which clients reach the API of Kubernetes.

use std::net::IpAddr;

use muster_types::FeatureLevel;
use muster_types::text::quoted;

use super::super::field::Patchability::Always;
use super::super::field::{ChangeImpact, Field, FieldDefinition};
use super::super::kind::Kind;
use super::super::value::{self, HostPort};
use super::cluster::SAME_FOR_ALL;
use super::table;

static URL: Kind<HostPort> = Kind::text(["URL", "URLs"], "^https://", url);

static FLOATING: Kind<IpAddr> =
    Kind::text(["IP address", "IP addresses"], "^[0-9A-Fa-f:.]+$", floating_address);

/// The error does not repeat the text, which may have a password.
fn url(text: &str) -> Result<HostPort, String> {
    let authority =
        text.strip_prefix("https://").map(|rest| rest.strip_suffix('/').unwrap_or(rest));
    let has_brackets = |text: &&str| text.starts_with('[') || text.matches(':').count() < 2;
    authority.filter(has_brackets).and_then(|text| value::peer(text).ok()).ok_or_else(|| {
        "must be https://HOST[:PORT], such as https://10.0.0.10:6443 or https://[fd00::10]:6443"
            .to_owned()
    })
}

fn floating_address(text: &str) -> Result<IpAddr, String> {
    let address: IpAddr = text
        .parse()
        .map_err(|_| format!("{} is not an IP address without a prefix length", quoted(text)))?;
    let is_special = match address {
        IpAddr::V4(v4) => v4.is_link_local() || v4.is_broadcast(),
        IpAddr::V6(v6) => v6.is_unicast_link_local() || v6.to_ipv4_mapped().is_some(),
    };
    if is_special || address.is_loopback() || address.is_unspecified() || address.is_multicast() {
        return Err(format!("{address} cannot float; choose a free address of the nodes' subnet"));
    }
    Ok(address)
}

table! {
    ENDPOINT: Option<HostPort> =
        Field::optional("cluster.controlPlane.endpoint", &URL, "the floating address, or one node")
        .level(FeatureLevel(5))
        .patchable(SAME_FOR_ALL)
        .disturbs(ChangeImpact::Live)
        .doc("URL of the API in a kubeconfig. Its host is in the certificates of the API servers.")
        .note("Nodes do not use it.")
        .example("'https://kubernetes.example.com:6443'");

    VIP: Option<IpAddr> = Field::optional("machine.network.interfaces[].vip.ip", &FLOATING, "none")
        .level(FeatureLevel(5))
        .patchable(Always)
        .disturbs(ChangeImpact::Live)
        .doc("Floating address of the API, which one control-plane node holds. Works on any system.")
        .note("An item with only `vip` stands for the interface whose subnet has the address.");

    VLAN_VIP: Option<IpAddr> =
        Field::optional("machine.network.interfaces[].vlans[].vip.ip", &FLOATING, "none")
        .level(FeatureLevel(5))
        .patchable(Always)
        .disturbs(ChangeImpact::Live)
        .doc("Floating address of the API on a VLAN.");
}
