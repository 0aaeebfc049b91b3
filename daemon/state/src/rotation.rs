//! Rotation of the authorities, of the service-account key and of the key for Secrets. It has three phases. Every
//! member works with one phase before the next begins, so any two members always accept each other's certificates.
//! Rollouts take the members through the phases.

mod inherited;

use std::collections::BTreeSet;
use std::mem::swap;

use muster_pki::CertificateDer;
use muster_pki::authority::AuthorityKind;
use muster_pki::encryption_key::EncryptionKey;
use muster_pki::identity::MAX_CERTIFICATE;
use serde::{Deserialize, Serialize};

use super::codec::is_default;
use super::{ClusterAuthorities, ClusterState, CommandRefusal, RefusalKind};

/// Cross certificates that are kept. With the leaf they are the longest chain that a client accepts.
const MAX_CROSS_CERTIFICATES: usize = 2;

/// Name under which API servers store Secrets until the first rotation.
pub const FIRST_ENCRYPTION_KEY: &str = "key1";

/// A key that can be replaced.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum RotatedKey {
    Authority(AuthorityKind),
    ServiceAccount,
    /// The key that encrypts the Secrets of Kubernetes.
    Secrets,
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
pub struct ReplacementKeys {
    pub authorities: ClusterAuthorities,
    /// The new machine authority, certified by the present one; DER.
    pub cross_certificate: Vec<u8>,
    /// It is the operator's, who needs it for a restore.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub encryption_key: Option<EncryptionKey>,
}

/// A rotation that is not finished.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyRotation {
    pub keys: BTreeSet<RotatedKey>,
    pub phase: RotationPhase,
    /// The keys that are trusted and do not sign.
    other: Option<ClusterAuthorities>,
    /// The key that decrypts Secrets and encrypts none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    other_encryption_key: Option<EncryptionKey>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Rotations {
    current: Option<KeyRotation>,
    /// Those of the last machine authorities, newest first.
    cross_certificates: Vec<Vec<u8>>,
    /// The key for Secrets is no longer the first one.
    #[serde(skip_serializing_if = "is_default")]
    has_new_encryption_key: bool,
}

/// Returns the names of keys, as `musterctl pki rotate` takes them.
pub fn names(keys: &BTreeSet<RotatedKey>) -> String {
    let name = |key: &RotatedKey| match key {
        RotatedKey::Authority(kind) => kind.as_str(),
        RotatedKey::ServiceAccount => "service-account",
        RotatedKey::Secrets => "secrets",
    };
    keys.iter().map(name).collect::<Vec<_>>().join(" ")
}

impl ClusterState {
    /// The rotation that is not finished. It outlasts an aborted rollout.
    pub fn rotation(&self) -> Option<&KeyRotation> {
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
        let pem = |set: &ClusterAuthorities| match key {
            RotatedKey::Authority(kind) => Some(set.get(kind).certificate_pem()),
            RotatedKey::ServiceAccount => Some(set.service_account.public_pem()),
            RotatedKey::Secrets => None,
        };
        self.trusted_sets(key).filter_map(pem).collect()
    }

    /// The keys that decrypt Secrets, each with the name that is stored with a Secret. The first one encrypts.
    ///
    /// The first key of a cluster has two names. So a cluster that is founded with the last key of another one reads
    /// its snapshots, with or without a rotation.
    pub fn encryption_keys(&self) -> Vec<(String, &EncryptionKey)> {
        let Some(present) = self.kubernetes().map(|agreed| &agreed.encryption_key) else {
            return Vec::new();
        };
        let other = self.rotation().and_then(|rotation| rotation.other_encryption_key.as_ref());
        let mut keys: Vec<_> =
            [present].into_iter().chain(other).map(|key| (key.fingerprint(), key)).collect();
        let first = |key| (FIRST_ENCRYPTION_KEY.to_owned(), key);
        if !self.rotations.has_new_encryption_key {
            keys.insert(0, first(present));
        } else if self.rotation().is_some_and(|rotation| rotation.phase == RotationPhase::Issue) {
            keys.extend(other.map(first));
        }
        keys
    }

    fn trusted_sets(&self, key: RotatedKey) -> impl Iterator<Item = &ClusterAuthorities> {
        let rotation = self.rotation().filter(|rotation| rotation.keys.contains(&key));
        self.authorities.iter().chain(rotation.and_then(|rotation| rotation.other.as_ref()))
    }

