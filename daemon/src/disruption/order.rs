//! An order of a rollout to this node, decoded from its message. Pure.

use std::time::Duration;

use muster_messages::node::DisruptRequest;
use muster_messages::node::disrupt_request::{Action, Drain, Reboot, Stage};
use muster_release::Digest;
use muster_state::PowerAction;
use muster_state::limits::MAX_ROLLOUT_REASON;
use muster_types::kubernetes::UpgradeStage;
use muster_types::text::sanitize_within;

use super::job::Attempt;
use super::left_releases::LeftReleases;
use crate::status::MUSTERD;

/// One repetition of an order.
#[derive(Debug, Clone)]
pub struct Order {
    /// The rollout, and the time at which the node got the slot. A plan has the rollout 0.
    pub attempt: Attempt,
    /// Instance number of the `musterd` that got the slot.
    pub instance: u64,
    /// Whether the node may go on. An order without a drain and without a gate lets it.
    pub drain: Drain,
    /// No operator has asked for the rollout.
    pub is_automatic: bool,
    pub kind: OrderKind,
}

/// What an order asks for.
#[derive(Debug, Clone)]
pub enum OrderKind {
    RestartNode,
    /// Its units keep running.
    RestartMusterd,
    RestartUnit(String),
    /// The machine's own updater restarts it.
    AwaitUpdater,
    Upgrade(Switch),
    Rollback(Switch, LeftReleases),
    /// A reboot or a shutdown. `os` is the operating system to boot into; empty for the same.
    EndBoot {
        action: PowerAction,
        os: String,
    },
    /// The node only reports the end of its drain.
    Reset,
    Rotate {
        machine_authorities: Vec<Vec<u8>>,
    },
    /// An upgrade or a rollback whose digest is malformed.
    Malformed,
}

/// The terms of an upgrade or a rollback.
#[derive(Debug, Clone)]
pub struct Switch {
    /// Digest of the manifest of the release to run, or to leave.
    pub release: Digest,
    pub verdict: TrialVerdict,
    pub starts_twice: bool,
    pub is_proven: bool,
    /// A release on trial must not restart: another control-plane node is not known to be ready.
    pub defers_restart: bool,
    pub deadline: Duration,
    pub stage: UpgradeStage,
}

/// The cluster's judgement of a release on trial.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum TrialVerdict {
    Open,
    Accepted,
    Rejected(String),
}

impl Order {
    pub(super) const fn rollout(&self) -> u64 {
        self.attempt.0
    }
}

impl From<&DisruptRequest> for Order {
    fn from(request: &DisruptRequest) -> Self {
        let end_boot = |action, order: &Reboot| OrderKind::EndBoot { action, os: order.os.clone() };
        let kind = match &request.action {
            _ if request.by_updater => OrderKind::AwaitUpdater,
            None if !request.release.is_empty() => {
                switch(request, &request.release).map_or(OrderKind::Malformed, OrderKind::Upgrade)
            }
            None if request.unit.is_empty() => OrderKind::RestartNode,
            None if request.unit == MUSTERD => OrderKind::RestartMusterd,
            // Also an action that this version does not know: it comes with a unit that no node has.
            None => OrderKind::RestartUnit(request.unit.clone()),
            Some(Action::Rollback(release)) => {
                switch(request, release).map_or(OrderKind::Malformed, |switch| {
                    let left = LeftReleases::new(switch.release, &request.also_leaves);
                    OrderKind::Rollback(switch, left)
                })
            }
            Some(Action::Reboot(order)) => end_boot(PowerAction::Reboot, order),
            Some(Action::Shutdown(order)) => end_boot(PowerAction::PowerOff, order),
            Some(Action::Reset(_)) => OrderKind::Reset,
            Some(Action::Rotate(order)) => {
                OrderKind::Rotate { machine_authorities: order.machine_authorities.clone() }
            }
        };
        let drain = match &request.action {
            Some(Action::Reboot(order) | Action::Shutdown(order) | Action::Reset(order)) => {
                order.drain()
            }
            _ if request.drain.is_some() => request.drain(),
            _ => Drain::Done,
        };
        Self {
            attempt: (request.rollout, request.granted_ms),
            instance: request.instance,
            drain,
            is_automatic: request.is_automatic,
            kind,
        }
    }
}

fn switch(request: &DisruptRequest, release: &[u8]) -> Option<Switch> {
    Some(Switch {
        release: Digest::from_slice(release)?,
        verdict: match request.rejection.as_str() {
            "" if request.accepted => TrialVerdict::Accepted,
            "" => TrialVerdict::Open,
            reason => TrialVerdict::Rejected(sanitize_within(reason, MAX_ROLLOUT_REASON)),
        },
        starts_twice: request.starts_twice,
        is_proven: request.is_proven,
        defers_restart: request.defers_restart,
        deadline: Duration::from_millis(request.trial_ms),
        stage: match request.stage() {
            Stage::ApiServers => UpgradeStage::ApiServers,
            Stage::Controllers => UpgradeStage::Controllers,
            Stage::Unspecified => UpgradeStage::Kubelets,
        },
    })
}
