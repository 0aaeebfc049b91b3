//! Commands and reports as bytes: MessagePack with named fields, so that a newer node's additional
//! fields are ignored and missing ones take their defaults.

#[cfg(test)]
mod fuzz;

use std::io;

use muster_types::limits::MAX_NESTING;
use serde::de::DeserializeOwned;
use serde::{Deserialize as _, Serialize};

/// Bytes that are not MessagePack of the expected type.
#[derive(Debug, thiserror::Error)]
#[error("malformed {what}: {source}")]
pub struct DecodeError {
    /// The kind of value that was expected, for the message.
    what: &'static str,
    #[source]
    source: rmp_serde::decode::Error,
}

/// Returns true for the default value: a field that was added later is not encoded then.
pub(crate) fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

/// Encodes a value of our own types.
pub fn encode<T: Serialize>(value: &T) -> Vec<u8> {
    try_encode(value).expect("MessagePack can encode all our types")
}

/// Encodes a value of any type.
pub fn try_encode<T: Serialize>(value: &T) -> Result<Vec<u8>, rmp_serde::encode::Error> {
    let mut buffer = EncodeBuffer(Vec::with_capacity(FIRST_CAPACITY));
    rmp_serde::encode::write_named(&mut buffer, value)?;
    Ok(buffer.0)
}

/// Bytes that are reserved for an encoding: enough for a heartbeat and for most commands.
const FIRST_CAPACITY: usize = 512;

/// Output of the encoder. Ids and keys are arrays of numbers, so most writes are of one byte. A vector
/// calls `memcpy` for each of them in a build that is optimised for size.
struct EncodeBuffer(Vec<u8>);

impl io::Write for EncodeBuffer {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.write_all(bytes).map(|()| bytes.len())
    }

    #[inline]
    fn write_all(&mut self, bytes: &[u8]) -> io::Result<()> {
        match bytes {
            [byte] => self.0.push(*byte),
            _ => self.0.extend_from_slice(bytes),
        }
        Ok(())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Decodes bytes that a member sent. `what` names the value in the error. Bytes after the value are
/// ignored.
pub fn decode<T: DeserializeOwned>(bytes: &[u8], what: &'static str) -> Result<T, DecodeError> {
    decode_prefix(bytes).map(|(value, _)| value).map_err(|source| DecodeError { what, source })
}

/// Decodes the value at the start of `bytes`. Returns it, and true if more bytes follow.
pub fn decode_prefix<T: DeserializeOwned>(
    bytes: &[u8],
) -> Result<(T, bool), rmp_serde::decode::Error> {
    let mut reader = rmp_serde::Deserializer::from_read_ref(bytes);
    reader.set_max_depth(MAX_NESTING);
    let value = T::deserialize(&mut reader)?;
    // This reader does not report its position. Only at the end does it find no further marker.
    let next = bool::deserialize(&mut reader);
    Ok((value, !matches!(next, Err(rmp_serde::decode::Error::InvalidMarkerRead(_)))))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::CommandOutcome;

    #[test]
    fn the_buffer_changes_no_byte() {
        let state = crate::fixtures::TestReplica::founded(3).state;
        assert_eq!(encode(&state), rmp_serde::to_vec_named(&state).unwrap());
    }

    #[test]
    fn any_byte_after_the_value_is_reported() {
        assert_eq!(decode_prefix::<Option<u8>>(&[7]).unwrap(), (Some(7), false));
        assert_eq!(decode_prefix::<Option<u8>>(&[0xc0]).unwrap(), (None, false));
        for byte in 0..=u8::MAX {
            assert_eq!(decode_prefix::<u8>(&[7, byte]).unwrap(), (7, true), "{byte}");
        }
    }

    /// rmp-serde allows 1,024 levels, with which skipping a field of a later version overflowed the
    /// stack of a thread and aborted the process.
    #[test]
    fn a_field_that_nests_too_deeply_is_an_error() {
        #[derive(Debug, serde::Deserialize)]
        struct Empty {}
        let nested = |levels: usize| {
            let mut bytes = vec![0x81, 0xa1, b'x'];
            bytes.extend(std::iter::repeat_n(0x91, levels));
            bytes.push(0xc0);
            bytes
        };
        decode::<Empty>(&nested(MAX_NESTING - 2), "value").unwrap();
        for levels in [MAX_NESTING, 1000, 100_000] {
            decode::<Empty>(&nested(levels), "value").unwrap_err();
            decode::<CommandOutcome>(&nested(levels), "value").unwrap_err();
        }
    }
}
