//! Private keys as PKCS#8, wiped when dropped, and short-lived signers made from them. This module
//! keeps no signer beyond one call.

use std::fmt;
use std::sync::Arc;

use aws_lc_rs::rand::{SecureRandom, SystemRandom};
use aws_lc_rs::signature::{
    ECDSA_P256_SHA256_ASN1_SIGNING, ECDSA_P384_SHA384_ASN1_SIGNING, EcdsaKeyPair,
    EcdsaSigningAlgorithm, Ed25519KeyPair, KeyPair as _,
};
use data_encoding::BASE64;
use rustls::pki_types::{CertificateDer, PrivatePkcs8KeyDer};
use rustls::sign::CertifiedKey;
use x509_parser::asn1_rs::Any;
use x509_parser::oid_registry::{OID_EC_P256, OID_KEY_TYPE_EC_PUBLIC_KEY, OID_SIG_ED25519};
use x509_parser::x509::SubjectPublicKeyInfo;
use zeroize::Zeroizing;

/// Prefix of the 32-byte seed in the PKCS#8 version 1 form of an Ed25519 key (RFC 8410 section 7).
/// The version 2 form is not used, because OpenSSL 3.0 does not read it.
const ED25519_PKCS8: [u8; 16] = [
    0x30, 0x2e, 0x02, 0x01, 0x00, 0x30, 0x05, 0x06, 0x03, 0x2b, 0x65, 0x70, 0x04, 0x22, 0x04, 0x20,
];

/// Random bytes from the kernel.
pub(crate) fn random<const N: usize>() -> Zeroizing<[u8; N]> {
    let mut bytes = Zeroizing::new([0; N]);
    SystemRandom::new()
        .fill(bytes.as_mut_slice())
        .expect("getrandom does not fail on a kernel that has booted");
    bytes
}

/// A PEM block (RFC 7468) that is wiped when dropped.
pub(crate) fn pem(label: &str, der: &[u8]) -> Zeroizing<String> {
    let mut base64 = Zeroizing::new(vec![0; BASE64.encode_len(der.len())]);
    BASE64.encode_mut(der, &mut base64);
    let mut text = Zeroizing::new(String::with_capacity(base64.len() * 66 / 64 + 80));
    text.push_str("-----BEGIN ");
    text.push_str(label);
    text.push_str("-----\n");
    for line in base64.chunks(64) {
        text.push_str(std::str::from_utf8(line).expect("base64 is ASCII"));
        text.push('\n');
    }
    text.push_str("-----END ");
    text.push_str(label);
    text.push_str("-----\n");
    text
}

/// Key algorithms that Muster uses.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum KeyAlgorithm {
    Ed25519,
    P256,
    /// Only for imported keys of etcd and Kubernetes. Muster's own protocols do not accept it.
    P384,
}

impl KeyAlgorithm {
    pub(crate) fn rcgen(self) -> &'static rcgen::SignatureAlgorithm {
        match self {
            Self::Ed25519 => &rcgen::PKCS_ED25519,
            Self::P256 => &rcgen::PKCS_ECDSA_P256_SHA256,
            Self::P384 => &rcgen::PKCS_ECDSA_P384_SHA384,
        }
    }

    /// Returns `None` for Ed25519.
    fn ecdsa(self) -> Option<&'static EcdsaSigningAlgorithm> {
        match self {
            Self::Ed25519 => None,
            Self::P256 => Some(&ECDSA_P256_SHA256_ASN1_SIGNING),
            Self::P384 => Some(&ECDSA_P384_SHA384_ASN1_SIGNING),
        }
    }
}

/// Error of reading a private key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("not a PKCS#8 private key for {expected} ({found} bytes)")]
pub struct KeyError {
    expected: &'static str,
    found: usize,
}

/// A private key; never printed.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct PrivateKey {
    algorithm: KeyAlgorithm,
    pkcs8: Zeroizing<Vec<u8>>,
}

impl fmt::Debug for PrivateKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "PrivateKey({:?}, redacted)", self.algorithm)
    }
}

impl PrivateKey {
    pub(crate) fn generate(algorithm: KeyAlgorithm) -> Self {
        let pkcs8 = match algorithm.ecdsa() {
            None => ed25519_pkcs8(&random()),
            Some(curve) => {
                let document = EcdsaKeyPair::generate_pkcs8(curve, &SystemRandom::new())
                    .expect("getrandom does not fail on a kernel that has booted");
                Zeroizing::new(document.as_ref().to_vec())
            }
        };
        Self { algorithm, pkcs8 }
    }

