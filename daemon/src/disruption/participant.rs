//! This node's part in a rollout: its health, and the disruptions that are ordered.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use muster_boot::BootPhase;
use muster_messages::node::disrupt_reply::Result as Outcome;
use muster_messages::node::{CheckHealthReply, CheckHealthRequest, DisruptReply, DisruptRequest};
use muster_messages::operator::BootStatus;

use super::call_flag::CallFlag;
use super::job::Attempt;
use super::order::{Order, OrderKind};
use super::{DisruptionExecutor, DisruptionProgress, later_stop};
use crate::process::clock;
use crate::process::restart::RestartOrder;
use crate::releases::NodeReleases;
use crate::status::LocalNode;

/// Time limit for a voter to apply all committed entries. The leader waits a little longer for the answer.
const CATCH_UP_TIMEOUT: Duration = Duration::from_millis(1_500);

/// This node as a rollout sees it.
#[derive(Debug)]
pub struct Participant {
    pub node: Arc<LocalNode>,
    /// Releases on this node's disk.
    pub releases: NodeReleases,
    pub executor: DisruptionExecutor,
    pub(crate) call_flag: CallFlag,
    started: std::time::Instant,
    preparation: LastAnswer<DisruptionProgress>,
    disruption: LastAnswer<DisruptReply>,
}

/// The last answer to the leader, for callers that only look.
#[derive(Debug)]
struct LastAnswer<T>(Mutex<Option<(Attempt, T)>>);

impl<T: Clone> LastAnswer<T> {
    const fn none() -> Self {
        Self(Mutex::new(None))
    }

    fn keep(&self, attempt: Attempt, answer: &T) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = Some((attempt, answer.clone()));
    }

    fn to(&self, attempt: Attempt) -> Option<T> {
        let last = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        last.as_ref().filter(|(of, _)| *of == attempt).map(|(_, answer)| answer.clone())
    }
}

impl Participant {
    /// Returns the participant, and the order to restart `musterd`.
    pub fn new(node: Arc<LocalNode>) -> (Self, RestartOrder) {
        let releases = NodeReleases::of_node(&node.paths);
        let (executor, restart) =
            DisruptionExecutor::new(node.name.clone(), Arc::clone(&node.paths), releases.clone());
        let (call_flag, preparation, disruption) =
            (CallFlag::default(), LastAnswer::none(), LastAnswer::none());
        let started = std::time::Instant::now();
        (Self { node, releases, executor, call_flag, started, preparation, disruption }, restart)
    }

    /// Returns this node's health.
    fn health(&self) -> CheckHealthReply {
        let waiting_for = self
            .node
            .waiting_for()
            .or_else(|| self.executor.is_rebooting().then(|| "its machine to go down".to_owned()))
            .unwrap_or_default();
        CheckHealthReply {
            instance: self.executor.instance,
            waiting_for,
            uptime_ms: self.started.elapsed().as_millis().try_into().unwrap_or(u64::MAX),
            ..CheckHealthReply::default()
        }
    }

    /// Returns this node's health for others that may be disrupted next. A node whose release is on trial can
    /// restart at any moment.
    pub async fn stable_health(&self, request: &CheckHealthRequest) -> CheckHealthReply {
        let mut health = self.health();
        self.call_flag.show_in(&mut health);
        if let Some(planned) = request.planned.as_ref().map(Order::from) {
            // The cluster does not begin an upgrade that the node would give up.
            let converges = planned.is_automatic && matches!(planned.kind, OrderKind::Upgrade(_));
            let progress = match later_stop::refusal(&planned, &self.node.orders, &self.node.name) {
                Some(why) if converges => DisruptionProgress::Failed(why),
                _ => self.executor.prepare(&planned, &self.node.status).await,
            };
            self.preparation.keep(planned.attempt, &progress);
            show_preparation(progress, &mut health);
            if let OrderKind::Upgrade(switch) = &planned.kind {
                health.denial =
                    self.executor.upgrades.failure_of(switch.release).await.unwrap_or_default();
            }
        }
        let slots = self.executor.upgrades.status().await;
        if !health.waiting_for.is_empty() {
            return health;
        }
        if slots.is_some_and(|slots| matches!(slots.phase, BootPhase::OnTrial { .. })) {
            "the cluster to accept its new release".clone_into(&mut health.waiting_for);
        }
        self.unless_behind(health).await
    }

