//! Fuzz target for the cluster view that a worker receives. See `muster_fuzz`.

use std::sync::Arc;

use muster_fuzz::{FuzzVerdict, refused, target};
use muster_messages::hello::Peer;
use muster_messages::node::ClusterView;
use muster_transport::endpoint::MemberDirectory;
use prost::Message as _;

use super::{decode_view, directory, peers};

fn peer(number: u8) -> Peer {
    Peer {
        public_key: vec![number; 32],
        name: format!("cp-{number}"),
        role: muster_messages::hello::NodeRole::ControlPlane.into(),
        addresses: vec!["192.0.2.1:50000".to_owned()],
    }
}

/// Bad entries are skipped, good ones stay. A worker reads the same as the generated decoder.
#[test]
fn view() {
    let view = ClusterView {
        roles_index: 0,
        standing: 0,
        first_release_keys: Vec::new(),
        timeline: 1,
        feature_level: 3,
        index: 7,
        cluster_id: vec![9; 32],
        cluster_name: "demo".to_owned(),
        members: vec![peer(1), peer(2)],
        machine_authorities: vec![vec![0x30, 0]],
        config_version: 1,
        config_on_trial: false,
        removed: vec![vec![3; 32]],
        token_ids: vec!["abcdefghij".to_owned()],
        releases: vec![vec![4; 32]],
        image_archives: Vec::new(),
        admins: Vec::new(),
        is_delta: true,
        own_record: None,
        departed: vec![vec![3; 32]],
    };
    target("view").seed(view.encode_to_vec()).memory(256 << 10, 128).run(|bytes| {
        let received = decode_view(&mut &bytes[..], &MemberDirectory::new());
        let view = match ClusterView::decode(bytes) {
            Ok(view) => view,
            Err(error) => {
                assert!(received.is_err(), "{error}");
                return refused(error);
            }
        };
        let known = directory(&view.members);
        assert!(known.len() <= view.members.len());
        for (id, peer) in &known {
            assert_eq!(*id, muster_pki::identity::node_id(&peer.public_key));
            assert!(peer.addresses.len() <= 16, "{peer:?}");
        }
        assert_eq!(directory(&peers(known.values().map(Arc::as_ref))), known);
        let received = received.expect("the generated decoder accepts it");
        assert_eq!(received.registry, known);
        assert_eq!(received.view, ClusterView { members: Vec::new(), ..view });
        let stays = received.view.is_delta && !received.view.departed.contains(&peer(3).public_key);
        let expected: Vec<_> = stays.then(|| peer(3)).into_iter().chain(view.members).collect();
        let whole =
            received.complete(Some(&directory(&[peer(3)]))).expect("there is a previous view");
        assert_eq!(whole.registry, directory(&expected));
        FuzzVerdict::Accepted
    });
}

#[test]
fn a_view_shares_the_entries_that_have_not_changed() {
    let known = directory(&[peer(1), peer(2)]);
    let moved = Peer { addresses: vec!["192.0.2.2:50000".to_owned()], ..peer(2) };
    let view = ClusterView { members: vec![peer(1), moved, peer(3)], ..ClusterView::default() };
    let registry = decode_view(&mut view.encode_to_vec().as_slice(), &known).unwrap().registry;
    assert_eq!(registry, directory(&view.members));
    for (id, entry) in &known {
        assert_eq!(Arc::ptr_eq(entry, &registry[id]), entry.name.as_str() == "cp-1");
    }
}
