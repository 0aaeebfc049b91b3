//! openraft's state machine: the replicated state in memory, published after every batch, and its
//! snapshots in files. All decisions are in [`ReplicatedState::apply`].

use std::io;
use std::sync::Arc;

use futures::{Stream, TryStreamExt as _};
use openraft::alias::{LogIdOf, SnapshotMetaOf, SnapshotOf, StoredMembershipOf};
use openraft::storage::{EntryResponder, RaftStateMachine};
use openraft::{
    EntryPayload, OptionalSend, RaftSnapshotBuilder, RaftTypeConfig, Snapshot, SnapshotMeta,
    StoredMembership,
};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::sync::watch;

use super::blocking::blocking;
use super::codec;
use super::durable_index::DurableIndexWatch;
use super::error::{StoreError, to_io_error};
use super::snapshot::{SnapshotBody, SnapshotStore};
use crate::types::StoredEntry;
use muster_state::feature_level::SUPPORTED;
use muster_types::FeatureLevel;
use muster_types::error::chain;

/// Replicated state. Equal commands in equal order result in equal states.
pub trait ReplicatedState:
    Clone + Default + Serialize + DeserializeOwned + Send + Sync + 'static
{
    type Command;
    type Outcome;

    /// Applies the committed command at `index`. Never fails: a refused command is an outcome.
    fn apply(&mut self, index: u64, command: &Self::Command) -> Self::Outcome;

    /// Returns true for a frequent command that no watcher of the state waits for.
    fn is_quiet(_: &Self::Command) -> bool {
        false
    }

    /// Outcome of an entry without a command.
    fn empty_outcome() -> Self::Outcome;

    /// Encodes the state for a snapshot.
    fn pack(&self) -> Result<Vec<u8>, String> {
        codec::pack(self)
    }

    /// The feature level that a reader needs for this state.
    fn feature_level(&self) -> FeatureLevel {
        FeatureLevel::FIRST
    }

    /// The feature level that a reader needs for this command.
    fn command_feature_level(_: &Self::Command) -> FeatureLevel {
        FeatureLevel::FIRST
    }
}

/// State machine of one node.
#[derive(Debug)]
pub struct StateMachine<C: RaftTypeConfig, S> {
    applied: Option<LogIdOf<C>>,
    membership: StoredMembershipOf<C>,
    /// The state. Changed in place while no reader holds it, else copied.
    state: watch::Sender<Arc<S>>,
    pub(super) snapshots: Arc<SnapshotStore>,
    /// Durable index of the log: entries beyond it are not applied.
    flushed: DurableIndexWatch,
}

/// Builder of a snapshot of the state at the time of its creation.
#[derive(Debug)]
pub struct SnapshotBuilder<C: RaftTypeConfig, S> {
    applied: Option<LogIdOf<C>>,
    membership: StoredMembershipOf<C>,
    state: Arc<S>,
    snapshots: Arc<SnapshotStore>,
}

impl<C, S> StateMachine<C, S>
where
    C: RaftTypeConfig<Entry = StoredEntry<C>>,
    S: ReplicatedState<Command = C::D, Outcome = C::R>,
{
    /// Opens the state machine from the newest snapshot. `floor` is the last purged log index.
    pub(super) fn open(
        snapshots: Arc<SnapshotStore>,
        floor: Option<u64>,
        flushed: DurableIndexWatch,
    ) -> Result<Self, StoreError> {
        let mut machine = Self {
            applied: None,
            membership: StoredMembership::default(),
            state: watch::Sender::new(Arc::new(S::default())),
            snapshots,
            flushed,
        };
        if let Some(read) = machine.snapshots.newest(floor)? {
            let corrupt = |why| machine.snapshots.corrupt(why);
            let meta: SnapshotMetaOf<C> = codec::unpack(&read.header).map_err(corrupt)?;
            let state = codec::unpack(&read.body.state).map_err(corrupt)?;
            machine.replace(meta, state);
        }
        Ok(machine)
    }

    /// Applies entries without a log: openraft's suite passes entries that no log holds.
    #[cfg(test)]
    pub(super) fn without_log(self) -> Self {
        Self { flushed: DurableIndexWatch::unlimited(), ..self }
    }

    /// Subscribes to the state, updated after every applied batch.
    pub fn subscribe(&self) -> watch::Receiver<Arc<S>> {
        self.state.subscribe()
    }

    /// Applies committed entries and returns their outcomes. Waits until they are on this node's disk: openraft
    /// does not, and the state of a restarted node must not go back behind what it has acted on.
    pub async fn apply_entries(&mut self, entries: Vec<StoredEntry<C>>) -> io::Result<Vec<C::R>> {
        if let Some(last) = entries.last() {
            let error = |e| to_io_error(&e);
            self.flushed.wait_for(last.log_id.index).await.map_err(error)?;
        }
        let mut outcomes = Vec::with_capacity(entries.len());
        let mut unsupported = None;
        let Self { applied, membership, .. } = self;
        let is_quiet = entries.iter().all(
            |entry| matches!(&entry.payload, EntryPayload::Normal(command) if S::is_quiet(command)),
        );
        self.state.send_if_modified(|state| {
            let state = Arc::make_mut(state);
            for entry in entries {
                // Another version computes another state from here on, and a snapshot would keep ours.
                if state.feature_level() > SUPPORTED {
                    unsupported = Some(entry.log_id);
                    break;
                }
                outcomes.push(match &entry.payload {
                    EntryPayload::Blank => S::empty_outcome(),
                    EntryPayload::Normal(command) => state.apply(entry.log_id.index, command),
                    EntryPayload::Membership(members) => {
                        *membership =
                            StoredMembership::new(Some(entry.log_id.clone()), members.clone());
                        S::empty_outcome()
                    }
                });
                *applied = Some(entry.log_id);
            }
            !is_quiet
        });
        match unsupported {
            None => Ok(outcomes),
            Some(at) => {
                let why = StoreError::Stopped(format!(
                    "log entries need a newer version, from entry {} on",
                    at.index
                ));
                Err(to_io_error(&why))
            }
        }
    }

    fn replace(&mut self, meta: SnapshotMetaOf<C>, state: S) {
        self.applied.clone_from(&meta.last_log_id);
        self.membership = meta.last_membership;
        self.state.send_replace(Arc::new(state));
    }
}

