//! The task of each control-plane node that compares its history with the others', and carries out [`next_step`]. It
//! compares at the node's start, and whenever something is amiss. A sound cluster makes no comparison.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Result, ensure};
use futures::future::join_all;
use muster_gossip::{LivenessState, LivenessView};
use muster_messages::operator as wire;
use muster_state::command::{RecordEvent, RecoverCluster};
use muster_state::etcd::EtcdMemberPhase;
use muster_state::feature_level::ONE_HISTORY;
use muster_state::{ClusterState, Command, ObservedEvent, RolesVersion};
use muster_types::backoff::Backoff;
use muster_types::{NodeId, Timeline};
use muster_units::units::UnitPhase;
use muster_units::units::etcd::{NAME, has_lost_entries};
use rand::seq::IteratorRandom as _;
use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep, timeout};
use tracing::{info, warn};

use super::marker::WentBack;
use super::step::{Changes, Facts, Missed, Peer, Position, Step, is_replaced_by, next_step};
use super::survey::{self, Survey};
use super::{set_aside, stamp, witness};
use crate::controller::RoundReport;
use crate::machine::state_dir::StateDir;
use crate::process::clock;
use crate::process::tick::next_tick;
use crate::raft::{RaftGroup, RaftPart};
use crate::status::LocalNode;

/// Interval at which a sound node looks for a reason to compare. That reads only its memory.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Checks in a row that must find no leader, or an etcd that does not serve. An election or a restart is no reason.
const PATIENCE: u32 = 3;

/// Interval at which the leader dials a node that does not follow it.
const DIAL_INTERVAL: Duration = Duration::from_secs(5);

/// Workers that it asks at that interval whether they have seen a recovery.
const MAX_ASKED_WORKERS: usize = 4;

/// Time for the reply to an operator's order, before the restart.
const REPLY_DELAY: Duration = Duration::from_millis(500);

/// Pause between comparisons that change nothing. Each reads etcd's log on every node.
const PAUSE: Backoff = Backoff::new(Duration::from_millis(200), Duration::from_secs(5));

/// Time limit for the log up to a barrier. It may come as a snapshot.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(20);

/// Inputs of the task.
pub(crate) struct HistoryGuard {
    pub(crate) own: Arc<LocalNode>,
    pub(crate) group: RaftGroup,
    pub(crate) liveness: watch::Receiver<LivenessView>,
    pub(crate) marker: Option<WentBack>,
    /// The roles of the membership file at this start.
    pub(crate) stored_roles: RolesVersion,
    /// The roles when this node was promoted.
    pub(crate) promoted: RolesVersion,
}

/// What the task remembers between comparisons.
#[derive(Default)]
struct Findings {
    /// A fork stands until its node answers otherwise, or is removed.
    forks: BTreeMap<NodeId, wire::Fork>,
    /// The nodes among those whose side has replaced this one.
    replacing: BTreeSet<NodeId>,
    /// etcd's count of restarts when it last lost entries and this node acted on it.
    handled_exit: Option<u64>,
    last: Option<(Step, BTreeSet<NodeId>)>,
}

impl HistoryGuard {
    /// Keeps the node from voting until its first comparison. Call it before Raft runs.
    pub(crate) fn hold(&self) {
        self.own.history.lock().went_back = self.marker.as_ref().map(|marker| marker.timeline);
        self.stand(RaftPart::None, true);
    }

    /// Returns once this node has given up its data, and `musterd` must restart.
    pub(crate) async fn run(self) {
        let statuses = self.own.status.get(|node| node.controllers.clone());
        let state_dir = self.own.paths.state_dir.clone();
        let stamps =
            stamp::run(self.group.clone(), state_dir, RoundReport::begin("stamp", &statuses));
        let given_up = self.own.history.lock().given_up.clone();
        tokio::select! {
            () = given_up.cancelled() => sleep(REPLY_DELAY).await,
            () = Box::pin(self.compare_when_needed(RoundReport::begin("history", &statuses))) => {}
            () = Box::pin(stamps) => {}
        }
    }

