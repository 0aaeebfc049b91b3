//! The directory: the members that sessions are checked against, and the addresses to dial. It is
//! the registry, with the addresses from gossip.

use std::collections::HashMap;
use std::sync::Arc;

use muster_gossip::{Liveness, LivenessState, LivenessView, NodeMeta};
use muster_transport::endpoint::{DirectoryEntry, MemberDirectory};
use muster_types::limits::MAX_ADDRESSES;
use muster_types::{NodeId, NodeMap, Role};
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};
use tokio_util::sync::CancellationToken;

use crate::pki::trust_store::TrustStore;
use crate::process::throttle;
use crate::raft::RaftGroup;
use muster_state::ClusterState;

/// Factor by which the directory is updated more often than other lists. An admitted node dials the control
/// plane at once, and each dial before the update is a handshake in vain.
const SPEED_UP: usize = 8;

/// Converts the registry to a directory.
pub fn registry(state: &ClusterState) -> MemberDirectory {
    let peer = |member: &muster_state::Member| DirectoryEntry {
        public_key: member.public_key,
        name: member.name.clone(),
        role: member.role,
        addresses: member.addresses.clone(),
    };
    state.members().map(|member| (member.id, Arc::new(peer(member)))).collect()
}

/// Merges the addresses from gossip with those of the registry. The ones that have changed last come first.
///
/// Gossip knows of a move without a quorum. But it passes that on only for seconds, so a node that was cut off
/// meanwhile learns of it only from the registry.
#[derive(Debug, Default)]
pub struct GossipAddresses {
    /// What each member has said of itself, and its entry of the registry when that was new.
    heard: HashMap<NodeId, (Arc<NodeMeta>, Arc<DirectoryEntry>)>,
}

impl GossipAddresses {
    /// Returns the registry with both kinds of addresses, up to [`MAX_ADDRESSES`].
    pub fn merge(
        &mut self,
        mut registry: MemberDirectory,
        seen: &NodeMap<Liveness>,
    ) -> MemberDirectory {
        let mut before = std::mem::take(&mut self.heard);
        for (id, liveness) in seen.iter().filter(|(_, peer)| peer.state != LivenessState::Unknown) {
            let Some((meta, entry)) = liveness.meta.as_ref().zip(registry.get(id)) else {
                continue;
            };
            let agrees = entry.addresses == meta.addresses;
            let known = before.remove(id).filter(|(known, _)| !agrees && Arc::ptr_eq(known, meta));
            let then = known.map_or_else(|| Arc::clone(entry), |(_, then)| then);
            let is_outdated = then.addresses != entry.addresses;
            self.heard.insert(*id, (Arc::clone(meta), then));
            if agrees {
                continue;
            }
            let Some(peer) = registry.get_mut(id).map(Arc::make_mut) else { continue };
            let (mut first, mut last) =
                (meta.addresses.clone(), std::mem::take(&mut peer.addresses));
            if is_outdated {
                std::mem::swap(&mut first, &mut last);
            }
            last.retain(|address| !first.contains(address));
            peer.addresses = first.into_iter().chain(last).take(MAX_ADDRESSES).collect();
        }
        registry
    }
}

/// Adds the control-plane members of `known` that this node's state does not have yet. The control plane
/// may have been replaced while this node was off, and only the new members can send it their state.
fn with_newcomers(
    mut registry: MemberDirectory,
    state: &ClusterState,
    known: &MemberDirectory,
) -> MemberDirectory {
    for (id, peer) in known {
        if peer.role == Role::ControlPlane && !state.is_removed(id) && !registry.contains_key(id) {
            registry.insert(*id, Arc::clone(peer));
        }
    }
    registry
}

