//! Handle to the Raft group on a control-plane node. It holds the parts that the calls share; the
//! calls are in `client` (propose, read), `membership`, `health` and `receive` (Raft's messages).

use std::sync::Arc;
use std::time::Duration;

use muster_state::ClusterState;
use muster_storage::Vote;
use muster_transport::endpoint::Endpoint;
use muster_types::{FeatureLevel, LogIndex, NodeId};
use tokio::sync::{Mutex, Notify, RwLock, watch};
use tokio::time::{Instant, sleep};

use super::acknowledgements::ClockReading;
use super::error::LocalRaftError;
use super::lease_table::LeaseTable;
use super::quorum_watch::WatchChannels;
use super::read_batch::ReadBatch;
use super::standing::Standing;
use super::types::{MetricsWatch, Raft};

/// An entry of this node that the log of a leader excludes.
#[derive(Debug, Clone, Copy)]
pub(super) struct LogConflict {
    /// The vote of that leader.
    pub(super) vote: Vote,
    pub(super) index: u64,
    /// Time of the last rejection.
    pub(super) at: Instant,
}

/// Handle to the Raft group. Cheap to clone.
#[derive(Clone)]
pub struct RaftGroup {
    pub(super) me: NodeId,
    pub(super) raft: Raft,
    pub(super) endpoint: Endpoint,
    state: watch::Receiver<Arc<ClusterState>>,
    pub(super) channels: WatchChannels,
    /// Time of the last append from a leader that has not stepped down.
    pub(super) last_append: Arc<watch::Sender<Option<Instant>>>,
    /// The voters' agreed time, as a leader last told it.
    pub(super) leaders_time: Arc<watch::Sender<Option<ClockReading>>>,
    /// The last conflict with a leader. Sent at each rejection; see [`super::rollback`].
    pub(super) conflict: Arc<watch::Sender<Option<LogConflict>>>,
    pub(super) standing: watch::Sender<Standing>,
    pub(super) survey_requests: Arc<Notify>,
    /// The highest feature level that a received message needed and this build does not support; else
    /// the first level.
    pub(super) received_level: Arc<watch::Sender<FeatureLevel>>,
    /// Time at which [`Self::recent_state`] last had the state confirmed. Held during the next
    /// confirmation, so that there is one at a time.
    pub(super) confirmed_at: Arc<Mutex<Option<Instant>>>,
    /// Held on this node while Raft's membership changes.
    pub(super) membership_lock: Arc<Mutex<()>>,
    /// Shared by the appends that are under way. A handover waits for them.
    pub(super) appends: Arc<RwLock<()>>,
    /// Confirmations of the read index, on the leader.
    pub(super) reads: Arc<ReadBatch<Result<u64, LocalRaftError>>>,
    /// This voter's shares of the leases of floating addresses.
    pub(super) leases: watch::Sender<LeaseTable>,
    index_at_start: LogIndex,
}

impl std::fmt::Debug for RaftGroup {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("RaftGroup").field("me", &self.me).finish_non_exhaustive()
    }
}

impl RaftGroup {
    pub(super) fn new(
        me: NodeId,
        raft: Raft,
        endpoint: Endpoint,
        state: watch::Receiver<Arc<ClusterState>>,
        channels: WatchChannels,
    ) -> Self {
        Self {
            me,
            raft,
            endpoint,
            state,
            channels,
            last_append: Arc::default(),
            leaders_time: Arc::default(),
            conflict: Arc::default(),
            standing: watch::Sender::default(),
            survey_requests: Arc::default(),
            received_level: Arc::new(watch::Sender::new(FeatureLevel::FIRST)),
            confirmed_at: Arc::default(),
            membership_lock: Arc::default(),
            appends: Arc::default(),
            reads: Arc::new(ReadBatch::new()),
            leases: watch::Sender::new(LeaseTable::new(Instant::now())),
            index_at_start: LogIndex::default(),
        }
    }

    pub(super) fn with_index_at_start(self, index_at_start: LogIndex) -> Self {
        Self { index_at_start, ..self }
    }

    /// The index of the last log entry when this node started.
    pub(crate) fn index_at_start(&self) -> LogIndex {
        self.index_at_start
    }

    pub(crate) fn me(&self) -> NodeId {
        self.me
    }

    /// The state that this node has applied. It may be behind the leader: call [`Self::catch_up`] or
    /// [`Self::recent_state`] if a decision depends on it.
    pub fn state(&self) -> Arc<ClusterState> {
        Arc::clone(&self.state.borrow())
    }

    /// A watch of the state that changes with every applied command. A reader drops its state before it waits
    /// for the next: while one is held, a command copies the whole state.
    pub(crate) fn watch_state(&self) -> watch::Receiver<Arc<ClusterState>> {
        self.state.clone()
    }

    /// Waits until this node leads, and then for `pause`. Raft's own loops thus have no timer on other nodes.
    /// Only pauses once Raft has stopped.
    pub async fn sleep_as_leader(&self, pause: Duration) {
        let mut server = self.channels.server.clone();
        server.wait_for(|metrics| metrics.current_leader == Some(self.me)).await.ok();
        sleep(pause).await;
    }

    pub fn metrics(&self) -> MetricsWatch {
        self.raft.metrics()
    }
}