    async fn compare_when_needed(mut self, mut report: RoundReport<'_>) {
        let (mut findings, mut repeats) = (Findings::default(), 0);
        loop {
            let before = findings.last.clone();
            let compared = Box::pin(self.compare(&mut findings)).await;
            match &compared {
                Ok(()) if matches!(findings.last, Some((Step::GiveUp(_), _))) => return,
                Ok(()) => report.success(),
                Err(error) => drop(report.failure(error)),
            }
            self.group.change_standing(|standing| {
                standing.surveys += 1;
                standing.was_answered &= compared.is_ok();
            });
            repeats = if findings.last == before { repeats + 1 } else { 0 };
            let is_open = compared.is_err()
                || self.group.standing().borrow().holds_etcd
                || self.own.history.lock().status.is_some();
            let next = async {
                sleep(PAUSE.delay(repeats)).await;
                if !is_open {
                    Box::pin(self.wait_for_trouble()).await;
                }
            };
            tokio::select! {
                () = next => {}
                () = self.group.survey_requested() => sleep(PAUSE.delay(0)).await,
            }
        }
    }

    /// Returns when a disk may have gone back, on this node or on another one.
    async fn wait_for_trouble(&self) {
        let (mut troubled, mut dialled) = (0, Instant::now());
        while troubled < PATIENCE && self.lost_entries().is_none() {
            next_tick(CHECK_INTERVAL).await;
            let etcd_hangs = self.own.status.get(|node| {
                let unit = node.units.get(&NAME).map(|unit| &unit.status);
                unit.is_some_and(|it| it.phase == UnitPhase::Running && !it.health.is_healthy())
            });
            let is_amiss = etcd_hangs || !self.group.has_live_leader();
            troubled = if is_amiss { troubled + 1 } else { 0 };
            if self.group.is_leader() && dialled.elapsed() > DIAL_INTERVAL {
                dialled = Instant::now();
                if self.has_reachable_outsider().await || self.hears_of_recovery().await {
                    return;
                }
            }
        }
    }

    /// Returns true if a node runs, and does not follow this leader. Its image may be older than every node that it meets.
    async fn has_reachable_outsider(&self) -> bool {
        let answering = self.group.recent_evidence().answering();
        let trust = Arc::clone(&self.own.trust.borrow());
        let outsiders = trust.control_plane().filter(|(node, _)| !answering.contains(*node));
        let outsiders: Vec<_> = outsiders.map(|(id, peer)| (*id, peer.addresses.clone())).collect();
        for (node, addresses) in outsiders {
            if survey::dial(&self.own, node, &addresses).await.is_some() {
                return true;
            }
        }
        false
    }

    /// Returns true if a worker has seen a recovery that this leader has missed. Such a worker no longer answers its
    /// gossip, and the survivors do not follow it. So a sound cluster asks no worker.
    async fn hears_of_recovery(&self) -> bool {
        let (trust, seen) =
            (Arc::clone(&self.own.trust.borrow()), Arc::clone(&self.liveness.borrow()));
        let answering = self.group.recent_evidence().answering();
        let has_outsider = trust.control_plane().any(|(node, _)| !answering.contains(node));
        let is_alive =
            |node: &NodeId| seen.get(node).is_some_and(|it| it.state == LivenessState::Alive);
        let suspects = witness::workers(&trust).filter(|node| has_outsider || !is_alive(node));
        let sample = suspects.sample(&mut rand::rng(), MAX_ASKED_WORKERS);
        let mut asked = Vec::new();
        for worker in sample {
            asked.push(survey::ask_witness(&self.own, worker));
        }
        let memories = join_all(asked).await;
        let mut notes = self.own.history.lock();
        for memory in memories.iter().flatten() {
            notes.note_epoch(&memory.epoch);
        }
        notes.latest.supersedes(self.group.state().timeline())
    }

