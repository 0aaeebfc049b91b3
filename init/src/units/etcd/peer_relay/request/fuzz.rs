//! Fuzz target of requests to the relay. `muster_fuzz` defines a target.

use muster_fuzz::{FuzzVerdict, refused, target};

use zeroize::Zeroizing;

use super::tests::request;
use super::{Password, parse};

/// A local program's request to the relay of etcd's peers.
#[test]
fn peer_relay_request() {
    let password = Password(Zeroizing::new("always the same".to_owned()));
    let seed = request("[100::1]:2380", &password).into_bytes();
    target("peer_relay_request").seed(seed).longest(super::MAX_REQUEST).run(
        move |bytes| match parse(bytes, &password) {
            Ok(Some(peer)) => {
                let again = request(&peer.to_string(), &password);
                assert_eq!(parse(again.as_bytes(), &password).unwrap(), Some(peer));
                FuzzVerdict::Accepted
            }
            Ok(None) => refused("incomplete"),
            Err(error) => refused(error),
        },
    );
}
