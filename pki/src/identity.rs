//! Identity of a node: an Ed25519 key (RFC 8032). It signs messages, and TLS presents it in a self-signed
//! certificate. `operator` has those of operators.

use std::fmt;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use aws_lc_rs::digest::{SHA256, digest};
use aws_lc_rs::signature::{ED25519, Ed25519KeyPair, KeyPair as _, UnparsedPublicKey};
use muster_types::{NodeId, PublicKey};
use rustls::pki_types::CertificateDer;
use rustls::sign::CertifiedKey;
use x509_parser::prelude::{FromDer as _, X509Certificate};
use x509_parser::x509::SubjectPublicKeyInfo;
use zeroize::Zeroizing;

pub use crate::key::KeyError;
use crate::key::{KeyAlgorithm, PrivateKey, RawPublicKey, ed25519_pkcs8, ed25519_seed, random};
use crate::serial::random_serial;
use crate::validity::ValidityPeriod;

/// Largest certificate that is parsed, in bytes. A leaf with the most addresses that
/// [`crate::leaf`] allows stays well below.
pub const MAX_CERTIFICATE: usize = 4 << 10;

/// Validity of a self-signed certificate before and after its creation. Not checked: only the key
/// counts.
const SELF_SIGNED_VALIDITY: Duration = Duration::from_hours(10 * 365 * 24);

/// Id of the node that has this key: the SHA-256 of its 32 bytes.
pub fn node_id(key: &PublicKey) -> NodeId {
    let hash = digest(&SHA256, key.as_bytes());
    NodeId::from_bytes(hash.as_ref().try_into().expect("SHA-256 has 32 bytes"))
}

/// Returns whether `signature` is a valid signature of `message` by `key`.
pub fn verify(key: &PublicKey, message: &[u8], signature: &[u8]) -> bool {
    UnparsedPublicKey::new(&ED25519, key.as_bytes()).verify(message, signature).is_ok()
}

/// Error of reading an identity key from a certificate.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ParseCertificateError {
    #[error("the certificate has {found} bytes, more than the {MAX_CERTIFICATE} allowed")]
    TooLarge { found: usize },
    #[error("the bytes are not exactly one X.509 certificate (DER)")]
    Malformed,
    #[error("the certificate's key has the algorithm {algorithm}, which is not accepted here")]
    UnsupportedKey { algorithm: String },
}

/// Returns a certificate's key, which must be Ed25519. Does not check the certificate's signature.
pub fn public_key_of(certificate: &CertificateDer<'_>) -> Result<PublicKey, ParseCertificateError> {
    let certificate = parse(certificate)?;
    let info = &certificate.tbs_certificate.subject_pki;
    let key = RawPublicKey::of(info).filter(|key| key.algorithm == KeyAlgorithm::Ed25519);
    let key = key.ok_or_else(|| ParseCertificateError::unsupported_key(info))?;
    PublicKey::try_from(key.bytes.as_slice()).map_err(|_| ParseCertificateError::Malformed)
}

impl ParseCertificateError {
    pub(crate) fn unsupported_key(info: &SubjectPublicKeyInfo<'_>) -> Self {
        Self::UnsupportedKey { algorithm: info.algorithm.algorithm.to_string() }
    }
}

/// Parses one certificate of bounded size without trailing bytes.
pub(crate) fn parse<'a>(
    certificate: &'a CertificateDer<'_>,
) -> Result<X509Certificate<'a>, ParseCertificateError> {
    if certificate.len() > MAX_CERTIFICATE {
        return Err(ParseCertificateError::TooLarge { found: certificate.len() });
    }
    match X509Certificate::from_der(certificate) {
        Ok(([], certificate)) => Ok(certificate),
        Ok(_) | Err(_) => Err(ParseCertificateError::Malformed),
    }
}

/// An Ed25519 private key. Its seed is wiped when dropped and never printed.
#[derive(Clone)]
pub struct IdentityKey {
    seed: Zeroizing<[u8; 32]>,
    public_key: PublicKey,
}

impl fmt::Debug for IdentityKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "IdentityKey({})", self.public_key)
    }
}

impl IdentityKey {
    /// Generates a new identity from the kernel's randomness.
    pub fn generate() -> Self {
        Self::from_seed(random())
    }

    /// Reads the output of [`Self::to_pkcs8`]; accepts no other encoding.
    pub fn from_pkcs8(pkcs8: &[u8]) -> Result<Self, KeyError> {
        let key = PrivateKey::from_pkcs8(KeyAlgorithm::Ed25519, pkcs8)?;
        let seed = ed25519_seed(key.pkcs8()).expect("the key was read as Ed25519");
        Ok(Self::from_seed(Zeroizing::new(*seed)))
    }

    /// The key in PKCS#8 version 1 (RFC 8410), 48 bytes.
    pub fn to_pkcs8(&self) -> Zeroizing<Vec<u8>> {
        ed25519_pkcs8(&self.seed)
    }

    pub fn public_key(&self) -> PublicKey {
        self.public_key
    }

    pub fn node_id(&self) -> NodeId {
        node_id(&self.public_key)
    }

    /// Ed25519 signature over `message`. Callers prefix their messages with a label of their own, so
    /// that a signature for one purpose is not valid for another.
    pub fn sign(&self, message: &[u8]) -> [u8; 64] {
        let signature = pair(&self.seed).sign(message);
        signature.as_ref().try_into().expect("an Ed25519 signature has 64 bytes")
    }

