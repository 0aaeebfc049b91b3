//! Public keys and signatures in the formats of minisign (<https://jedisct1.github.io/minisign>), so that
//! its program can sign and verify releases too.

use std::fmt;
use std::str::FromStr;

use data_encoding::BASE64;
use serde::{Deserialize, Serialize};

/// Keys that a cluster trusts, and signatures of a release.
pub const MAX_KEYS: usize = muster_types::limits::MAX_RELEASE_KEYS;

/// Bytes of a signature with its comments. minisign limits them to 1 KiB and 8 KiB; its own have some 100.
pub(crate) const MAX_SIGNATURE: usize = 1 << 10;

/// Bytes of a key: algorithm, id, and the Ed25519 key.
const KEY_LEN: usize = 2 + 8 + 32;

/// Bytes of a signature: algorithm, id of the key, and the Ed25519 signature.
const SIGNATURE_LEN: usize = 2 + 8 + 64;

/// Ed25519 of the message itself; also the algorithm of every key.
const ED25519: &[u8] = b"Ed";

/// Ed25519 of the message's `BLAKE2b` digest: the form of minisign since 0.11.
const PREHASHED: &[u8] = b"ED";

/// The number by which minisign names a key. It proves nothing.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct MinisignKeyId(u64);

/// A public key: the second line of `minisign.pub`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct MinisignKey {
    text: String,
    id: MinisignKeyId,
}

/// Error of parsing a [`MinisignKey`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("a release key is the second line of a public key file of minisign: 56 characters from RW")]
pub struct PublicKeyError;

/// A signature of a manifest, as the file of minisign.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MinisignSignature {
    text: String,
    key: MinisignKeyId,
}

/// Reason why text is no signature.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum SignatureError {
    #[error("a signature has more than {MAX_SIGNATURE} bytes")]
    TooLarge,
    #[error("a signature is not the text of four lines that minisign writes")]
    Malformed,
    #[error("a release has at most {MAX_KEYS} signatures")]
    TooMany,
    #[error(
        "a signature has the old form of minisign; sign again with minisign 0.11 or `minisign -H`"
    )]
    Legacy,
}

impl MinisignKeyId {
    fn from_bytes(bytes: &[u8]) -> Self {
        Self(bytes.iter().rev().fold(0, |number, byte| number << 8 | u64::from(*byte)))
    }
}

impl fmt::Display for MinisignKeyId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016X}", self.0)
    }
}

impl MinisignKey {
    pub fn id(&self) -> MinisignKeyId {
        self.id
    }

    pub fn as_str(&self) -> &str {
        &self.text
    }

    /// Returns the Ed25519 key itself.
    pub(crate) fn material(&self) -> Vec<u8> {
        let bytes = BASE64.decode(self.text.as_bytes()).unwrap_or_default();
        bytes.get(10..).unwrap_or_default().to_vec()
    }

    /// Returns true if the signature is this key's, for this message.
    pub(crate) fn verifies(&self, message: &[u8], signature: &MinisignSignature) -> bool {
        let key = minisign_verify::PublicKey::from_base64(&self.text);
        let signature = minisign_verify::Signature::decode(&signature.text);
        let (Ok(key), Ok(signature)) = (key, signature) else { return false };
        key.verify(message, &signature, false).is_ok()
    }
}

impl FromStr for MinisignKey {
    type Err = PublicKeyError;

    fn from_str(text: &str) -> Result<Self, PublicKeyError> {
        let bytes = BASE64.decode(text.as_bytes()).map_err(|_| PublicKeyError)?;
        if bytes.len() != KEY_LEN || !bytes.starts_with(ED25519) {
            return Err(PublicKeyError);
        }
        Ok(Self { text: text.to_owned(), id: MinisignKeyId::from_bytes(&bytes[2..10]) })
    }
}

impl TryFrom<String> for MinisignKey {
    type Error = PublicKeyError;

    fn try_from(text: String) -> Result<Self, PublicKeyError> {
        text.parse()
    }
}

impl From<MinisignKey> for String {
    fn from(key: MinisignKey) -> Self {
        key.text
    }
}

impl fmt::Display for MinisignKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&self.text)
    }
}

impl MinisignSignature {
    /// Parses a signature. Only [`crate::SignedManifest::verify`] says if it is right.
    pub fn parse(text: &[u8]) -> Result<Self, SignatureError> {
        if text.len() > MAX_SIGNATURE {
            return Err(SignatureError::TooLarge);
        }
        let malformed = SignatureError::Malformed;
        let text = std::str::from_utf8(text).map_err(|_| malformed)?;
        let lines: Vec<_> = text.lines().collect();
        let [comment, signature, trusted_comment, _] = lines[..] else { return Err(malformed) };
        let is_commented = comment.starts_with("untrusted comment: ")
            && trusted_comment.starts_with("trusted comment: ");
        let bytes = BASE64.decode(signature.as_bytes()).map_err(|_| malformed)?;
        if !is_commented || bytes.len() != SIGNATURE_LEN {
            return Err(malformed);
        }
        match &bytes[..2] {
            PREHASHED => {}
            ED25519 => return Err(SignatureError::Legacy),
            _ => return Err(malformed),
        }
        minisign_verify::Signature::decode(text).map_err(|_| malformed)?;
        Ok(Self { text: text.to_owned(), key: MinisignKeyId::from_bytes(&bytes[2..10]) })
    }

    /// Returns the id of the key that it claims.
    pub fn key(&self) -> MinisignKeyId {
        self.key
    }

    pub fn as_str(&self) -> &str {
        &self.text
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{key, sign};

    /// The key and the signature of minisign's documentation.
    #[test]
    fn ids_are_shown_as_minisign_shows_them() {
        let key: MinisignKey =
            "RWQf6LRCGA9i53mlYecO4IzT51TGPpvWucNSCh1CBM0QTaLn73Y7GFO3".parse().unwrap();
        assert_eq!(key.id().to_string(), "E7620F1842B4E81F");
        for wrong in ["", "RWQf6LRCGA9i53mlYecO4IzT51TGPpvWucNSCh1CBM0QTaLn73Y7GFO", " RWQf"] {
            assert_eq!(wrong.parse::<MinisignKey>(), Err(PublicKeyError));
        }
    }

    #[test]
    fn only_a_whole_signature_of_the_present_form_is_parsed() {
        let good = sign(&key(1), b"message");
        assert_eq!(MinisignSignature::parse(good.as_str().as_bytes()).unwrap(), good);
        let lines: Vec<_> = good.as_str().lines().collect();
        let mut legacy = BASE64.decode(lines[1].as_bytes()).unwrap();
        legacy[1] = b'd';
        let legacy = good.as_str().replace(lines[1], &BASE64.encode(&legacy));
        let long = good.as_str().replace("comment: ", &format!("comment: {}", "x".repeat(1 << 10)));
        for (text, error) in [
            (String::new(), SignatureError::Malformed),
            (lines[..3].join("\n"), SignatureError::Malformed),
            (format!("{}more\n", good.as_str()), SignatureError::Malformed),
            (good.as_str().replace("untrusted", "some"), SignatureError::Malformed),
            (legacy, SignatureError::Legacy),
            (long, SignatureError::TooLarge),
        ] {
            assert_eq!(MinisignSignature::parse(text.as_bytes()), Err(error), "{text}");
        }
    }
}
