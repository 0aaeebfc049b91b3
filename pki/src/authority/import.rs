//! Import of an authority that another tool has made.

use std::time::{Duration, SystemTime};

use data_encoding::BASE64;
use x509_parser::parse_x509_certificate;
use x509_parser::pem::Pem;
use zeroize::Zeroizing;

use super::{Authority, AuthorityKind, ReadAuthorityError, ServiceAccountKey, StoredAuthority};
use crate::bundle::TrustBundle;
use crate::key::RawPublicKey;
use crate::storage::{PublicBytes, SecretBytes};
use crate::validity::ValidityPeriod;

/// Validity that an authority must have left: longer than any leaf lasts.
const MIN_LIFETIME: Duration = Duration::from_hours(90 * 24);

/// Lengths of a key with its curve and public key in the form of SEC 1, as Go and OpenSSL write it.
const P256_SEC1_LENGTH: usize = 121;
const P384_SEC1_LENGTH: usize = 167;

/// The bytes before such a key in PKCS#8 (RFC 5208, RFC 5915).
const P256_PKCS8: [u8; 29] = [
    0x30, 0x81, 0x93, 0x02, 0x01, 0x00, 0x30, 0x13, 0x06, 0x07, 0x2a, 0x86, 0x48, 0xce, 0x3d, 0x02,
    0x01, 0x06, 0x08, 0x2a, 0x86, 0x48, 0xce, 0x3d, 0x03, 0x01, 0x07, 0x04, 0x79,
];
const P384_PKCS8: [u8; 27] = [
    0x30, 0x81, 0xbf, 0x02, 0x01, 0x00, 0x30, 0x10, 0x06, 0x07, 0x2a, 0x86, 0x48, 0xce, 0x3d, 0x02,
    0x01, 0x06, 0x05, 0x2b, 0x81, 0x04, 0x00, 0x22, 0x04, 0x81, 0xa7,
];

/// Error of [`Authority::import`]. Has no part of the key.
#[derive(Debug, thiserror::Error)]
pub enum ImportError {
    #[error("the {0} is no PEM text in base64; make it with `base64 -w0 FILE`")]
    Encoding(&'static str),
    #[error(transparent)]
    Read(#[from] ReadAuthorityError),
    #[error("the certificate cannot be used as an issuer")]
    Issuer,
    #[error("the certificate must be valid now and for 90 more days")]
    Validity,
    #[error("another authority has the same key, so its clients would be accepted here")]
    SharedKey,
    #[error("Muster's own API takes an authority with ECDSA P-256 or Ed25519 only")]
    MachineAlgorithm,
    #[error("the key is not ECDSA P-256, ECDSA P-384, or RSA of 2048 to 8192 bits")]
    SigningKey,
}

impl Authority {
    /// Reads a certificate and its key, each a PEM text in base64, as Talos has them. The key is ECDSA P-256 or
    /// Ed25519. For etcd and Kubernetes it may be ECDSA P-384 too.
    pub fn import(kind: AuthorityKind, certificate: &str, key: &str) -> Result<Self, ImportError> {
        let certificate =
            decode(certificate, "CERTIFICATE").ok_or(ImportError::Encoding("certificate"))?;
        if kind == AuthorityKind::Machine && has_foreign_algorithm(&certificate) {
            return Err(ImportError::MachineAlgorithm);
        }
        let key = decode_key(key)?;
        let stored = StoredAuthority {
            kind,
            certificate: PublicBytes(certificate.to_vec()),
            key: SecretBytes(key),
        };
        let authority = Self::try_from(stored)?;
        let issues =
            rcgen::Issuer::from_ca_cert_der(&authority.certificate, authority.key.signer()).is_ok()
                && TrustBundle::new(vec![authority.certificate.clone()]).is_ok()
                && authority.keeps_its_name();
        if issues { Ok(authority) } else { Err(ImportError::Issuer) }
    }

    /// Checks that none of the other authorities of a cluster has its key.
    pub fn check_distinct(&self, others: &[Self]) -> Result<(), ImportError> {
        if others.iter().any(|other| other.key.public() == self.key.public()) {
            Err(ImportError::SharedKey)
        } else {
            Ok(())
        }
    }

    /// Checks that a new cluster can use it.
    pub fn check_lifetime(&self, now: SystemTime) -> Result<(), ImportError> {
        let needed = ValidityPeriod::new(now, Duration::ZERO, MIN_LIFETIME);
        if self.validity.contains_period(&needed) { Ok(()) } else { Err(ImportError::Validity) }
    }

    /// Returns true if its certificates name it byte for byte. rcgen drops a repeated attribute of a name.
    fn keeps_its_name(&self) -> bool {
        let issued =
            rcgen::CertificateParams::default().signed_by(&self.key.public(), &self.issuer());
        issued.is_ok_and(|issued| {
            let (own, issued) = (super::parse(&self.certificate), super::parse(issued.der()));
            own.is_ok_and(|own| {
                issued.is_ok_and(|issued| issued.issuer().as_raw() == own.subject().as_raw())
            })
        })
    }
}

impl ServiceAccountKey {
    /// Reads a PEM text in base64, as Talos has it.
    pub fn import(key: &str) -> Result<Self, ImportError> {
        Self::try_from(SecretBytes(decode_key(key)?)).map_err(|_| ImportError::SigningKey)
    }
}

/// It is parsed without the usual limit, which a certificate with ML-DSA exceeds.
fn has_foreign_algorithm(certificate: &[u8]) -> bool {
    parse_x509_certificate(certificate)
        .is_ok_and(|(_, parsed)| RawPublicKey::of(parsed.public_key()).is_none())
}

fn decode_key(text: &str) -> Result<Zeroizing<Vec<u8>>, ImportError> {
    let key = decode(text, "PRIVATE KEY").ok_or(ImportError::Encoding("key"))?;
    let prefix: &[u8] = match key.len() {
        P256_SEC1_LENGTH => &P256_PKCS8,
        P384_SEC1_LENGTH => &P384_PKCS8,
        _ => &[],
    };
    Ok(Zeroizing::new([prefix, &key].concat()))
}

/// Returns the first block whose label ends in these words.
fn decode(text: &str, label: &str) -> Option<Zeroizing<Vec<u8>>> {
    let text = Zeroizing::new(BASE64.decode(text.trim().as_bytes()).ok()?);
    let block = Pem::iter_from_buffer(&text)
        .map_while(Result::ok)
        .find(|block| block.label.ends_with(label));
    block.map(|block| Zeroizing::new(block.contents))
}
