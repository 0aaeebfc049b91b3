//! Test fixtures: a replica that runs commands, and nodes by number.

#![allow(clippy::unwrap_used, reason = "values for tests")]

use std::collections::BTreeSet;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::LazyLock;
use std::time::{Duration, SystemTime};

use muster_pki::authority::{Authority, AuthorityKind, ServiceAccountKey};
use muster_pki::token::{TokenId, TokenVerifier};
use muster_release::{Architecture, Digest, Version};
use muster_types::etcd::{EtcdGeneration, EtcdMemberId, EtcdPeer};
use muster_types::{
    ClusterId, ConfigVersion, FeatureLevel, LogIndex, NodeId, NodeName, OperatorKey, OperatorRole,
    PublicKey, Role, UnixMillis,
};

use super::command::{
    AdmitMember, CreateToken, FoundCluster, FoundingMember, InstallAuthorities, RemoveMember,
    TokenGrant,
};
use super::etcd::EtcdChange;
use super::{
    AuditActor, ClusterAuthorities, ClusterState, Command, CommandOutcome, CommandRefusal,
    MemberReport, Operator, Release, TimestampedCommand,
};

/// The time of the first command.
pub const START: UnixMillis = UnixMillis::from_millis(1_700_000_000_000);

/// A state with its last index and clock; both increase with each command.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TestReplica {
    pub state: ClusterState,
    pub index: LogIndex,
    pub now: UnixMillis,
}

impl Default for TestReplica {
    fn default() -> Self {
        Self::new()
    }
}

impl TestReplica {
    pub fn new() -> Self {
        Self { state: ClusterState::default(), index: LogIndex(0), now: START }
    }

    /// A cluster of the nodes 1 to `founders`.
    pub fn founded(founders: u8) -> Self {
        let mut replica = Self::new();
        assert_eq!(
            replica.run(Command::FoundCluster(Box::new(found(founders)))),
            CommandOutcome::Done
        );
        replica
    }

    /// A founded cluster whose etcd runs, with nodes that can carry out rollouts.
    pub fn with_etcd(founders: u8) -> Self {
        let mut replica = Self::founded(founders);
        for number in 1..=founders {
            replica.done(Command::Etcd(EtcdChange::Started {
                node: id(number),
                generation: EtcdGeneration::FIRST,
                member_id: etcd_id(number.into()),
            }));
            let feature_level = Some(FeatureLevel(3));
            replica.done(Command::Report(MemberReport { feature_level, ..report(number) }));
        }
        replica
    }

    pub fn run(&mut self, command: Command) -> CommandOutcome {
        self.index.0 += 1;
        self.advance(1);
        self.state.apply(self.index, &TimestampedCommand { now: self.now, command })
    }

    /// Moves the clock forward.
    pub fn advance(&mut self, millis: u64) {
        self.now = self.now.saturating_add(Duration::from_millis(millis));
    }

    pub fn refused(&mut self, command: Command) -> CommandRefusal {
        match self.run(command) {
            CommandOutcome::Refused(refusal) => refusal,
            other => panic!("not refused: {other:?}"),
        }
    }

    /// Runs a command that must succeed.
    pub fn done(&mut self, command: Command) {
        let outcome = self.run(command);
        assert!(!matches!(outcome, CommandOutcome::Refused(_)), "{outcome:?}");
    }

    /// The state as restored from a snapshot.
    pub fn restored(&self) -> ClusterState {
        rmp_serde::from_slice(&rmp_serde::to_vec_named(&self.state).unwrap()).unwrap()
    }
}

pub fn key(number: u8) -> PublicKey {
    PublicKey::from_bytes([number; 32])
}

pub fn operator_key(number: u8) -> OperatorKey {
    key(number).into()
}

pub fn id(number: u8) -> NodeId {
    super::node_id(&key(number))
}

pub fn name(number: u8) -> NodeName {
    format!("node-{number}").parse().unwrap()
}

pub fn address(number: u8) -> SocketAddr {
    SocketAddr::from((Ipv4Addr::new(10, 0, 0, number), 50_000))
}

/// The etcd member with this number.
pub const fn etcd_id(number: u64) -> EtcdMemberId {
    EtcdMemberId(number)
}

/// The peer of a node's etcd member.
pub fn etcd_peer(number: u8, generation: EtcdGeneration) -> EtcdPeer {
    EtcdPeer::new(name(number), &id(number), generation)
}

pub const ADMIN: u8 = 201;
pub const OPERATOR: u8 = 202;
pub const READER: u8 = 203;

pub fn by(operator: u8) -> AuditActor {
    AuditActor::Operator(operator_key(operator))
}

pub fn token_id(text: &str) -> TokenId {
    text.parse().unwrap()
}

