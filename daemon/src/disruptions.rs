//! Disruptions of this node that a rollout orders: restarts of `musterd` and of its units, and upgrades.

use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use muster_init::units::UnitName;
use muster_messages::node::disrupt_reply::Result as Outcome;
use muster_messages::node::{DisruptReply, DisruptRequest};
use muster_release::Digest;
use muster_types::text::sanitize;
use tokio::sync::watch;
use tracing::info;

use crate::releases::Releases;
use crate::status::{NodeStatus, StatusReader};
use crate::unit_orders::UnitOrders;
use crate::upgrade::{Progress, UpgradeOrder, Upgrades};

/// Makes the disruptions of this node.
#[derive(Debug)]
pub struct Disruptions {
    /// A random number of this start of `musterd`.
    pub instance: u64,
    /// True once `musterd` is to be restarted.
    restart: watch::Sender<bool>,
    unit: Mutex<Option<UnitRestart>>,
    /// The machine's updater has said that it needs no restart, or no other one.
    updater_is_done: AtomicBool,
    pub upgrades: Upgrades,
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

impl Disruptions {
    /// Returns the disruptions, and the order to restart `musterd`.
    pub fn new(state_dir: &Path, releases: Releases) -> (Self, watch::Receiver<bool>) {
        let (restart, ordered) = watch::channel(false);
        let upgrades = Upgrades::new(state_dir, releases, restart.clone());
        let instance = rand::random::<u64>() | 1;
        let (unit, updater_is_done) = (Mutex::default(), AtomicBool::new(false));
        (Self { instance, restart, unit, updater_is_done, upgrades }, ordered)
    }

    /// Carries out an order, unless that was done before. Returns the result so far, without the health.
    pub async fn disrupt(
        &self,
        request: &DisruptRequest,
        status: &StatusReader,
        orders: &UnitOrders,
    ) -> DisruptReply {
        if request.by_updater {
            let is_done =
                request.instance != self.instance || self.updater_is_done.load(Ordering::SeqCst);
            let result = if is_done { Outcome::Done } else { Outcome::Unspecified };
            return DisruptReply { result: result.into(), ..DisruptReply::default() };
        }
        if request.release.is_empty() {
            return self.restart(request, status, orders);
        }
        let progress = match Digest::from_slice(&request.release) {
            None => Progress::Failed("the digest of the release is malformed".to_owned()),
            Some(release) => {
                let order = UpgradeOrder {
                    attempt: (request.rollout, request.granted_ms),
                    release,
                    is_new: request.instance == self.instance,
                    is_accepted: request.accepted,
                    deadline: Duration::from_millis(request.trial_ms),
                };
                self.upgrades.proceed(order).await
            }
        };
        let (result, failure) = match progress {
            Progress::Working => (Outcome::Unspecified, String::new()),
            Progress::Done => (Outcome::Done, String::new()),
            Progress::Failed(why) => (Outcome::Failed, why),
        };
        DisruptReply { result: result.into(), failure, health: None }
    }

    /// Notes if the machine's updater still wants to restart it.
    pub fn set_updater_done(&self, is_done: bool) {
        self.updater_is_done.store(is_done, Ordering::SeqCst);
    }

    fn restart(
        &self,
        request: &DisruptRequest,
        status: &StatusReader,
        orders: &UnitOrders,
    ) -> DisruptReply {
        let mut last = self.unit.lock().unwrap_or_else(PoisonError::into_inner);
        let unit = if request.unit.is_empty() { None } else { Some(&*request.unit) };
        let process = unit.and_then(|unit| status.get(|node| process(node, unit)));
        if unit.is_some() && process.is_none() {
            let failure = format!("it runs no unit {:?}", sanitize(&request.unit));
            return DisruptReply { result: Outcome::Failed.into(), failure, health: None };
        }
        let pid = process.and_then(|(_, pid)| pid);
        let done = match need(request, self.instance, *last, pid) {
            DisruptionStep::Nothing => Outcome::Done,
            DisruptionStep::RestartNode => {
                if !self.restart.send_replace(true) {
                    info!(rollout = request.rollout, "a rollout restarts musterd");
                }
                Outcome::Unspecified
            }
            DisruptionStep::RestartUnit => {
                if let Some((name, _)) = process {
                    info!(rollout = request.rollout, unit = %name, "a rollout restarts a unit");
                    *last = Some(UnitRestart { order: (request.rollout, request.granted_ms), pid });
                    orders.restart(name);
                }
                Outcome::Unspecified
            }
            DisruptionStep::Wait => Outcome::Unspecified,
        };
        DisruptReply { result: done.into(), failure: String::new(), health: None }
    }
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
    use super::*;

    fn order(rollout: u64, instance: u64, unit: &str) -> DisruptRequest {
        DisruptRequest { rollout, instance, unit: unit.to_owned(), ..DisruptRequest::default() }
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
