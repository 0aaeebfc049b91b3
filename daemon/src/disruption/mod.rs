//! Disruptions of this node that a rollout orders: restarts, upgrades and reboots.

pub mod call_flag;
pub(crate) mod cluster_shutdown;
pub mod damaged_log;
mod drain;
mod former_programs;
mod job;
pub mod kubernetes;
mod later_stop;
pub(crate) mod layer;
mod left_releases;
pub mod order;
pub mod participant;
mod reboot;
pub mod reprieve;
mod retry;
mod stages;
#[cfg(test)]
mod test_slots;
pub mod updater;
pub mod upgrade;

use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use muster_boot::keeper;
use muster_kubernetes::spec::NodeSpec;
use muster_messages::node::DisruptReply;
use muster_messages::node::disrupt_reply::Result as Outcome;
use muster_messages::node::disrupt_request::Drain;
use muster_release::Digest;
use muster_state::rollout::{NOT_DISRUPTED, NOT_DRAINED};
use muster_types::kubernetes::UpgradeStage;
use muster_types::text::sanitize;
use muster_types::{LogIndex, NodeName, Role};
use muster_units::units::UnitName;
use tracing::info;

pub use self::job::DisruptionProgress;
use self::job::{Attempt, Job};
pub use self::left_releases::LeftReleases;
use self::order::{Order, OrderKind, Switch};
use self::stages::Stages;
use self::upgrade::{NodeUpgrader, TrialReadiness, UpgradeOrder};
use crate::machine::kept_settings;
use crate::machine::node_paths::NodePaths;
use crate::membership::node_reset::check_kernel;
use crate::process::restart::{RestartOrder, RestartScope};
use crate::releases::NodeReleases;
use crate::status::unit_orders::UnitOrders;
use crate::status::{NodeStatus, StatusReader};

/// Time after which a failed preparation is tried again. The leader has paused the rollout by then.
const PREPARATION_RETRY: Duration = Duration::from_secs(1);

/// Time for which a passed check of a plan counts. The disk may fill, and the trusted keys may change.
const MAX_PLAN_AGE: Duration = Duration::from_mins(10);

const MALFORMED: &str = "the digest of the release is malformed";

const KEEPS_NO_UNITS: &str = "its units would restart too, because it does not run under a muster-init of 0.3.0 \
                              or later; install that, or leave out --keep-units";

/// Makes the disruptions of this node.
#[derive(Debug)]
pub struct DisruptionExecutor {
    /// A random number of this start of `musterd`.
    pub instance: u64,
    name: NodeName,
    restart: RestartOrder,
    unit: Mutex<Option<UnitRestart>>,
    pub upgrades: NodeUpgrader,
    stages: Stages,
    paths: Arc<NodePaths>,
    preparation: Job,
    drain: drain::DrainLatch,
    reboot: reboot::RebootJobs,
    /// Log index of the state that the units were started with. The maximum on a worker, which asks for a current one.
    first_index: AtomicU64,
}

/// The last restart of a unit that a rollout has ordered.
#[derive(Debug, Clone, Copy)]
struct UnitRestart {
    attempt: Attempt,
    /// Process of the unit before.
    pid: Option<u32>,
}

/// The next action for the restart of a unit.
#[derive(Debug, PartialEq, Eq)]
enum UnitStep {
    /// Nothing: `musterd`, or the unit, was restarted after the order was given.
    Nothing,
    Restart,
    /// The unit to run again.
    Wait,
}