/// Updates the directory of a control-plane node from the state until `stop`.
pub async fn run(
    group: RaftGroup,
    mut liveness: watch::Receiver<LivenessView>,
    trust_store: TrustStore,
    stop: CancellationToken,
) {
    let mut states = group.watch_state();
    let mut addresses = GossipAddresses::default();
    loop {
        let state = Arc::clone(&states.borrow_and_update());
        let seen = Arc::clone(&liveness.borrow_and_update());
        let again = Instant::now() + throttle::delay(state.members().len() / SPEED_UP);
        // Until the founding is committed, the directory comes from the birth certificate.
        if state.birth().is_some() {
            let mut directory = addresses.merge(registry(&state), &seen);
            let is_behind = group.leader().is_none_or(|leader| state.member(&leader).is_none());
            if is_behind {
                let known = Arc::clone(&trust_store.trust().borrow());
                directory = with_newcomers(directory, &state, &known.directory);
            }
            trust_store.raise_timeline(state.timeline()).await;
            trust_store.set_directory(directory, state.roles_version()).await;
        }
        let removed = state.removed().len();
        drop(state);
        tokio::select! {
            biased;
            () = stop.cancelled() => return,
            changed = states.changed() => if changed.is_err() { return },
            Ok(()) = liveness.changed() => {}
        }
        // A removal is applied without delay.
        let removal = async {
            states.wait_for(|state| state.removed().len() != removed).await.map(drop).ok()
        };
        tokio::select! {
            biased;
            () = stop.cancelled() => return,
            _ = removal => {}
            () = sleep_until(again) => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use muster_state::Command;
    use muster_state::fixtures::{TestReplica, admit, id, remove};
    use muster_types::PublicKey;

    use super::*;

    #[test]
    fn the_addresses_that_have_changed_last_come_first() {
        let id = NodeId::from_bytes([1; 32]);
        let old = "10.0.0.1:50000".parse().unwrap();
        let new = "10.0.0.9:50000".parse().unwrap();
        let peer = DirectoryEntry {
            public_key: PublicKey::from_bytes([1; 32]),
            name: "a".parse().unwrap(),
            role: Role::Worker,
            addresses: vec![old],
        };
        let registry = MemberDirectory::from([(id, Arc::new(peer))]);
        let mut addresses = GossipAddresses::default();
        let mut seen = Liveness {
            state: LivenessState::Alive,
            last_heard: None,
            run_number: 1,
            meta: Some(NodeMeta { addresses: vec![new], ..NodeMeta::default() }.into()),
        };
        let merged = addresses.merge(registry.clone(), &NodeMap::from([(id, seen.clone())]));
        assert_eq!(merged[&id].addresses, [new, old]);
        seen.meta = Some(NodeMeta { addresses: vec![old], ..NodeMeta::default() }.into());
        let merged = addresses.merge(registry.clone(), &NodeMap::from([(id, seen.clone())]));
        assert!(Arc::ptr_eq(&merged[&id], &registry[&id]), "an unchanged entry is not copied");
        // The bug: this node has missed the news of a move, and kept the former address in front.
        let entry =
            DirectoryEntry { addresses: vec![new], ..DirectoryEntry::clone(&registry[&id]) };
        let moved = MemberDirectory::from([(id, Arc::new(entry))]);
        for _ in 0..2 {
            let merged = addresses.merge(moved.clone(), &NodeMap::from([(id, seen.clone())]));
            assert_eq!(merged[&id].addresses, [new, old]);
        }
        seen.meta = Some(NodeMeta { addresses: vec![old], ..NodeMeta::default() }.into());
        let merged = addresses.merge(moved, &NodeMap::from([(id, seen.clone())]));
        assert_eq!(merged[&id].addresses, [old, new], "it has moved back");
        seen.meta = None;
        assert_eq!(addresses.merge(registry.clone(), &NodeMap::from([(id, seen)])), registry);
    }

    #[test]
    fn a_node_that_is_behind_keeps_only_the_new_control_plane_nodes() {
        let mut own = TestReplica::founded(3);
        own.run(remove(3));
        let mut later = TestReplica::founded(3);
        later.run(Command::Admit(admit(4, Role::ControlPlane)));
        later.run(Command::Admit(admit(5, Role::Worker)));
        let known = registry(&later.state);
        assert_eq!(known.len(), 5);
        let merged = with_newcomers(registry(&own.state), &own.state, &known);
        let kept: Vec<u8> = (1..=5).filter(|number| merged.contains_key(&id(*number))).collect();
        assert_eq!(kept, [1, 2, 4]);
    }
}
