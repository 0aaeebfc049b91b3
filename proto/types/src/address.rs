//! Addresses of nodes, and their text in messages.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use super::limits::MAX_ADDRESSES;

/// Returns false for the unspecified address, for broadcast and for multicast.
pub fn is_one_machine(ip: IpAddr) -> bool {
    !ip.is_unspecified() && !ip.is_multicast() && ip != Ipv4Addr::BROADCAST
}

/// The socket addresses among the first [`MAX_ADDRESSES`] texts. Anything else is left out: one
/// malformed address must not hide the others.
pub fn parse_addresses(texts: &[String]) -> Vec<SocketAddr> {
    // `collect` would leave room for four, in each entry of a directory.
    let mut addresses = Vec::with_capacity(texts.len().min(MAX_ADDRESSES));
    let texts = texts.iter().take(MAX_ADDRESSES);
    addresses.extend(texts.filter_map(|text| text.parse::<SocketAddr>().ok()));
    addresses
}

/// Addresses as they stand in a message.
pub fn address_strings(addresses: &[SocketAddr]) -> Vec<String> {
    addresses.iter().map(ToString::to_string).collect()
}
