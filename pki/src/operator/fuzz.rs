//! Fuzz target of key files (see `muster_fuzz`).

use muster_fuzz::{FuzzVerdict, refused, target};

use super::OperatorIdentity;
use crate::identity::IdentityKey;
use crate::key::{KeyAlgorithm, PrivateKey, pem};
use crate::testing::identity;

/// Key files: DER of a node, PEM of an operator.
#[test]
fn private_key() {
    let der = identity(1).to_pkcs8().to_vec();
    let pem = pem("PRIVATE KEY", &der);
    target("private_key").longest(1024).seed(der).seed(pem.as_bytes()).run(|bytes| {
        let from_der = IdentityKey::from_pkcs8(bytes);
        if let Ok(key) = &from_der {
            assert_eq!(key.to_pkcs8().as_slice(), bytes, "two spellings of one value");
        }
        if let Ok(key) = PrivateKey::from_pkcs8(KeyAlgorithm::P256, bytes) {
            assert_eq!(key.pkcs8(), bytes);
            return FuzzVerdict::Accepted;
        }
        let from_pem = std::str::from_utf8(bytes).ok().map(OperatorIdentity::from_pem);
        if let Some(Ok(key)) = &from_pem {
            let again = OperatorIdentity::from_pem(&key.to_pem()).expect("it was just encoded");
            assert_eq!(again.public_key(), key.public_key());
        }
        match (from_der, from_pem) {
            (Ok(_), _) | (_, Some(Ok(_))) => FuzzVerdict::Accepted,
            (Err(error), _) => refused(error),
        }
    });
}
