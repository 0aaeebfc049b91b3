//! Workers as witnesses. They remember how far the cluster has got, so they expose a control plane whose disks have all
//! gone back. They also carry the news of a restore or a recovery to the nodes that have missed it. They keep all that in
//! memory only: a worker that restarts has no watch that could be stale.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use muster_messages::node::SignedProgress;
use muster_pki::identity;
use muster_services::node::node_client::NodeClient;
use muster_state::feature_level::ONE_HISTORY;
use muster_state::{ClusterState, Era, RolesVersion};
use muster_transport::endpoint::ClusterTrust;
use muster_types::{LogIndex, NodeId, PublicKey, Role, Timeline};
use serde::{Deserialize, Serialize};
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use tonic::Status;
use tracing::{debug, warn};

use crate::membership::check::has_certificate;
use crate::pki::trust_store::TrustStore;
use crate::raft::RaftGroup;
use crate::raft::codec::{decode, encode};
use crate::raft::grpc_status::unavailable;
use crate::status::LocalNode;
use crate::status::history::Epoch;

/// Workers that ask at the pace of the leader's records. More would add load, and no knowledge.
const CLOSE_WITNESSES: usize = 2;
const CLOSE_INTERVAL: Duration = Duration::from_secs(2);

/// Interval of the other workers, in case those are off, and its growth with each member.
const INTERVAL: Duration = Duration::from_secs(30);
const INTERVAL_PER_MEMBER: Duration = Duration::from_secs(1);

const CALL_TIMEOUT: Duration = Duration::from_secs(3);

/// Keeps these signatures apart from others of the same key.
const LABEL: &[u8] = b"muster progress\0";

/// How far the cluster had got, as one node knows it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Memory {
    /// Has the timeline.
    pub(super) roles: RolesVersion,
    pub(super) index: LogIndex,
    pub(super) era: Option<Era>,
    pub(super) stored: BTreeMap<NodeId, LogIndex>,
    pub(super) epoch: Epoch,
}

impl Memory {
    pub(super) fn of(state: &ClusterState) -> Self {
        let (roles, stored) = (state.roles_version(), state.stored_indices().clone());
        Self { roles, index: state.index(), era: state.era(), stored, epoch: Epoch::of(state) }
    }

    /// Returns the record, if a control-plane node has signed it.
    pub(super) fn verify(signed: &SignedProgress, trust: &ClusterTrust) -> Option<Self> {
        let key = PublicKey::try_from(signed.signer.as_slice()).ok()?;
        is_control_plane(trust, &key, &signed.certificate_chain).then_some(())?;
        identity::verify(&key, &[LABEL, &signed.record].concat(), &signed.signature)
            .then_some(())?;
        decode(&signed.record, "record of progress").ok()
    }

    /// Returns true if `state` is of another history, and no recovery has ended the watches of this one.
    pub(super) fn is_lost_in(&self, state: &ClusterState) -> bool {
        self.roles.timeline >= state.timeline()
            && self.era.is_some_and(|era| state.excludes_era(era, self.index))
    }
}

/// Returns true if the holder of `key` is a control-plane node by the directory or by its certificate.
pub(super) fn is_control_plane(trust: &ClusterTrust, key: &PublicKey, chain: &[Vec<u8>]) -> bool {
    trust.control_plane().any(|(_, peer)| peer.public_key == *key)
        || has_certificate(trust, key, chain.to_vec())
}

/// Returns this node's certificate, DER.
pub(super) fn own_chain(trust: &ClusterTrust) -> Vec<Vec<u8>> {
    trust.credentials.iter().flat_map(|own| own.chain()).map(|der| der.to_vec()).collect()
}

/// Returns the workers in the order in which they are asked.
pub(super) fn workers(trust: &ClusterTrust) -> impl Iterator<Item = NodeId> {
    trust.directory.iter().filter(|(_, peer)| peer.role == Role::Worker).map(|(node, _)| *node)
}

