//! Opens this node's Raft store and starts Raft on it.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;

use muster_transport::endpoint::Endpoint;
use muster_types::error::chain;
use muster_types::{ClusterId, LogIndex, NodeId};
use openraft::rt::WatchReceiver as _;
use openraft::storage::{RaftLogStorage as _, RaftLogStorageExt as _};
use openraft::{EntryPayload, RaftLogReader as _};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use super::group::RaftGroup;
use super::network::Network;
use super::quorum_watch::{Leadership, WatchChannels, watch_quorum, watch_server};
use super::timing;
use super::types::{LogStore, Raft, RaftStorage, ServerMetrics};
use muster_storage::{
    self, Entry, LeaderId, LogId, Membership, OpenError, SLED, StoreIdentity, StoreScrubber,
};

/// Parameters of this node's Raft.
#[derive(Debug)]
pub struct RaftStartOptions {
    pub dir: PathBuf,
    pub me: NodeId,
    pub cluster: ClusterId,
    /// On a founder: the founders named in the birth certificate. All initialise Raft with the same
    /// set, so doing it twice or on several nodes is harmless. `None` on other nodes.
    pub founders: Option<BTreeSet<NodeId>>,
    pub snapshot_every: u64,
}

/// Errors that keep this node's Raft from starting.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    #[error("invalid Raft timers")]
    Config(#[source] Box<openraft::ConfigError>),
    #[error("cannot open the Raft store")]
    Open(#[source] OpenError),
    #[error("cannot start Raft: {0}")]
    Core(String),
    #[error("the task that opens the Raft store panicked")]
    Panicked,
}

/// The started Raft of this node; [`Self::run`] is its task.
#[derive(Debug)]
pub struct RaftTask {
    pub group: RaftGroup,
    leadership: watch::Sender<Leadership>,
    server: watch::Sender<ServerMetrics>,
    network: Network,
    stepping_down: watch::Receiver<bool>,
}

impl RaftTask {
    /// Runs the quorum watch, the election timer, the keep-alives and the compaction until `stop`, then shuts Raft down.
    pub async fn run(self, stop: CancellationToken) {
        let Self { group, leadership, server, network, stepping_down } = self;
        let raft = &group.raft;
        let watch = watch_quorum(raft.clone(), leadership, &group.channels, stepping_down, || {
            (group.has_live_leader(), group.agreed_time_as_leader())
        });
        let keep_alives = group.run_keep_alives(&network);
        let all = async {
            tokio::join!(
                watch,
                watch_server(raft, server),
                group.run_elections(),
                keep_alives,
                group.run_compaction()
            )
        };
        stop.run_until_cancelled(Box::pin(all)).await;
        if let Err(error) = raft.shutdown().await {
            tracing::warn!(error = chain(&error), "Raft's core panicked");
        }
    }
}

/// Creates the store of a node that enters `cluster`. If the node was a member before
/// (`was_member`), its store must exist.
pub(crate) async fn prepare_store(
    dir: PathBuf,
    me: NodeId,
    cluster: ClusterId,
    was_member: bool,
) -> Result<(), StartError> {
    let identity = StoreIdentity { node: me, cluster };
    let prepared = tokio::task::spawn_blocking(move || {
        if was_member {
            muster_storage::require_existing(&dir)
        } else {
            muster_storage::create(&dir, &identity, SLED)
        }
    });
    prepared.await.map_err(|_| StartError::Panicked)?.map_err(StartError::Open)
}

/// Writes the first entry, unless the store has been used. Returns whether it has done so.
///
/// The entry has the same id on every founder, in every version. openraft's own would name this node. The first
/// leader would then remove it from the other logs, which have no membership until its next append arrives.
async fn found(log: &mut LogStore, founders: BTreeSet<NodeId>) -> std::io::Result<bool> {
    let has_voted = log.reader().read_vote().await?.is_some();
    if has_voted || log.get_log_state().await?.last_log_id.is_some() {
        return Ok(false);
    }
    let log_id = LogId::new(LeaderId { term: 0, node_id: NodeId::default() }, 0);
    let payload = EntryPayload::Membership(Membership::new_with_defaults(vec![founders], []));
    log.blocking_append([Entry { log_id, payload }]).await.map_err(std::io::Error::other)?;
    Ok(true)
}

/// Starts this node's Raft.
pub async fn start(start: RaftStartOptions, endpoint: Endpoint) -> Result<RaftTask, StartError> {
    let RaftStartOptions { dir, me, cluster, founders, snapshot_every } = start;
    let config = timing::config(&cluster, snapshot_every)
        .validate()
        .map_err(|error| StartError::Config(Box::new(error)))?;
    let identity = StoreIdentity { node: me, cluster };
    let path = dir.clone();
    let RaftStorage { mut log, machine, state } =
        tokio::task::spawn_blocking(move || muster_storage::open(&dir, &identity, SLED))
            .await
            .map_err(|_| StartError::Panicked)?
            .map_err(StartError::Open)?;
    let core = |error: &dyn std::error::Error| StartError::Core(chain(error));
    let last = log.get_log_state().await.map_err(|error| core(&error))?.last_log_id;
    let index_at_start = LogIndex(last.map_or(0, |id| id.index));
    let is_founding = match founders {
        Some(founders) => found(&mut log, founders).await.map_err(|error| core(&error))?,
        None => false,
    };
    let stall = log.stall();
    let scrubber = Arc::new(StoreScrubber::new(path, identity, &log, &machine));
    let log_reader = log.reader();
    let (leadership, leadership_reader) = watch::channel(Leadership::default());
    let network = Network::new(
        endpoint.clone(),
        &log,
        log_reader.clone(),
        state.clone(),
        leadership_reader.clone(),
    );
    let acknowledgements = network.acknowledgements();
    let raft = Raft::new(me, Arc::new(config), network.clone(), log, machine)
        .await
        .map_err(|error| core(&error))?;
    if is_founding {
        raft.trigger().elect(false).await.map_err(|error| core(&error))?;
    }
    // Before its first answer, Raft's metrics lack the last applied entry. Leaders' messages are
    // checked against it.
    raft.with_raft_state(|_| ()).await.map_err(|error| core(&error))?;
    let (stepping_down_writer, stepping_down) = watch::channel(false);
    let (server, server_reader) = watch::channel(raft.server_metrics().borrow_watched().clone());
    let channels = WatchChannels {
        server: server_reader,
        leadership: leadership_reader,
        stall,
        latency: network.latency(),
        acknowledgements,
        log: log_reader,
        scrubber,
        stepping_down: stepping_down_writer,
    };
    let group =
        RaftGroup::new(me, raft, endpoint, state, channels).with_index_at_start(index_at_start);
    Ok(RaftTask { group, leadership, server, network, stepping_down })
}