impl DisruptionExecutor {
    /// Returns the disruptions, and the order to restart `musterd`.
    pub fn new(
        name: NodeName,
        paths: Arc<NodePaths>,
        releases: NodeReleases,
    ) -> (Self, RestartOrder) {
        let restart = RestartOrder::default();
        let ordered = restart.clone();
        let first_index = AtomicU64::new(u64::MAX);
        let (preparation, reboot) = (Job::default(), reboot::RebootJobs::default());
        let upgrades = NodeUpgrader::new(Arc::clone(&paths), releases, restart.clone());
        let instance = rand::random::<u64>() | 1;
        let (unit, stages) = (Mutex::default(), Stages::new(Arc::clone(&paths)));
        (
            Self {
                instance,
                name,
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
        order: &Order,
        status: &StatusReader,
        orders: &UnitOrders,
        is_ready: bool,
    ) -> DisruptReply {
        // Cancelled as a leader would do it. So a node that is going down already keeps its slot.
        let damage = damaged_log::forbids(order, status).then(|| damaged_log::REFUSAL.to_owned());
        let refusal = damage.or_else(|| later_stop::refusal(order, orders, &self.name));
        let is_forbidden = refusal.is_some();
        let drain = if is_forbidden { Drain::Cancelled } else { order.drain };
        let order = &Order { drain, ..order.clone() };
        let progress = match &order.kind {
            OrderKind::AwaitUpdater if updater::is_pending(&self.paths.state_dir).await => {
                DisruptionProgress::Working
            }
            OrderKind::AwaitUpdater if is_forbidden => DisruptionProgress::Cancelled,
            OrderKind::RestartNode if self.may_have_older_units(order) => self.restart_node(order),
            OrderKind::RestartMusterd if self.is_new(order) => self.restart_musterd(order),
            OrderKind::AwaitUpdater | OrderKind::RestartNode | OrderKind::RestartMusterd => {
                DisruptionProgress::Done
            }
            // Even after the restart: nobody attends a rollout that would wait for the stopped unit.
            OrderKind::RestartUnit(_) if is_forbidden && order.is_automatic => {
                DisruptionProgress::Cancelled
            }
            OrderKind::RestartUnit(unit) => self.restart_unit(order, unit, status, orders),
            OrderKind::Upgrade(switch) => {
                self.switch(order, switch, None, status, orders, is_ready).await
            }
            OrderKind::Rollback(switch, left) => {
                self.switch(order, switch, Some(left), status, orders, is_ready).await
            }
            OrderKind::EndBoot { action, os } => {
                let is_new = self.is_new(order);
                reboot::proceed(
                    &self.paths,
                    &self.reboot,
                    order.attempt,
                    is_new,
                    drain,
                    *action,
                    os,
                )
                .await
            }
            OrderKind::Reset => drain::progress(drain),
            OrderKind::Rotate { .. } => self.load_keys(order),
            OrderKind::Malformed => DisruptionProgress::Failed(MALFORMED.to_owned()),
        };
        let is_cancelled = progress == DisruptionProgress::Cancelled && !is_forbidden;
        let (result, failure) = match progress {
            DisruptionProgress::Working => (Outcome::Unspecified, String::new()),
            DisruptionProgress::Done => (Outcome::Done, String::new()),
            DisruptionProgress::Cancelled if let Some(why) = &refusal => {
                (Outcome::Failed, format!("{NOT_DISRUPTED}: {why}"))
            }
            DisruptionProgress::Cancelled => (Outcome::Failed, NOT_DRAINED.to_owned()),
            DisruptionProgress::Failed(why) => (Outcome::Failed, why),
        };
        DisruptReply { result: result.into(), failure, is_cancelled, health: None }
    }

    /// Prepares for an order that comes later. For one that is only planned, only checks it.
    pub async fn prepare(&self, order: &Order, status: &StatusReader) -> DisruptionProgress {
        if damaged_log::forbids(order, status) {
            return DisruptionProgress::Failed(damaged_log::REFUSAL.to_owned());
        }
        self.preparation.forget_failure(PREPARATION_RETRY);
        self.preparation.forget_plan(MAX_PLAN_AGE);
        let is_started = order.rollout() != 0;
        let (upgrades, config_dir) = (self.upgrades.clone(), self.paths.config_dir.clone());
        match order.kind.clone() {
            OrderKind::EndBoot { os, .. } => match reboot::driver(&config_dir) {
                Ok(_) if is_started && !os.is_empty() => {
                    self.preparation.poll(order.attempt, async move {
                        reboot::run_driver(&config_dir, "prepare", &os).await.into()
                    })
                }
                found => found.map(drop).into(),
            },
            OrderKind::Reset => reboot::driver(&config_dir)
                .and_then(|_| check_kernel().map_err(anyhow::Error::msg))
                .into(),
            OrderKind::Rollback(Switch { release, .. }, left) => {
                let level = status.group().map(|group| group.state().feature_level());
                if let Err(why) = upgrades.check_rollback(&left, level).await {
                    return why.into();
                }
                let (attempt, node) = flag_check(order, &release, Some(&left), status);
                self.preparation.poll(attempt, async move {
                    let node = node.as_ref().map(|(role, spec)| (*role, Arc::as_ref(spec)));
                    match upgrades.check_earlier_programs(&left, node).await {
                        // The stages of Kubernetes need the programs before the switch.
                        Ok(()) if is_started => upgrades.reinstall(&left).await.into(),
                        checked => checked.into(),
                    }
                })
            }
            OrderKind::Upgrade(Switch { release, .. }) => {
                let staged =
                    status.get(|node| node.releases.get(&release).cloned()).unwrap_or_default();
                match upgrades.slots() {
                    Err(why) => why.into(),
                    Ok(_) if staged.is_complete => {
                        let (attempt, node) = flag_check(order, &release, None, status);
                        self.preparation.poll(attempt, async move {
                            let node = node.as_ref().map(|(role, spec)| (*role, Arc::as_ref(spec)));
                            match upgrades.check_upgrade((release, false), node).await {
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
            OrderKind::RestartUnit(unit)
                if !is_started && status.get(|node| process(node, &unit)).is_none() =>
            {
                missing_unit(&unit)
            }
            OrderKind::Malformed => DisruptionProgress::Failed(MALFORMED.to_owned()),
            OrderKind::RestartMusterd if keeper::get().is_none() => {
                DisruptionProgress::Failed(KEEPS_NO_UNITS.to_owned())
            }
            OrderKind::RestartNode
            | OrderKind::RestartMusterd
            | OrderKind::RestartUnit(_)
            | OrderKind::AwaitUpdater
            | OrderKind::Rotate { .. } => DisruptionProgress::Done,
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

    /// Returns true if this `musterd` runs since before the order was given.
    const fn is_new(&self, order: &Order) -> bool {
        order.instance == self.instance
    }

    /// Returns true unless all units have started after the order was given. A crash of `musterd` does not restart them.
    fn may_have_older_units(&self, order: &Order) -> bool {
        self.is_new(order) || keeper::has_inherited_units()
    }

    /// Restarts `musterd` unless it has started with the keys of this phase. etcd and the API server read theirs once.
    fn load_keys(&self, order: &Order) -> DisruptionProgress {
        if !self.may_have_older_units(order)
            && self.first_index.load(Ordering::SeqCst) >= order.rollout()
        {
            return DisruptionProgress::Done;
        }
        self.restart_node(order)
    }

    /// Restarts `musterd` and its units outside of a rollout.
    pub fn restart(&self) {
        self.restart.give(RestartScope::WithUnits);
    }

    fn restart_musterd(&self, order: &Order) -> DisruptionProgress {
        self.once_permitted(order, || {
            if self.restart.give(RestartScope::Musterd) {
                info!(rollout = order.rollout(), "a rollout restarts musterd alone");
            }
        })
    }

    fn restart_node(&self, order: &Order) -> DisruptionProgress {
        self.once_permitted(order, || {
            kept_settings::release_at_next_start(&self.paths.state_dir);
            if self.restart.give(RestartScope::WithUnits) {
                info!(rollout = order.rollout(), "a rollout restarts musterd");
            }
        })
    }

    /// Calls `begin` if an order of this attempt has let the node go on.
    fn once_permitted(&self, order: &Order, begin: impl FnOnce()) -> DisruptionProgress {
        match self.drain.update(order.attempt, order.drain) {
            DisruptionProgress::Done => {
                begin();
                DisruptionProgress::Working
            }
            progress => progress,
        }
    }

    /// `left`: the releases that a rollback leaves; `None` for an upgrade.
    async fn switch(
        &self,
        order: &Order,
        switch: &Switch,
        left: Option<&LeftReleases>,
        status: &StatusReader,
        orders: &UnitOrders,
        is_ready: bool,
    ) -> DisruptionProgress {
        let order = UpgradeOrder {
            attempt: order.attempt,
            drain: self.drain.update(order.attempt, order.drain),
            permission: order.drain,
            release: switch.release,
            is_rollback: left.is_some(),
            left: left.cloned().unwrap_or_else(|| switch.release.into()),
            verdict: switch.verdict.clone(),
            starts_twice: switch.starts_twice,
            is_proven: switch.is_proven,
            deadline: switch.deadline,
            stage: switch.stage,
        };
        if order.is_rollback && order.stage < UpgradeStage::Kubelets {
            return self.stages.proceed(order, status, orders).await;
        }
        let is_deferred = switch.defers_restart || reprieve::must_keep_running(status, orders);
        let readiness = match (is_deferred, is_ready) {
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

    fn restart_unit(
        &self,
        order: &Order,
        unit: &str,
        status: &StatusReader,
        orders: &UnitOrders,
    ) -> DisruptionProgress {
        let mut last = self.unit.lock().unwrap_or_else(PoisonError::into_inner);
        let Some((name, pid)) = status.get(|node| process(node, unit)) else {
            return missing_unit(unit);
        };
        match need(order.attempt, self.may_have_older_units(order), *last, pid) {
            UnitStep::Nothing => DisruptionProgress::Done,
            UnitStep::Restart => self.once_permitted(order, || {
                info!(rollout = order.rollout(), unit = %name, "a rollout restarts a unit");
                *last = Some(UnitRestart { attempt: order.attempt, pid });
                orders.give_turn(name);
                orders.restart_or_start(name);
            }),
            UnitStep::Wait => DisruptionProgress::Working,
        }
    }
}

/// Returns the identity of the check before a switch, and this node's role and spec if it runs Kubernetes.
fn flag_check(
    order: &Order,
    release: &Digest,
    left: Option<&LeftReleases>,
    status: &StatusReader,
) -> (Attempt, Option<(Role, Arc<NodeSpec>)>) {
    let specs = status.get(|node| node.kubernetes.specs.clone());
    let spec = specs.map(|specs| Arc::clone(&specs.borrow()));
    // A plan has no id. Its release and its direction tell it from another one. Other flags need another check.
    let started = (order.rollout() != 0).then_some(order.attempt);
    let flags = spec.as_ref().map(|spec| (&spec.flags, &spec.documents));
    let hash = BuildHasherDefault::<DefaultHasher>::new().hash_one((
        started,
        release.as_bytes(),
        left,
        flags,
    ));
    let role = if status.group().is_some() { Role::ControlPlane } else { Role::Worker };
    ((order.rollout(), hash.cast_signed()), spec.map(|spec| (role, spec)))
}

fn missing_unit(unit: &str) -> DisruptionProgress {
    let unit = sanitize(unit);
    DisruptionProgress::Failed(format!("it runs no unit {unit:?}; see `musterctl services -n all`"))
}

/// Returns a unit of this node by its name, with its process.
fn process(node: &NodeStatus, name: &str) -> Option<(UnitName, Option<u32>)> {
    let unit = node.units.iter().find(|(unit, _)| unit.as_str() == name);
    unit.map(|(unit, published)| (*unit, published.status.pid))
}

/// Decides what the restart of a unit still needs. `pid`: the unit's process now.
fn need(attempt: Attempt, is_new: bool, last: Option<UnitRestart>, pid: Option<u32>) -> UnitStep {
    match last.filter(|last| last.attempt == attempt) {
        _ if !is_new => UnitStep::Nothing,
        None => UnitStep::Restart,
        Some(last) if pid.is_some() && pid != last.pid => UnitStep::Nothing,
        Some(_) => UnitStep::Wait,
    }
}

#[cfg(test)]
mod tests {
    use muster_messages::node::DisruptRequest;
    use muster_messages::node::disrupt_request::{Action, Reboot, Rotate};
    use muster_storage::LogCheck;

    use super::*;
    use crate::status::StatusWriter;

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
            let (node, restart) =
                DisruptionExecutor::new("w-1".parse().unwrap(), Arc::default(), releases);
            for (rollout, drain, expected) in [
                (1, Drain::Unspecified, (Outcome::Unspecified, false)),
                (1, Drain::Cancelled, (Outcome::Failed, false)),
                (1, Drain::Done, (Outcome::Failed, false)),
                (2, Drain::Done, (Outcome::Unspecified, true)),
                (2, Drain::Cancelled, (Outcome::Unspecified, true)),
            ] {
                let (action, drain) = (action.clone(), Some(drain.into()));
                let order = DisruptRequest { drain, action, ..order(rollout, node.instance, "") };
                let reply = node.disrupt(&Order::from(&order), &status, &orders, true).await;
                assert_eq!((reply.result(), restart.get().is_some()), expected, "{order:?}");
            }
        }
    }

    #[tokio::test]
    async fn a_node_whose_log_is_found_damaged_gives_up_an_order_that_has_not_begun() {
        let (writer, orders) = (StatusWriter::new(None, Vec::new()), UnitOrders::default());
        let (status, root) = (writer.reader(), tempfile::tempdir().unwrap());
        let (state_dir, config_dir) = (root.path().to_owned(), root.path().to_owned());
        let paths = NodePaths { state_dir, config_dir, ..NodePaths::default() };
        let (mut node, _) = DisruptionExecutor::new(
            "w-1".parse().unwrap(),
            Arc::new(paths),
            NodeReleases::new("unused".as_ref()),
        );
        let begun = order(1, node.instance, "");
        node.disrupt(&Order::from(&begun), &status, &orders, true).await;
        assert!(std::mem::take(&mut node.restart).get().is_some());

        writer.set_log_check(LogCheck::Damaged("a bit".to_owned()));
        let reboot = Action::Reboot(Reboot { os: String::new(), drain: Drain::Done.into() });
        for action in [None, Some(reboot)] {
            let next = DisruptRequest { action, ..order(2, node.instance, "") };
            let mut failure = String::new();
            while failure.is_empty() {
                tokio::task::yield_now().await;
                failure = node.disrupt(&Order::from(&next), &status, &orders, false).await.failure;
                assert_eq!(node.restart.get(), None);
            }
            assert_eq!(failure, format!("{NOT_DISRUPTED}: {}", damaged_log::REFUSAL));
        }
        let reply = node.disrupt(&Order::from(&begun), &status, &orders, false).await;
        assert_eq!(reply.result(), Outcome::Unspecified, "it keeps the slot");

        let update = DisruptRequest { by_updater: true, ..order(3, node.instance, "") };
        for (is_pending, expected) in [(true, Outcome::Unspecified), (false, Outcome::Failed)] {
            updater::set_pending(root.path(), is_pending).await.unwrap();
            assert_eq!(
                node.disrupt(&Order::from(&update), &status, &orders, false).await.result(),
                expected
            );
        }
    }

    #[test]
    fn a_unit_is_restarted_once_however_often_the_order_arrives() {
        assert_eq!(need((4, 0), true, None, Some(10)), UnitStep::Restart);
        let last = Some(UnitRestart { attempt: (4, 0), pid: Some(10) });
        assert_eq!(need((4, 0), true, last, Some(10)), UnitStep::Wait);
        assert_eq!(need((4, 0), true, last, None), UnitStep::Wait);
        assert_eq!(need((4, 0), true, last, Some(11)), UnitStep::Nothing);
        // musterd was restarted meanwhile, and its etcd with it.
        assert_eq!(need((4, 0), false, None, Some(12)), UnitStep::Nothing);
        assert_eq!(need((5, 0), true, last, Some(11)), UnitStep::Restart);
    }
}
