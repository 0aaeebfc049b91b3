//! Makes this unclaimed cluster give way to another one of its file. Each control-plane node does the same, because any of them
//! may meet the other cluster: it commits the decision, hands over the list of the members, and leaves after the workers.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, bail};
use futures::future::join_all;
use muster_gossip::{LivenessState, LivenessView};
use muster_messages::hello as wire;
use muster_pki::identity::IdentityKey;
use muster_state::command::{FormerMembers, GiveWay};
use muster_state::merging::Standing;
use muster_state::{ClusterState, Command};
use rand::seq::IteratorRandom as _;
use tokio::sync::watch;
use tokio::time::{Instant, timeout};
use tracing::{info, warn};

use crate::audit::deferred::DeferredAudit;
use crate::controller::{Controller, UNTIL_CHANGED};
use crate::etcd::workloads;
use crate::membership::claim::claim;
use crate::membership::former_cluster;
use crate::membership::handover::{Envoy, Handover, MAX_FORMER_MEMBERS};
use crate::membership::referral::{Referral, notice_to_wire};
use crate::pki::etcd_clients::EtcdClients;
use crate::process::clock;
use crate::raft::RaftGroup;
use crate::status::{LocalNode, StatusWriter, Successor};

/// Age up to which a meeting is a reason to give way: longer than the interval between two greetings.
const MAX_MEETING_AGE: Duration = Duration::from_secs(45);

/// Time limit of the handover to one address.
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(12);

/// Time after which this node leaves without a handover. The other cluster may be gone for good.
const HANDOVER_PATIENCE: Duration = Duration::from_mins(5);

/// Addresses from the discovery sources, and from replies, that a repeated handover tries.
const MAX_FURTHER_ADDRESSES: usize = 8;

/// Time for which this node stays at least, so that the others learn of the commit; and at most, for workers to ask it.
const SHORTEST_STAY: Duration = Duration::from_secs(2);
const LONGEST_STAY: Duration = Duration::from_secs(20);

/// Interval of the check whether the workers have left.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Inputs of the controller.
pub(crate) struct GivingWay<E> {
    pub(crate) envoy: Arc<E>,
    pub(crate) node: Arc<LocalNode>,
    pub(crate) status: StatusWriter,
    pub(crate) group: RaftGroup,
    pub(crate) identity: Arc<IdentityKey>,
    /// Addresses from the discovery sources.
    pub(crate) hints: watch::Receiver<Arc<BTreeSet<SocketAddr>>>,
    pub(crate) liveness: watch::Receiver<LivenessView>,
}

pub(crate) struct GivingWayController<E> {
    inputs: GivingWay<E>,
    /// The meeting that the last round has seen.
    successor: Option<Successor>,
    /// Time at which this node learned that the cluster has given way.
    since: Option<Instant>,
    /// Further addresses for the handover. The other cluster may have given way in turn.
    further: BTreeSet<SocketAddr>,
    is_handed_over: bool,
}

impl<E: Envoy> Controller for GivingWayController<E> {
    const NAME: &'static str = "giving-way";

    async fn round(&mut self) -> anyhow::Result<Duration> {
        self.successor = self.inputs.node.status.get(|node| node.successor.clone());
        let state = self.inputs.group.state();
        if let Some(gave_way) = state.gave_way() {
            return Box::pin(self.depart(&state, gave_way)).await;
        }
        if let Some(successor) = &self.successor
            && successor.met_at.elapsed() < MAX_MEETING_AGE
            && state.standing() == Standing::Unclaimed
        {
            Box::pin(self.inputs.decide(&state, successor)).await?;
        }
        Ok(UNTIL_CHANGED)
    }

    fn inputs(state: &ClusterState) -> impl PartialEq + Send + Sync + use<E> {
        state.gave_way().is_some()
    }

    async fn changed(&mut self) {
        let (mut status, seen) = (self.inputs.node.status.clone(), self.successor.clone());
        status.wait_until(|node| node.successor != seen).await;
    }
}

impl<E: Envoy> GivingWayController<E> {
    pub(crate) const fn new(inputs: GivingWay<E>) -> Self {
        let further = BTreeSet::new();
        Self { inputs, successor: None, since: None, further, is_handed_over: false }
    }

    async fn depart(
        &mut self,
        state: &ClusterState,
        gave_way: &GiveWay,
    ) -> anyhow::Result<Duration> {
        let since = *self.since.get_or_insert_with(Instant::now);
        if !self.is_handed_over {
            match self.hand_over(state, gave_way).await {
                Err(error) if since.elapsed() < HANDOVER_PATIENCE => return Err(error),
                Err(error) => warn!(
                    error = format!("{error:#}"),
                    "no cluster has the list of the members; machines that are off will not follow"
                ),
                Ok(()) => {}
            }
            self.is_handed_over = true;
        }
        let stay = if self.inputs.has_live_worker(state) { LONGEST_STAY } else { SHORTEST_STAY };
        if since.elapsed() < stay {
            return Ok(POLL_INTERVAL);
        }
        let GivingWay { node, status, .. } = &self.inputs;
        let referral = referral(state, &gave_way.addresses)?;
        former_cluster::leave(&node.paths.state_dir, &referral, status).await?;
        Ok(UNTIL_CHANGED)
    }