    /// Returns etcd's count of restarts, if it has just ended because it lacks entries that it had stored.
    fn lost_entries(&self) -> Option<u64> {
        self.own.status.get(|node| {
            let unit = &node.units.get(&NAME)?.status;
            let is_down = unit.phase == UnitPhase::BackingOff;
            (is_down && has_lost_entries(unit.last_error.as_ref()?)).then_some(unit.restarts)
        })
    }

    async fn compare(&mut self, findings: &mut Findings) -> Result<()> {
        let state_dir = self.own.paths.state_dir.clone();
        let is_held = self.group.standing().borrow().holds_etcd;
        let has_old_stamp =
            is_held && spawn_blocking(move || stamp::has_etcd_gone_back(&state_dir)).await??;
        let lost_entries = self.lost_entries();
        let survey = survey::run(&self.own, &self.group).await?;
        let lost_entries = lost_entries.or_else(|| self.lost_entries());
        let state = self.group.state_with_whole_log().await?;
        self.note_forks(&state, &survey, &mut findings.forks);
        let replacing =
            survey.peers.iter().filter(|(node, peer)| is_replaced_by(&state, node, peer));
        findings.replacing.extend(replacing.map(|(node, _)| *node));
        findings.replacing.retain(|node| findings.forks.contains_key(node));
        let (lost, heard) = self.note_timelines(&survey);
        let gives_up = self.marker.as_ref().is_some_and(|marker| marker.gives_up);
        let facts = Facts {
            me: self.group.me(),
            state: &state,
            voters: self.group.voter_sets(),
            own: Position { has_fork: !findings.forks.is_empty(), ..survey.own },
            reached: self.group.log_end().index,
            is_replaced: !findings.replacing.is_empty(),
            peers: &survey.peers,
            workers: &survey.workers,
            old: &survey.old,
            is_out: self.group.standing().borrow().raft != RaftPart::Full,
            promoted: self.promoted,
            given_up: gives_up.then_some(self.stored_roles),
            etcd_lost_entries: has_old_stamp
                || (lost_entries.is_some() && lost_entries != findings.handled_exit),
            lost,
            heard,
            missed: self.missed(&state, &survey),
            now: clock::now_millis(),
        };
        let (step, silent) = (next_step(&facts), facts.silent());
        let missed_recovery = facts.is_left_behind();
        let missed_restore = facts.missed == Some(Missed::Restore);
        let is_lost = lost.is_some_and(|lost| lost >= state.timeline());
        let has_gone_back = |peer: &Peer| peer.position.went_back.is_some();
        let is_stuck = !survey.own.has_leader && survey.peers.values().any(has_gone_back);
        let awaited = silent.iter().filter(|_| is_lost || is_stuck || self.marker.is_some());
        // A node with an empty log knows no names, and plans no recovery.
        let awaited = awaited.filter(|_| state.birth().is_some());
        let awaited = awaited.map(|node| state.name_or_id(node)).collect();
        drop(state);
        findings.handled_exit = lost_entries.or(findings.handled_exit);
        findings.last = Some((step.clone(), silent));
        let done = Box::pin(self.perform(step, &survey)).await;
        let status = wire::HistoryStatus {
            went_back: self.marker.is_some(),
            awaited,
            forks: findings.forks.values().cloned().collect(),
            missed_restore,
            missed_recovery,
        };
        self.publish(status, is_lost || is_stuck);
        done.and(self.record_newer_data(&survey).await)
    }

    /// Shows the result of a comparison, unless it is empty and the node `waits` for nothing.
    fn publish(&self, status: wire::HistoryStatus, waits: bool) {
        let mut notes = self.own.history.lock();
        let missed = |it: &wire::HistoryStatus| it.missed_restore || it.missed_recovery;
        if missed(&status) && !notes.status.as_ref().is_some_and(missed) {
            warn!("the cluster was restored or recovered without this node, which stops serving");
        }
        notes.status = (waits || status != wire::HistoryStatus::default()).then_some(status);
    }

