//! Sends this machine's beats, and passes the deadline that their answers give on to the guard.

use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt as _, StreamExt as _};
use muster_messages::node::ReportBootReply;
use muster_state::fencing::lease::{BEAT_INTERVAL, Lease};
use muster_state::fencing::witness::{Beat, BeatAnswer};
use muster_types::error::chain;
use muster_types::kubernetes::KUBELET;
use muster_types::{LogIndex, NodeId};
use muster_units::units::{UnitHealth, UnitName};
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, MissedTickBehavior, interval};
use tonic::Code;
use tracing::{info, warn};

use super::guard::Guard;
use super::witness::send_beat;
use crate::process::clock::since_boot;
use crate::status::fencing::FencingStatus;
use crate::status::{LocalNode, NodeLifecycleStage, PublishedUnit};

/// Time after which a guard that has failed is started again.
const RETRY_DELAY: Duration = Duration::from_secs(30);

/// A witness, the beat for it, and its answer.
type FinishedCall = (NodeId, Beat, Result<BeatAnswer, Code>);

pub(super) struct BeatSender {
    node: Arc<LocalNode>,
    status: FencingStatus,
    replies: watch::Receiver<Option<ReportBootReply>>,
    needs_record: Arc<Notify>,
    lease: Option<Lease>,
    guard: Option<Guard>,
    /// The last record that this process has begun. It never begins one twice.
    last_record: LogIndex,
    /// The error of the last guard, and the time of the next attempt.
    failure: Option<(String, Instant)>,
    calls: FuturesUnordered<BoxFuture<'static, FinishedCall>>,
}

impl BeatSender {
    /// Takes over the guard of an earlier `musterd`.
    pub(super) fn new(
        node: Arc<LocalNode>,
        replies: watch::Receiver<Option<ReportBootReply>>,
        needs_record: Arc<Notify>,
    ) -> Self {
        let (guard, lease) = Guard::find().unzip();
        let (status, lease) = (node.status.fencing(), lease.flatten());
        status.own.send_modify(|own| own.is_armed = guard.is_some());
        let last_record = lease.as_ref().map_or_default(Lease::record);
        let calls = FuturesUnordered::new();
        Self {
            node,
            status,
            replies,
            needs_record,
            lease,
            guard,
            last_record,
            failure: None,
            calls,
        }
    }

    pub(super) const fn record(&self) -> LogIndex {
        self.last_record
    }

    /// Never returns. It does not wake while the node has no record.
    pub(super) async fn run(mut self) {
        let mut ticks = interval(BEAT_INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            let result = tokio::select! {
                biased;
                Some((witness, beat, answer)) = self.calls.next() => self.on_answer(witness, beat, answer).await,
                Ok(()) = self.replies.changed() => self.on_reply().await,
                _ = ticks.tick(), if self.lease.is_some() || self.guard.is_some() => self.beat().await,
            };
            if let Err(error) = result {
                let error = chain(&*error);
                warn!(error, "this machine cannot fence itself");
                self.failure = Some((error, Instant::now() + RETRY_DELAY));
            }
            self.publish();
        }
    }

    /// No fence can follow from a record that the cluster has replaced, so the guard of that one may stop at once.
    async fn on_reply(&mut self) -> Result<()> {
        let Some(reply) = self.replies.borrow_and_update().clone() else { return Ok(()) };
        if reply.is_same_boot && (reply.is_enabled || self.guard.is_some()) {
            warn!("the cluster has fenced this machine while it ran; resetting it");
            self.lease = None;
            let guard = match self.guard.take() {
                Some(guard) => guard,
                None => Guard::start().await?,
            };
            guard.expire()?;
            return std::future::pending().await;
        }
        let record = LogIndex(reply.record);
        if std::mem::replace(&mut self.last_record, record) == record {
            return Ok(());
        }
        let witnesses =
            reply.witnesses.iter().filter_map(|id| NodeId::try_from(id.as_slice()).ok());
        self.lease = (reply.record != 0).then(|| Lease::new(record, witnesses));
        self.update_guard().await
    }