    /// Greets all addresses, so that each node there stops reporting this cluster.
    async fn hand_over(&mut self, state: &ClusterState, gave_way: &GiveWay) -> anyhow::Result<()> {
        let parts = parts_to_hand_over(state, gave_way);
        let mut addresses = std::mem::take(&mut self.further);
        addresses.extend(&gave_way.addresses);
        let inputs = &self.inputs;
        let attempts = addresses.iter().map(|address| {
            timeout(HANDOVER_TIMEOUT, Box::pin(inputs.envoy.hand_over_to(*address, &parts)))
        });
        let (mut named, mut failure) = (BTreeSet::new(), String::new());
        for (address, answer) in addresses.iter().zip(join_all(attempts).await) {
            match answer.context("no answer in time").flatten() {
                Ok(Handover::Done) => return Ok(()),
                Ok(Handover::Elsewhere(others)) => named.extend(others),
                Err(error) => failure = format!("; {address}: {error:#}"),
            }
        }
        let hints = Arc::clone(&inputs.hints.borrow());
        let members = state.members().flat_map(|member| &member.addresses).copied().collect();
        for (found, known) in [(&named, &addresses), (&*hints, &members)] {
            let new = found.difference(known).copied();
            self.further.extend(new.sample(&mut rand::rng(), MAX_FURTHER_ADDRESSES));
        }
        bail!("this cluster has given way, and cannot hand over its machines yet{failure}")
    }
}

impl<E: Envoy> GivingWay<E> {
    /// Gives way, or claims a cluster that has data. While that is unknown it does neither.
    async fn decide(&self, state: &ClusterState, successor: &Successor) -> anyhow::Result<()> {
        let Successor { cluster: to, addresses, .. } = successor;
        let waits = || format!("cannot give way to cluster {} yet", to.short());
        if let Some(reason) = self.reason_to_stay(state).await.with_context(waits)? {
            claim(&self.group, &reason).await.context("cannot claim the cluster")?;
            warn!(reason, "this cluster does not give way");
            return Ok(());
        }
        let notice = referral(state, addresses)?.sign(&self.identity);
        let give = GiveWay { notice, to: *to, addresses: addresses.clone() };
        let outcome =
            self.group.propose(Command::GiveWay(Box::new(give))).await.with_context(waits)?;
        outcome.into_result().with_context(waits)?;
        info!(%to, "this unclaimed cluster gives way to another one of its token");
        Ok(())
    }

    async fn reason_to_stay(&self, state: &ClusterState) -> anyhow::Result<Option<String>> {
        if DeferredAudit::in_state_dir(&self.node.paths.state_dir).has_entries().await? {
            anyhow::bail!(
                "the claim of an operator who has called without a quorum is not recorded yet"
            );
        }
        // Such a cluster is old, and has got its first feature level only now.
        if tokio::fs::try_exists(self.node.paths.state_dir.join(muster_migrate::BACKUP)).await? {
            return Ok(Some("it was migrated from an early version".to_owned()));
        }
        let client = EtcdClients::default().member(state, &self.group.me(), clock::now())?;
        let found = workloads::find(&client).await.context("its workloads are unknown")?;
        Ok(found.map(|key| format!("etcd has the key {key:?}")))
    }

    fn has_live_worker(&self, state: &ClusterState) -> bool {
        let seen = Arc::clone(&self.liveness.borrow());
        let mut workers = state.members().filter(|member| !member.is_control_plane());
        workers.any(|one| seen.get(&one.id).is_some_and(|peer| peer.state == LivenessState::Alive))
    }
}

/// Returns the referral for this cluster's members. No operator has revoked its founding token.
fn referral(state: &ClusterState, addresses: &[SocketAddr]) -> anyhow::Result<Referral> {
    let birth = state.birth().context("the cluster is not founded")?;
    let verifier = state.token(&birth.token).context("no founding token")?.verifier.clone();
    let (cluster, token) = (birth.cluster_id, birth.token.clone());
    Ok(Referral { cluster, token, verifier, addresses: addresses.to_vec() })
}

/// Returns the members of this cluster, and of those that have given way to it.
fn parts_to_hand_over(state: &ClusterState, gave_way: &GiveWay) -> Vec<wire::FormerMembers> {
    let nodes = state.members().map(|member| member.id).collect();
    let own = FormerMembers { notice: gave_way.notice.clone(), nodes };
    let mut parts = Vec::new();
    for former in [&own].into_iter().chain(state.absorbed()) {
        let nodes: Vec<_> = former.nodes.iter().map(|node| node.to_vec()).collect();
        parts.extend(nodes.chunks(MAX_FORMER_MEMBERS).map(|nodes| wire::FormerMembers {
            notice: Some(notice_to_wire(&former.notice)),
            nodes: nodes.to_vec(),
        }));
    }
    parts
}
