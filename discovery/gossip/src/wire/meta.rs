//! Metadata that a member publishes about itself, and its protobuf form.

use std::net::SocketAddr;

use muster_messages::gossip::NodeMeta as MetaMessage;
use muster_types::address::address_strings;
use muster_types::limits::{MAX_GOSSIP_ADDRESSES, MAX_GOSSIP_VERSION};
use muster_types::{ConfigVersion, VersionText};
use prost::Message as _;

use super::DatagramError;

/// Metadata that a member publishes about itself. Accepted only from the member itself.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct NodeMeta {
    /// Addresses to dial it at now; the first eight.
    pub addresses: Vec<SocketAddr>,
    /// Build that it runs; the first 32 characters.
    pub version: VersionText,
    /// Version of the cluster's config that it applies, if it says so.
    pub config_version: ConfigVersion,
}

/// Returns the metadata cut to the bounds that every receiver accepts.
pub(crate) fn truncated(meta: &NodeMeta) -> NodeMeta {
    let mut meta = meta.clone();
    meta.addresses.truncate(MAX_GOSSIP_ADDRESSES);
    let version = meta.version.as_str().chars().filter(char::is_ascii_graphic);
    meta.version = version.take(MAX_GOSSIP_VERSION).collect::<String>().into();
    meta
}

pub(super) fn encode(meta: &NodeMeta) -> Vec<u8> {
    let NodeMeta { addresses, version, config_version } = truncated(meta);
    let (addresses, version) = (address_strings(&addresses), version.to_string());
    MetaMessage { addresses, version, config_version: config_version.0 }.encode_to_vec()
}

/// Reads metadata within the bounds. Unknown fields are ignored.
pub(super) fn decode(bytes: &[u8]) -> Result<NodeMeta, DatagramError> {
    let message = MetaMessage::decode(bytes).map_err(|_| DatagramError::Malformed)?;
    let MetaMessage { addresses, version, config_version } = message;
    let config_version = ConfigVersion(config_version);
    let fits = addresses.len() <= MAX_GOSSIP_ADDRESSES
        && version.len() <= MAX_GOSSIP_VERSION
        && version.bytes().all(|b| b.is_ascii_graphic());
    let addresses = addresses.iter().map(|text| text.parse()).collect::<Result<_, _>>();
    match addresses {
        Ok(addresses) if fits => {
            Ok(NodeMeta { addresses, version: version.into(), config_version })
        }
        _ => Err(DatagramError::Malformed),
    }
}
