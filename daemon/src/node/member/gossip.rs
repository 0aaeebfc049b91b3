//! Gossip tasks: the protocol itself, this node's metadata, and the remembered peers.

use std::sync::Arc;

use muster_gossip::{self, Gossip, NodeMeta};
use muster_sources::remembered::MAX_PEERS;
use muster_sources::{DiscoverySources, RememberedPeer};
use muster_transport::endpoint::ClusterTrust;
use muster_types::{ConfigVersion, Role, UnixMillis};
use rand::SeedableRng as _;
use rand::rngs::StdRng;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};
use tokio_util::sync::CancellationToken;

use super::{MemberRuntime, MemberTasks};
use crate::process::version::VERSION;
use crate::process::{clock, throttle};

impl MemberRuntime {
    /// Starts the gossip tasks.
    pub(super) fn gossip(&self, member_tasks: &mut MemberTasks) -> Gossip {
        let MemberTasks { tasks, stop, .. } = member_tasks;
        // Seconds since 1970 grow with each start; peers correct a run number from a wrong clock.
        let started = clock::now_millis().saturating_duration_since(UnixMillis::default());
        let run_number = u32::try_from(started.as_secs()).unwrap_or(u32::MAX / 2);
        let params = muster_gossip::GossipParams {
            me: self.me(),
            run_number,
            settings: muster_gossip::GossipSettings::default(),
            datagrams: self.endpoint.clone(),
            inbox: self.endpoint.datagrams(),
            round_trips: self.endpoint.handshake_round_trips(),
            trust: self.trust_store.trust(),
            rng: StdRng::from_seed(seed()),
        };
        let (gossip, driver) = Gossip::new(params, stop.clone());
        tasks.spawn("gossip", driver.run());
        let (mut own, handle, follow) =
            (self.status.reader().addresses(), gossip.clone(), stop.clone());
        tasks.spawn("gossip-metadata", async move {
            loop {
                let addresses = own.borrow_and_update().clone();
                let version = VERSION.into();
                // Reports have the version. Here each change would cost a round of gossip per node.
                handle.set_meta(NodeMeta {
                    addresses,
                    version,
                    config_version: ConfigVersion::NONE,
                });
                match follow.run_until_cancelled(own.changed()).await {
                    Some(Ok(())) => {}
                    Some(Err(_)) | None => break,
                }
            }
            follow.cancelled().await;
        });
        let remember = remember(self.sources.clone(), self.trust_store.trust(), stop.clone());
        tasks.spawn("remember", remember);
        gossip
    }
}

/// Saves the peers' addresses for the next start.
async fn remember(
    sources: DiscoverySources,
    mut trust: watch::Receiver<Arc<ClusterTrust>>,
    stop: CancellationToken,
) {
    loop {
        let peers = remembered_peers(&trust.borrow_and_update());
        sources.remember(peers).await;
        let saved_at = Instant::now();
        if stop.run_until_cancelled(trust.changed()).await.and_then(Result::ok).is_none() {
            break;
        }
        let delay = throttle::save_delay(trust.borrow().directory.len());
        stop.run_until_cancelled(sleep_until(saved_at + delay)).await;
    }
    stop.cancelled().await;
}

/// Returns as many members as are remembered, the control plane first.
fn remembered_peers(trust: &ClusterTrust) -> Vec<RememberedPeer> {
    let of = |role: Role| trust.directory.iter().filter(move |(_, peer)| peer.role == role);
    let members = of(Role::ControlPlane).chain(of(Role::Worker)).take(MAX_PEERS);
    let peers = members.map(|(id, peer)| RememberedPeer {
        id: *id,
        name: peer.name.clone(),
        role: peer.role,
        addresses: peer.addresses.clone(),
    });
    peers.collect()
}

/// Returns a random seed for gossip from the kernel.
fn seed() -> [u8; 32] {
    let mut seed = [0; 32];
    aws_lc_rs::rand::SecureRandom::fill(&aws_lc_rs::rand::SystemRandom::new(), &mut seed)
        .expect("the kernel's random number generator works");
    seed
}