pub fn founding_token() -> TokenId {
    token_id("foundingaa")
}

pub fn verifier(number: u8) -> TokenVerifier {
    TokenVerifier::from_bytes(&[number; 64]).unwrap()
}

/// The release 0.`number`.0, without programs.
pub fn release(number: u8) -> Release {
    Release {
        digest: Digest::of(&[number]),
        version: Version::new(0, number.into(), 0),
        architecture: Architecture::X86_64,
        feature_level: FeatureLevel(2),
        upgrade_from: Version::new(0, 1, 0),
        kubernetes: None,
        blocked: Vec::new(),
        size: 1 << 20,
    }
}

pub fn found(founders: u8) -> FoundCluster {
    let founder =
        |n| FoundingMember { public_key: key(n), name: name(n), addresses: vec![address(n)] };
    let operator =
        |n, role: OperatorRole| Operator::of_founding(operator_key(n), role.to_string(), role);
    FoundCluster {
        cluster_id: ClusterId::from_bytes([9; 32]),
        cluster_name: "demo".to_owned(),
        certificate: vec![1, 2, 3],
        founders: (1..=founders).map(founder).collect(),
        operators: vec![
            operator(ADMIN, OperatorRole::Admin),
            operator(OPERATOR, OperatorRole::Operator),
            operator(READER, OperatorRole::Reader),
        ],
        token: founding_token(),
        verifier: verifier(1),
        config_digest: [5; 32],
        rebuild_of: None,
    }
}

pub fn admit(number: u8, role: Role) -> AdmitMember {
    AdmitMember {
        public_key: key(number),
        name: name(number),
        role,
        addresses: vec![address(number)],
        version: "0.1.0".into(),
        feature_level: FeatureLevel::FIRST,
        token: founding_token(),
        verified_by: id(1),
    }
}

pub fn remove(number: u8) -> Command {
    Command::Remove(RemoveMember::new(id(number), by(ADMIN)))
}

pub fn report(number: u8) -> MemberReport {
    MemberReport {
        node: id(number),
        addresses: vec![address(number)],
        version: "0.1.0".into(),
        feature_level: None,
        config_version: ConfigVersion::FIRST,
        etcd: None,
        checkpoint: None,
        releases: BTreeSet::new(),
    }
}

pub fn grant(roles: &[Role]) -> TokenGrant {
    TokenGrant {
        roles: roles.iter().copied().collect(),
        ttl: None,
        uses_allowed: None,
        node_name: None,
        description: String::new(),
    }
}

pub fn create(token: &str, grant: TokenGrant) -> Command {
    Command::CreateToken(CreateToken {
        token: token_id(token),
        verifier: verifier(2),
        grant,
        by: by(ADMIN),
    })
}

fn authorities() -> ClusterAuthorities {
    let now = SystemTime::UNIX_EPOCH + Duration::from_millis(START.as_millis().unsigned_abs());
    let cluster = ClusterId::from_bytes([9; 32]);
    let create = |kind| Authority::create(kind, "demo", &cluster, now);
    ClusterAuthorities {
        machine: create(AuthorityKind::Machine),
        etcd: create(AuthorityKind::Etcd),
        kubernetes: create(AuthorityKind::Kubernetes),
        front_proxy: create(AuthorityKind::FrontProxy),
        service_account: ServiceAccountKey::create(),
    }
}

/// Two sets of authorities, as from two leaders. Created once because they are expensive.
static AUTHORITIES: LazyLock<[ClusterAuthorities; 2]> =
    LazyLock::new(|| [authorities(), authorities()]);

pub fn install(set: usize, leader: u8) -> Command {
    let authorities = AUTHORITIES[set % 2].clone();
    Command::InstallAuthorities(Box::new(InstallAuthorities { authorities, by: id(leader) }))
}

/// Enables Kubernetes with this subnet for pods.
pub fn enable_kubernetes(pods: &str, node: u8) -> Command {
    let network = muster_types::kubernetes::ClusterNetwork {
        pods: pods.parse().expect("a subnet"),
        services: "10.96.0.0/12".parse().expect("a subnet"),
        routing: muster_types::pod_network::PodRouting::Direct,
        dns_domain: "cluster.local".to_owned(),
        has_bridge: true,
        has_dns: true,
        has_proxy: true,
        has_policies_by_default: false,
        confines_pods: false,
        secondary: None,
    };
    let encryption_key = format!("{}=", "E".repeat(43)).parse().expect("a key");
    let parameters = crate::command::KubernetesParameters { network, encryption_key };
    Command::EnableKubernetes(Box::new(crate::command::EnableKubernetes {
        parameters,
        by: id(node),
    }))
}
