//! Orders that would start a unit which an operator has stopped. Only a later command of an operator may do that.

use muster_state::PowerAction;
use muster_types::NodeName;
use muster_units::units::UnitName;

use super::order::{Order, OrderKind};
use crate::status::unit_orders::UnitOrders;

/// Returns the reason why the node does not carry the order out, if that would undo a stop.
pub(super) fn refusal(order: &Order, orders: &UnitOrders, node: &NodeName) -> Option<String> {
    let mut stops = orders.stops().into_iter();
    let (unit, _) = stops.find(|(unit, at)| {
        starts(&order.kind, *unit) && (order.is_automatic || at.0 >= order.rollout())
    })?;
    Some(format!(
        "an operator has stopped its {unit}; `musterctl service start {unit} -n {node}` starts it"
    ))
}

/// Returns true if the unit runs after the order. A new `musterd` starts all units.
fn starts(kind: &OrderKind, unit: UnitName) -> bool {
    match kind {
        OrderKind::RestartUnit(name) => name == unit.as_str(),
        OrderKind::RestartNode
        | OrderKind::RestartMusterd
        | OrderKind::Upgrade(_)
        | OrderKind::Rollback(..)
        | OrderKind::Rotate { .. } => true,
        OrderKind::EndBoot { action, .. } => *action == PowerAction::Reboot,
        // No order stops an updater.
        OrderKind::AwaitUpdater | OrderKind::Reset | OrderKind::Malformed => false,
    }
}

#[cfg(test)]
mod tests {
    use muster_messages::node::DisruptRequest;
    use muster_types::LogIndex;

    use super::*;

    #[test]
    fn only_an_operator_s_later_rollout_starts_a_stopped_unit() {
        let orders = UnitOrders::default();
        orders.stop(UnitName::new("kubelet"), LogIndex(10));
        for (rollout, unit, is_automatic, is_refused) in [
            (10, "kubelet", false, true),
            (10, "", false, true),
            (10, "kube-proxy", false, false),
            (11, "kubelet", false, false),
            (11, "kubelet", true, true),
        ] {
            let unit = unit.to_owned();
            let request = DisruptRequest { rollout, unit, is_automatic, ..<_>::default() };
            let found = refusal(&Order::from(&request), &orders, &"w-1".parse().unwrap());
            assert_eq!(found.is_some(), is_refused, "{request:?}");
        }
    }
}
