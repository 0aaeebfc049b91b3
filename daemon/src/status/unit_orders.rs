//! Orders of operators about this node's units: stopped, or restarted. They last until `musterd` ends: a
//! machine that boots runs what the cluster assigns. Does not act: each unit's controller follows them.

use std::collections::BTreeMap;

use muster_messages::operator::ControlUnitRequest;
use muster_messages::operator::control_unit_request::Action;
use muster_state::rollout::SlotOperation;
use muster_types::LogIndex;
use muster_units::units::UnitName;
use tokio::sync::watch;

/// Returns the disruption that an operator orders; `None` for a start.
pub(crate) fn disruption_of(request: &ControlUnitRequest) -> Option<SlotOperation> {
    let unit = request.unit.clone();
    match request.action() {
        Action::Stop => Some(SlotOperation::Stop { unit }),
        Action::Restart => Some(SlotOperation::Restart { unit }),
        Action::Start | Action::Unspecified => None,
    }
}

/// Order about one unit.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct UnitOrder {
    /// The unit must not run.
    pub is_stopped: bool,
    /// If an operator has stopped it: the index of the Raft log at that time.
    pub stopped_at: Option<LogIndex>,
    /// No operator has stopped it: the machine goes down.
    pub is_final: bool,
    /// Number of restarts that operators have ordered.
    pub restarts: u64,
    /// Number of times that the unit was told to take the current settings.
    pub turns: u64,
}

/// The orders about all units of this node. Cloneable: the calls change them, the controllers watch.
#[derive(Debug, Clone, Default)]
pub struct UnitOrders(watch::Sender<BTreeMap<UnitName, UnitOrder>>);

impl UnitOrders {
    /// Lets the unit run, whoever has stopped it. Only for an operator's command that is later than any stop.
    pub fn start(&self, unit: UnitName) {
        self.change(unit, |order| (order.is_stopped, order.stopped_at) = (false, None));
    }

    /// Stops the unit until it is started.
    pub fn stop(&self, unit: UnitName, at: LogIndex) {
        self.change(unit, |order| (order.is_stopped, order.stopped_at) = (true, Some(at)));
    }

    /// Returns the units that operators have stopped, each with [`UnitOrder::stopped_at`].
    pub fn stops(&self) -> Vec<(UnitName, LogIndex)> {
        let orders = self.0.borrow();
        orders.iter().filter_map(|(unit, order)| Some((*unit, order.stopped_at?))).collect()
    }

    /// Stops the unit because the machine goes down.
    pub fn stop_finally(&self, unit: UnitName) {
        self.change(unit, |order| (order.is_stopped, order.is_final) = (true, true));
    }

    /// Restarts the unit. A stopped one stays so.
    pub fn restart(&self, unit: UnitName) {
        self.change(unit, |order| order.restarts += 1);
    }

    /// Restarts the unit, or [starts](Self::start) it.
    pub fn restart_or_start(&self, unit: UnitName) {
        self.change(unit, |order| {
            (order.is_stopped, order.stopped_at) = (false, None);
            order.restarts += 1;
        });
    }

    /// Lets the next start of the unit take the current settings. Any other start has those of the last one.
    pub fn give_turn(&self, unit: UnitName) {
        self.change(unit, |order| order.turns += 1);
    }

    /// Returns a watcher of one unit's order.
    pub fn watch(&self, unit: UnitName) -> UnitOrderWatcher {
        UnitOrderWatcher { unit, orders: self.0.subscribe() }
    }

    fn change(&self, unit: UnitName, change: impl FnOnce(&mut UnitOrder)) {
        self.0.send_modify(|orders| change(orders.entry(unit).or_default()));
    }
}

/// Watches the order about one unit.
#[derive(Debug)]
pub struct UnitOrderWatcher {
    unit: UnitName,
    orders: watch::Receiver<BTreeMap<UnitName, UnitOrder>>,
}

impl UnitOrderWatcher {
    /// Returns the order, and marks it as seen.
    pub fn get(&mut self) -> UnitOrder {
        self.orders.borrow_and_update().get(&self.unit).copied().unwrap_or_default()
    }

    /// Waits for a new order about any unit. Cancel-safe. Never returns if there can be none.
    pub async fn changed(&mut self) {
        if self.orders.changed().await.is_err() {
            std::future::pending::<()>().await;
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;

    #[test]
    fn nothing_automatic_undoes_the_stop_of_an_operator() {
        let (etcd, orders) = (UnitName::new("etcd"), UnitOrders::default());
        orders.stop(etcd, LogIndex(7));
        orders.restart(etcd);
        assert!(orders.watch(etcd).get().is_stopped);
        assert_eq!(orders.stops(), [(etcd, LogIndex(7))]);
    }

    #[test]
    fn an_order_stands_until_the_next_one() {
        let etcd = UnitName::new("etcd");
        let orders = UnitOrders::default();
        let mut watcher = orders.watch(etcd);
        assert_eq!(watcher.get(), UnitOrder::default());
        orders.stop(etcd, LogIndex(7));
        assert!(watcher.changed().now_or_never().is_some());
        assert!(watcher.get().is_stopped);
        orders.restart_or_start(etcd);
        assert_eq!(watcher.get(), UnitOrder { restarts: 1, ..UnitOrder::default() });
        orders.stop(etcd, LogIndex(7));
        orders.start(etcd);
        assert_eq!(watcher.get(), UnitOrder { restarts: 1, ..UnitOrder::default() });
        assert!(watcher.changed().now_or_never().is_none());
    }
}
