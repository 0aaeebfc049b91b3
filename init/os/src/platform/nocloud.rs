//! The files of cloud-init's `NoCloud` volume, as Proxmox and libvirt write them.

use anyhow::Result;
use muster_config::HostConfig;
use serde_json::Value;

use super::document::{self, ReadFile, first, parse};
use super::network_config;
use crate::hardware::Link;
use crate::stored::PlatformFacts;

pub(super) const USER_DATA: &str = "user-data";

pub(super) fn facts(read: ReadFile<'_>, links: &[Link]) -> Result<PlatformFacts> {
    let optional = |name: &str| read(name)?.map_or(Ok(Value::Null), |bytes| parse(name, &bytes));
    let network =
        optional("network-config").and_then(|config| network_config::convert(&config, links));
    Ok(from_metadata(&optional("meta-data")?, network))
}

/// Reads the keys of cloud-init's `meta-data`.
pub(super) fn from_metadata(metadata: &Value, network: Result<HostConfig>) -> PlatformFacts {
    let zone = first(metadata, &["zone", "availability-zone", "availability_zone"]);
    let labels = [&*first(metadata, &["region"]), &zone, &first(metadata, &["instance-type"])];
    document::facts(&first(metadata, &["local-hostname", "hostname"]), labels, network)
}
