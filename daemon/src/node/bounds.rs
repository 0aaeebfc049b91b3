//! Tests that each bound has one answer: what the config allows, the birth, the replicated state and
//! the certificates accept, and one more is refused by each.

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::net::{Ipv6Addr, SocketAddr, SocketAddrV6};
use std::time::SystemTime;

use muster_config::ConfigDocument;
use muster_formation::birth::{BirthCertificate, Founder, Proposal, ProposalDraft};
use muster_gossip::{Liveness, LivenessState, NodeMeta};
use muster_messages::hello::{
    Admitted, BirthCertificate as WireCertificate, Credentials, Peer, Proposal as WireProposal,
    Signature,
};
use muster_messages::operator as wire;
use muster_pki::authority::{Authority, AuthorityKind};
use muster_pki::identity::IdentityKey;
use muster_pki::leaf::{self, CertificateProfile, KeyPair};
use muster_state::fixtures::{self, TestReplica};
use muster_state::limits::MAX_MEMBERS;
use muster_state::view::{self, LiveStatus};
use muster_state::{ClusterState, Command, CommandOutcome, Operator, command};
use muster_types::limits::{
    MAX_ADDRESSES, MAX_FOUNDERS, MAX_FOUNDING_OPERATORS, MAX_GOSSIP_ADDRESSES, MAX_MESSAGE,
    MAX_NAME, MAX_OPERATOR_REPLY, MAX_VERSION, MAX_VIEW, MAX_WAITING_FOR,
};
use muster_types::{ClusterId, OperatorRole, Role};
use prost::Message as _;

use crate::machine::convert;
use crate::machine::membership_file::NodeMembership;
use crate::membership::directory::GossipAddresses;

/// Checks a config with so many founders, operators and addresses of a node.
fn config(founders: usize, operators: usize, addresses: usize) -> Result<(), String> {
    let mut text = String::from("machine:\n  type: control-plane\n  token: t\n");
    text.push_str("  network:\n    addresses: [");
    let listed: Vec<_> = (1..=addresses).map(|n| format!("192.0.2.{n}")).collect();
    writeln!(text, "{}]\ncluster:\n  clusterName: demo", listed.join(", ")).unwrap();
    let names: Vec<_> = (0..founders).map(|n| format!("cp-{n}")).collect();
    writeln!(text, "  expect: {founders}\n  founders: [{}]", names.join(", ")).unwrap();
    writeln!(text, "  operators:").unwrap();
    for n in 0..operators {
        let key = fixtures::key(u8::try_from(n).unwrap());
        writeln!(text, "    - {{name: op-{n}, publicKey: \"{key}\", role: admin}}").unwrap();
    }
    let document = ConfigDocument::parse(&text, &|_| Ok(())).map_err(|e| e.in_file("node.yaml"))?;
    document.effective(&"cp-0".parse().unwrap()).map_err(|e| e.in_file("node.yaml"))?;
    Ok(())
}

/// The proposal of so many founders with so many addresses each.
fn proposal(founders: usize, addresses: usize) -> Result<(Proposal, Vec<IdentityKey>), String> {
    let mut identities: Vec<_> = (0..founders).map(|_| IdentityKey::generate()).collect();
    identities.sort_by_key(IdentityKey::node_id);
    let listed = |n: usize| SocketAddr::from(([192, 0, 2, u8::try_from(n).unwrap()], 50_000));
    let founder = |(n, identity): (usize, &IdentityKey)| Founder {
        public_key: identity.public_key(),
        name: format!("cp-{n}").parse().unwrap(),
        addresses: (0..addresses).map(listed).collect(),
        epoch: 0,
    };
    let draft = ProposalDraft {
        token_id: "abcdefghij".to_owned(),
        founders: identities.iter().enumerate().map(founder).collect(),
        nonce: [7; 32],
        config_digest: [8; 32],
        proposer: identities[0].node_id(),
    };
    let proposal = Proposal::new(draft).map_err(|error| error.to_string())?;
    Ok((proposal, identities))
}

