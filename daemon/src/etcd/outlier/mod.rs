//! Compares this node's member of etcd with the others. If a majority contradicts it, the node stops it and sets its
//! data aside, and the plan replaces it. See `docs/decisions/0013-etcd-data-comparison.md`.

pub(crate) mod files;
mod step;
mod voters;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use muster_state::{ClusterState, ObservedEvent};
use muster_types::backoff::Backoff;
use muster_types::etcd::{EtcdGeneration, EtcdMemberId};
use muster_units::units::etcd::client::{AlarmKind, MemberClient};
use muster_units::units::etcd::dir::EtcdDir;
use muster_units::units::etcd::{EtcdUnit, has_failed_initial_check};
use muster_units::units::{UnitPhase, UnitStatus};
use tokio::task::spawn_blocking;
use tokio::time::{Instant, timeout};
use tracing::warn;

use self::step::{Step, next_step};
use super::alarms;
use super::comparison::{
    DataComparison, EtcdDataComparison, EtcdHashing, Members, hash_present_data,
};
use crate::audit::events;
use crate::controller::Controller;
use crate::machine::state_dir::StateDir;
use crate::pki::etcd_clients::EtcdClients;
use crate::process::clock;
use crate::raft::RaftGroup;
use crate::status::LocalNode;

/// Interval at which this node's member is asked for alarms. It answers from memory.
const ALARM_INTERVAL: Duration = Duration::from_secs(5);

/// Shortest time between two comparisons. One that has paused the members for long is repeated later.
const COMPARISON_INTERVAL: Duration = Duration::from_mins(1);

/// Time limit of a comparison.
const COMPARISON_TIMEOUT: Duration = Duration::from_mins(10);

/// Time limit of a comparison of histories.
const HISTORY_TIMEOUT: Duration = Duration::from_secs(10);

/// Time that an operator has for a repair after ending the alarm.
const REPAIR_TIME: Duration = Duration::from_mins(10);

type Following = BTreeMap<EtcdMemberId, MemberClient>;

/// It runs on every control-plane node.
pub(crate) struct OutlierController {
    group: RaftGroup,
    own: Arc<LocalNode>,
    unit: EtcdUnit,
    comparison: Arc<EtcdDataComparison>,
    dir: EtcdDir,
    clients: EtcdClients,
    /// The unit at the beginning of the last round.
    seen: UnitStatus,
    /// The process of etcd that was compared last, and when.
    compared: Option<(Option<u32>, Instant)>,
    differs_since: Option<Instant>,
    /// The last time at which this node has seen the alarm.
    alarm_at: Option<Instant>,
    /// The unit's count of restarts when etcd failed its check although all others were equal.
    refused_at: Option<u64>,
}

impl Controller for OutlierController {
    const NAME: &'static str = "etcd-data";
    const RETRY: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(30));

    async fn round(&mut self) -> Result<Duration> {
        self.seen = self.unit.status().borrow().unit.clone();
        let state = self.group.state();
        if tokio::fs::try_exists(files::replacement_marker(&self.dir)).await? {
            Box::pin(self.end_replacement(&state)).await?;
        }
        let Some(plan) = state.etcd().node(&self.group.me()) else { return Ok(ALARM_INTERVAL) };
        let Some(member) = plan.phase.member_id().filter(|_| plan.phase.has_vote()) else {
            return Ok(ALARM_INTERVAL);
        };
        let has_failed_check = self.seen.phase == UnitPhase::BackingOff
            && self.seen.last_error.as_deref().is_some_and(has_failed_initial_check);
        if tokio::fs::try_exists(self.dir.wrong_data_marker(plan.generation)).await? {
            Box::pin(self.replace(&state, plan.generation)).await?;
        } else if has_failed_check {
            Box::pin(self.judge_failed_check(&state, plan.generation)).await?;
        } else if self.seen.health.is_healthy() {
            self.refused_at = None;
            Box::pin(self.watch(&state, member, plan.generation)).await?;
        }
        Ok(ALARM_INTERVAL)
    }

    fn inputs(state: &ClusterState) -> impl PartialEq + Send + Sync + use<> {
        voters::planned(state)
    }

    async fn changed(&mut self) {
        let summary = |unit: &UnitStatus| (unit.pid, unit.phase, unit.health.is_healthy());
        let seen = summary(&self.seen);
        let has_ended =
            self.unit.status().wait_for(|now| summary(&now.unit) != seen).await.is_err();
        if has_ended {
            std::future::pending::<()>().await;
        }
    }
}

