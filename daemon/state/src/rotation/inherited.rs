//! The keys, and the rotation of them, that a backup carries to a rebuilt cluster.

use muster_pki::authority::AuthorityKind;
use muster_pki::identity::MAX_CERTIFICATE;

use super::{KeyRotation, MAX_CROSS_CERTIFICATES, RotatedKey};
use crate::command::{InheritedKubernetes, InheritedRotation, KubernetesAuthorities};
use crate::{ClusterAuthorities, ClusterState};

impl ClusterState {
    /// Returns the keys that Kubernetes' data and clients depend on; `None` without Kubernetes.
    pub(crate) fn kubernetes_for_backup(&self) -> Option<InheritedKubernetes> {
        let of_muster = [AuthorityKind::Machine, AuthorityKind::Etcd].map(RotatedKey::Authority);
        let rotation = self.rotation().and_then(|rotation| {
            Some(InheritedRotation {
                keys: rotation.keys.difference(&of_muster.into()).copied().collect(),
                phase: rotation.phase,
                other: rotation.other.as_ref()?.into(),
                other_encryption_key: rotation.other_encryption_key.clone(),
            })
        });
        Some(InheritedKubernetes {
            parameters: self.kubernetes()?.clone(),
            authorities: self.authorities()?.into(),
            has_new_encryption_key: self.rotations.has_new_encryption_key,
            rotation: rotation.filter(|rotation| !rotation.keys.is_empty()),
        })
    }

    /// Takes those keys from a backup. Their rotation continues like one whose rollout was aborted.
    pub(crate) fn inherit_keys(
        &mut self,
        kubernetes: Option<&InheritedKubernetes>,
        cross_certificates: &[Vec<u8>],
    ) {
        let kept = cross_certificates.iter().filter(|one| one.len() <= MAX_CERTIFICATE);
        self.rotations.cross_certificates = kept.take(MAX_CROSS_CERTIFICATES).cloned().collect();
        self.kubernetes = kubernetes.map(|inherited| inherited.parameters.clone());
        let Some((inherited, own)) = kubernetes.zip(self.authorities.as_mut()) else { return };
        *own = own.with(&inherited.authorities);
        self.rotations.has_new_encryption_key = inherited.has_new_encryption_key;
        self.rotations.current = inherited.rotation.as_ref().map(|rotation| KeyRotation {
            keys: rotation.keys.clone(),
            phase: rotation.phase,
            other: Some(own.with(&rotation.other)),
            other_encryption_key: rotation.other_encryption_key.clone(),
        });
    }
}

impl From<&ClusterAuthorities> for KubernetesAuthorities {
    fn from(all: &ClusterAuthorities) -> Self {
        let ClusterAuthorities { kubernetes, front_proxy, service_account, .. } = all.clone();
        Self { kubernetes, front_proxy, service_account }
    }
}

impl ClusterAuthorities {
    fn with(&self, other: &KubernetesAuthorities) -> Self {
        let KubernetesAuthorities { kubernetes, front_proxy, service_account } = other.clone();
        Self { kubernetes, front_proxy, service_account, ..self.clone() }
    }
}
