//! Disruptions of this node that a rollout orders: restarts, upgrades and reboots.

pub mod damaged_log;
mod drain;
mod former_programs;
mod job;
pub mod kubernetes;
mod left_releases;
mod reboot;
mod retry;
mod skipped_release;
mod stages;
#[cfg(test)]
mod test_slots;
pub mod updater;
pub mod upgrade;

use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use muster_init::units::UnitName;
use muster_kubernetes::spec::NodeSpec;
use muster_messages::node::disrupt_reply::Result as Outcome;
use muster_messages::node::disrupt_request::{Action, Drain, Stage};
use muster_messages::node::{DisruptReply, DisruptRequest};
use muster_release::Digest;
use muster_state::PowerAction;
use muster_state::limits::MAX_ROLLOUT_REASON;
use muster_state::rollout::{NOT_DISRUPTED, NOT_DRAINED};
use muster_types::kubernetes::UpgradeStage;
use muster_types::text::{sanitize, sanitize_within};
use muster_types::{LogIndex, Role};
use tokio::sync::watch;
use tracing::info;

pub use self::job::DisruptionProgress;
use self::job::{Attempt, Job};
pub use self::left_releases::LeftReleases;
use self::stages::Stages;
use self::upgrade::{NodeUpgrader, TrialReadiness, TrialVerdict, UpgradeOrder};
use crate::health::status::{NodeStatus, StatusReader};
use crate::machine::unit_orders::UnitOrders;
use crate::membership::node_reset::check_kernel;
use crate::releases::NodeReleases;
use crate::startup::node_paths::NodePaths;

/// Time after which a failed preparation is tried again. The leader has paused the rollout by then.
const PREPARATION_RETRY: Duration = Duration::from_secs(1);

/// Time for which a passed check of a plan counts. The disk may fill, and the trusted keys may change.
const MAX_PLAN_AGE: Duration = Duration::from_mins(10);

/// Makes the disruptions of this node.
#[derive(Debug)]
pub struct DisruptionExecutor {
    /// A random number of this start of `musterd`.
    pub instance: u64,
    /// True once `musterd` is to be restarted.
    restart: watch::Sender<bool>,
    unit: Mutex<Option<UnitRestart>>,
    pub upgrades: NodeUpgrader,
    stages: Stages,
    pub paths: Arc<NodePaths>,
    preparation: Job,
    drain: drain::DrainLatch,
    reboot: reboot::RebootJobs,
    /// Log index of the state that the units were started with. The maximum on a worker, which asks for a current one.
    first_index: AtomicU64,
}

/// The last restart of a unit that a rollout has ordered.
#[derive(Debug, Clone, Copy)]
struct UnitRestart {
    /// The rollout, and the time at which the node got the slot.
    order: (u64, i64),
    /// Process of the unit before.
    pid: Option<u32>,
}

/// The next action for an order.
#[derive(Debug, PartialEq, Eq)]
enum DisruptionStep {
    /// Nothing: `musterd`, or the unit, was restarted after the order was given.
    Nothing,
    RestartNode,
    RestartUnit,
    /// The unit to run again.
    Wait,
}

impl DisruptionExecutor {
    /// Returns the disruptions, and the order to restart `musterd`.
    pub fn new(paths: NodePaths, releases: NodeReleases) -> (Self, watch::Receiver<bool>) {
        let (restart, ordered) = watch::channel(false);
        let (paths, first_index) = (Arc::new(paths), AtomicU64::new(u64::MAX));
        let (preparation, reboot) = (Job::default(), reboot::RebootJobs::default());
        let upgrades = NodeUpgrader::new(Arc::clone(&paths), releases, restart.clone());
        let instance = rand::random::<u64>() | 1;
        let (unit, stages) = (Mutex::default(), Stages::new(Arc::clone(&paths)));
        (
            Self {
                instance,
                restart,
                unit,
                upgrades,
                stages,
                paths,
                preparation,
                drain: drain::DrainLatch::default(),
                reboot,
                first_index,
            },
            ordered,
        )
    }