impl OutlierController {
    pub(crate) fn new(
        group: RaftGroup,
        own: Arc<LocalNode>,
        unit: EtcdUnit,
        comparison: Arc<EtcdDataComparison>,
    ) -> Self {
        Self {
            dir: EtcdDir::new(StateDir::etcd_in(&own.paths.state_dir)),
            group,
            own,
            unit,
            comparison,
            clients: EtcdClients::default(),
            seen: UnitStatus::STOPPED,
            compared: None,
            differs_since: None,
            alarm_at: None,
            refused_at: None,
        }
    }

    /// Compares a member that serves: after its start, under the alarm, and regularly.
    async fn watch(
        &mut self,
        state: &ClusterState,
        member: EtcdMemberId,
        generation: EtcdGeneration,
    ) -> Result<()> {
        if voters::planned(state).len() < 2 {
            return Ok(());
        }
        let client = self.clients.member(state, &self.group.me(), clock::now())?;
        let has_alarm = alarms::corruption(&client, state).await.flatten().is_some();
        let is_new_alarm =
            has_alarm && self.alarm_at.is_none_or(|at| at.elapsed() > 4 * ALARM_INTERVAL);
        self.alarm_at = has_alarm.then(Instant::now).or(self.alarm_at);
        let last = self.compared.filter(|(process, _)| *process == self.seen.pid);
        if !is_new_alarm && last.is_some_and(|(_, at)| at.elapsed() < COMPARISON_INTERVAL) {
            return Ok(());
        }
        let following = voters::following(state, &mut self.clients).await?;
        if following.len() < 2 || !following.contains_key(&member) {
            return Ok(());
        }
        self.compared = Some((self.seen.pid, Instant::now()));
        let is_suspected =
            has_alarm || last.is_none() || self.is_known_to_differ(state, &following).await;
        if is_suspected {
            let acted = self.act(state, member, generation, &following, has_alarm).await;
            acted.inspect_err(|_| self.compared = None)?;
        } else {
            self.differs_since = None;
            self.alarm_at = None;
        }
        Ok(())
    }

    /// Makes the comparison that `health` shares, if that is due.
    async fn is_known_to_differ(&self, state: &ClusterState, following: &Following) -> bool {
        let planned = voters::planned(state);
        let names = planned.iter().map(|(id, node)| (*id, state.name_or_id(node))).collect();
        let result = self.comparison.result(
            &names,
            following.clone(),
            EtcdHashing::Cheapest,
            COMPARISON_TIMEOUT,
        );
        let DataComparison::Different(difference) = result.await else { return false };
        let serves = |side: &&Members| side.iter().any(|id| following.contains_key(id));
        difference.sides.iter().filter(serves).count() > 1
    }

    async fn act(
        &mut self,
        state: &ClusterState,
        member: EtcdMemberId,
        generation: EtcdGeneration,
        following: &Following,
        has_alarm: bool,
    ) -> Result<()> {
        let clients: Vec<_> = following.values().cloned().collect();
        let sides = hash_present_data(&clients).await.verdict.sides;
        if sides.is_empty() && has_alarm {
            warn!(
                "etcd has a CORRUPT alarm, and this node does not end it, because it finds no difference"
            );
        }
        let since = self.differs_since.unwrap_or_else(Instant::now);
        self.differs_since = (!sides.is_empty()).then_some(since);
        let is_majority = |side: &Members| voters::is_majority(state, side);
        let suspect = match next_step(member, &sides, is_majority, since.elapsed()) {
            Step::Nothing => return Ok(()),
            Step::RaiseAlarm(suspect) => suspect,
            Step::GiveUp(right) => {
                if Self::is_ahead(member, &right, following).await?
                    || self.has_other_history(state, &right).await?
                {
                    member
                } else {
                    return self.give_up(generation).await;
                }
            }
        };
        let is_known = self.alarm_at.is_some_and(|at| at + REPAIR_TIME > Instant::now());
        if !is_known {
            warn!("etcd's members differ, and none can be given up; raising the CORRUPT alarm");
            following[&member].raise_corruption(suspect).await?;
        }
        Ok(())
    }

    /// Returns true if a majority lacks writes of this member. Of two reads, the later never has the lower revision.
    async fn is_ahead(
        member: EtcdMemberId,
        right: &Members,
        following: &Following,
    ) -> Result<bool> {
        let other = right.first().and_then(|id| following.get(id)).context("no other member")?;
        let revision = following[&member].current_revision().await?;
        Ok(other.current_revision().await? < revision)
    }

