//! Key with which the API servers of Kubernetes encrypt Secrets in etcd (provider `secretbox`).

use std::fmt;
use std::str::FromStr;

use aws_lc_rs::digest::{SHA256, digest};
use aws_lc_rs::rand::{SecureRandom as _, SystemRandom};
use data_encoding::{BASE64, HEXLOWER};
use serde::{Deserialize, Serialize};
use zeroize::Zeroizing;

use crate::storage::SecretBytes;

/// Length of a key, in bytes.
const LENGTH: usize = 32;

/// A key. Wiped when dropped, never printed, serialised in binary formats only.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct EncryptionKey(SecretBytes);

/// Text that is no key.
#[derive(Debug, thiserror::Error)]
#[error("an encryption key is {LENGTH} bytes in base64")]
pub struct ParseEncryptionKeyError;

impl EncryptionKey {
    /// A new key from the kernel's randomness.
    pub fn generate() -> Self {
        let mut bytes = Zeroizing::new(vec![0; LENGTH]);
        SystemRandom::new().fill(&mut bytes).expect("the kernel has randomness");
        Self(SecretBytes(bytes))
    }

    /// A public name of the key: the first 8 bytes of its SHA-256, in hexadecimal.
    pub fn fingerprint(&self) -> String {
        HEXLOWER.encode(&digest(&SHA256, &self.0.0).as_ref()[..8])
    }

    /// The key itself.
    pub fn expose_bytes(&self) -> &[u8] {
        &self.0.0
    }

    /// The key in base64.
    pub fn expose(&self) -> Zeroizing<String> {
        Zeroizing::new(BASE64.encode(&self.0.0))
    }
}

impl FromStr for EncryptionKey {
    type Err = ParseEncryptionKeyError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let bytes = BASE64.decode(text.as_bytes()).ok().map(Zeroizing::new);
        bytes
            .filter(|bytes| bytes.len() == LENGTH)
            .map(SecretBytes)
            .map(Self)
            .ok_or(ParseEncryptionKeyError)
    }
}

impl fmt::Debug for EncryptionKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("EncryptionKey(redacted)")
    }
}
