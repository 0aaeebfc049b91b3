//! Fuzz target for requests and replies of the node API, and the values encoded inside them. See
//! `muster_fuzz`.

use std::path::Path;

use futures::FutureExt as _;
use muster_fuzz::{FuzzVerdict, refused, target};
use muster_messages::node::{
    CheckProofRequest, DisruptRequest, ForwardRequest, HistoryMark, ProposeReply, ProposeRequest,
    RaftMessage, ReadIndexReply, RecordEventRequest, ReportRequest, SnapshotChunk,
};
use muster_storage::Vote;
use muster_transport::endpoint::ClusterTrust;
use muster_types::{NodeId, OperatorKey, PublicKey};
use prost::Message as _;

use crate::api::hello::redirect_for;
use crate::disruption::DisruptionExecutor;
use crate::disruption::order::Order;
use crate::raft::codec::{SnapshotHeader, decode, encode};
use crate::releases::NodeReleases;
use crate::status::StatusWriter;
use crate::status::unit_orders::UnitOrders;
use muster_state::fixtures::{TestReplica, id};
use muster_state::{ClusterState, Command, CommandOutcome, EtcdReport, ObservedEvent};

/// Memory bound. serde reserves 1 MiB for a declared length, once for each level of nesting.
const RESERVED: usize = 4 << 20;

/// Prefixes a message with the number of its kind.
fn kind(number: u8, body: Vec<u8>) -> Vec<u8> {
    [vec![number], body].concat()
}

fn wrong_proof() -> CheckProofRequest {
    CheckProofRequest {
        validity_only: false,
        claims_cluster: false,
        token_id: "abcdefghij".to_owned(),
        proof: vec![1; 32],
        exporter: vec![2; 32],
        dialer: vec![3; 32],
    }
}

#[test]
fn node_request() {
    let forward = ForwardRequest {
        method: "NodeStatus".to_owned(),
        request: vec![8, 1],
        operator: vec![1; 32],
    };
    let event = RecordEventRequest { event: encode(&ObservedEvent::NodeDown), nonce: 1 };
    let seeds = [
        kind(0, RaftMessage { body: vec![1, 2], ..RaftMessage::default() }.encode_to_vec()),
        kind(1, SnapshotChunk { header: vec![1], body: vec![2] }.encode_to_vec()),
        kind(2, ProposeRequest { command: encode(&CommandOutcome::Done) }.encode_to_vec()),
        kind(3, ReportRequest { instance: 7, received: 8, ..Default::default() }.encode_to_vec()),
        kind(4, forward.encode_to_vec()),
        kind(5, ProposeReply::default().encode_to_vec()),
        kind(7, wrong_proof().encode_to_vec()),
        kind(10, HistoryMark { index: 1, audit_index: 1, ..Default::default() }.encode_to_vec()),
        kind(9, event.encode_to_vec()),
        kind(8, DisruptRequest { rollout: 1, instance: 7, ..Default::default() }.encode_to_vec()),
    ];
    let founded = TestReplica::founded(1).state;
    target("node_request").seeds(seeds).memory(RESERVED, 64).run(move |bytes| {
        let Some((kind, body)) = bytes.split_first() else { return refused("empty input") };
        macro_rules! read {
            ($kind:ty, |$message:ident| $look:expr) => {
                match <$kind>::decode(body) {
                    Ok($message) => {
                        assert_eq!(
                            <$kind>::decode(&*$message.encode_to_vec()),
                            Ok($message.clone())
                        );
                        let () = $look;
                        FuzzVerdict::Accepted
                    }
                    Err(error) => refused(error),
                }
            };
        }
        match kind % 11 {
            0 => read!(RaftMessage, |message| drop(decode::<Vote>(&message.body, "vote"))),
            1 => read!(SnapshotChunk, |piece| {
                drop(decode::<SnapshotHeader>(&piece.header, "header"));
            }),
            2 => read!(ProposeRequest, |propose| {
                drop(decode::<Command>(&propose.command, "command"));
                drop(decode::<CommandOutcome>(&propose.command, "outcome"));
            }),
            3 => read!(ReportRequest, |report| {
                drop(decode::<EtcdReport>(&report.etcd, "etcd report"));
                assert!(muster_types::address::parse_addresses(&report.addresses).len() <= 16);
            }),
            4 => read!(ForwardRequest, |forward| {
                drop(OperatorKey::try_from(forward.operator.as_slice()));
            }),
            5 => read!(ProposeReply, |_reply| ()),
            6 => read!(ReadIndexReply, |_reply| ()),
            7 => read!(CheckProofRequest, |check| {
                let (state, trust) = (ClusterState::default(), ClusterTrust::default());
                let worker = PublicKey::from_bytes([1; 32]);
                assert_eq!(redirect_for(&state, &trust, worker, &check), None);
            }),
            9 => read!(RecordEventRequest, |request| {
                let record = super::parse_event(NodeId::default(), &request);
                assert!(record.ok().is_none_or(|record| record.event != ObservedEvent::NodeDown));
            }),
            10 => read!(HistoryMark, |mark| {
                let is_ahead = mark.index > founded.history_mark(&id(1)).index;
                assert!(founded.find_missing(&id(1), &mark).is_none() || !is_ahead);
            }),
            _ => read!(DisruptRequest, |disrupt| disrupted(disrupt)),
        }
    });
}

/// Carries out an order of a rollout, and checks that it restarts only the instance that it names.
fn disrupted(disrupt: DisruptRequest) {
    let (status, path) = (StatusWriter::new(None, Vec::new()).reader(), Path::new("unused"));
    let (disruptions, restart) = DisruptionExecutor::new(
        "w-1".parse().unwrap(),
        std::sync::Arc::default(),
        NodeReleases::new(path),
    );
    // An upgrade or a reboot needs a runtime.
    let order = DisruptRequest { release: Vec::new(), action: None, by_updater: false, ..disrupt };
    let is_own = order.instance == disruptions.instance;
    disruptions.disrupt(&Order::from(&order), &status, &UnitOrders::default(), true).now_or_never();
    assert!(restart.get().is_none() || is_own, "another instance was restarted");
}