    /// Carries out an order, unless that was done before. Returns the result so far, without the health.
    pub async fn disrupt(
        &self,
        request: &DisruptRequest,
        status: &StatusReader,
        orders: &UnitOrders,
        is_ready: bool,
    ) -> DisruptReply {
        let cancelled = damaged_log::forbids(request, status).then(|| damaged_log::cancel(request));
        let request = cancelled.as_ref().unwrap_or(request);
        let attempt = (request.rollout, request.granted_ms);
        let is_new = request.instance == self.instance;
        let end_boot = |order| reboot::proceed(&self.paths, &self.reboot, (attempt, is_new), order);
        let progress = match &request.action {
            _ if request.by_updater && updater::is_pending(&self.paths.state_dir).await => {
                DisruptionProgress::Working
            }
            _ if request.by_updater && cancelled.is_some() => drain::progress(request.drain()),
            _ if request.by_updater => DisruptionProgress::Done,
            None if request.release.is_empty() => self.restart(request, status, orders),
            None => self.switch(request, &request.release, (status, orders), is_ready).await,
            Some(Action::Rollback(release)) => {
                self.switch(request, release, (status, orders), is_ready).await
            }
            Some(Action::Reboot(order)) => end_boot((order, PowerAction::Reboot)).await,
            Some(Action::Shutdown(order)) => end_boot((order, PowerAction::PowerOff)).await,
            Some(Action::Reset(order)) => drain::progress(order.drain()),
            Some(Action::Rotate(_)) => self.load_keys(request),
        };
        let (result, failure) = match progress {
            DisruptionProgress::Working => (Outcome::Unspecified, String::new()),
            DisruptionProgress::Done => (Outcome::Done, String::new()),
            DisruptionProgress::Failed(why) if cancelled.is_some() && why == NOT_DRAINED => {
                (Outcome::Failed, format!("{NOT_DISRUPTED}: {}", damaged_log::REFUSAL))
            }
            DisruptionProgress::Failed(why) => (Outcome::Failed, why),
        };
        DisruptReply { result: result.into(), failure, health: None }
    }

    /// Prepares for an order that comes later. For one that is only planned, only checks it.
    pub async fn prepare(
        &self,
        order: &DisruptRequest,
        status: &StatusReader,
    ) -> DisruptionProgress {
        if damaged_log::forbids(order, status) {
            return DisruptionProgress::Failed(damaged_log::REFUSAL.to_owned());
        }
        self.preparation.forget_failure(PREPARATION_RETRY);
        self.preparation.forget_plan(MAX_PLAN_AGE);
        let (attempt, is_started) = ((order.rollout, order.granted_ms), order.rollout != 0);
        let (upgrades, config_dir) = (self.upgrades.clone(), self.paths.config_dir.clone());
        match (order.action.clone(), Digest::from_slice(&order.release)) {
            (Some(Action::Reboot(order)), _) => match reboot::driver(&config_dir) {
                Ok(_) if is_started => self.preparation.poll(attempt, async move {
                    reboot::run_driver(&config_dir, "prepare", &order.os).await.into()
                }),
                found => found.map(drop).into(),
            },
            (Some(Action::Shutdown(_)), _) => reboot::driver(&config_dir).map(drop).into(),
            (Some(Action::Reset(_)), _) => {
                reboot::driver(&config_dir).and_then(|_| check_kernel()).into()
            }
            (Some(Action::Rollback(release)), _)
                if let Some(release) = Digest::from_slice(&release) =>
            {
                let level = status.group().map(|group| group.state().feature_level());
                let left = LeftReleases::new(release, &order.also_leaves);
                if let Err(why) = upgrades.check_rollback(&left, level).await {
                    return DisruptionProgress::Failed(why);
                }
                let (attempt, node) = flag_check(order, &release, status);
                self.preparation.poll(attempt, async move {
                    let node = node.as_ref().map(|(role, spec)| (*role, Arc::as_ref(spec)));
                    match upgrades.check_earlier_programs(&left, node).await {
                        // The stages of Kubernetes need the programs before the switch.
                        Ok(()) if is_started => upgrades.reinstall(&left).await.into(),
                        checked => checked.into(),
                    }
                })
            }
            (None, Some(release)) => {
                let staged =
                    status.get(|node| node.releases.get(&release).cloned()).unwrap_or_default();
                match upgrades.slots() {
                    Err(why) => DisruptionProgress::Failed(why),
                    Ok(_) if staged.is_complete => {
                        let (attempt, node) = flag_check(order, &release, status);
                        self.preparation.poll(attempt, async move {
                            let node = node.as_ref().map(|(role, spec)| (*role, Arc::as_ref(spec)));
                            match upgrades.check_upgrade(release, node).await {
                                Ok(()) if is_started => upgrades.stage_image(release).await.into(),
                                checked => checked.into(),
                            }
                        })
                    }
                    Ok(_) if staged.is_disk_full => DisruptionProgress::Failed(staged.problem),
                    Ok(_) => DisruptionProgress::Working,
                }
            }
            // Not once the rollout runs: a node that has just started has no units yet.
            (None, None) if !is_started => missing_unit(order, status)
                .map_or(DisruptionProgress::Done, DisruptionProgress::Failed),
            _ => DisruptionProgress::Done,
        }
    }

