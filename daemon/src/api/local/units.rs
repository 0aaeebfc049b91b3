//! Calls about this node's units: the supervised processes, and `musterd` itself.

use std::time::Duration;

use muster_machine::process::{ProcessUsage, usage};
use muster_messages::operator as wire;
use muster_messages::operator::control_unit_request::Action;
use muster_messages::operator::unit::Phase;
use muster_state::feature_level::SLOT_HOLDS;
use muster_types::LogIndex;
use muster_units::units::{UnitName, UnitPhase};
use tokio::time::timeout;
use tonic::Status;

use super::NodeCalls;
use crate::health::node_status::unit_with_reason;
use crate::raft::grpc_status::unavailable;
use crate::status::MUSTERD;
use crate::status::PublishedUnit;
use crate::status::unit_orders::disruption_of;

/// Time limit for a unit to do what was ordered. etcd needs up to three seconds to stop.
const ACTION_TIMEOUT: Duration = Duration::from_secs(8);

impl NodeCalls {
    #[expect(clippy::unused_async, reason = "every call is dispatched in the same form")]
    pub(super) async fn list_units(
        &self,
        _: wire::ListUnitsRequest,
    ) -> Result<wire::ListUnitsReply, Status> {
        let units = self.node.status.get(|node| node.units.clone());
        let mut listed = vec![self.musterd()];
        listed.extend(units.iter().map(|(name, unit)| describe(*name, unit)));
        Ok(wire::ListUnitsReply { units: listed.into_iter().map(with_usage).collect() })
    }

    fn musterd(&self) -> wire::Unit {
        wire::Unit {
            name: MUSTERD.to_owned(),
            phase: Phase::Running.into(),
            pid: std::process::id(),
            waiting_for: self.node.waiting_for().unwrap_or_default(),
            ..wire::Unit::default()
        }
    }

    /// Orders an action, and waits until it is done, but not for long. The reply has the unit as it is
    /// then.
    pub(super) async fn control_unit(
        &self,
        request: wire::ControlUnitRequest,
    ) -> Result<wire::ControlUnitReply, Status> {
        let (name, before) = self.unit(&request.unit)?;
        self.check_hold(&request).await?;
        let is_done: fn(&PublishedUnit, &PublishedUnit) -> bool = match request.action() {
            Action::Unspecified => return Err(Status::invalid_argument("no action is given")),
            Action::Start => {
                if before.status.phase == UnitPhase::Stopped {
                    self.node.orders.give_turn(name);
                }
                self.node.orders.start(name);
                |_, now| now.status.pid.is_some()
            }
            Action::Stop => {
                self.node.orders.stop(name, LogIndex(request.log_index));
                |_, now| now.blocked.is_some() && now.status.phase == UnitPhase::Stopped
            }
            Action::Restart => {
                self.node.orders.give_turn(name);
                self.node.orders.restart_or_start(name);
                |before, now| now.status.pid.is_some() && now.status.pid != before.status.pid
            }
        };
        tracing::info!(unit = %name, action = request.action().as_str_name(), "unit controlled");
        let mut status = self.node.status.clone();
        let wait = async {
            while !status.get_and_update(|node| {
                node.units.get(&name).is_none_or(|now| is_done(&before, now))
            }) {
                if status.changed().await.is_err() {
                    break;
                }
            }
        };
        // In time or not: the reply shows the unit's phase.
        timeout(ACTION_TIMEOUT, wait).await.ok();
        let (name, unit) = self.unit(&request.unit)?;
        Ok(wire::ControlUnitReply { unit: Some(with_usage(describe(name, &unit))) })
    }

    /// Refuses an order whose call has lost the disruption slot: another node may be down by now.
    async fn check_hold(&self, request: &wire::ControlUnitRequest) -> Result<(), Status> {
        let group = self.node.status.group().filter(|it| it.state().feature_level() >= SLOT_HOLDS);
        let Some((group, operation)) = group.zip(disruption_of(request)) else { return Ok(()) };
        let state = group.catch_up().await.map_err(|error| unavailable(&error))?;
        if state.is_acting(&group.me(), &operation) {
            return Ok(());
        }
        Err(Status::failed_precondition(
            "the call has lost the disruption slot; repeat the command",
        ))
    }

    /// Finds a supervised process by its name.
    fn unit(&self, name: &str) -> Result<(UnitName, PublishedUnit), Status> {
        let units = self.node.status.get(|node| node.units.clone());
        let found = units.iter().find(|(unit, _)| unit.as_str() == name);
        if let Some((name, unit)) = found {
            return Ok((*name, unit.clone()));
        }
        if name == MUSTERD {
            return Err(Status::failed_precondition(format!(
                "musterd supervises the units and cannot stop itself; try `musterctl restart -n {}`",
                self.node.name
            )));
        }
        let known: Vec<_> = units.keys().map(|unit| unit.as_str()).collect();
        let known = if known.is_empty() { "none".to_owned() } else { known.join(", ") };
        let name = muster_types::text::sanitize(name);
        Err(Status::not_found(format!("there is no unit {name:?} here; units: {known}")))
    }
}

fn describe(name: UnitName, unit: &PublishedUnit) -> wire::Unit {
    wire::Unit { last_lines: unit.status.last_lines.clone(), ..unit_with_reason(name, unit) }
}

/// Adds the resources of the unit's process. Reading /proc blocks only for as long as the kernel computes.
fn with_usage(unit: wire::Unit) -> wire::Unit {
    match usage(unit.pid) {
        Some(ProcessUsage { started, memory }) => {
            wire::Unit { started_ms: started.as_millis(), memory, ..unit }
        }
        None => unit,
    }
}
