//! Reads the public key of a PKCS#10 request after verifying possession of the private key. Names,
//! usages and extensions of a request are never read.

use aws_lc_rs::signature::{
    ECDSA_P256_SHA256_ASN1, ED25519, UnparsedPublicKey, VerificationAlgorithm,
};
use x509_parser::certification_request::X509CertificationRequest;
use x509_parser::oid_registry::{OID_SIG_ECDSA_WITH_SHA256, OID_SIG_ED25519};
use x509_parser::prelude::FromDer as _;

use super::SubjectKey;
use crate::key::{KeyAlgorithm, RawPublicKey};

/// Largest request that is parsed, in bytes.
const MAX_REQUEST: usize = 4 << 10;

/// Error of reading the key of a certificate request.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CsrError {
    #[error("the certificate request has {found} bytes, more than the {MAX_REQUEST} allowed")]
    TooLarge { found: usize },
    #[error("the bytes are not exactly one PKCS#10 certificate request (DER)")]
    Malformed,
    #[error("the request's key is neither ECDSA P-256 with SHA-256 nor Ed25519")]
    UnsupportedKey,
    #[error("the request is not signed by the key that it carries")]
    BadSignature,
}

/// Returns the key of a request (DER) after verifying that the key signed it.
pub fn public_key_of_request(request: &[u8]) -> Result<SubjectKey, CsrError> {
    if request.len() > MAX_REQUEST {
        return Err(CsrError::TooLarge { found: request.len() });
    }
    let Ok(([], request)) = X509CertificationRequest::from_der(request) else {
        return Err(CsrError::Malformed);
    };
    let info = &request.certification_request_info;
    let key = RawPublicKey::of(&info.subject_pki).ok_or(CsrError::UnsupportedKey)?;
    let (signature, verification): (_, &dyn VerificationAlgorithm) = match key.algorithm {
        KeyAlgorithm::Ed25519 => (OID_SIG_ED25519, &ED25519),
        KeyAlgorithm::P256 => (OID_SIG_ECDSA_WITH_SHA256, &ECDSA_P256_SHA256_ASN1),
        KeyAlgorithm::P384 => return Err(CsrError::UnsupportedKey),
    };
    if request.signature_algorithm.algorithm != signature {
        return Err(CsrError::UnsupportedKey);
    }
    UnparsedPublicKey::new(verification, &key.bytes)
        .verify(info.raw, &request.signature_value.data)
        .map_err(|_| CsrError::BadSignature)?;
    Ok(SubjectKey(key))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::key::PrivateKey;
    use crate::leaf::KeyPair;

    #[test]
    fn a_request_gives_its_key_and_nothing_else() {
        let pair = KeyPair::generate();
        assert_eq!(public_key_of_request(&pair.request()), Ok(pair.public()));
    }

    #[test]
    fn a_request_with_a_compressed_point_is_refused() {
        struct Compressed(crate::key::ParsedSigningKey, Vec<u8>);
        impl rcgen::PublicKeyData for Compressed {
            fn der_bytes(&self) -> &[u8] {
                &self.1
            }
            fn algorithm(&self) -> &'static rcgen::SignatureAlgorithm {
                self.0.algorithm()
            }
        }
        impl rcgen::SigningKey for Compressed {
            fn sign(&self, message: &[u8]) -> Result<Vec<u8>, rcgen::Error> {
                self.0.sign(message)
            }
        }
        let key = PrivateKey::generate(KeyAlgorithm::P256);
        let point = key.public().bytes;
        let compressed = [&[2 + point[64] % 2], &point[1..33]].concat();
        let request = rcgen::CertificateParams::default()
            .serialize_request(&Compressed(key.signer(), compressed));
        assert!(public_key_of_request(request.unwrap().der()).is_err());
    }

    #[test]
    fn a_request_that_its_key_did_not_sign_is_refused() {
        let mut request = KeyPair::generate().request();
        let last = request.len() - 1;
        request[last] ^= 1;
        assert_eq!(public_key_of_request(&request), Err(CsrError::BadSignature));
    }

    #[test]
    fn a_request_with_another_key_put_in_is_refused() {
        let (mine, theirs) = (KeyPair::generate(), KeyPair::generate().public().0.bytes);
        let mut request = mine.request();
        let mine = mine.public().0.bytes;
        let at = request.windows(mine.len()).position(|bytes| bytes == mine).unwrap();
        request[at..at + theirs.len()].copy_from_slice(&theirs);
        assert_eq!(public_key_of_request(&request), Err(CsrError::BadSignature));
    }

    #[test]
    fn what_is_not_exactly_a_request_is_refused() {
        let request = KeyPair::generate().request();
        for wrong in [&request[1..], &request[..9], &[], &[&request[..], &[0]].concat()] {
            assert_eq!(public_key_of_request(wrong), Err(CsrError::Malformed));
        }
        let huge = vec![0; MAX_REQUEST + 1];
        assert!(matches!(public_key_of_request(&huge), Err(CsrError::TooLarge { .. })));
    }

    #[test]
    fn an_ed25519_request_is_taken() {
        let key = PrivateKey::generate(KeyAlgorithm::Ed25519);
        let request = rcgen::CertificateParams::new(vec!["admin.example".to_owned()])
            .unwrap()
            .serialize_request(&key.signer())
            .unwrap();
        assert_eq!(public_key_of_request(request.der()), Ok(SubjectKey(key.public())));
    }
}