    /// Returns true once the driver was asked to reboot this machine.
    pub fn is_rebooting(&self) -> bool {
        self.reboot.is_imminent()
    }

    /// Notes the log index of the state that this control-plane node has started with.
    pub fn set_first_index(&self, index: LogIndex) {
        self.first_index.store(index.0, Ordering::SeqCst);
    }

    /// Restarts `musterd` unless it has started with the keys of this phase. etcd and the API server read theirs once.
    fn load_keys(&self, request: &DisruptRequest) -> DisruptionProgress {
        if request.instance != self.instance
            && self.first_index.load(Ordering::SeqCst) >= request.rollout
        {
            return DisruptionProgress::Done;
        }
        self.restart_node(request)
    }

    fn restart_node(&self, request: &DisruptRequest) -> DisruptionProgress {
        self.once_permitted(request, || {
            if !self.restart.send_replace(true) {
                info!(rollout = request.rollout, "a rollout restarts musterd");
            }
        })
    }

    /// Calls `begin` if an order of this attempt has let the node go on.
    fn once_permitted(&self, request: &DisruptRequest, begin: impl FnOnce()) -> DisruptionProgress {
        match self.drain.update((request.rollout, request.granted_ms), permission(request)) {
            DisruptionProgress::Done => {
                begin();
                DisruptionProgress::Working
            }
            progress => progress,
        }
    }

    async fn switch(
        &self,
        request: &DisruptRequest,
        release: &[u8],
        (status, orders): (&StatusReader, &UnitOrders),
        is_ready: bool,
    ) -> DisruptionProgress {
        let Some(release) = Digest::from_slice(release) else {
            return DisruptionProgress::Failed("the digest of the release is malformed".to_owned());
        };
        let attempt = (request.rollout, request.granted_ms);
        let skipped =
            status.group().and_then(|group| skipped_release::refusal(&group.state(), group.me()));
        let order = UpgradeOrder {
            attempt,
            drain: self.drain.update(attempt, permission(request)),
            permission: permission(request),
            release,
            is_rollback: request.action.is_some(),
            also_leaves: request.also_leaves.clone(),
            is_new: request.instance == self.instance,
            verdict: match request.rejection.as_str() {
                "" if let Some(reason) = skipped => TrialVerdict::Rejected(reason),
                "" if request.accepted => TrialVerdict::Accepted,
                "" => TrialVerdict::Open,
                reason => TrialVerdict::Rejected(sanitize_within(reason, MAX_ROLLOUT_REASON)),
            },
            starts_twice: request.starts_twice,
            deadline: Duration::from_millis(request.trial_ms),
            stage: match request.stage() {
                Stage::ApiServers => UpgradeStage::ApiServers,
                Stage::Controllers => UpgradeStage::Controllers,
                Stage::Unspecified => UpgradeStage::Kubelets,
            },
        };
        if order.is_rollback && order.stage < UpgradeStage::Kubelets {
            return self.stages.proceed(order, status, orders).await;
        }
        let readiness = match (request.defers_restart, is_ready) {
            (true, _) => TrialReadiness::OtherNodeWaits,
            (false, false) => TrialReadiness::ThisNodeWaits,
            (false, true) => TrialReadiness::Ready,
        };
        match self.upgrades.proceed(order.clone(), readiness).await {
            DisruptionProgress::Done if !order.is_rollback => {
                self.stages.proceed(order, status, orders).await
            }
            progress => progress,
        }
    }

