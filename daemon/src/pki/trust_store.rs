//! The trust store: one task owns the membership file and the [`ClusterTrust`] that sessions are checked
//! against. It writes an update to disk, then publishes it. A full disk does not delay publication,
//! because a removed member must lose access at once.
//!
//! New workers are the exception: they are published at once, and written after a delay if they come in
//! quick succession. A node that loses them in a power cut learns them again from its cluster.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use muster_pki::bundle::TrustBundle;
use muster_pki::identity::IdentityKey;
use muster_pki::tls::NodeCredentials;
use muster_state::RolesVersion;
use muster_transport::endpoint::{ClusterTrust, MemberDirectory};
use muster_types::Timeline;
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep_until};
use tokio_util::sync::CancellationToken;
use tracing::warn;

use crate::machine::membership_file::{NodeCertificate, NodeMembership};
use crate::process::throttle;
use crate::process::tick::scrub_period;
use muster_types::error::chain as chain_of;

/// Capacity of the update queue.
const QUEUE_CAPACITY: usize = 16;

/// Delay before a failed write is repeated.
const RETRY_DELAY: Duration = Duration::from_secs(10);

/// An update about the cluster.
#[derive(Debug)]
enum Update {
    Membership(Box<NodeMembership>),
    Certificate(NodeCertificate),
    Directory(MemberDirectory, RolesVersion),
    Timeline(Timeline),
}

/// Handle: submits updates and reads the current trust.
#[derive(Debug, Clone)]
pub struct TrustStore {
    updates: mpsc::Sender<Update>,
    trust: watch::Receiver<Arc<ClusterTrust>>,
    timeline: watch::Sender<Timeline>,
}

impl TrustStore {
    /// Returns a receiver of the current trust.
    pub fn trust(&self) -> watch::Receiver<Arc<ClusterTrust>> {
        self.trust.clone()
    }

    /// Stores the membership of the cluster that this node now belongs to.
    pub async fn set_membership(&self, membership: NodeMembership) {
        self.timeline.send_modify(|own| *own = membership.timeline.max(*own));
        self.send(Update::Membership(Box::new(membership))).await;
    }

    /// Stores a newer certificate, or newer authorities to trust.
    pub async fn set_certificate(&self, certificate: NodeCertificate) {
        self.send(Update::Certificate(certificate)).await;
    }

    /// Stores a changed registry, with the age of its roles.
    pub async fn set_directory(&self, directory: MemberDirectory, roles: RolesVersion) {
        self.send(Update::Directory(directory, roles)).await;
    }

    /// The highest timeline that this node has seen. A node with a lower one was left behind by a recovery.
    pub fn timeline(&self) -> Timeline {
        *self.timeline.borrow()
    }

    /// Returns once this node has seen a higher timeline than this one. Cancel-safe.
    pub async fn timeline_above(&self, timeline: Timeline) {
        self.timeline.subscribe().wait_for(|own| *own > timeline).await.ok(); // `self` has the sender
    }

    /// Stores the timeline of a member, if it is higher.
    pub async fn raise_timeline(&self, timeline: Timeline) {
        if timeline > self.timeline() {
            self.timeline.send_modify(|own| *own = timeline.max(*own));
            self.send(Update::Timeline(timeline)).await;
        }
    }

    async fn send(&self, update: Update) {
        self.updates.send(update).await.ok(); // the node is stopping
    }
}

/// Task of the trust store: spawn [`TrustStoreTask::run`].
#[derive(Debug)]
pub struct TrustStoreTask {
    identity: Arc<IdentityKey>,
    path: PathBuf,
    membership: Option<NodeMembership>,
    updates: mpsc::Receiver<Update>,
    trust: watch::Sender<Arc<ClusterTrust>>,
    /// End of the last write; the start of this task before the first.
    saved_at: Instant,
    /// Time at which to write the workers that the file lacks. `None` if it lacks none.
    next_save: Option<Instant>,
}

