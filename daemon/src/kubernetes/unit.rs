//! Controller of one unit of Kubernetes: starts it after its dependency, follows the orders of operators and
//! rollouts, and publishes it.

use std::time::Duration;

use muster_kubernetes::balancer::ApiServerBalancer;
use muster_kubernetes::units::{StartDependency, SupervisedUnit, UnitDefinition};
use muster_types::kubernetes::{API_SERVER, KUBELET};
use muster_units::supervisor::SupervisorStopped;
use muster_units::units::UnitHealth::{Healthy, Waiting};
use muster_units::units::UnitName;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::config::unit_turn::UnitTurn;
use crate::pki::kubernetes_keys::NodeKeys;
use crate::process::tick::next_tick;
use crate::status::unit_orders::UnitOrderWatcher;
use crate::status::{PublishedUnit, StatusWriter, UnitCertificate, UnitStatusWriter};

/// Interval of a check without events, before the unit's start and after it.
const START_INTERVAL: Duration = Duration::from_millis(100);
const RESYNC_INTERVAL: Duration = Duration::from_secs(1);

/// Longest wait for the pod network. Without an API, kubelet may still have to free the disk.
const NETWORK_TIMEOUT: Duration = Duration::from_secs(20);

/// Inputs and outputs of the controller.
#[derive(Debug)]
pub(super) struct UnitController {
    pub(super) node: muster_types::NodeName,
    pub(super) definition: &'static UnitDefinition,
    /// The condition of its first start on this machine.
    pub(super) after: StartDependency,
    /// Its first start also waits for the pod network. A kubelet that finds its Node ready from before a boot or a
    /// rebuild, and no network, reports it as not ready. It corrects that only 10 s later.
    pub(super) awaits_network: bool,
    /// A reason why it must not run. Reads well after "waits for …".
    pub(super) obstacle: watch::Receiver<Option<String>>,
    pub(super) balancer: ApiServerBalancer,
    pub(super) keys: watch::Receiver<Option<NodeKeys>>,
    pub(super) orders: UnitOrderWatcher,
    pub(super) turn: UnitTurn,
    pub(super) writer: UnitStatusWriter,
    pub(super) status: StatusWriter,
}

impl UnitController {
    /// Runs until the supervisor has ended.
    pub(super) async fn run(mut self, unit: &SupervisedUnit) -> Result<(), SupervisorStopped> {
        let name = self.definition.name;
        let (mut statuses, mut restarts, mut is_started) = (unit.status(), 0, false);
        let (begun, mut node) = (Instant::now(), self.status.reader());
        // The process of an earlier `musterd` has met the conditions of a first start.
        let mut is_inherited = unit.supervisor.status().borrow().pid.is_some();
        loop {
            self.awaits_network &= node.get_and_update(|node| node.kubernetes.paths.is_none())
                && begun.elapsed() < NETWORK_TIMEOUT;
            let order = self.orders.get();
            let must_restart = std::mem::replace(&mut restarts, order.restarts) != order.restarts;
            let blocked = if order.is_final {
                Some(format!("its {name}: it has stopped, because the machine goes down"))
            } else if order.is_stopped {
                Some(format!(
                    "its {name}: an operator has stopped it; `musterctl service start {name} -n {}` starts it",
                    self.node
                ))
            } else {
                let obstacle = self.obstacle.borrow().clone();
                obstacle
                    .or_else(|| self.missing_dependency().filter(|_| !is_started && !is_inherited))
            };
            let was_started = std::mem::replace(&mut is_started, blocked.is_none());
            let status = statuses.borrow_and_update().clone();
            let needs_repair = self.turn.follow(order, &status, unit.started_settings()).await;
            self.writer.publish(PublishedUnit { status, blocked, leaves: self.leaves() });
            self.status.set_started_flags(name, unit.started_flags());
            if name.as_str() == KUBELET {
                self.status.set_started_pod_network(unit.started_pod_network());
            }
            self.status.set_started_documents(name, unit.started_documents());
            self.status.set_started_logins(unit.started_logins());
            self.status.set_started_version(name, unit.started_version());
            match (was_started, is_started) {
                (false, true) => {
                    unit.start().await?;
                    if is_inherited && must_restart {
                        unit.supervisor.restart().await?;
                    }
                }
                (true, false) => unit.supervisor.stop().await?,
                (false, false) if is_inherited => unit.supervisor.stop().await?,
                (true, true) if must_restart || needs_repair => unit.supervisor.restart().await?,
                _ => {}
            }
            is_inherited = false;
            tokio::select! {
                _ = statuses.changed() => {}
                () = self.orders.changed() => {}
                Ok(()) = node.changed(), if !is_started => {}
                () = next_tick(if is_started { RESYNC_INTERVAL } else { START_INTERVAL }) => {}
            }
        }
    }

    fn missing_dependency(&self) -> Option<String> {
        if self.definition.name.as_str() == KUBELET
            && let Some(hold) = self.status.reader().fencing().own.borrow().hold.clone()
        {
            return Some(hold);
        }
        if self.awaits_network {
            return Some("its pod network, which needs an API server".to_owned());
        }
        match self.after {
            StartDependency::Nothing => None,
            // The endpoint holds their connections until a server is ready, so they start next to this node's own.
            StartDependency::Api
                if self.balancer.has_ready_server() || self.answers(UnitName::new(API_SERVER)) =>
            {
                None
            }
            StartDependency::Api => Some(
                "an API server: none is ready on port 6443 of the control-plane nodes".to_owned(),
            ),
            StartDependency::Unit(other) => (!self.answers(other)).then(|| format!("its {other}")),
        }
    }

    fn answers(&self, unit: UnitName) -> bool {
        self.status.reader().get(|node| {
            node.units
                .get(&unit)
                .is_some_and(|unit| matches!(unit.status.health, Healthy | Waiting(_)))
        })
    }

    fn leaves(&self) -> Vec<UnitCertificate> {
        let keys = self.keys.borrow();
        let leaves = self.definition.keys.iter().filter_map(|file| {
            let (authority, leaf) = keys.as_ref()?.leaves.get(file)?;
            Some(UnitCertificate {
                name: file.as_str(),
                authority: *authority,
                certificate: leaf.chain.first()?.clone(),
            })
        });
        leaves.collect()
    }
}