    async fn on_answer(
        &mut self,
        witness: NodeId,
        beat: Beat,
        answer: Result<BeatAnswer, Code>,
    ) -> Result<()> {
        if answer == Err(Code::Unauthenticated) {
            self.status.own.send_modify(|own| own.was_rejected = true);
        }
        let Some((lease, answer)) = self.lease.as_mut().zip(answer.ok()) else { return Ok(()) };
        if answer == BeatAnswer::Refused && beat.record == lease.record() {
            self.needs_record.notify_one();
        }
        lease.on_answer(&witness, beat, answer);
        self.update_guard().await
    }

    async fn beat(&mut self) -> Result<()> {
        // Its peers no longer answer it, and the cluster cannot fence it.
        if self.node.status.get(|node| node.stage == NodeLifecycleStage::Removed) {
            self.lease = None;
        }
        // The watchdog still runs. Opening it again would feed it, which only a new record allows.
        if self.guard.take_if(|guard| !guard.is_running()).is_some() {
            warn!("the guard has ended; the watchdog resets the machine unless a new one starts");
            self.lease = None;
            self.needs_record.notify_one();
        }
        let may_promise = !self.status.own.borrow().is_leaving
            && !self.node.status.cluster_shutdown().has_begun()
            && (self.guard.is_some() || self.may_start_guard());
        if let Some(lease) = &mut self.lease {
            if may_promise && lease.should_promise(since_boot()) {
                // A stop that begins while the guard starts must wait for the pause.
                self.status.own.send_modify(|own| own.is_armed = true);
                let guard = match self.guard.take() {
                    Some(guard) => guard,
                    None => Guard::start().await?,
                };
                lease.promise(guard.watchdog(), since_boot());
                (self.guard, self.failure) = (Some(guard), None);
            } else {
                lease.pause();
            }
        }
        self.update_guard().await?;
        for (witness, beat) in self.lease.as_mut().map_or_default(|it| it.beats(since_boot())) {
            let answer = send_beat(self.node.endpoint.channel(witness), beat);
            self.calls.push(answer.map(move |answer| (witness, beat, answer)).boxed());
        }
        Ok(())
    }

    fn may_start_guard(&self) -> bool {
        self.is_kubelet_ready() && self.failure.as_ref().is_none_or(|(_, at)| *at <= Instant::now())
    }

    /// While the units start, a slow machine may starve `musterd` for longer than a beat holds.
    fn is_kubelet_ready(&self) -> bool {
        let is_ready = |unit: &PublishedUnit| unit.status.health == UnitHealth::Healthy;
        self.node.status.get(|node| node.units.get(&UnitName::new(KUBELET)).is_some_and(is_ready))
    }

    async fn update_guard(&mut self) -> Result<()> {
        let Some(guard) = &mut self.guard else { return Ok(()) };
        if let Some(lease) = self.lease.as_ref().filter(|lease| lease.deadline().is_some()) {
            return guard.follow(lease);
        }
        guard.stop().await?;
        info!("this machine pauses its fencing");
        self.guard = None;
        Ok(())
    }

    fn publish(&self) {
        let is_armed = self.guard.is_some();
        let problem = self.lease.as_ref().filter(|_| !is_armed).map(|lease| self.reason(lease));
        self.status.own.send_modify(|own| (own.is_armed, own.beat_problem) = (is_armed, problem));
    }

    fn reason(&self, lease: &Lease) -> String {
        if let Some((error, _)) = &self.failure {
            return error.clone();
        }
        if !self.is_kubelet_ready() {
            return "its kubelet is not ready".to_owned();
        }
        let trust = self.node.trust.borrow();
        let absent = lease.absent(since_boot()).filter_map(|id| trust.directory.get(&id));
        let names: Vec<_> = absent.map(|peer| peer.name.as_str()).collect();
        if names.is_empty() {
            return "it pauses".to_owned();
        }
        format!("it pauses until its witnesses answer: {}", names.join(", "))
    }
}