/// Creates the trust store from the membership on disk.
pub fn create(
    identity: Arc<IdentityKey>,
    path: PathBuf,
    membership: Option<NodeMembership>,
) -> (TrustStore, TrustStoreTask) {
    let derived =
        membership.as_ref().map(|mine| derive_trust(&identity, mine, &ClusterTrust::default()));
    let (trust, trusted) = watch::channel(Arc::new(derived.unwrap_or_default()));
    let (sender, updates) = mpsc::channel(QUEUE_CAPACITY);
    let timeline = watch::Sender::new(membership.as_ref().map_or_default(|mine| mine.timeline));
    (
        TrustStore { updates: sender, trust: trusted, timeline },
        TrustStoreTask {
            identity,
            path,
            membership,
            updates,
            trust,
            saved_at: Instant::now(),
            next_save: None,
        },
    )
}

/// Derives the trust from a membership. Reuses unchanged credentials of `before`, so that sessions
/// see a change only when there is one.
fn derive_trust(
    identity: &IdentityKey,
    membership: &NodeMembership,
    before: &ClusterTrust,
) -> ClusterTrust {
    let directory = membership.directory();
    let Some(NodeCertificate { chain, authorities }) = membership.certificate() else {
        return ClusterTrust { credentials: None, directory };
    };
    if let Some(present) = &before.credentials
        && present.chain() == chain
        && present.bundle().certificates() == authorities
    {
        return ClusterTrust { credentials: before.credentials.clone(), directory };
    }
    let bundle = TrustBundle::new(authorities).map_err(|error| chain_of(&error));
    let credentials =
        bundle.and_then(|b| NodeCredentials::new(identity, chain, b).map_err(|e| chain_of(&e)));
    let credentials = match credentials {
        Ok(credentials) => Some(Arc::new(credentials)),
        Err(error) => {
            warn!(error, "cannot use the node certificate; requesting another");
            before.credentials.clone()
        }
    };
    ClusterTrust { credentials, directory }
}

impl TrustStoreTask {
    /// Applies updates until `stop`.
    pub async fn run(mut self, stop: CancellationToken) {
        let mut updates = Vec::new();
        let mut next_scrub = Instant::now() + scrub_period();
        loop {
            let next_save = self.next_save;
            tokio::select! {
                biased;
                () = stop.cancelled() => break,
                () = sleep_until(next_save.unwrap_or(self.saved_at)), if next_save.is_some() => {
                    self.save().await;
                }
                () = sleep_until(next_scrub) => {
                    self.scrub().await;
                    next_scrub = Instant::now() + scrub_period();
                }
                // Updates that arrived during a write are written together.
                taken = self.updates.recv_many(&mut updates, QUEUE_CAPACITY) => {
                    if taken == 0 {
                        break;
                    }
                    self.apply(updates.drain(..)).await;
                }
            }
        }
        if self.next_save.is_some() {
            self.save().await;
        }
        // A removed node gets no more updates. Its trust stays published until the node stops.
        stop.cancelled().await;
    }

    async fn apply(&mut self, all: impl Iterator<Item = Update>) {
        let before = self.membership.clone();
        for update in all {
            match (update, &mut self.membership) {
                (Update::Membership(membership), _) => self.membership = Some(*membership),
                (Update::Certificate(certificate), Some(mine)) => {
                    mine.set_certificate(&certificate);
                }
                (Update::Directory(directory, roles), Some(mine)) => {
                    mine.update_peers(directory, roles);
                }
                (Update::Timeline(timeline), Some(mine)) => {
                    mine.timeline = mine.timeline.max(timeline);
                }
                (Update::Certificate(_) | Update::Directory(..) | Update::Timeline(_), None) => {}
            }
        }
        let Some(membership) = self.membership.as_ref().filter(|m| before.as_ref() != Some(m))
        else {
            return;
        };
        let derived = derive_trust(&self.identity, membership, &self.trust.borrow());
        let due = self.saved_at + throttle::save_delay(membership.member_count());
        let may_wait = before.is_some_and(|before| membership.only_adds_workers(&before));
        if may_wait && Instant::now() < due {
            self.next_save = Some(due);
        } else {
            self.save().await;
        }
        self.trust.send_replace(Arc::new(derived));
    }

