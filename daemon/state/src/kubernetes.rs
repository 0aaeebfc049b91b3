//! The parameters of Kubernetes: set once, by the first control-plane node that is configured for it.

use muster_types::kubernetes::ClusterNetwork;

use super::command::{EnableKubernetes, KubernetesParameters};
use super::feature_level::POD_CONFINEMENT;
use super::{ClusterState, CommandOutcome, CommandRefusal, RefusalKind};

impl ClusterState {
    /// The parameters; `None` in a cluster without Kubernetes.
    pub fn kubernetes(&self) -> Option<&KubernetesParameters> {
        self.kubernetes.as_ref()
    }

    /// The networks, with the defaults of the cluster's feature level.
    pub fn kubernetes_network(&self) -> Option<ClusterNetwork> {
        let confines_pods = self.feature_level() >= POD_CONFINEMENT;
        Some(ClusterNetwork { confines_pods, ..self.kubernetes()?.network.clone() })
    }

    pub(super) fn enable_kubernetes(
        &mut self,
        enable: &EnableKubernetes,
    ) -> Result<CommandOutcome, CommandRefusal> {
        self.require_control_plane(&enable.by)?;
        self.refuse_until_restored()?;
        match &self.kubernetes {
            None => {
                self.kubernetes = Some(enable.parameters.clone());
                Ok(CommandOutcome::Done)
            }
            Some(held) if *held == enable.parameters => Ok(CommandOutcome::Unchanged),
            Some(_) => Err(CommandRefusal::new(
                RefusalKind::Conflict,
                "Kubernetes is enabled already, with other networks or another encryption key",
            )),
        }
    }
}
