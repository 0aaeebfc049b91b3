//! The floating addresses of this control-plane node: one holder task for each that the configuration has.

mod check;
mod holder;

use std::collections::BTreeMap;

use muster_config::FloatingAddresses;
use muster_kubernetes::floating::ConnectionDrain;
use muster_kubernetes::host::KubernetesHost;
use muster_types::{ConfigVersion, NodeName, Role};
use muster_units::units::UnitStatus;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

pub(crate) use self::check::foresee_problems;
use self::holder::AddressHolder;
use crate::config::agreed::ConfigReceiver;
use crate::raft::{AddressLease, RaftGroup};
use crate::status::StatusWriter;

/// Inputs and outputs of the controller.
#[derive(Debug)]
pub(super) struct FloatingAddressController {
    pub(super) name: NodeName,
    pub(super) group: RaftGroup,
    pub(super) host: KubernetesHost,
    pub(super) config: ConfigReceiver,
    /// The status of this node's API server.
    pub(super) server: watch::Receiver<UnitStatus>,
    pub(super) status: StatusWriter,
}

impl FloatingAddressController {
    /// Runs until `stop`. Returns once all addresses are handed over.
    pub(super) async fn run(mut self, stop: CancellationToken) {
        let (mut tasks, mut running) = (JoinSet::new(), BTreeMap::new());
        let mut before = FloatingAddresses::new();
        loop {
            if let Some((version, wanted)) = self.wanted() {
                let gone = before.keys().filter(|address| !wanted.contains_key(address));
                let new = wanted.iter().filter(|(address, name)| before.get(address) != Some(name));
                let changed = gone.map(|at| (*at, false)).chain(new.map(|(at, _)| (*at, true)));
                self.status.set_floating_version(version, &changed.collect::<Vec<_>>());
                before.clone_from(&wanted);
                // Dropping a sender ends its task.
                running.retain(|address, _| wanted.contains_key(address));
                for (address, name) in wanted {
                    let sender = running.entry(address).or_insert_with(|| {
                        let (sender, interface) = watch::channel(name.clone());
                        let holder = AddressHolder {
                            address,
                            group: self.group.clone(),
                            interface,
                            server: self.server.clone(),
                            drain: ConnectionDrain::new(address, &self.host),
                            status: self.status.clone(),
                            stop: stop.clone(),
                        };
                        tasks.spawn(holder.run(AddressLease::new(self.group.clone(), address)));
                        sender
                    });
                    sender.send_replace(name);
                }
            }
            while tasks.try_join_next().is_some() {}
            if !matches!(stop.run_until_cancelled(self.config.changed()).await, Some(Ok(()))) {
                break;
            }
        }
        tasks.join_all().await;
    }

    /// Returns `None` while the configuration is unknown or unreadable.
    fn wanted(&mut self) -> Option<(ConfigVersion, FloatingAddresses)> {
        let current = self.config.borrow_and_update().clone()?;
        let settings = current.config.as_ref().ok()?.settings(&self.name, Role::ControlPlane);
        Some((current.version, settings.kubernetes.api_access.floating))
    }
}
