//! The table of nftables that keeps pods from a metadata service, whose user data has the cluster's token.

use muster_files::PRIVATE_MODE;

use super::http::{METADATA_ADDRESS, MetadataUrl, WIRE_SERVER_ADDRESS};
use super::kind::Platform;
use crate::run::{run, write_file};

const FILE: &str = "/run/muster-os/metadata.nft";

/// Returns the script that replaces the table.
///
/// Only TCP is refused, and not its port 53: clouds serve DNS, DHCP and the time at the same addresses. Replies pass,
/// because Azure's load balancers probe from the wire server's. Both chains come after the translation of Services.
pub(super) fn rules(platform: Platform, url: Option<MetadataUrl>) -> String {
    let usual = match platform {
        Platform::Aws => "ip6 daddr fd00:ec2::254".to_owned(),
        Platform::Gcp => "ip6 daddr fd20:ce::254".to_owned(),
        Platform::Azure => format!("ip daddr {WIRE_SERVER_ADDRESS}"),
        _ => "ip6 daddr fe80::a9fe:a9fe".to_owned(),
    };
    let usual =
        [format!("ip daddr {METADATA_ADDRESS}"), usual].map(|to| format!("{to} tcp dport != 53"));
    let own = url.map(|MetadataUrl(to)| {
        let address = to.ip().to_canonical();
        let family = if address.is_ipv6() { "ip6" } else { "ip" };
        format!("{family} daddr {address} tcp dport {}", to.port())
    });
    let refusals =
        usual.into_iter().chain(own).map(|to| format!("    {to} reject with tcp reset\n"));
    format!(
        "table inet muster-metadata
delete table inet muster-metadata
table inet muster-metadata {{
  chain refuse {{
    ct direction reply return
{}  }}
  chain forward {{
    type filter hook forward priority filter - 10
    jump refuse
  }}
  chain output {{
    type filter hook output priority filter - 10
    meta skuid != 0 jump refuse
  }}
}}
",
        refusals.collect::<Vec<_>>().concat()
    )
}

pub(super) fn install(platform: Platform, url: Option<MetadataUrl>) -> Result<(), String> {
    write_file(FILE, rules(platform, url), PRIVATE_MODE)?;
    run("nft", &["--file", FILE]).map(drop)
}