/// A certificate as another node would send it, without valid signatures; returns the refusal.
fn certificate_refusal(founders: usize) -> String {
    let founder = |n: usize| muster_messages::hello::Founder {
        public_key: vec![u8::try_from(n).unwrap(); 32],
        name: format!("cp-{n}"),
        addresses: Vec::new(),
        epoch: 0,
    };
    let signature = |n: usize| Signature {
        node_id: vec![u8::try_from(n).unwrap(); 32],
        signature: vec![0; 64],
    };
    let proposal = WireProposal {
        token_id: "abcdefghij".to_owned(),
        founders: (0..founders).map(founder).collect(),
        nonce: vec![7; 32],
        config_digest: vec![8; 32],
        proposer: vec![0; 32],
    };
    let signatures = (0..founders).map(signature).collect();
    let certificate = WireCertificate { proposal: proposal.encode_to_vec(), signatures };
    BirthCertificate::try_from(certificate).unwrap_err().to_string()
}

fn founding(change: impl FnOnce(&mut command::FoundCluster), founders: usize) -> bool {
    let mut found = fixtures::found(u8::try_from(founders).unwrap());
    change(&mut found);
    let mut replica = TestReplica::new();
    matches!(replica.run(Command::FoundCluster(Box::new(found))), CommandOutcome::Done)
}

#[test]
fn a_founder_too_many_is_refused_everywhere() {
    config(MAX_FOUNDERS, 1, 1).unwrap();
    let refused = config(MAX_FOUNDERS + 2, 1, 1).unwrap_err();
    assert!(refused.contains("cluster.expect"), "{refused}");
    let (_, identities) = proposal(MAX_FOUNDERS, 1).unwrap();
    assert_eq!(identities.len(), MAX_FOUNDERS);
    let refused = proposal(MAX_FOUNDERS + 1, 1).unwrap_err();
    assert_eq!(refused, "a birth takes 1 to 7 founders, not 8");
    assert!(!certificate_refusal(MAX_FOUNDERS).contains("founders, not"));
    assert!(certificate_refusal(MAX_FOUNDERS + 1).contains("1 to 7 founders, not 8"));
    assert!(founding(|_| {}, MAX_FOUNDERS) && !founding(|_| {}, MAX_FOUNDERS + 1));
}

#[test]
fn an_operator_too_many_is_refused_everywhere() {
    config(3, MAX_FOUNDING_OPERATORS, 1).unwrap();
    let refused = config(3, MAX_FOUNDING_OPERATORS + 1, 1).unwrap_err();
    assert!(refused.contains("cluster.operators"), "{refused}");
    let operators = |count: usize| {
        let operator = |n: usize| {
            let key = fixtures::operator_key(u8::try_from(n).unwrap());
            Operator::of_founding(key, format!("op-{n}"), OperatorRole::Admin)
        };
        founding(|found| found.operators = (0..count).map(operator).collect(), 3)
    };
    assert!(operators(MAX_FOUNDING_OPERATORS) && !operators(MAX_FOUNDING_OPERATORS + 1));
}

#[test]
fn an_address_too_many_is_refused_everywhere() {
    config(3, 1, MAX_ADDRESSES).unwrap();
    let refused = config(3, 1, MAX_ADDRESSES + 1).unwrap_err();
    assert!(refused.contains("machine.network.addresses"), "{refused}");
    assert!(proposal(3, MAX_ADDRESSES).is_ok() && proposal(3, MAX_ADDRESSES + 1).is_err());
    let listed: BTreeSet<_> = (0..=MAX_ADDRESSES)
        .map(|n| SocketAddr::from(([192, 0, 2, 1 + u8::try_from(n).unwrap()], 50_000)))
        .collect();
    let listed: Vec<_> = listed.into_iter().collect();
    let found = |count: usize| {
        let addresses = listed[..count].to_vec();
        founding(|found| found.founders[0].addresses = addresses, 3)
    };
    assert!(found(MAX_ADDRESSES) && !found(MAX_ADDRESSES + 1));
    let now = SystemTime::UNIX_EPOCH + std::time::Duration::from_secs(1_700_000_000);
    let cluster = ClusterId::from_bytes([9; 32]);
    let authority = Authority::create(AuthorityKind::Etcd, "demo", &cluster, now);
    let leaf = |count: usize| {
        let addresses = listed[..count].iter().map(SocketAddr::ip).collect();
        let profile = CertificateProfile::EtcdPeer { name: fixtures::name(1), addresses };
        leaf::issue(&authority, &profile, &KeyPair::generate().public(), now).is_ok()
    };
    assert!(leaf(MAX_ADDRESSES) && !leaf(MAX_ADDRESSES + 1));
}

