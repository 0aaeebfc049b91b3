//! Decisions about connections, without a network.

use muster_types::{PublicKey, Role};

use super::*;
use crate::endpoint::tls::trust::DirectoryEntry;

fn origin(dialled_by_us: bool, after: u64, t0: Instant) -> ConnectionOrigin {
    let opened = t0 + Duration::from_secs(after);
    ConnectionOrigin { dialled_by_us, opened, is_between_workers: false }
}

#[test]
fn both_ends_of_a_simultaneous_dial_choose_the_same_connection() {
    let t0 = Instant::now();
    // The lower id sees its own dial first, the higher id the other way round.
    let lower = prefer(&[origin(true, 0, t0), origin(false, 1, t0)], true);
    let higher = prefer(&[origin(true, 0, t0), origin(false, 1, t0)], false);
    assert_eq!(lower, Some(0), "the lower id keeps what it dialled");
    assert_eq!(higher, Some(1), "the higher id takes what it accepted");
}

#[test]
fn a_peer_that_dials_again_later_has_lost_the_old_connection() {
    let t0 = Instant::now();
    let origins = [origin(true, 0, t0), origin(false, 60, t0)];
    assert_eq!(prefer(&origins, true), Some(1));
    assert_eq!(prefer(&origins, false), Some(1));
    assert_eq!(prefer(&[], true), None);
}

#[test]
fn optional_datagrams_make_few_dials_and_block_no_other_dial() {
    let now = Instant::now();
    let ids: Vec<_> = (2..=9).map(|n| NodeId::from_bytes([n; 32])).collect();
    let peer = |id: &NodeId| DirectoryEntry {
        public_key: PublicKey::from_bytes([id.as_bytes()[0]; 32]),
        name: "a".parse().unwrap(),
        role: Role::Worker,
        addresses: Vec::new(),
    };
    let directory: MemberDirectory = ids.iter().map(|id| (*id, peer(id).into())).collect();
    let mut connections = PeerConnections::new(NodeId::from_bytes([1; 32]));
    let send_optional = |connections: &mut PeerConnections, id| {
        connections.send_optional(id, Bytes::new(), &directory, now).is_some()
    };
    let dials: Vec<_> = ids.iter().map(|id| send_optional(&mut connections, *id)).collect();
    assert_eq!(dials, [true, true, true, true, false, false, false, false]);
    assert!(!send_optional(&mut connections, ids[0]), "already being dialled");
    // Neither a probe of this node nor a call is limited, and neither counts.
    assert!(connections.send_datagram(ids[4], Bytes::new(), &directory, now).is_some());
    assert!(connections.connect(ids[5], &directory, now).is_some());
    assert!(!send_optional(&mut connections, ids[6]));
    connections.on_dial_failed(ids[4], DisconnectReason::new("no answer"), now);
    assert!(!send_optional(&mut connections, ids[6]));
    connections.on_dial_failed(ids[0], DisconnectReason::new("no answer"), now);
    assert!(send_optional(&mut connections, ids[6]));
    // Silent peers take up a dial for a moment only.
    assert!(!send_optional(&mut connections, ids[7]));
    let late =
        connections.send_optional(ids[7], Bytes::new(), &directory, now + OPTIONAL_DIAL_TIME);
    assert!(late.is_some());
}

#[test]
fn a_connection_to_a_non_member_fails_without_a_dial() {
    let (me, stranger) = (NodeId::from_bytes([1; 32]), NodeId::from_bytes([2; 32]));
    let mut connections = PeerConnections::new(me);
    let state = connections.subscribe(stranger);
    assert!(connections.connect(stranger, &MemberDirectory::new(), Instant::now()).is_none());
    assert_eq!(state.borrow().failed_dials, 1);
    assert!(
        connections
            .send_datagram(stranger, Bytes::new(), &MemberDirectory::new(), Instant::now())
            .is_none()
    );
    drop(state);
    connections.check(&MemberDirectory::new(), Instant::now());
    assert!(connections.entries.is_empty());
}

/// The bug: a node kept an entry for every member that it had once dialled in vain.
#[test]
fn a_failed_dial_is_forgotten_after_a_while() {
    let (now, id) = (Instant::now(), NodeId::from_bytes([2; 32]));
    let peer = DirectoryEntry {
        public_key: PublicKey::from_bytes([2; 32]),
        name: "a".parse().unwrap(),
        role: Role::Worker,
        addresses: Vec::new(),
    };
    let directory = MemberDirectory::from([(id, Arc::new(peer))]);
    let mut connections = PeerConnections::new(NodeId::from_bytes([1; 32]));
    assert!(connections.connect(id, &directory, now).is_some());
    connections.on_dial_failed(id, DisconnectReason::new("no answer"), now);
    connections.check(&directory, now + FAILURE_TTL);
    assert_eq!(connections.entries.len(), 1);
    connections.check(&directory, now + FAILURE_TTL + BACKOFF.first);
    assert!(connections.entries.is_empty());
}
