//! Fences a machine that has promised to reset itself, once its witnesses say that it must have done so.

use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use muster_state::command::FencingChange;
use muster_state::fencing::FencingRecord;
use muster_state::fencing::witness::{Testimony, testimonies_needed};
use muster_state::{AuditActor, Command};
use muster_types::error::chain;
use muster_types::{NodeId, NodeName};
use tokio::time::{Instant, sleep};
use tracing::{info, warn};

use super::probe::is_gone;
use super::{Failover, INTERVAL};
use crate::fencing::witness;
use crate::process::clock::since_boot;

/// Pause between two rounds that lack testimonies. A machine that was switched off in order never gets them.
const ROUND_PAUSE: Duration = Duration::from_secs(2);

/// Age up to which the silence of the machine counts, and the time before a due testimony at which it is probed.
const SILENCE_AGE: Duration = Duration::from_secs(4);

impl Failover {
    /// Follows a missing member until it returns, has no record or is fenced. Returns its id.
    pub(super) async fn await_reset(self, node: NodeId, name: NodeName) -> NodeId {
        let mut silent_at: Option<Instant> = None;
        while self.is_missing(&node)
            && let Some(record) = self.group.state().fencing_record(&node).cloned()
        {
            // A later boot that has not reported itself, such as one of an older version, has promised nothing.
            let runs_this_boot = self.node(&name).is_some_and(|object| object.boot == record.boot);
            let may_fence = || runs_this_boot && !self.is_mass_failure();
            let due_in =
                if may_fence() { Box::pin(self.ask_witnesses(node, &record)).await } else { None };
            let Some(due_in) = due_in else {
                sleep(ROUND_PAUSE).await;
                continue;
            };
            // The testimonies are the proof. The probe only keeps a watchdog that has failed from doing harm.
            let is_silent = silent_at.is_some_and(|at| at.elapsed() + due_in < SILENCE_AGE);
            if !is_silent {
                sleep(due_in.saturating_sub(SILENCE_AGE)).await;
                let verdict = Box::pin(is_gone(&self.own, &self.group, node)).await;
                silent_at = (verdict == Some(true)).then(Instant::now);
                sleep(if silent_at.is_some() { Duration::ZERO } else { ROUND_PAUSE }).await;
            } else if !due_in.is_zero() {
                sleep(due_in).await;
            } else if may_fence() {
                Box::pin(self.fence(node, &name, record)).await;
            }
        }
        node
    }

    /// Returns zero if enough witnesses testify, or else the time until they may; `None` if too many abstain.
    async fn ask_witnesses(&self, node: NodeId, record: &FencingRecord) -> Option<Duration> {
        let begun = since_boot();
        let mut testimonies = FuturesUnordered::new();
        for peer in record.witnesses.iter().copied() {
            testimonies.push(async move {
                if peer == self.group.me() {
                    return witness::testify(&self.own, &node, record.id);
                }
                witness::ask(self.own.endpoint.channel(peer), node, record.id).await
            });
        }
        let mut times = Vec::new();
        while times.len() < testimonies_needed(record.witnesses.len()) {
            match testimonies.next().await? {
                testimony if testimony.counts(since_boot().saturating_sub(begun)) => {
                    times.push(Duration::ZERO);
                }
                Testimony::Overdue(_) => times.push(INTERVAL),
                Testimony::DueIn(time) => times.push(time.min(2 * SILENCE_AGE) + INTERVAL),
                Testimony::Abstains => {}
            }
        }
        times.into_iter().max()
    }

    async fn fence(&self, node: NodeId, name: &NodeName, record: FencingRecord) {
        let (boot, record) = (record.boot, Some(record.id));
        let fence = FencingChange::Fence { node, boot, record, by: AuditActor::Cluster };
        let outcome = self.group.propose(Command::Fencing(fence)).await;
        match outcome
            .map_err(|error| chain(&error))
            .and_then(|it| it.into_result().map_err(|refusal| refusal.message))
        {
            Ok(_) => info!(node = %name, "a machine has surely reset itself; it is fenced"),
            Err(reason) => {
                warn!(node = %name, reason, "a machine is not fenced");
                sleep(ROUND_PAUSE).await;
            }
        }
    }
}