    pub(crate) fn from_pkcs8(algorithm: KeyAlgorithm, pkcs8: &[u8]) -> Result<Self, KeyError> {
        let expected = match algorithm {
            KeyAlgorithm::Ed25519 => "Ed25519",
            KeyAlgorithm::P256 => "ECDSA P-256",
            KeyAlgorithm::P384 => "ECDSA P-384",
        };
        Self::read(algorithm, pkcs8).ok_or(KeyError { expected, found: pkcs8.len() })
    }

    /// Reads a key of either algorithm of Muster's own protocols.
    pub(crate) fn from_any_pkcs8(pkcs8: &[u8]) -> Result<Self, KeyError> {
        let algorithm =
            if ed25519_seed(pkcs8).is_some() { KeyAlgorithm::Ed25519 } else { KeyAlgorithm::P256 };
        let expected = "ECDSA P-256 or Ed25519";
        Self::read(algorithm, pkcs8).ok_or(KeyError { expected, found: pkcs8.len() })
    }

    /// Reads a key of any algorithm.
    pub(crate) fn from_foreign_pkcs8(pkcs8: &[u8]) -> Result<Self, KeyError> {
        let key =
            Self::from_any_pkcs8(pkcs8).ok().or_else(|| Self::read(KeyAlgorithm::P384, pkcs8));
        key.ok_or(KeyError { expected: "ECDSA P-256, ECDSA P-384 or Ed25519", found: pkcs8.len() })
    }

    fn read(algorithm: KeyAlgorithm, pkcs8: &[u8]) -> Option<Self> {
        let key = Self { algorithm, pkcs8: Zeroizing::new(pkcs8.to_vec()) };
        key.parse().map(|_| key)
    }

    pub(crate) fn pkcs8(&self) -> &[u8] {
        &self.pkcs8
    }

    pub(crate) fn to_pem(&self) -> Zeroizing<String> {
        pem("PRIVATE KEY", &self.pkcs8)
    }

    pub(crate) fn signer(&self) -> ParsedSigningKey {
        self.parse().expect("the key was parsed when it was created")
    }

    /// The public key, as certificates carry it.
    pub(crate) fn public(&self) -> RawPublicKey {
        self.signer().public
    }

    /// The key with a certificate chain issued for it, ready for TLS. rustls keeps the key
    /// until the value is dropped.
    pub(crate) fn certified(&self, chain: Vec<CertificateDer<'static>>) -> Arc<CertifiedKey> {
        let pkcs8 = PrivatePkcs8KeyDer::from(self.pkcs8()).into();
        let key = rustls::crypto::aws_lc_rs::sign::any_supported_type(&pkcs8)
            .expect("the key was parsed when it was created");
        Arc::new(CertifiedKey::new(chain, key))
    }

    fn parse(&self) -> Option<ParsedSigningKey> {
        let (pair, public) = match self.algorithm.ecdsa() {
            None => {
                let pair = Ed25519KeyPair::from_seed_unchecked(ed25519_seed(&self.pkcs8)?).ok()?;
                let public = pair.public_key().as_ref().to_vec();
                (KeyPair::Ed25519(Box::new(pair)), public)
            }
            Some(curve) => {
                let pair = EcdsaKeyPair::from_pkcs8(curve, &self.pkcs8).ok()?;
                let public = pair.public_key().as_ref().to_vec();
                (KeyPair::Ecdsa(Box::new(pair)), public)
            }
        };
        Some(ParsedSigningKey {
            pair,
            public: RawPublicKey { algorithm: self.algorithm, bytes: public },
        })
    }
}

/// Encodes an Ed25519 seed as PKCS#8 that rustls, OpenSSL and Go read.
pub(crate) fn ed25519_pkcs8(seed: &[u8; 32]) -> Zeroizing<Vec<u8>> {
    let mut pkcs8 = Zeroizing::new(Vec::with_capacity(ED25519_PKCS8.len() + seed.len()));
    pkcs8.extend_from_slice(&ED25519_PKCS8);
    pkcs8.extend_from_slice(seed);
    pkcs8
}