    /// Returns the phase with which a rotation of these keys begins or continues.
    pub(crate) fn check_rotation(
        &self,
        keys: &BTreeSet<RotatedKey>,
        replacement: Option<&ReplacementKeys>,
    ) -> Result<RotationPhase, CommandRefusal> {
        self.refuse_until_restored()?;
        let is_next = self.rotation().is_none_or(|rotation| rotation.keys == *keys);
        if is_next && keys.contains(&RotatedKey::Secrets) {
            self.check_encryption_key(replacement.and_then(|new| new.encryption_key.as_ref()))
                .map_err(|message| CommandRefusal::new(RefusalKind::Invalid, message))?;
        }
        match (self.rotation(), replacement) {
            (Some(rotation), _) if is_next => Ok(rotation.phase),
            (Some(rotation), _) => {
                let keys = names(&rotation.keys);
                let message = format!(
                    "another rotation is not finished; run `musterctl pki rotate {keys}` first"
                );
                Err(CommandRefusal::new(RefusalKind::Conflict, message))
            }
            (None, Some(new))
                if !keys.is_empty()
                    && self.authorities.is_some()
                    && new.cross_certificate.len() <= MAX_CERTIFICATE =>
            {
                new.authorities.check().map(|()| RotationPhase::Trust)
            }
            (None, _) => Err(CommandRefusal::new(RefusalKind::Invalid, "the rotation has no keys")),
        }
    }

    /// Refuses a key unless the cluster will have it at the end: the operator would keep the wrong one.
    fn check_encryption_key(&self, given: Option<&EncryptionKey>) -> Result<(), &'static str> {
        let present = &self.kubernetes().ok_or("this cluster runs no Kubernetes")?.encryption_key;
        // The owner of a rebuilt cluster has the key only in the backup.
        if given.is_none() && self.rotation().is_some() && self.has_backups() {
            return Ok(());
        }
        let given = given.ok_or("the rotation has no key for Secrets; add --key-file")?;
        let expected = match self.rotation() {
            None if given == present => {
                return Err("the cluster has this key already; name a new file");
            }
            None => return Ok(()),
            Some(KeyRotation { phase: RotationPhase::Trust, other_encryption_key, .. }) => {
                other_encryption_key.as_ref()
            }
            Some(_) => Some(present),
        };
        let is_expected = expected == Some(given);
        is_expected.then_some(()).ok_or("the rotation has begun with another key; name its file")
    }

    /// Begins a checked rotation, unless it has begun.
    pub(crate) fn begin_rotation(&mut self, keys: &BTreeSet<RotatedKey>, new: &ReplacementKeys) {
        let Rotations { current: current @ None, cross_certificates, .. } = &mut self.rotations
        else {
            return;
        };
        *current = Some(KeyRotation {
            keys: keys.clone(),
            phase: RotationPhase::Trust,
            other: Some(new.authorities.clone()),
            other_encryption_key: new
                .encryption_key
                .clone()
                .filter(|_| keys.contains(&RotatedKey::Secrets)),
        });
        if keys.contains(&RotatedKey::Authority(AuthorityKind::Machine)) {
            cross_certificates.insert(0, new.cross_certificate.clone());
            cross_certificates.truncate(MAX_CROSS_CERTIFICATES);
        }
        self.mark_key_holders();
    }

    /// Ends a phase that every member works with. Returns the next one; `None` after the last.
    pub(crate) fn advance_rotation(&mut self) -> Option<RotationPhase> {
        let KeyRotation { keys, phase, other, mut other_encryption_key } =
            self.rotations.current.take()?;
        let (phase, other) = match phase {
            RotationPhase::Trust => {
                let (own, mut other) = (self.authorities.as_mut()?, other?);
                for key in &keys {
                    exchange(*key, own, &mut other);
                }
                if let (Some(agreed), Some(new)) = (&mut self.kubernetes, &mut other_encryption_key)
                {
                    swap(&mut agreed.encryption_key, new);
                    self.rotations.has_new_encryption_key = true;
                }
                (RotationPhase::Issue, Some(other))
            }
            RotationPhase::Issue => {
                other_encryption_key = None;
                (RotationPhase::Drop, None)
            }
            RotationPhase::Drop => {
                self.release_key_holders(&keys);
                return None;
            }
        };
        self.rotations.current = Some(KeyRotation { keys, phase, other, other_encryption_key });
        Some(phase)
    }
}

fn exchange(key: RotatedKey, one: &mut ClusterAuthorities, other: &mut ClusterAuthorities) {
    match key {
        RotatedKey::Authority(kind) => swap(one.get_mut(kind), other.get_mut(kind)),
        RotatedKey::ServiceAccount => swap(&mut one.service_account, &mut other.service_account),
        RotatedKey::Secrets => {}
    }
}
