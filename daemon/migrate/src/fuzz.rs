//! Fuzz target of the first release's files, behind their checksums.

use aws_lc_rs::digest::{SHA256, digest};
use muster_fuzz::{FuzzVerdict, refused, target};
use muster_state::codec;
use muster_state::fixtures::id;
use muster_types::ClusterId;

use crate::commands::Replay;
use crate::{node_files, old_store};

#[test]
fn first_release() {
    let cluster = ClusterId::from_bytes([1; 32]);
    let membership = format!(r#""clusterId":"{cluster}","role":"worker","chain":[]}}"#);
    let command = codec::encode(&serde_json::json!({"now_ms": 1, "command": "Barrier"}));
    let seeds = [membership.into_bytes(), command, vec![0x81, 1, 0]];
    target("first_release").seeds(seeds).memory(4 << 20, 256).tries(2000).run(|bytes| {
        let mut birth = [b"MBIRTH\0\x01", &id(1).as_bytes()[..], bytes].concat();
        birth.extend_from_slice(digest(&SHA256, &birth.clone()).as_ref());
        let peers: serde_json::Value = serde_json::from_slice(&node_files::peers(bytes)).unwrap();
        assert!(peers["peers"].is_array());
        let accepted = [
            node_files::birth(&birth, id(1), None).is_ok(),
            node_files::membership(&node_files::seal(bytes)).is_ok(),
            node_files::start_record(bytes).is_ok(),
            old_store::acknowledged(bytes).is_ok(),
            old_store::snapshot(bytes).and_then(|old| Replay::after(old.state)).is_ok(),
            codec::decode(bytes, "command").is_ok_and(|old| Replay::default().next(1, old).is_ok()),
        ];
        if accepted.contains(&true) { FuzzVerdict::Accepted } else { refused("no known file") }
    });
}
