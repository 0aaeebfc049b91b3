//! Conversions between the endpoint's directory and messages. Malformed entries are skipped: one
//! bad entry must not hide the others.

#[cfg(test)]
mod fuzz;

use std::collections::BTreeSet;
use std::mem::take;
use std::sync::Arc;

use bytes::Buf;
use muster_messages::hello::{Hint, NodeRole, Peer as WirePeer};
use muster_messages::node::ClusterView;
use muster_pki::identity;
use muster_transport::endpoint::{ClusterTrust, DirectoryEntry, MemberDirectory};
use muster_types::address::{address_strings, parse_addresses};
use muster_types::{LogIndex, NodeId, PublicKey};
use prost::encoding::{DecodeContext, decode_key};
use prost::{DecodeError, Message as _};

/// A cluster view as a worker keeps it.
#[derive(Debug, PartialEq)]
pub struct ReceivedView {
    /// The message without its members.
    pub view: ClusterView,
    /// The members.
    pub registry: MemberDirectory,
}

impl ReceivedView {
    /// Adds to a delta the unchanged members of the previous view. `None` for a delta without one.
    pub fn complete(mut self, previous: Option<&MemberDirectory>) -> Option<Self> {
        let departed: BTreeSet<_> = take(&mut self.view.departed).into_iter().collect();
        if take(&mut self.view.is_delta) {
            let previous = previous?;
            let stayed = previous
                .iter()
                .filter(|(_, peer)| !departed.contains(&peer.public_key.as_bytes()[..]));
            self.registry =
                stayed.chain(&self.registry).map(|(id, peer)| (*id, Arc::clone(peer))).collect();
            self.registry.share_with(previous);
        }
        Some(self)
    }
}

/// Decodes a cluster view. Converts one member at a time, because all of them as messages take five times
/// the size of their encoding. Shares the entries of `known` that have not changed.
pub fn decode_view(
    buf: &mut impl Buf,
    known: &MemberDirectory,
) -> Result<ReceivedView, DecodeError> {
    let (mut view, mut members) = (ClusterView::default(), Vec::new());
    while buf.has_remaining() {
        let (tag, wire_type) = decode_key(buf)?;
        view.merge_field(tag, wire_type, buf, DecodeContext::default())?;
        if let Some(peer) = view.members.pop().as_ref().and_then(parse_peer) {
            let id = identity::node_id(&peer.public_key);
            let entry = match known.get(&id) {
                Some(entry) if **entry == peer => Arc::clone(entry),
                _ => Arc::new(peer),
            };
            members.push((id, entry));
        }
    }
    let mut registry: MemberDirectory = members.into_iter().collect();
    registry.share_with(known);
    Ok(ReceivedView { view, registry })
}

/// Converts the members of a message to a directory.
pub fn directory(peers: &[WirePeer]) -> MemberDirectory {
    let peers = peers.iter().filter_map(parse_peer);
    peers.map(|peer| (identity::node_id(&peer.public_key), Arc::new(peer))).collect()
}

fn parse_peer(message: &WirePeer) -> Option<DirectoryEntry> {
    Some(DirectoryEntry {
        public_key: PublicKey::try_from(message.public_key.as_slice()).ok()?,
        name: message.name.parse().ok()?,
        role: NodeRole::role_of(message.role)?,
        addresses: parse_addresses(&message.addresses),
    })
}

/// Converts members to messages.
pub fn peers<'a>(members: impl Iterator<Item = &'a DirectoryEntry>) -> Vec<WirePeer> {
    let peer = |peer: &DirectoryEntry| WirePeer {
        public_key: peer.public_key.to_vec(),
        name: peer.name.to_string(),
        role: NodeRole::from(peer.role).into(),
        addresses: address_strings(&peer.addresses),
    };
    members.map(peer).collect()
}

/// Returns the control-plane members as hints, for a peer that called the wrong node.
pub fn control_plane_hints(trust: &ClusterTrust) -> Vec<Hint> {
    let hint = |(id, peer): (&NodeId, &DirectoryEntry)| Hint {
        node_id: id.to_vec(),
        addresses: address_strings(&peer.addresses),
        reachable: false,
    };
    trust.control_plane().map(hint).collect()
}

/// Reads the end of a log. An id that is absent or invalid is the default one.
pub fn log_end(end: &muster_messages::operator::LogEnd) -> muster_state::LogEnd {
    let leader = NodeId::try_from(end.leader.as_slice()).unwrap_or_default();
    muster_state::LogEnd { term: end.term, leader, index: LogIndex(end.index) }
}