    /// A self-signed certificate of this key, ready for TLS. It proves possession of the key and
    /// nothing else.
    pub fn self_signed(&self, now: SystemTime) -> Arc<CertifiedKey> {
        self_signed(&self.private_key(), &self.node_id().to_string(), now)
    }

    /// The key with a certificate chain issued for it; see [`PrivateKey::certified`].
    pub(crate) fn certified(&self, chain: Vec<CertificateDer<'static>>) -> Arc<CertifiedKey> {
        self.private_key().certified(chain)
    }

    fn private_key(&self) -> PrivateKey {
        PrivateKey::from_pkcs8(KeyAlgorithm::Ed25519, &self.to_pkcs8())
            .expect("an identity is an Ed25519 key")
    }

    fn from_seed(seed: Zeroizing<[u8; 32]>) -> Self {
        let public_key = PublicKey::try_from(pair(&seed).public_key().as_ref())
            .expect("an Ed25519 public key has 32 bytes");
        Self { seed, public_key }
    }
}

/// A self-signed certificate of this key, ready for TLS.
pub(crate) fn self_signed(
    key: &PrivateKey,
    common_name: &str,
    now: SystemTime,
) -> Arc<CertifiedKey> {
    let mut params = rcgen::CertificateParams::default();
    params.distinguished_name = rcgen::DistinguishedName::new();
    params.distinguished_name.push(rcgen::DnType::CommonName, common_name);
    params.serial_number = Some(random_serial());
    params.is_ca = rcgen::IsCa::ExplicitNoCa;
    params.key_usages = vec![rcgen::KeyUsagePurpose::DigitalSignature];
    ValidityPeriod::new(now, SELF_SIGNED_VALIDITY, SELF_SIGNED_VALIDITY).apply_to(&mut params);
    let certificate = params
        .self_signed(&key.signer())
        .expect("a certificate without external names can be encoded");
    key.certified(vec![certificate.into()])
}

fn pair(seed: &[u8; 32]) -> Ed25519KeyPair {
    Ed25519KeyPair::from_seed_unchecked(seed).expect("every 32 bytes are an Ed25519 seed")
}

#[cfg(test)]
mod tests {
    use std::time::UNIX_EPOCH;

    use super::*;

    fn now() -> SystemTime {
        UNIX_EPOCH + Duration::from_hours(500_000)
    }

    #[test]
    fn an_identity_reads_back_what_it_writes() {
        let identity = IdentityKey::generate();
        let again = IdentityKey::from_pkcs8(&identity.to_pkcs8()).unwrap();
        assert_eq!(again.public_key(), identity.public_key());
        assert_eq!(identity.to_pkcs8().len(), 48);
    }

    #[test]
    fn a_damaged_identity_is_refused() {
        let good = IdentityKey::generate().to_pkcs8();
        for wrong in [&good[..47], &good[1..], &[], &[&good[..], &[0]].concat()] {
            assert!(IdentityKey::from_pkcs8(wrong).is_err(), "{} bytes", wrong.len());
        }
    }

    #[test]
    fn a_node_id_is_the_hash_of_the_key() {
        let key = PublicKey::from_bytes([0; 32]);
        // SHA-256 of 32 zero bytes.
        assert_eq!(node_id(&key).as_bytes()[..4], [0x66, 0x68, 0x7a, 0xad]);
    }

    #[test]
    fn only_the_holder_signs() {
        let (one, two) = (IdentityKey::generate(), IdentityKey::generate());
        let signature = one.sign(b"promise");
        assert!(verify(&one.public_key(), b"promise", &signature));
        assert!(!verify(&one.public_key(), b"promises", &signature));
        assert!(!verify(&two.public_key(), b"promise", &signature));
        assert!(!verify(&one.public_key(), b"promise", &signature[..63]));
    }

    #[test]
    fn a_self_signed_certificate_carries_the_key() {
        let identity = IdentityKey::generate();
        let certified = identity.self_signed(now());
        assert_eq!(public_key_of(&certified.cert[0]), Ok(identity.public_key()));
        certified.keys_match().unwrap();
    }

    #[test]
    fn a_certificate_that_is_not_exactly_one_ed25519_certificate_names_nobody() {
        let good = IdentityKey::generate().self_signed(now()).cert[0].to_vec();
        let longer = [good.clone(), vec![0]].concat();
        assert_eq!(public_key_of(&longer.into()), Err(ParseCertificateError::Malformed));
        assert_eq!(public_key_of(&good[..99].into()), Err(ParseCertificateError::Malformed));
        let huge = vec![0; MAX_CERTIFICATE + 1];
        assert!(matches!(public_key_of(&huge.into()), Err(ParseCertificateError::TooLarge { .. })));
        let other = PrivateKey::generate(KeyAlgorithm::P256);
        let other = rcgen::CertificateParams::default().self_signed(&other.signer()).unwrap();
        assert!(matches!(
            public_key_of(other.der()),
            Err(ParseCertificateError::UnsupportedKey { .. })
        ));
    }

    #[test]
    fn an_identity_is_never_printed() {
        let identity = IdentityKey::generate();
        let shown = format!("{identity:?}");
        assert!(shown.starts_with("IdentityKey(ed25519:"), "{shown}");
        assert!(!shown.contains(&data_encoding::BASE64.encode(identity.seed.as_slice())));
    }
}
