//! The old kind of key, which a large quantum computer could break. It is the only kind of age before 1.3, and of release 0.2.0.

#![expect(deprecated, reason = "owners still have such keys, and files for them")]

use age::x25519::{Identity, Recipient};

use crate::{PrivateKey, PublicKey};

pub(crate) fn public_key(text: &str) -> Option<PublicKey> {
    Some(Box::new(text.parse::<Recipient>().ok()?))
}

pub(crate) fn private_key(text: &str) -> Option<PrivateKey> {
    Some(Box::new(text.parse::<Identity>().ok()?))
}

pub(crate) fn public_key_of(text: &str) -> Option<String> {
    Some(text.parse::<Identity>().ok()?.to_public().to_string())
}

/// Like [`crate::generate_key`].
#[cfg(test)]
pub(crate) fn generate_key() -> (String, String) {
    use age::secrecy::ExposeSecret as _;

    let key = Identity::generate();
    (format!("{}\n", key.to_string().expose_secret()), key.to_public().to_string())
}
