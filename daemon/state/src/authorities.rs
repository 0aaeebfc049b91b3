//! The cluster's authorities: created once by the first leader and committed to the Raft log.

use muster_pki::authority::{Authority, AuthorityKind, ServiceAccountKey};
use muster_types::NodeId;
use serde::{Deserialize, Serialize};

use super::{ClusterState, CommandOutcome, CommandRefusal, RefusalKind};

/// Every authority of the cluster with its private key. Only control-plane nodes hold this.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterAuthorities {
    /// Issues node certificates.
    pub machine: Authority,
    pub etcd: Authority,
    pub kubernetes: Authority,
    pub front_proxy: Authority,
    pub service_account: ServiceAccountKey,
}

impl ClusterAuthorities {
    /// Every authority, in listing order.
    pub fn all(&self) -> [&Authority; 4] {
        [&self.machine, &self.etcd, &self.kubernetes, &self.front_proxy]
    }

    /// The authority of this kind.
    pub const fn get(&self, kind: AuthorityKind) -> &Authority {
        match kind {
            AuthorityKind::Machine => &self.machine,
            AuthorityKind::Etcd => &self.etcd,
            AuthorityKind::Kubernetes => &self.kubernetes,
            AuthorityKind::FrontProxy => &self.front_proxy,
        }
    }

    pub const fn get_mut(&mut self, kind: AuthorityKind) -> &mut Authority {
        match kind {
            AuthorityKind::Machine => &mut self.machine,
            AuthorityKind::Etcd => &mut self.etcd,
            AuthorityKind::Kubernetes => &mut self.kubernetes,
            AuthorityKind::FrontProxy => &mut self.front_proxy,
        }
    }

    pub(super) fn check(&self) -> Result<(), CommandRefusal> {
        for (authority, expected) in self.all().into_iter().zip(AuthorityKind::ALL) {
            if authority.kind() != expected {
                return Err(CommandRefusal::new(
                    RefusalKind::Invalid,
                    format!(
                        "expected the {expected} authority, found one of the kind {}; create the \
                         authorities again",
                        authority.kind()
                    ),
                ));
            }
        }
        Ok(())
    }
}

impl ClusterState {
    /// The authorities; `None` until they are installed.
    pub fn authorities(&self) -> Option<&ClusterAuthorities> {
        self.authorities.as_ref()
    }

    /// The certificates (DER) that members check each other against; empty until installed.
    pub fn machine_authorities(&self) -> Vec<Vec<u8>> {
        self.trusted(AuthorityKind::Machine)
            .iter()
            .map(|certificate| certificate.to_vec())
            .collect()
    }

    pub(super) fn install_authorities(
        &mut self,
        by: &NodeId,
        authorities: &ClusterAuthorities,
    ) -> Result<CommandOutcome, CommandRefusal> {
        self.require_control_plane(by)?;
        match &self.authorities {
            None => {
                authorities.check()?;
                self.authorities = Some(authorities.clone());
                Ok(CommandOutcome::Done)
            }
            Some(held) if held == authorities => Ok(CommandOutcome::Unchanged),
            Some(_) => Err(CommandRefusal::new(
                RefusalKind::Conflict,
                "the cluster already has other authorities; discard these and use those",
            )),
        }
    }
}