impl<C, S> RaftStateMachine<C> for StateMachine<C, S>
where
    C: RaftTypeConfig<Entry = StoredEntry<C>>,
    S: ReplicatedState<Command = C::D, Outcome = C::R>,
{
    type SnapshotData = SnapshotBody;
    type SnapshotBuilder = SnapshotBuilder<C, S>;

    async fn applied_state(&mut self) -> io::Result<(Option<LogIdOf<C>>, StoredMembershipOf<C>)> {
        Ok((self.applied.clone(), self.membership.clone()))
    }

    /// Answers a client only once the state with its command is published.
    async fn apply<Entries>(&mut self, entries: Entries) -> io::Result<()>
    where
        Entries: Stream<Item = io::Result<EntryResponder<C>>> + Unpin + OptionalSend,
    {
        let (entries, responders): (Vec<_>, Vec<_>) = entries.try_collect().await?;
        for (outcome, responder) in self.apply_entries(entries).await?.into_iter().zip(responders) {
            if let Some(responder) = responder {
                responder.send(outcome);
            }
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> SnapshotBuilder<C, S> {
        SnapshotBuilder {
            applied: self.applied.clone(),
            membership: self.membership.clone(),
            state: Arc::clone(&self.state.borrow()),
            snapshots: Arc::clone(&self.snapshots),
        }
    }

    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMetaOf<C>,
        snapshot: SnapshotBody,
    ) -> io::Result<()> {
        // The log waits for this snapshot before it purges the covered entries.
        let error = |e: StoreError| {
            self.snapshots.fail(&e);
            to_io_error(&e)
        };
        let state = codec::unpack(&snapshot.state)
            .map_err(|why| {
                StoreError::Stopped(format!("the leader's snapshot is unreadable: {why}"))
            })
            .map_err(error)?;
        save::<C>(&self.snapshots, meta, snapshot).await.map_err(error)?;
        self.replace(meta.clone(), state);
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<SnapshotOf<C, SnapshotBody>>> {
        let error = |e: StoreError| to_io_error(&e);
        let snapshots = Arc::clone(&self.snapshots);
        let read = match blocking(move || snapshots.last()).await {
            Ok(None) => return Ok(None),
            Ok(Some(read)) => read,
            // An older snapshot may end before the log begins; the state in memory is complete.
            Err(damage @ StoreError::Corrupt { .. }) => {
                let error = chain(&damage);
                tracing::error!(error, "snapshot corrupt, rebuilding it from memory");
                return self.get_snapshot_builder().await.build_snapshot().await.map(Some);
            }
            Err(other) => return Err(error(other)),
        };
        let meta = codec::unpack(&read.header).map_err(|why| error(self.snapshots.corrupt(why)))?;
        Ok(Some(Snapshot { meta, snapshot: read.body }))
    }
}

impl<C, S> RaftSnapshotBuilder<C> for SnapshotBuilder<C, S>
where
    C: RaftTypeConfig<Entry = StoredEntry<C>>,
    S: ReplicatedState<Command = C::D, Outcome = C::R>,
{
    type SnapshotData = SnapshotBody;

    async fn build_snapshot(&mut self) -> io::Result<SnapshotOf<C, SnapshotBody>> {
        let error = |e: StoreError| {
            self.snapshots.fail(&e);
            to_io_error(&e)
        };
        let state = Arc::clone(&self.state);
        let packed = move || {
            let bytes = state.pack().map_err(StoreError::Stopped)?;
            Ok(SnapshotBody { feature_level: state.feature_level(), state: bytes.into() })
        };
        let body = blocking(packed).await.map_err(error)?;
        let meta = SnapshotMeta {
            last_log_id: self.applied.clone(),
            last_membership: self.membership.clone(),
        };
        save::<C>(&self.snapshots, &meta, body.clone()).await.map_err(error)?;
        Ok(Snapshot { meta, snapshot: body })
    }
}

async fn save<C: RaftTypeConfig>(
    snapshots: &Arc<SnapshotStore>,
    meta: &SnapshotMetaOf<C>,
    body: SnapshotBody,
) -> Result<(), StoreError> {
    let index = meta.last_log_id.as_ref().map_or(0, |id| id.index);
    let header = codec::pack(meta).map_err(StoreError::Stopped)?;
    let snapshots = Arc::clone(snapshots);
    blocking(move || snapshots.save(index, &header, &body)).await
}
