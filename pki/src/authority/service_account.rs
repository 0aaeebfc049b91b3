//! Signing key of Kubernetes' service-account tokens.

use std::fmt;

use aws_lc_rs::digest::{SHA256, digest};
use aws_lc_rs::signature::{KeyPair as _, RsaKeyPair};
use data_encoding::HEXLOWER;
use rcgen::PublicKeyData as _;
use serde::{Deserialize, Serialize};
use zeroize::Zeroizing;

use crate::key::{KeyAlgorithm, KeyError, PrivateKey, pem};
use crate::storage::SecretBytes;

/// Key that signs service-account tokens. Stored and redacted like an [`super::Authority`].
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "SecretBytes", into = "SecretBytes")]
pub struct ServiceAccountKey(SigningKey);

#[derive(Clone, PartialEq, Eq)]
enum SigningKey {
    Ecdsa(PrivateKey),
    /// Only that of another distribution. `label` tells PKCS#1 from PKCS#8 in PEM.
    Rsa {
        der: Zeroizing<Vec<u8>>,
        label: &'static str,
        public: RsaPublicKey,
    },
}

/// `RSAPublicKey` of PKCS#1.
#[derive(Clone, PartialEq, Eq)]
struct RsaPublicKey(Vec<u8>);

impl rcgen::PublicKeyData for RsaPublicKey {
    fn der_bytes(&self) -> &[u8] {
        &self.0
    }

    fn algorithm(&self) -> &'static rcgen::SignatureAlgorithm {
        &rcgen::PKCS_RSA_SHA256
    }
}

impl fmt::Debug for ServiceAccountKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ServiceAccountKey(redacted)")
    }
}

impl ServiceAccountKey {
    /// A new key from the kernel's randomness.
    pub fn create() -> Self {
        Self(SigningKey::Ecdsa(PrivateKey::generate(KeyAlgorithm::P256)))
    }

    /// The private key as a PEM block.
    pub fn private_pem(&self) -> Zeroizing<String> {
        match &self.0 {
            SigningKey::Ecdsa(key) => key.to_pem(),
            SigningKey::Rsa { der, label, .. } => pem(label, der),
        }
    }

    /// The public key as a PEM block `PUBLIC KEY`.
    pub fn public_pem(&self) -> String {
        pem("PUBLIC KEY", &self.public_der()).to_string()
    }

    /// SHA-256 of the public key (`SubjectPublicKeyInfo`), in hex.
    pub fn fingerprint(&self) -> String {
        HEXLOWER.encode(digest(&SHA256, &self.public_der()).as_ref())
    }

    fn public_der(&self) -> Vec<u8> {
        match &self.0 {
            SigningKey::Ecdsa(key) => key.public().subject_public_key_info(),
            SigningKey::Rsa { public, .. } => public.subject_public_key_info(),
        }
    }
}

impl From<ServiceAccountKey> for SecretBytes {
    fn from(key: ServiceAccountKey) -> Self {
        match key.0 {
            SigningKey::Ecdsa(key) => Self(Zeroizing::new(key.pkcs8().to_vec())),
            SigningKey::Rsa { der, .. } => Self(der),
        }
    }
}

impl TryFrom<SecretBytes> for ServiceAccountKey {
    type Error = KeyError;

    fn try_from(SecretBytes(der): SecretBytes) -> Result<Self, KeyError> {
        let pkcs1 = RsaKeyPair::from_der(&der).map(|pair| (pair, "RSA PRIVATE KEY"));
        match pkcs1.or_else(|_| RsaKeyPair::from_pkcs8(&der).map(|pair| (pair, "PRIVATE KEY"))) {
            Ok((pair, label)) => Ok(Self(SigningKey::Rsa {
                der,
                label,
                public: RsaPublicKey(pair.public_key().as_ref().to_vec()),
            })),
            Err(_) => PrivateKey::from_pkcs8(KeyAlgorithm::P384, &der)
                .or_else(|_| PrivateKey::from_pkcs8(KeyAlgorithm::P256, &der))
                .map(SigningKey::Ecdsa)
                .map(Self),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_service_account_key_reads_back_from_storage() {
        let key = ServiceAccountKey::create();
        let stored = rmp_serde::to_vec_named(&key).unwrap();
        assert_eq!(rmp_serde::from_slice::<ServiceAccountKey>(&stored).unwrap(), key);
        assert!(rmp_serde::from_slice::<ServiceAccountKey>(&stored[..40]).is_err());
    }

    #[test]
    fn a_service_account_key_is_never_printed_nor_written_as_text() {
        let key = ServiceAccountKey::create();
        assert_eq!(format!("{key:?}"), "ServiceAccountKey(redacted)");
        assert!(serde_json::to_string(&key).is_err());
    }
}