    /// Writes the file again if it is damaged. Not if it is gone: an operator may have moved it away.
    async fn scrub(&mut self) {
        let path = self.path.clone();
        let checked = tokio::task::spawn_blocking(move || NodeMembership::verify(&path)).await;
        if let Ok(Err(error)) = checked
            && error.kind() != std::io::ErrorKind::NotFound
        {
            warn!(error = chain_of(&error), "membership file unreadable, writing it from memory");
            self.save().await;
        }
    }

    async fn save(&mut self) {
        self.next_save = None;
        let Some(to_save) = self.membership.clone() else { return };
        let path = self.path.clone();
        // Not on a runtime thread: a stalled disk must not stall Raft and every session.
        let saved = tokio::task::spawn_blocking(move || to_save.save(&path)).await;
        // A runtime that stops cancels the task, and a panic is logged by its hook.
        if let Ok(Err(error)) = saved {
            // A full disk must not keep removed members trusted.
            warn!(error = chain_of(&error), "cannot save the membership; applied in memory only");
            self.next_save = Some(Instant::now() + RETRY_DELAY);
        }
        self.saved_at = Instant::now();
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use futures::FutureExt as _;
    use muster_messages::hello::{Admitted, Credentials as WireCredentials};
    use muster_pki::authority::{Authority, AuthorityKind};
    use muster_pki::leaf::{self, CertificateProfile};
    use muster_transport::endpoint::DirectoryEntry;
    use muster_types::{ClusterId, NodeId, PublicKey, Role};

    use super::*;

    /// An admitted worker.
    fn member() -> (Arc<IdentityKey>, NodeMembership) {
        let now = crate::process::clock::now();
        let cluster = ClusterId::from_bytes([3; 32]);
        let identity = Arc::new(IdentityKey::generate());
        let authority = Authority::create(AuthorityKind::Machine, "demo", &cluster, now);
        let profile = CertificateProfile::Node { id: identity.node_id(), role: Role::Worker };
        let leaf = leaf::issue(&authority, &profile, &identity.public_key().into(), now).unwrap();
        let answer = Admitted {
            roles_index: 0,
            timeline: 0,
            cluster_id: cluster.to_vec(),
            cluster_name: "demo".to_owned(),
            credentials: Some(WireCredentials {
                certificate_chain: leaf.chain.iter().map(|der| der.to_vec()).collect(),
                machine_authorities: vec![authority.certificate().to_vec()],
            }),
            peers: Vec::new(),
        };
        (identity, NodeMembership::from_admission(&answer, Role::Worker).unwrap())
    }

    async fn store_membership(path: PathBuf) -> NodeMembership {
        let (identity, membership) = member();
        let (trust_store, owner) = create(identity, path, None);
        let stop = CancellationToken::new();
        let mut tasks = tokio::task::JoinSet::new();
        tasks.spawn(owner.run(stop.clone()));
        trust_store.set_membership(membership.clone()).await;
        let mut trust = trust_store.trust();
        trust.wait_for(|trust| trust.credentials.is_some()).await.unwrap();
        stop.cancel();
        membership
    }

    #[tokio::test]
    async fn stored_membership_is_on_disk() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("membership.json");
        let derived = store_membership(path.clone()).await;
        assert_eq!(NodeMembership::load(&path).unwrap(), Some(derived));
    }

    /// Members with these numbers. Number 0 is a control-plane node.
    fn members(numbers: std::ops::Range<u8>) -> MemberDirectory {
        let entry = |number: u8| {
            let peer = DirectoryEntry {
                public_key: PublicKey::from_bytes([number; 32]),
                name: format!("node-{number}").parse().unwrap(),
                role: if number == 0 { Role::ControlPlane } else { Role::Worker },
                addresses: Vec::new(),
            };
            (NodeId::from_bytes([number; 32]), Arc::new(peer))
        };
        numbers.map(entry).collect()
    }