    /// Returns what the cluster has done without this node. `whole` is the state with its whole log.
    fn missed(&self, whole: &ClusterState, survey: &Survey) -> Option<Missed> {
        // A node that joins, or was promoted, has nothing old to serve.
        whole.birth()?;
        let latest = self.own.history.lock().latest.clone();
        if latest.supersedes(whole.timeline()) {
            return Some(Missed::Recovery(latest));
        }
        let is_replaced =
            survey.is_member_replaced || latest.has_restore_after(&self.group.state());
        let plan = self.group.state().etcd().node(&self.group.me()).cloned();
        let has_member = plan.is_some_and(|plan| plan.phase != EtcdMemberPhase::Waiting);
        (is_replaced && has_member && !self.group.has_live_leader()).then_some(Missed::Restore)
    }

    /// Keeps this node apart from those with another history.
    fn note_forks(
        &self,
        state: &ClusterState,
        survey: &Survey,
        forks: &mut BTreeMap<NodeId, wire::Fork>,
    ) {
        let changes = |node: &NodeId, changes: Changes| wire::UnsharedChanges {
            etcd_writes: u32::try_from(changes.etcd_writes).unwrap_or(u32::MAX),
            actions: u32::try_from(changes.actions).unwrap_or(u32::MAX),
            changed_ms: survey.changed_at.get(node).map_or(0, |time| time.as_millis()),
        };
        let before: BTreeSet<_> = forks.keys().copied().collect();
        forks.retain(|node, _| {
            let has_answered = survey.peers.contains_key(node) || survey.workers.contains_key(node);
            !has_answered && !survey.old.contains(node) && state.member(node).is_some()
        });
        for (node, peer) in &survey.peers {
            let Some(fork) = peer.fork else {
                self.group.forget_conflict(node);
                continue;
            };
            let own = Some(changes(&self.group.me(), fork.own));
            let other = Some(changes(node, fork.other));
            let name = peer.name.as_ref().map_or_else(|| node.short(), ToString::to_string);
            forks.insert(*node, wire::Fork { node: name, own, other });
        }
        for node in self.group.conflicting_peers().intersection(&survey.old) {
            forks
                .insert(*node, wire::Fork { node: state.name_or_id(node), own: None, other: None });
        }
        for (_, fork) in forks.iter().filter(|(node, _)| !before.contains(*node)) {
            warn!(peer = fork.node, "that node has another history; see `musterctl health`");
        }
        // Raft's own check keeps an older node apart, which must get its rejections.
        let compared = forks.iter().filter(|(_, fork)| fork.own.is_some());
        self.group.change_standing(|now| now.apart = compared.map(|(node, _)| *node).collect());
    }

    /// Notes the epochs in the answers. Returns the timeline of a lost history, and the highest one that any node has named.
    fn note_timelines(&self, survey: &Survey) -> (Option<Timeline>, Timeline) {
        let of_peers = survey.peers.values().map(|peer| &peer.memory);
        let memories = of_peers.chain(survey.workers.values().flatten());
        let mut notes = self.own.history.lock();
        for memory in memories {
            notes.note_epoch(&memory.epoch);
            notes.heard = notes.heard.max(memory.roles.timeline);
        }
        notes.heard = notes.heard.max(notes.latest.timeline).max(self.stored_roles.timeline);
        (notes.lost, notes.heard)
    }

    /// On the leader: records the nodes with newer data, so that the cluster knows them when they are off.
    async fn record_newer_data(&self, survey: &Survey) -> Result<()> {
        for (node, peer) in &survey.peers {
            let is_new =
                peer.fork.is_some_and(|fork| !fork.other.is_empty() && !fork.own.is_empty())
                    && self.group.is_leader()
                    && self.group.state().feature_level() >= ONE_HISTORY
                    && !self.group.state().has_newer_data(node);
            if is_new {
                let event = ObservedEvent::NewerData;
                let record = RecordEvent { node: *node, event, nonce: rand::random() };
                self.group.propose(Command::RecordEvent(record)).await?;
            }
        }
        Ok(())
    }