    /// Keeps a control-plane node from being ready until it has applied all committed entries.
    async fn unless_behind(&self, mut health: CheckHealthReply) -> CheckHealthReply {
        if health.waiting_for.is_empty()
            && let Some(group) = self.node.status.group()
            && group.catch_up_within(CATCH_UP_TIMEOUT).await.is_err()
        {
            "its Raft log to catch up with the leader's".clone_into(&mut health.waiting_for);
        }
        health
    }

    /// Returns the state of this node's slots, if it has any.
    pub(crate) async fn boot_status(&self) -> Option<BootStatus> {
        let slots = self.executor.upgrades.status().await?;
        let (failed_release, failure) = match slots.fallback {
            // The record has only the last failure, which may be that of a later trial.
            last if slots.runs_earlier_musterd => {
                let own = last.filter(|failed| Some(failed.release.digest) == slots.digest);
                let unknown = || "only musterd has gone back".to_owned();
                (slots.version.to_string(), own.map_or_else(unknown, |failed| failed.reason))
            }
            last => {
                last.map_or_default(|failed| (failed.release.version.to_string(), failed.reason))
            }
        };
        let (attempts_left, next_release) = match slots.phase {
            BootPhase::Good => (None, String::new()),
            BootPhase::OnTrial { attempts_left } => (Some(attempts_left), String::new()),
            BootPhase::WaitsForRestart { to } => (None, to.version.to_string()),
        };
        Some(BootStatus {
            slot: slots.slot.to_string(),
            release: slots.version.to_string(),
            attempts_left,
            next_release,
            failed_release,
            failure,
            keeps_units: muster_boot::keeper::get().is_some(),
            rollback_restarts_units: (slots.previous).is_some_and(|(_, release)| {
                !super::upgrade::takes_over_units(release.feature_level)
            }),
        })
    }

    /// Makes a disruption, unless that was done before.
    pub async fn disrupt(&self, request: &DisruptRequest) -> DisruptReply {
        let order = Order::from(request);
        // A reboot would switch the machine on again. The order is repeated after the next boot.
        if self.node.status.cluster_shutdown().has_begun() {
            return self.with_health(&order, DisruptReply::default()).await;
        }
        let is_ready = self.node.waiting_for().is_none();
        let reply =
            self.executor.disrupt(&order, &self.node.status, &self.node.orders, is_ready).await;
        self.disruption.keep(order.attempt, &reply);
        self.with_health(&order, reply).await
    }

    /// Returns the last answer to an order, or to its plan, with the present health. Begins nothing.
    pub async fn recall(&self, request: &DisruptRequest) -> DisruptReply {
        let order = Order::from(request);
        if let Some(reply) = self.disruption.to(order.attempt) {
            return self.with_health(&order, reply).await;
        }
        let mut health = self.stable_health(&CheckHealthRequest::default()).await;
        if let Some(progress) = self.preparation.to(order.attempt) {
            show_preparation(progress, &mut health);
        }
        DisruptReply { health: Some(health), ..DisruptReply::default() }
    }

    async fn with_health(&self, order: &Order, reply: DisruptReply) -> DisruptReply {
        let mut health = self.health();
        if let OrderKind::Rotate { machine_authorities } = &order.kind
            && health.waiting_for.is_empty()
            && !self.has_authorities(machine_authorities)
        {
            "the certificates of the rotation".clone_into(&mut health.waiting_for);
        }
        if reply.result() != Outcome::Unspecified {
            health = self.unless_behind(health).await;
        }
        DisruptReply { health: Some(health), ..reply }
    }

    /// Returns true if this node trusts exactly these, and has its certificate from the first.
    fn has_authorities(&self, expected: &[Vec<u8>]) -> bool {
        let own = self.node.trust.borrow().credentials.clone();
        own.is_some_and(|own| own.bundle().to_der() == expected && !own.is_superseded(clock::now()))
    }
}

fn show_preparation(progress: DisruptionProgress, health: &mut CheckHealthReply) {
    match progress {
        DisruptionProgress::Working | DisruptionProgress::Cancelled => health.is_preparing = true,
        DisruptionProgress::Failed(why) => health.refusal = why,
        DisruptionProgress::Done => health.is_prepared = true,
    }
}
