//! Values that an API server of Kubernetes has encrypted: `k8s:enc:PROVIDER:VERSION:KEY:` and the provider's
//! bytes ("Encrypting Confidential Data at Rest" in its documentation).

use crypto_secretbox::XSalsa20Poly1305;
use crypto_secretbox::aead::{Aead as _, KeyInit as _};

/// Bytes of the nonce with which a value of `secretbox` begins.
const NONCE_LENGTH: usize = 24;

/// Longest description of a key, in bytes.
const MAX_NAME: usize = 100;

/// A backup whose Secrets the cluster could not read.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("its Secrets are encrypted with a key that this cluster lacks (stored as {0:?})")]
pub struct MissingSecretsKey(String);

/// Splits an encrypted value into `PROVIDER:VERSION:KEY` and the provider's bytes.
pub(crate) fn split(value: &[u8]) -> Option<(String, &[u8])> {
    let value = value.strip_prefix(b"k8s:enc:")?;
    let (end, _) = value.iter().enumerate().filter(|(_, byte)| **byte == b':').nth(2)?;
    Some((String::from_utf8_lossy(&value[..end.min(MAX_NAME)]).into_owned(), &value[end + 1..]))
}

/// Checks that an API server with these names and `secretbox` keys decrypts every sample. Names alone prove
/// nothing: the first key of every cluster has the same one.
pub fn check_secrets(
    samples: &[Vec<u8>],
    keys: &[(String, &[u8])],
) -> Result<(), MissingSecretsKey> {
    for (stored, sealed) in samples.iter().filter_map(|sample| split(sample)) {
        let name = stored.strip_prefix("secretbox:v1:");
        if !keys.iter().any(|(own, key)| name == Some(own) && opens(key, sealed)) {
            return Err(MissingSecretsKey(stored));
        }
    }
    Ok(())
}

fn opens(key: &[u8], sealed: &[u8]) -> bool {
    let cipher = XSalsa20Poly1305::new_from_slice(key).ok();
    let parts = cipher.zip(sealed.split_first_chunk::<NONCE_LENGTH>());
    parts.is_some_and(|(cipher, (nonce, text))| cipher.decrypt(nonce.into(), text).is_ok())
}