    /// The bug: while 200 workers joined, every node synced two files several times a second.
    #[tokio::test(start_paused = true)]
    async fn only_new_workers_are_trusted_before_they_are_written() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("membership.json");
        let (identity, membership) = member();
        let (trust_store, mut owner) = create(identity, path.clone(), Some(membership));
        let stored = || NodeMembership::load(&path).unwrap().map_or(0, |mine| mine.member_count());
        // New workers, a new control-plane node, a removal, new workers.
        for (numbers, on_disk) in [(1..5, 0), (0..5, 5), (0..4, 4), (0..9, 4)] {
            let directory = members(numbers);
            owner
                .apply(std::iter::once(Update::Directory(
                    directory.clone(),
                    RolesVersion::default(),
                )))
                .await;
            assert_eq!(trust_store.trust().borrow().directory, directory);
            assert_eq!(stored(), on_disk);
        }
        assert_eq!(owner.next_save, Some(owner.saved_at + throttle::save_delay(9)));
        let stop = CancellationToken::new();
        stop.cancel();
        owner.run(stop).await;
        assert_eq!(stored(), 9, "a node that stops writes them");
    }

    #[tokio::test(start_paused = true)]
    async fn new_workers_are_written_after_the_delay_without_another_update() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("membership.json");
        let (identity, membership) = member();
        let (trust_store, owner) = create(identity, path.clone(), Some(membership));
        let stored = || NodeMembership::load(&path).unwrap().map_or(0, |mine| mine.member_count());
        let mut tasks = tokio::task::JoinSet::new();
        tasks.spawn(owner.run(CancellationToken::new()));
        trust_store.set_directory(members(1..5), RolesVersion::default()).await;
        let delay = throttle::save_delay(4);
        tokio::time::sleep(delay / 2).await;
        assert_eq!((trust_store.trust().borrow().directory.len(), stored()), (4, 0));
        // Paused time does not advance while a blocking task writes the file.
        tokio::time::sleep(delay).await;
        assert_eq!(stored(), 4);
    }

    #[tokio::test(start_paused = true)]
    async fn a_damaged_membership_file_is_written_again() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("membership.json");
        let (identity, membership) = member();
        membership.save(&path).unwrap();
        NodeMembership::verify(&path).unwrap();
        let intact = std::fs::read(&path).unwrap();
        let (_trust_store, owner) = create(identity, path.clone(), Some(membership));
        let mut tasks = tokio::task::JoinSet::new();
        tasks.spawn(owner.run(CancellationToken::new()));
        let mut flipped = intact.clone();
        flipped[intact.len() / 2] ^= 1;
        tokio::time::sleep(scrub_period() / 2).await;
        for damaged in [&flipped[..], &intact[..10]] {
            std::fs::write(&path, damaged).unwrap();
            tokio::time::sleep(scrub_period()).await;
            assert_eq!(std::fs::read(&path).unwrap(), intact);
        }
    }

    /// Two syncs of a stalled disk once blocked a thread that drives Raft and QUIC.
    #[test]
    fn the_disk_is_waited_for_outside_of_the_runtime() {
        let dir = tempfile::tempdir().unwrap();
        let others = Arc::new(AtomicUsize::new(0));
        let started = Arc::clone(&others);
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_time()
            .on_thread_start(move || {
                started.fetch_add(1, Ordering::Relaxed);
            })
            .build()
            .unwrap();
        runtime.block_on(store_membership(dir.path().join("membership.json")));
        assert_eq!(
            others.load(Ordering::Relaxed),
            1,
            "the file was saved on the runtime's only thread"
        );
    }

    /// A runtime that stops cancels a blocking task that has not begun. The trust store panicked then.
    #[test]
    fn a_save_that_the_runtime_cancels_is_no_panic() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("membership.json");
        let (identity, membership) = member();
        let (_trust_store, mut owner) = create(identity, path.clone(), Some(membership));
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
        let stopped = runtime.handle().clone();
        drop(runtime);
        let _entered = stopped.enter();
        assert_eq!(owner.save().now_or_never(), Some(()));
        assert!(!path.exists(), "the save was not cancelled");
    }

    /// The bug: a voter had no membership on its disk until the next change.
    #[tokio::test]
    async fn a_failed_write_is_repeated() {
        let dir = tempfile::tempdir().unwrap();
        let (identity, membership) = member();
        let path = dir.path().join("late/membership.json");
        let (_trust_store, mut owner) = create(identity, path.clone(), Some(membership));
        owner.save().await;
        std::fs::create_dir(dir.path().join("late")).unwrap();
        let stop = CancellationToken::new();
        stop.cancel();
        owner.run(stop).await;
        assert!(path.exists());
    }
}