    fn restart(
        &self,
        request: &DisruptRequest,
        status: &StatusReader,
        orders: &UnitOrders,
    ) -> DisruptionProgress {
        let mut last = self.unit.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(failure) = missing_unit(request, status) {
            return DisruptionProgress::Failed(failure);
        }
        let process = status.get(|node| process(node, &request.unit));
        let pid = process.and_then(|(_, pid)| pid);
        match need(request, self.instance, *last, pid) {
            DisruptionStep::Nothing => DisruptionProgress::Done,
            DisruptionStep::RestartNode => self.restart_node(request),
            DisruptionStep::RestartUnit => self.once_permitted(request, || {
                if let Some((name, _)) = process {
                    info!(rollout = request.rollout, unit = %name, "a rollout restarts a unit");
                    *last = Some(UnitRestart { order: (request.rollout, request.granted_ms), pid });
                    orders.restart(name);
                }
            }),
            DisruptionStep::Wait => DisruptionProgress::Working,
        }
    }
}

/// Returns whether an order lets the node go on. One without a drain and without a gate does.
fn permission(request: &DisruptRequest) -> Drain {
    if request.drain.is_some() { request.drain() } else { Drain::Done }
}

/// Returns the identity of the check before a switch, and this node's role and spec if it runs Kubernetes.
fn flag_check(
    order: &DisruptRequest,
    release: &Digest,
    status: &StatusReader,
) -> (Attempt, Option<(Role, Arc<NodeSpec>)>) {
    let specs = status.get(|node| node.kubernetes.specs.clone());
    let spec = specs.map(|specs| Arc::clone(&specs.borrow()));
    // A plan has no id. Its release and its direction tell it from another one. Other flags need another check.
    let granted = (order.rollout != 0).then_some(order.granted_ms);
    let flags = spec.as_ref().map(|spec| (&spec.flags, &spec.documents));
    let inputs = (granted, release.as_bytes(), order.action.is_some(), &order.also_leaves, flags);
    let hash = BuildHasherDefault::<DefaultHasher>::new().hash_one(inputs);
    let role = if status.group().is_some() { Role::ControlPlane } else { Role::Worker };
    ((order.rollout, hash.cast_signed()), spec.map(|spec| (role, spec)))
}

/// Describes the unit of an order if this node does not have it.
fn missing_unit(order: &DisruptRequest, status: &StatusReader) -> Option<String> {
    let is_missing =
        !order.unit.is_empty() && status.get(|node| process(node, &order.unit)).is_none();
    let unit = sanitize(&order.unit);
    is_missing.then(|| format!("it runs no unit {unit:?}; see `musterctl services`"))
}

/// Returns a unit of this node by its name, with its process.
fn process(node: &NodeStatus, name: &str) -> Option<(UnitName, Option<u32>)> {
    let unit = node.units.iter().find(|(unit, _)| unit.as_str() == name);
    unit.map(|(unit, published)| (*unit, published.status.pid))
}

/// Decides what an order still needs. `pid`: the unit's process now.
fn need(
    request: &DisruptRequest,
    instance: u64,
    last: Option<UnitRestart>,
    pid: Option<u32>,
) -> DisruptionStep {
    if request.instance != instance {
        return DisruptionStep::Nothing;
    }
    if request.unit.is_empty() {
        return DisruptionStep::RestartNode;
    }
    match last.filter(|last| last.order == (request.rollout, request.granted_ms)) {
        None => DisruptionStep::RestartUnit,
        Some(last) if pid.is_some() && pid != last.pid => DisruptionStep::Nothing,
        Some(_) => DisruptionStep::Wait,
    }
}

#[cfg(test)]
mod tests {
    use muster_messages::node::disrupt_request::{Reboot, Rotate};
    use muster_storage::LogCheck;

    use super::*;
    use crate::health::status::StatusWriter;

    fn order(rollout: u64, instance: u64, unit: &str) -> DisruptRequest {
        DisruptRequest { rollout, instance, unit: unit.to_owned(), ..DisruptRequest::default() }
    }