    /// After a restore of the others' disks, this node's member is the right one.
    async fn has_other_history(&self, state: &ClusterState, others: &Members) -> Result<bool> {
        for (_, node) in voters::planned(state).into_iter().filter(|(id, _)| others.contains(id)) {
            let compared = timeout(HISTORY_TIMEOUT, self.group.conflicts_with(node)).await;
            if compared.context("another node does not compare its history")?? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// etcd ends the member that starts, whichever member is wrong. If the others do not agree, this one must run, so
    /// that a majority can form.
    async fn judge_failed_check(
        &mut self,
        state: &ClusterState,
        generation: EtcdGeneration,
    ) -> Result<()> {
        let Some(others) = self.agreeing_majority(state).await? else {
            self.refused_at = None;
            self.unit.skip_next_comparison();
            return Ok(());
        };
        // The wrong member may have stopped since the first failure, so only a second one counts.
        let first =
            *self.refused_at.get_or_insert_with(|| self.unit.status().borrow().unit.restarts);
        if self.seen.restarts > first && !self.has_other_history(state, &others).await? {
            self.refused_at = None;
            self.give_up(generation).await?;
        }
        Ok(())
    }

    /// Returns the members that serve, if they are a majority and all have the same data.
    async fn agreeing_majority(&mut self, state: &ClusterState) -> Result<Option<Members>> {
        let following = voters::following(state, &mut self.clients).await?;
        let clients: Vec<_> = following.into_values().collect();
        let equal = hash_present_data(&clients).await.verdict.equal;
        Ok((equal.len() == clients.len() && voters::is_majority(state, &equal)).then_some(equal))
    }

    /// Stops the member for good. etcd hands its leadership over when it stops.
    async fn give_up(&mut self, generation: EtcdGeneration) -> Result<()> {
        warn!("this node's member of etcd has other data than a majority; stopping it");
        let dir = self.dir.clone();
        spawn_blocking(move || files::mark_wrong(&dir, generation)).await??;
        self.unit.restart().await?;
        self.compared = None;
        self.differs_since = None;
        // The log has the warning, if the cluster takes no event.
        events::record(&self.own, &ObservedEvent::EtcdDiffered, rand::random()).await;
        Ok(())
    }

    /// Sets the data of a wrong member aside once it has stopped. The unit then reports them as lost.
    async fn replace(&mut self, state: &ClusterState, generation: EtcdGeneration) -> Result<()> {
        if self.seen.pid.is_some() {
            return Ok(());
        }
        let name = state.name_or_id(&self.group.me());
        let kept = files::set_aside_path(&self.dir);
        let following = voters::following(state, &mut self.clients).await?;
        ensure!(
            voters::is_majority(state, &following.into_keys().collect()),
            "its member of etcd has wrong data, and is replaced once the others have a majority; if they are \
             lost, run `musterctl etcd restore FILE`"
        );
        let dir = self.dir.clone();
        ensure!(
            spawn_blocking(move || files::set_aside(&dir, generation)).await??,
            "its member of etcd has wrong data for the second time in a day, and stays stopped; check the disk and \
             the memory, then delete {}, or run `musterctl node remove {name}`",
            kept.display()
        );
        warn!(copy = %kept.display(), "the data of this node's member of etcd are set aside");
        Ok(self.unit.restart().await?)
    }

    /// Ends every CORRUPT alarm while the members that serve agree: etcd may have named a sound member. Removes the marker
    /// once the new member has passed a comparison.
    async fn end_replacement(&mut self, state: &ClusterState) -> Result<()> {
        let following = voters::following(state, &mut self.clients).await?;
        let Some(other) = following.values().next() else { return Ok(()) };
        let mut raised = other.alarms().await?;
        raised.retain(|alarm| alarm.kind == AlarmKind::Corrupt);
        if raised.is_empty() {
            let is_compared = self.compared.is_some_and(|(process, _)| process == self.seen.pid);
            let is_alone = voters::planned(state).into_values().eq([self.group.me()]);
            if self.seen.health.is_healthy() && (is_compared || is_alone) {
                tokio::fs::remove_file(files::replacement_marker(&self.dir)).await?;
            }
        } else if self.agreeing_majority(state).await?.is_some() {
            for alarm in raised {
                other.disarm(alarm).await?;
            }
        }
        Ok(())
    }
}