    fn stand(&self, raft: RaftPart, holds_etcd: bool) {
        self.group.change_standing(|now| (now.raft, now.holds_etcd) = (raft, holds_etcd));
    }

    async fn perform(&mut self, step: Step, survey: &Survey) -> Result<()> {
        let state_dir = self.own.paths.state_dir.clone();
        match step {
            Step::TakePart => self.take_part(),
            Step::Wait => {}
            Step::Pause => self.stand(RaftPart::None, true),
            Step::Lead | Step::CatchUp => self.stand(RaftPart::Full, true),
            Step::Lose(timeline) => self.own.history.lock().lost = Some(timeline),
            Step::GoBack => {
                warn!("this node's disk has gone back; it does not vote until that is repaired");
                let marker = WentBack::new(self.group.state_with_whole_log().await?.timeline());
                self.stand(RaftPart::None, true);
                let written = marker.clone();
                spawn_blocking(move || written.write(&state_dir)).await??;
                self.marker = Some(marker);
                self.hold();
            }
            Step::GiveUp(node) => {
                let peer = self.group.state().name_or_id(&node);
                warn!(peer, "that node has all changes of this one; giving up this node's history");
                spawn_blocking(move || WentBack::order_giving_up(&state_dir)).await??;
            }
            Step::Follow(leaders) => self.follow(leaders).await?,
            Step::Recover(recover) => self.recover(recover, survey).await?,
            Step::ReleaseEtcd { keeps_data } => {
                let time = self.marker.as_ref().map_or_default(|marker| marker.time.clone());
                let release = move || {
                    if !keeps_data {
                        let kept = set_aside::etcd(&StateDir::etcd_in(&state_dir), &time)?;
                        info!(copy = %kept.display(), "etcd's former data are set aside");
                    }
                    stamp::raise(&state_dir)?;
                    WentBack::remove(&state_dir)
                };
                spawn_blocking(release).await??;
                (self.marker, self.own.history.lock().went_back) = (None, None);
                self.stand(RaftPart::Full, false);
            }
        }
        Ok(())
    }

    /// A node with another history than some does not start its etcd before its own side has a leader.
    fn take_part(&self) {
        let standing = self.group.standing().borrow().clone();
        let is_in_doubt = !standing.apart.is_empty() && !self.group.has_live_leader();
        self.stand(RaftPart::Full, standing.holds_etcd && is_in_doubt);
    }

    /// A barrier that is committed without this node proves that nothing depends on what it has forgotten.
    async fn follow(&self, leaders: Vec<NodeId>) -> Result<()> {
        for leader in leaders {
            let Some(index) = self.group.commit_barrier(leader).await else { continue };
            self.stand(RaftPart::Following, true);
            let applied = timeout(CATCH_UP_TIMEOUT, self.group.wait_applied(index)).await;
            let is_current = applied == Ok(Some(()));
            self.stand(if is_current { RaftPart::Full } else { RaftPart::None }, true);
            ensure!(is_current, "the leader has not sent its log in time");
            info!("this node has the cluster's log again, and votes");
            break;
        }
        Ok(())
    }

    async fn recover(&self, recover: RecoverCluster, survey: &Survey) -> Result<()> {
        let etcd = recover.etcd_source.map(|node| self.group.state().name_or_id(&node));
        warn!(etcd, "disks have gone back; the cluster continues from the newest data");
        if survey.own.is_leader {
            self.group.propose(Command::Recover(recover)).await?.into_result()?;
            return Ok(());
        }
        Ok(self.group.take_over(recover, survey.own.log).await?)
    }
}