/// On a worker: keeps its record current until `stop`. It asks the control-plane nodes in turn, so it meets the
/// survivors of a recovery while it follows the lost nodes.
pub(crate) async fn run(
    me: NodeId,
    own: Arc<LocalNode>,
    trust_store: TrustStore,
    stop: CancellationToken,
) {
    let witness = async {
        let mut turn = usize::from(me.as_bytes()[0]);
        loop {
            turn = turn.wrapping_add(1);
            let trust = Arc::clone(&own.trust.borrow());
            let members = u32::try_from(trust.directory.len()).unwrap_or(u32::MAX);
            let timeline = trust_store.timeline();
            let is_close = workers(&trust).take(CLOSE_WITNESSES).any(|node| node == me)
                || !has_record_of(&own, timeline);
            let mut peers: Vec<_> = trust.control_plane().map(|(node, _)| *node).collect();
            let first = turn % peers.len().max(1);
            peers.rotate_left(first);
            if is_close {
                peers.truncate(1);
            }
            // An older control plane would take the call for an attack.
            if own.status.is_worker_at(ONE_HISTORY) {
                for peer in peers {
                    exchange(&own, &trust_store, peer).await;
                }
            }
            drop(trust);
            let pause =
                if is_close { CLOSE_INTERVAL } else { INTERVAL + INTERVAL_PER_MEMBER * members };
            timeout(pause, trust_store.timeline_above(timeline)).await.ok(); // either begins the next round
        }
    };
    stop.run_until_cancelled(Box::pin(witness)).await;
}

fn has_record_of(own: &LocalNode, timeline: Timeline) -> bool {
    let memory = decode::<Memory>(&own.history.lock().witnessed.record, "record of progress");
    memory.is_ok_and(|memory| memory.roles.timeline >= timeline)
}

async fn exchange(own: &LocalNode, trust_store: &TrustStore, peer: NodeId) {
    let known = own.history.lock().witnessed.clone();
    let mut client = NodeClient::new(own.endpoint.channel(peer));
    match timeout(CALL_TIMEOUT, client.witness(known)).await {
        Ok(Ok(reply)) if reply.get_ref().record.is_empty() => {}
        Ok(Ok(reply)) => {
            let memory = Memory::verify(reply.get_ref(), &own.trust.borrow());
            own.history.lock().witnessed = reply.into_inner();
            if let Some(Memory { epoch, .. }) = memory {
                trust_store.raise_timeline(epoch.chosen).await;
            }
        }
        Ok(Err(status)) => debug!(peer = %peer.short(), %status, "no record of progress"),
        Err(_) => debug!(peer = %peer.short(), "no record of progress in time"),
    }
}

/// On a control-plane node: answers a worker. It gets a newer record only if this history has the one that it shows.
pub(crate) async fn answer(
    own: &LocalNode,
    group: &RaftGroup,
    shown: &SignedProgress,
) -> Result<SignedProgress, Status> {
    let mut state = group.state();
    let claimed: Memory =
        if shown.record.is_empty() { Memory::default() } else { decode(&shown.record, "record")? };
    let position = |state: &ClusterState| (state.timeline(), state.index());
    let claimed_position = (claimed.roles.timeline, claimed.index);
    let is_doubtful = claimed_position > position(&state) || claimed.is_lost_in(&state);
    let trust = Arc::clone(&own.trust.borrow());
    if is_doubtful && Memory::verify(shown, &trust).is_some() {
        if own.history.lock().note_epoch(&claimed.epoch) {
            group.request_survey();
        }
        // This node may only lag.
        state = group.catch_up().await.map_err(|error| unavailable(&error))?;
        if claimed.epoch.supersedes(state.timeline()) {
            return Ok(SignedProgress::default());
        }
        if claimed_position > position(&state) || claimed.is_lost_in(&state) {
            let timeline = Some(claimed.roles.timeline);
            if std::mem::replace(&mut own.history.lock().lost, timeline) != timeline {
                warn!("a worker has seen changes that this history lacks; disks were restored");
                group.request_survey();
            }
            return Ok(SignedProgress::default());
        }
    }
    let current = Memory::of(&state);
    let identity = own.history.lock().identity.clone();
    let Some(identity) = identity.filter(|_| current != claimed) else {
        return Ok(SignedProgress::default());
    };
    let record = encode(&current);
    let signature = identity.sign(&[LABEL, &record].concat()).to_vec();
    let signer = identity.public_key().as_bytes().to_vec();
    Ok(SignedProgress { record, signer, signature, certificate_chain: own_chain(&trust) })
}
