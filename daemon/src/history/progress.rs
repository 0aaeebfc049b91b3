//! The leader's record of how far each node's log has reached. An idle cluster writes none.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context as _, Result};
use muster_state::feature_level::ONE_HISTORY;
use muster_state::{ClusterState, Command, RecordProgress};
use muster_types::NodeId;
use muster_types::error::chain;
use muster_units::units::etcd::client::MemberClient;
use rand::seq::IteratorRandom as _;
use tokio::time::timeout;
use tracing::debug;

use crate::controller::{Controller, UNTIL_CHANGED};
use crate::pki::etcd_clients::{self, EtcdClients};
use crate::process::clock;
use crate::raft::RaftGroup;

/// A record tells who has stored the one before it. So a disk that goes back by two intervals is noticed.
const INTERVAL: Duration = Duration::from_secs(2);

/// Time limit for etcd to tell its revision. It answers from memory.
const ETCD_TIMEOUT: Duration = Duration::from_millis(500);

pub(crate) struct ProgressController {
    group: RaftGroup,
    clients: EtcdClients,
    /// The member that has answered last.
    member: Option<MemberClient>,
    /// The nodes of this leader's last era.
    era: Option<BTreeSet<NodeId>>,
}

impl Controller for ProgressController {
    const NAME: &'static str = "progress";

    fn inputs(state: &ClusterState) -> impl PartialEq + Send + Sync + use<> {
        state.feature_level()
    }

    async fn round(&mut self) -> Result<Duration> {
        if self.group.state().feature_level() < ONE_HISTORY {
            return Ok(UNTIL_CHANGED);
        }
        // An era begins at once: commands before it would pass for those of the last one.
        let revision = if self.era.is_some() { self.etcd_revision().await } else { None };
        let answering = self.group.recent_evidence().answering();
        let record = RecordProgress {
            stored: self.group.stored_indices(),
            etcd_revision: revision.unwrap_or_else(|| self.group.state().recorded_revision()),
            begins_era: self.era.as_ref() != Some(&answering),
        };
        if self.group.state().would_record(&record) {
            let proposed = self.group.propose(Command::RecordProgress(record)).await;
            proposed.context("cannot record the progress")?.into_result()?;
            self.era = Some(answering);
        }
        Ok(INTERVAL)
    }
}

impl ProgressController {
    pub(crate) fn new(group: RaftGroup) -> Self {
        Self { group, clients: EtcdClients::default(), member: None, era: None }
    }

    /// Returns `None` if the member that it asks does not answer. `health` reports that.
    async fn etcd_revision(&mut self) -> Option<i64> {
        let member = self.member.take().or_else(|| {
            let state = self.group.state();
            let answering = self.group.recent_evidence().answering();
            let nodes = etcd_clients::members(&state).map(|(node, _)| node);
            let node = nodes.filter(|node| answering.contains(node)).choose(&mut rand::rng())?;
            self.clients.member(&state, &node, clock::now()).ok()
        })?;
        let status = timeout(ETCD_TIMEOUT, member.status()).await.ok()?;
        let status =
            status.inspect_err(|error| debug!(error = chain(error), "no revision")).ok()?;
        // A member that is cut off would tell its last revision for ever.
        self.member = status.leader.map(|_| member);
        Some(status.revision)
    }
}
