//! Public keys of operators.

use std::fmt;
use std::str::FromStr;

use data_encoding::BASE64;
use serde::de::{Error as _, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::id::{IdError, PublicKey};

/// Public key of an operator. Its text is `ecdsa-p256:` or `ed25519:`, and 44 characters of base64.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum OperatorKey {
    Ed25519(PublicKey),
    P256(P256Point),
}

/// A compressed point of the curve P-256 (SEC 1 section 2.3.3): the sign of y, then x. Not checked to be
/// on the curve: no private key belongs to another point.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct P256Point([u8; 33]);

impl P256Point {
    /// Reads a point as certificates carry it: 65 bytes, or 33 if it is compressed.
    pub fn from_sec1(bytes: &[u8]) -> Option<Self> {
        let (form, coordinates) = bytes.split_first()?;
        let (sign, x) = match (form, coordinates.len()) {
            (2 | 3, 32) => (*form, coordinates),
            (4, 64) => (2 | (coordinates[63] & 1), &coordinates[..32]),
            _ => return None,
        };
        let mut point = [sign; 33];
        point[1..].copy_from_slice(x);
        Some(Self(point))
    }
}

impl OperatorKey {
    const P256_PREFIX: &str = "ecdsa-p256:";

    /// The bytes, as messages carry them: 32 for Ed25519, 33 for P-256.
    pub fn as_bytes(&self) -> &[u8] {
        match self {
            Self::Ed25519(key) => key.as_bytes(),
            Self::P256(point) => &point.0,
        }
    }
}

impl From<PublicKey> for OperatorKey {
    fn from(key: PublicKey) -> Self {
        Self::Ed25519(key)
    }
}

impl TryFrom<&[u8]> for OperatorKey {
    type Error = IdError;

    fn try_from(bytes: &[u8]) -> Result<Self, IdError> {
        if bytes.len() == 33 {
            let point = P256Point::from_sec1(bytes).ok_or(IdError::Point)?;
            return Ok(Self::P256(point));
        }
        PublicKey::try_from(bytes).map(Self::Ed25519)
    }
}

impl fmt::Display for OperatorKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Ed25519(key) => key.fmt(f),
            Self::P256(point) => {
                write!(f, "{}{}", Self::P256_PREFIX, BASE64.encode(&point.0))
            }
        }
    }
}

impl fmt::Debug for OperatorKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "OperatorKey({self})")
    }
}

impl FromStr for OperatorKey {
    type Err = IdError;

    fn from_str(text: &str) -> Result<Self, IdError> {
        let wrong = || IdError::Text {
            what: "public key",
            expected: "`ecdsa-p256:` or `ed25519:` and 44 characters of base64",
            found: text.chars().take(64).collect(),
        };
        let Some(encoded) = text.strip_prefix(Self::P256_PREFIX) else {
            return text.parse().map(Self::Ed25519).map_err(|_| wrong());
        };
        let bytes = BASE64.decode(encoded.as_bytes()).map_err(|_| wrong())?;
        // 33 bytes have one encoding without padding.
        let point = P256Point::from_sec1(&bytes).filter(|_| encoded.len() == 44);
        point.map(Self::P256).ok_or_else(wrong)
    }
}

/// Text where a person may read it (JSON, YAML), raw bytes where only machines do.
impl Serialize for OperatorKey {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        if serializer.is_human_readable() {
            serializer.collect_str(self)
        } else {
            serializer.collect_seq(self.as_bytes())
        }
    }
}

impl<'de> Deserialize<'de> for OperatorKey {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        if deserializer.is_human_readable() {
            return String::deserialize(deserializer)?.parse().map_err(D::Error::custom);
        }
        deserializer.deserialize_seq(Bytes)
    }
}

struct Bytes;

impl<'de> Visitor<'de> for Bytes {
    type Value = OperatorKey;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("32 or 33 bytes")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<OperatorKey, A::Error> {
        let (mut bytes, mut length) = ([0; 33], 0);
        while let Some(byte) = items.next_element()? {
            let free = bytes.get_mut(length).ok_or_else(|| A::Error::invalid_length(34, &self))?;
            *free = byte;
            length += 1;
        }
        OperatorKey::try_from(&bytes[..length]).map_err(A::Error::custom)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn keys() -> [OperatorKey; 3] {
        let point = |sign| P256Point::from_sec1(&[&[sign], &[7; 32][..]].concat()).unwrap();
        let ed25519 = PublicKey::from_bytes([7; 32]).into();
        [ed25519, OperatorKey::P256(point(2)), OperatorKey::P256(point(3))]
    }

    #[test]
    fn a_key_reads_back_from_its_text_and_its_bytes() {
        for key in keys() {
            let text = key.to_string();
            assert_eq!(text.parse(), Ok(key));
            assert_eq!(text.rsplit(':').next().unwrap().len(), 44);
            assert_eq!(OperatorKey::try_from(key.as_bytes()), Ok(key));
            let json = serde_json::to_string(&key).unwrap();
            assert_eq!(serde_json::from_str::<OperatorKey>(&json).unwrap(), key);
        }
    }

    #[test]
    fn a_point_is_the_same_key_compressed_or_not() {
        for (last, sign) in [(8, 2), (9, 3)] {
            let mut whole = [&[4], &[7; 32][..], &[1; 32][..]].concat();
            whole[64] = last;
            let compressed = [&[sign], &[7; 32][..]].concat();
            assert_eq!(P256Point::from_sec1(&whole), P256Point::from_sec1(&compressed));
        }
        for wrong in [&[][..], &[2; 32], &[4; 33], &[2; 65], &[4; 64], &[5; 33]] {
            assert_eq!(P256Point::from_sec1(wrong), None, "{wrong:?}");
        }
    }

    #[test]
    fn other_texts_and_bytes_are_refused() {
        let text = keys()[1].to_string();
        for wrong in [&text[..54], &text.replace("ecdsa-p256:", "p256:"), &format!("{text}AAAA")] {
            assert!(wrong.parse::<OperatorKey>().is_err(), "{wrong}");
        }
        for wrong in [&[7; 31][..], &[7; 33], &[2; 34]] {
            assert!(OperatorKey::try_from(wrong).is_err(), "{} bytes", wrong.len());
        }
    }
}