/// An address with one of the longest texts.
fn long_address(number: usize) -> SocketAddr {
    let last = u16::MAX - u16::try_from(number).unwrap();
    let ip = Ipv6Addr::new(0xfe80, 0xffff, 0xffff, 0xffff, 0xffff, 0xffff, 0xffff, last);
    SocketAddrV6::new(ip, 50_000, 0, u32::MAX).into()
}

/// A cluster with one worker that has the longest name and the most addresses.
fn largest_worker() -> ClusterState {
    let mut replica = TestReplica::founded(1);
    replica.done(Command::Admit(command::AdmitMember {
        name: "w".repeat(MAX_NAME).parse().unwrap(),
        addresses: (0..MAX_ADDRESSES).map(long_address).collect(),
        version: "1".repeat(MAX_VERSION).into(),
        ..fixtures::admit(4, Role::Worker)
    }));
    replica.state
}

/// The bug: with many addresses for each member, about 4,600 made a membership file that its own node
/// refused to read, and a view that no worker accepted.
#[test]
fn ten_thousand_of_the_largest_members_fit_into_the_view_and_the_membership_file() {
    let state = largest_worker();
    let mut view = view::cluster_view(&state);
    let worker = view.members.iter().find(|peer| peer.name.len() == MAX_NAME).unwrap().clone();
    let numbered = |number: usize| {
        let mut public_key = vec![0; 32];
        public_key[..8].copy_from_slice(&number.to_be_bytes());
        Peer { public_key, ..worker.clone() }
    };
    view.members = (0..MAX_MEMBERS).map(numbered).collect();
    assert!(view.encoded_len() <= MAX_VIEW, "{}", view.encoded_len());
    let mut listed = view::members(&state, &LiveStatus::default());
    let worker = listed.members.iter().find(|member| member.name.len() == MAX_NAME).unwrap();
    listed.members = vec![worker.clone(); MAX_MEMBERS];
    assert!(listed.encoded_len() <= MAX_MESSAGE, "{}", listed.encoded_len());

    let addresses = (0..MAX_GOSSIP_ADDRESSES).map(|n| long_address(100 + n)).collect();
    let seen = Liveness {
        state: LivenessState::Alive,
        last_heard: None,
        run_number: 1,
        meta: Some(NodeMeta { addresses, ..NodeMeta::default() }.into()),
    };
    let known = convert::directory(&view.members);
    let seen = known.map(|_, _| seen.clone());
    let credentials = Credentials {
        certificate_chain: vec![vec![0; 2048]; 2],
        machine_authorities: vec![vec![0; 2048]; 2],
    };
    let admitted =
        Admitted { cluster_id: vec![9; 32], credentials: Some(credentials), ..Admitted::default() };
    let mut membership = NodeMembership::from_admission(&admitted, Role::Worker).unwrap();
    membership.set_peers(&GossipAddresses::default().merge(known, &seen));
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("membership.json");
    membership.save(&path).unwrap();
    let read = NodeMembership::load(&path).unwrap().unwrap();
    assert_eq!(read.directory().len(), MAX_MEMBERS);
    assert_eq!(read, membership);
}

/// The replies about certificates, configuration, releases and health have parts of the status.
#[test]
fn the_statuses_of_ten_thousand_large_members_fit_into_a_reply() {
    let (name, reason) = ("w".repeat(MAX_NAME), "r".repeat(MAX_WAITING_FOR));
    let certificate = wire::Leaf {
        name: name.clone(),
        subject: name.repeat(2),
        alternative_names: (0..MAX_ADDRESSES).map(|n| long_address(n).ip().to_string()).collect(),
        fingerprint: "f".repeat(95),
        ..wire::Leaf::default()
    };
    let unit =
        wire::Unit { name: name.clone(), waiting_for: reason.clone(), ..wire::Unit::default() };
    let status = wire::NodeStatusReply {
        name,
        waiting_for: reason,
        version: "1".repeat(MAX_VERSION),
        units: vec![unit; 4],
        leaves: vec![certificate; 6],
        ..wire::NodeStatusReply::default()
    };
    let entry = wire::StatusReply { nodes: vec![status], ..Default::default() }.encoded_len();
    assert!(entry * MAX_MEMBERS <= MAX_OPERATOR_REPLY, "{entry} bytes for each node");
}
