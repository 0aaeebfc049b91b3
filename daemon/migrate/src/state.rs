//! Conversion of the replicated state in a snapshot. Pure.
//!
//! The result must equal the state that the converted commands produce: replicas have snapshots at different indices.

use std::collections::BTreeMap;

use muster_pki::token::TokenId;
use muster_state::codec::{self, DecodeError};
use muster_state::etcd::EtcdMemberPhase;
use muster_state::{
    AuditEntry, ClusterAuthorities, ClusterState, FoundingRecord, Member, Operator, TokenRecord,
    Tombstone,
};
use muster_types::etcd::{EtcdGeneration, EtcdMemberId, EtcdPeer};
use muster_types::{ConfigVersion, FeatureLevel, LogIndex, NodeId, OperatorKey, UnixMillis};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::audit::AuditParts;

/// Decodes a present type from a value with its encoding at feature level 1, which never changes.
pub(crate) fn recode<T: DeserializeOwned>(value: &impl Serialize) -> Result<T, DecodeError> {
    codec::decode(&muster_pki::Zeroizing::new(codec::encode(value)), "converted value")
}

/// The state. Reads the names of the first release, and writes those of feature level 1.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct OldState {
    #[serde(rename(serialize = "applied_index"))]
    applied: Option<LogIndex>,
    now_ms: UnixMillis,
    birth: Option<FoundingRecord>,
    authorities: Option<ClusterAuthorities>,
    operators: BTreeMap<OperatorKey, Operator>,
    members: Registry,
    tokens: BTreeMap<TokenId, TokenRecord>,
    etcd: Plan,
    #[serde(serialize_with = "audit_parts")]
    audit: Vec<AuditEntry>,
}

#[derive(Default, Serialize, Deserialize)]
struct Registry {
    members: BTreeMap<NodeId, Member>,
    removed: BTreeMap<NodeId, Tombstone>,
}

#[derive(Default, Serialize, Deserialize)]
struct Plan {
    founders: BTreeMap<NodeId, EtcdPeer>,
    #[serde(rename(serialize = "nodes"))]
    records: BTreeMap<NodeId, Record>,
    #[serde(rename(serialize = "leftover_members"))]
    departed: BTreeMap<NodeId, Departed>,
}

#[derive(Serialize, Deserialize)]
struct Record {
    phase: EtcdMemberPhase,
    generation: EtcdGeneration,
    #[serde(rename(serialize = "since_index"))]
    since: LogIndex,
    #[serde(rename(serialize = "peer"))]
    seat: EtcdPeer,
}

#[derive(Serialize, Deserialize)]
struct Departed {
    member_id: Option<EtcdMemberId>,
    generation: EtcdGeneration,
    #[serde(rename(serialize = "peer"))]
    seat: EtcdPeer,
    learner: bool,
}

fn audit_parts<S: serde::Serializer>(entries: &[AuditEntry], to: S) -> Result<S::Ok, S::Error> {
    AuditParts::of(entries.to_vec()).serialize(to)
}

impl OldState {
    /// Returns the peer URLs that etcd has. They contain the members' addresses.
    pub(crate) fn peer_urls(&self) -> BTreeMap<NodeId, String> {
        self.etcd.records.iter().map(|(node, record)| (*node, record.seat.url.clone())).collect()
    }

    /// Returns the present state. Its etcd plan has the present peer URLs, which the leader then sets in etcd.
    pub(crate) fn convert(mut self) -> Result<ClusterState, DecodeError> {
        let Plan { founders, records, departed } = &mut self.etcd;
        let founders = founders.iter_mut().map(|(node, seat)| (node, EtcdGeneration::FIRST, seat));
        let records = records.iter_mut().map(|(node, one)| (node, one.generation, &mut one.seat));
        let departed = departed.iter_mut().map(|(node, one)| (node, one.generation, &mut one.seat));
        for (node, generation, seat) in founders.chain(records).chain(departed) {
            *seat = EtcdPeer::new(seat.name.clone(), node, generation);
        }
        for member in self.members.members.values_mut().filter(|one| one.is_control_plane()) {
            // A converted admission sets the level, and the first converted report clears it.
            let is_only_admitted =
                member.verified_by.is_some() && member.config_version == ConfigVersion::NONE;
            member.feature_level = is_only_admitted.then_some(FeatureLevel::FIRST);
        }
        recode(&self)
    }
}