    /// The bug: an order that arrived late restarted the node although another voter had failed since the grant.
    #[tokio::test]
    async fn a_restart_waits_for_an_open_gate_and_is_not_made_after_a_cancellation() {
        let (status, orders) =
            (StatusWriter::new(None, Vec::new()).reader(), UnitOrders::default());
        for action in [None, Some(Action::Rotate(Rotate::default()))] {
            let releases = NodeReleases::new("unused".as_ref());
            let (node, restart) = DisruptionExecutor::new(NodePaths::default(), releases);
            for (rollout, drain, expected) in [
                (1, Drain::Unspecified, (Outcome::Unspecified, false)),
                (1, Drain::Cancelled, (Outcome::Failed, false)),
                (1, Drain::Done, (Outcome::Failed, false)),
                (2, Drain::Done, (Outcome::Unspecified, true)),
                (2, Drain::Cancelled, (Outcome::Unspecified, true)),
            ] {
                let (action, drain) = (action.clone(), Some(drain.into()));
                let order = DisruptRequest { drain, action, ..order(rollout, node.instance, "") };
                let reply = node.disrupt(&order, &status, &orders, true).await;
                assert_eq!((reply.result(), *restart.borrow()), expected, "{order:?}");
            }
        }
    }

    #[tokio::test]
    async fn a_node_whose_log_is_found_damaged_gives_up_an_order_that_has_not_begun() {
        let (writer, orders) = (StatusWriter::new(None, Vec::new()), UnitOrders::default());
        let (status, root) = (writer.reader(), tempfile::tempdir().unwrap());
        let (state_dir, config_dir) = (root.path().to_owned(), root.path().to_owned());
        let paths = NodePaths { state_dir, config_dir, ..NodePaths::default() };
        let (node, restart) = DisruptionExecutor::new(paths, NodeReleases::new("unused".as_ref()));
        let begun = order(1, node.instance, "");
        node.disrupt(&begun, &status, &orders, true).await;
        assert!(node.restart.send_replace(false));

        writer.set_log_check(LogCheck::Damaged("a bit".to_owned()));
        let reboot = Action::Reboot(Reboot { os: String::new(), drain: Drain::Done.into() });
        for action in [None, Some(reboot)] {
            let next = DisruptRequest { action, ..order(2, node.instance, "") };
            let mut failure = String::new();
            while failure.is_empty() {
                tokio::task::yield_now().await;
                failure = node.disrupt(&next, &status, &orders, false).await.failure;
                assert!(!*restart.borrow());
            }
            assert_eq!(failure, format!("{NOT_DISRUPTED}: {}", damaged_log::REFUSAL));
        }
        let reply = node.disrupt(&begun, &status, &orders, false).await;
        assert_eq!(reply.result(), Outcome::Unspecified, "it keeps the slot");

        let update = DisruptRequest { by_updater: true, ..order(3, node.instance, "") };
        for (is_pending, expected) in [(true, Outcome::Unspecified), (false, Outcome::Failed)] {
            updater::set_pending(root.path(), is_pending).await.unwrap();
            assert_eq!(node.disrupt(&update, &status, &orders, false).await.result(), expected);
        }
    }

    #[test]
    fn an_order_is_carried_out_once_however_often_it_arrives() {
        let node = order(4, 1, "");
        assert_eq!(need(&node, 1, None, None), DisruptionStep::RestartNode);
        assert_eq!(need(&node, 2, None, None), DisruptionStep::Nothing);

        let etcd = order(4, 1, "etcd");
        assert_eq!(need(&etcd, 1, None, Some(10)), DisruptionStep::RestartUnit);
        let last = Some(UnitRestart { order: (4, 0), pid: Some(10) });
        assert_eq!(need(&etcd, 1, last, Some(10)), DisruptionStep::Wait);
        assert_eq!(need(&etcd, 1, last, None), DisruptionStep::Wait);
        assert_eq!(need(&etcd, 1, last, Some(11)), DisruptionStep::Nothing);
        // musterd was restarted meanwhile, and its etcd with it.
        assert_eq!(need(&etcd, 2, None, Some(12)), DisruptionStep::Nothing);
        assert_eq!(need(&order(5, 1, "etcd"), 1, last, Some(11)), DisruptionStep::RestartUnit);
    }
}
