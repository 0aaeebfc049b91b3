//! Rotation of the authorities and of the service-account key. It has three phases. Every member works with one
//! phase before the next begins, so any two members always accept each other's certificates. Rollouts take the
//! members through the phases.

use std::collections::BTreeSet;
use std::mem::swap;

use muster_pki::CertificateDer;
use muster_pki::authority::AuthorityKind;
use muster_pki::identity::MAX_CERTIFICATE;
use serde::{Deserialize, Serialize};

use super::{Authorities, ClusterState, Refusal, RefusalKind};

/// Cross certificates that are kept. With the leaf they are the longest chain that a client accepts.
const MAX_CROSS_CERTIFICATES: usize = 2;

/// A key that can be replaced.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum RotatedKey {
    Authority(AuthorityKind),
    ServiceAccount,
}

/// The phases, in their order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum RotationPhase {
    /// The old keys sign. Both are trusted.
    Trust,
    /// The new keys sign. Both are trusted.
    Issue,
    /// Only the new keys exist.
    Drop,
}

/// New keys, made by a control-plane node. Only those that the rotation names are used.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Replacement {
    pub authorities: Authorities,
    /// The new machine authority, certified by the present one; DER.
    pub cross_certificate: Vec<u8>,
}

/// A rotation that is not finished.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rotation {
    pub keys: BTreeSet<RotatedKey>,
    pub phase: RotationPhase,
    /// The keys that are trusted and do not sign.
    other: Option<Authorities>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Rotations {
    current: Option<Rotation>,
    /// Those of the last machine authorities, newest first.
    cross_certificates: Vec<Vec<u8>>,
}

/// Returns the names of keys, as `musterctl pki rotate` takes them.
pub fn names(keys: &BTreeSet<RotatedKey>) -> String {
    let name = |key: &RotatedKey| match key {
        RotatedKey::Authority(kind) => kind.as_str(),
        RotatedKey::ServiceAccount => "service-account",
    };
    keys.iter().map(name).collect::<Vec<_>>().join(" ")
}

impl ClusterState {
    /// The rotation that is not finished. It outlasts an aborted rollout.
    pub fn rotation(&self) -> Option<&Rotation> {
        self.rotations.current.as_ref()
    }

    /// The certificates (DER) by which an operator who has missed a rotation verifies the control plane.
    pub fn cross_certificates(&self) -> &[Vec<u8>] {
        &self.rotations.cross_certificates
    }

    /// The certificates of the trusted authorities of a kind, the signing one first. Empty until they are installed.
    pub fn trusted(&self, kind: AuthorityKind) -> Vec<CertificateDer<'static>> {
        self.trusted_sets(RotatedKey::Authority(kind))
            .map(|set| set.get(kind).certificate().clone())
            .collect()
    }

    /// The trusted certificates, or public keys, as a PEM file.
    pub fn trusted_pem(&self, key: RotatedKey) -> String {
        let pem = |set: &Authorities| match key {
            RotatedKey::Authority(kind) => set.get(kind).certificate_pem(),
            RotatedKey::ServiceAccount => set.service_account.public_pem(),
        };
        self.trusted_sets(key).map(pem).collect()
    }

    fn trusted_sets(&self, key: RotatedKey) -> impl Iterator<Item = &Authorities> {
        let rotation = self.rotation().filter(|rotation| rotation.keys.contains(&key));
        self.authorities.iter().chain(rotation.and_then(|rotation| rotation.other.as_ref()))
    }

    /// Returns the phase with which a rotation of these keys begins or continues.
    pub(crate) fn check_rotation(
        &self,
        keys: &BTreeSet<RotatedKey>,
        replacement: Option<&Replacement>,
    ) -> Result<RotationPhase, Refusal> {
        match (self.rotation(), replacement) {
            (Some(rotation), _) if rotation.keys == *keys => Ok(rotation.phase),
            (Some(rotation), _) => {
                let keys = names(&rotation.keys);
                let message = format!(
                    "another rotation is not finished; run `musterctl pki rotate {keys}` first"
                );
                Err(Refusal::new(RefusalKind::Conflict, message))
            }
            (None, Some(new))
                if !keys.is_empty()
                    && self.authorities.is_some()
                    && new.cross_certificate.len() <= MAX_CERTIFICATE =>
            {
                new.authorities.check().map(|()| RotationPhase::Trust)
            }
            (None, _) => Err(Refusal::new(RefusalKind::Invalid, "the rotation has no keys")),
        }
    }

    /// Begins a checked rotation, unless it has begun.
    pub(crate) fn begin_rotation(&mut self, keys: &BTreeSet<RotatedKey>, new: &Replacement) {
        let Rotations { current: current @ None, cross_certificates } = &mut self.rotations else {
            return;
        };
        *current = Some(Rotation {
            keys: keys.clone(),
            phase: RotationPhase::Trust,
            other: Some(new.authorities.clone()),
        });
        if keys.contains(&RotatedKey::Authority(AuthorityKind::Machine)) {
            cross_certificates.insert(0, new.cross_certificate.clone());
            cross_certificates.truncate(MAX_CROSS_CERTIFICATES);
        }
    }

    /// Ends a phase that every member works with. Returns the next one; `None` after the last.
    pub(crate) fn advance_rotation(&mut self) -> Option<RotationPhase> {
        let Rotation { keys, phase, other } = self.rotations.current.take()?;
        let (phase, other) = match phase {
            RotationPhase::Trust => {
                let (own, mut other) = (self.authorities.as_mut()?, other?);
                for key in &keys {
                    exchange(*key, own, &mut other);
                }
                (RotationPhase::Issue, Some(other))
            }
            RotationPhase::Issue => (RotationPhase::Drop, None),
            RotationPhase::Drop => return None,
        };
        self.rotations.current = Some(Rotation { keys, phase, other });
        Some(phase)
    }
}

fn exchange(key: RotatedKey, one: &mut Authorities, other: &mut Authorities) {
    match key {
        RotatedKey::Authority(kind) => swap(one.get_mut(kind), other.get_mut(kind)),
        RotatedKey::ServiceAccount => swap(&mut one.service_account, &mut other.service_account),
    }
}