/// Returns the seed from exactly the encoding of [`ed25519_pkcs8`].
pub(crate) fn ed25519_seed(pkcs8: &[u8]) -> Option<&[u8; 32]> {
    pkcs8.strip_prefix(&ED25519_PKCS8)?.try_into().ok()
}

/// A public key, as certificates carry it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct RawPublicKey {
    pub(crate) algorithm: KeyAlgorithm,
    pub(crate) bytes: Vec<u8>,
}

impl RawPublicKey {
    /// The key of a certificate or request; `None` if it is neither Ed25519 nor P-256.
    pub(crate) fn of(info: &SubjectPublicKeyInfo<'_>) -> Option<Self> {
        let curve = info.algorithm.parameters.as_ref().map(Any::as_oid);
        let algorithm = if info.algorithm.algorithm == OID_SIG_ED25519 && curve.is_none() {
            KeyAlgorithm::Ed25519
        } else if info.algorithm.algorithm == OID_KEY_TYPE_EC_PUBLIC_KEY
            && curve == Some(Ok(OID_EC_P256))
        {
            KeyAlgorithm::P256
        } else {
            return None;
        };
        let key = &info.subject_public_key;
        // AWS-LC also reads compressed points and nested structures, which Go does not read in a certificate.
        let is_plain = match algorithm {
            KeyAlgorithm::Ed25519 => key.data.len() == 32,
            _ => key.data.len() == 65 && key.data[0] == 4,
        };
        (is_plain && key.unused_bits == 0).then(|| Self { algorithm, bytes: key.data.to_vec() })
    }
}

impl rcgen::PublicKeyData for RawPublicKey {
    fn der_bytes(&self) -> &[u8] {
        &self.bytes
    }

    fn algorithm(&self) -> &'static rcgen::SignatureAlgorithm {
        self.algorithm.rcgen()
    }
}

enum KeyPair {
    Ed25519(Box<Ed25519KeyPair>),
    Ecdsa(Box<EcdsaKeyPair>),
}

/// A parsed private key, kept for one call only.
pub(crate) struct ParsedSigningKey {
    pair: KeyPair,
    public: RawPublicKey,
}

impl rcgen::PublicKeyData for ParsedSigningKey {
    fn der_bytes(&self) -> &[u8] {
        &self.public.bytes
    }

    fn algorithm(&self) -> &'static rcgen::SignatureAlgorithm {
        self.public.algorithm.rcgen()
    }
}

impl rcgen::SigningKey for ParsedSigningKey {
    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, rcgen::Error> {
        match &self.pair {
            KeyPair::Ed25519(pair) => Ok(pair.sign(message).as_ref().to_vec()),
            KeyPair::Ecdsa(pair) => pair
                .sign(&SystemRandom::new(), message)
                .map(|signature| signature.as_ref().to_vec())
                .map_err(|_| rcgen::Error::RingUnspecified),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_reads_back_its_own_pkcs8_and_nothing_else() {
        for (algorithm, other) in [
            (KeyAlgorithm::Ed25519, KeyAlgorithm::P256),
            (KeyAlgorithm::P256, KeyAlgorithm::Ed25519),
        ] {
            let key = PrivateKey::generate(algorithm);
            assert_eq!(PrivateKey::from_pkcs8(algorithm, key.pkcs8()).unwrap(), key);
            assert!(PrivateKey::from_pkcs8(other, key.pkcs8()).is_err());
            assert!(PrivateKey::from_pkcs8(algorithm, &key.pkcs8()[1..]).is_err());
            assert!(PrivateKey::from_pkcs8(algorithm, &[]).is_err());
            assert_eq!(PrivateKey::from_any_pkcs8(key.pkcs8()).unwrap(), key);
            assert!(PrivateKey::from_any_pkcs8(&key.pkcs8()[1..]).is_err());
        }
    }

    #[test]
    fn only_a_foreign_key_may_have_p384() {
        let key = PrivateKey::generate(KeyAlgorithm::P384);
        assert_eq!(PrivateKey::from_foreign_pkcs8(key.pkcs8()).unwrap(), key);
        assert!(PrivateKey::from_any_pkcs8(key.pkcs8()).is_err());
    }

    #[test]
    fn a_key_is_never_printed() {
        let key = PrivateKey::generate(KeyAlgorithm::P256);
        assert_eq!(format!("{key:?}"), "PrivateKey(P256, redacted)");
    }
}
