//! Identity of an operator: an ECDSA P-256 key, which the TLS libraries of all gRPC clients offer, or an
//! Ed25519 key. TLS presents it in a self-signed certificate.

#[cfg(test)]
mod fuzz;

use std::sync::Arc;
use std::time::SystemTime;

use aws_lc_rs::signature::{
    ECDSA_P256_SHA256_ASN1, ED25519, UnparsedPublicKey, VerificationAlgorithm,
};
use muster_types::{OperatorKey, P256Point, PublicKey};
use rcgen::SigningKey as _;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivatePkcs8KeyDer};
use rustls::sign::CertifiedKey;
use zeroize::Zeroizing;

use crate::authority::certificate_pem;
use crate::identity::{ParseCertificateError, parse, self_signed};
use crate::key::{KeyAlgorithm, KeyError, PrivateKey, RawPublicKey};

/// Common name of an operator's certificate. Not checked: only the key counts.
const COMMON_NAME: &str = "operator";

/// Error of reading an [`OperatorIdentity`].
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ReadOperatorError {
    #[error("the operator's key is corrupt or of another algorithm")]
    Key(#[from] KeyError),
    #[error("no PEM block `PRIVATE KEY` found")]
    NoPem,
}

/// Private key of an operator; wiped when dropped, never printed.
#[derive(Debug, Clone)]
pub struct OperatorIdentity(PrivateKey);

impl OperatorIdentity {
    /// Generates a new P-256 key from the kernel's randomness.
    pub fn generate() -> Self {
        Self(PrivateKey::generate(KeyAlgorithm::P256))
    }

    /// Reads a PEM block `PRIVATE KEY` (PKCS#8) with a key of either algorithm.
    pub fn from_pem(text: &str) -> Result<Self, ReadOperatorError> {
        let key = PrivatePkcs8KeyDer::from_pem_slice(text.as_bytes())
            .map_err(|_| ReadOperatorError::NoPem)?;
        Ok(Self(PrivateKey::from_any_pkcs8(key.secret_pkcs8_der())?))
    }

    /// The key as a PEM block `PRIVATE KEY`, for a file of mode 0600.
    pub fn to_pem(&self) -> Zeroizing<String> {
        self.0.to_pem()
    }

    pub fn public_key(&self) -> OperatorKey {
        operator_key(&self.0.public()).expect("the key was parsed when it was created")
    }

    /// Signs a message that begins with a label of its purpose.
    pub fn sign(&self, message: &[u8]) -> OperatorSignature {
        let signature = self.0.signer().sign(message);
        let signature = signature.expect("getrandom does not fail on a kernel that has booted");
        OperatorSignature { key: self.0.public().bytes, signature }
    }

    /// A self-signed certificate of this key, ready for TLS. It proves possession of the key and nothing
    /// else.
    pub fn self_signed(&self, now: SystemTime) -> Arc<CertifiedKey> {
        self_signed(&self.0, COMMON_NAME, now)
    }

    /// The certificate of [`Self::self_signed`] as a PEM block, for clients in other languages.
    pub fn certificate_pem(&self, now: SystemTime) -> String {
        certificate_pem(&self.self_signed(now).cert[0])
    }
}

/// A signature with its whole public key. An [`OperatorKey`] has only the compressed point.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OperatorSignature {
    pub key: Vec<u8>,
    pub signature: Vec<u8>,
}

impl OperatorSignature {
    /// Returns the operator who has signed this message; `None` if the signature is invalid.
    pub fn signer(&self, message: &[u8]) -> Option<OperatorKey> {
        let (algorithm, verification): (_, &dyn VerificationAlgorithm) = match self.key.len() {
            32 => (KeyAlgorithm::Ed25519, &ED25519),
            _ => (KeyAlgorithm::P256, &ECDSA_P256_SHA256_ASN1),
        };
        UnparsedPublicKey::new(verification, &self.key).verify(message, &self.signature).ok()?;
        operator_key(&RawPublicKey { algorithm, bytes: self.key.clone() })
    }
}

/// Returns the key of an operator's certificate. Does not check the certificate's signature.
pub fn operator_key_of(
    certificate: &CertificateDer<'_>,
) -> Result<OperatorKey, ParseCertificateError> {
    let certificate = parse(certificate)?;
    let info = &certificate.tbs_certificate.subject_pki;
    let key = RawPublicKey::of(info);
    let key = key.ok_or_else(|| ParseCertificateError::unsupported_key(info))?;
    operator_key(&key).ok_or(ParseCertificateError::Malformed)
}

fn operator_key(key: &RawPublicKey) -> Option<OperatorKey> {
    match key.algorithm {
        KeyAlgorithm::Ed25519 => {
            PublicKey::try_from(key.bytes.as_slice()).ok().map(OperatorKey::from)
        }
        KeyAlgorithm::P256 => P256Point::from_sec1(&key.bytes).map(OperatorKey::P256),
        KeyAlgorithm::P384 => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::identity::IdentityKey;
    use crate::testing::{identity, now};

    #[test]
    fn an_operators_key_of_either_algorithm_reads_back_and_is_in_its_certificate() {
        let old = OperatorIdentity(PrivateKey::generate(KeyAlgorithm::Ed25519));
        for (operator, prefix) in [(OperatorIdentity::generate(), "ecdsa-p256:"), (old, "ed25519:")]
        {
            let again = OperatorIdentity::from_pem(&operator.to_pem()).unwrap();
            assert_eq!(again.public_key(), operator.public_key());
            assert!(operator.public_key().to_string().starts_with(prefix));
            let certified = operator.self_signed(now());
            certified.keys_match().unwrap();
            assert_eq!(operator_key_of(&certified.cert[0]), Ok(operator.public_key()));
            assert_eq!(operator.sign(b"one").signer(b"one"), Some(operator.public_key()));
            assert_eq!(operator.sign(b"one").signer(b"other"), None);
        }
    }

    #[test]
    fn what_is_no_key_is_refused() {
        let read = |text: &str| OperatorIdentity::from_pem(text).unwrap_err();
        assert_eq!(read("hello"), ReadOperatorError::NoPem);
        let pem = OperatorIdentity::generate().to_pem();
        let lines: Vec<_> = pem.lines().collect();
        let damaged = [lines[0], &lines[1][4..], lines[2], lines[3]].join("\n");
        assert!(matches!(read(&damaged), ReadOperatorError::Key(_) | ReadOperatorError::NoPem));
        let large = CertificateDer::from(vec![0; 5000]);
        assert!(matches!(operator_key_of(&large), Err(ParseCertificateError::TooLarge { .. })));
    }

    #[test]
    fn a_nodes_identity_is_an_operators_key_too() {
        let node: IdentityKey = identity(1);
        let certificate = &node.self_signed(now()).cert[0];
        assert_eq!(operator_key_of(certificate), Ok(node.public_key().into()));
    }
}
