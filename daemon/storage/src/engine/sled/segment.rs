//! The format of sled's file `db`: segments, each with a header and then messages.
//!
//! A *position* counts the bytes of the log since its creation. sled reuses segments, so it is no offset in the file.

use sled::{MAX_MSG_HEADER_LEN, SEG_HEADER_LEN, Serialize as _};

/// Size of a segment in bytes: sled's default.
pub(super) const SEGMENT: usize = 512 << 10;

/// sled stores the positions of a header with these bits inverted.
const INVERTED: i64 = i64::MAX;

/// Kind of the message that fills the rest of a segment.
const KIND_CAP: u8 = 2;

/// Kind of the message that begins a batch.
const KIND_MANIFEST: u8 = 3;

/// Header of a segment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Header {
    /// Position of the segment's first byte.
    pub(super) start: i64,
    /// Position up to which the log is known to be whole.
    pub(super) stable: i64,
}

impl Header {
    /// Returns `None` for a segment that is free or torn.
    pub(super) fn decode(bytes: &[u8; SEG_HEADER_LEN]) -> Option<Self> {
        let mut rest = &bytes[4..];
        let start = i64::deserialize(&mut rest).ok()? ^ INVERTED;
        let stable = i64::deserialize(&mut rest).ok()? ^ INVERTED;
        Some(Self { start, stable }).filter(|header| header.encode() == *bytes)
    }

    pub(super) fn encode(self) -> [u8; SEG_HEADER_LEN] {
        let mut bytes = [0; SEG_HEADER_LEN];
        bytes[4..12].copy_from_slice(&(self.start ^ INVERTED).to_le_bytes());
        bytes[12..].copy_from_slice(&(self.stable ^ INVERTED).to_le_bytes());
        let checksum = !crc32fast::hash(&bytes[4..]);
        bytes[..4].copy_from_slice(&checksum.to_le_bytes());
        bytes
    }
}

/// What a segment has at one place.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Message {
    /// The beginning of a batch, whose last byte has the position `last`.
    Batch {
        length: usize,
        last: i64,
    },
    Other {
        length: usize,
    },
    /// The log continues in the next segment.
    Full,
}

impl Message {
    /// Decodes the message at byte `at` of the segment with this header. `None` where the log ends or is torn.
    pub(super) fn decode(segment: &[u8], header: Header, at: usize) -> Option<Self> {
        if at + MAX_MSG_HEADER_LEN > SEGMENT {
            return Some(Self::Full);
        }
        let bytes = segment.get(at..)?;
        // sled's decoder of numbers panics at the end of its input.
        let mut padded = [0; MAX_MSG_HEADER_LEN];
        let present = bytes.len().min(padded.len());
        padded[..present].copy_from_slice(&bytes[..present]);

        let mut rest = padded.as_slice();
        let checksum = u32::deserialize(&mut rest).ok()?;
        let kind = u8::deserialize(&mut rest).ok()?;
        let body_length = usize::try_from(u64::deserialize(&mut rest).ok()?).ok()?;
        let segment_number = u64::deserialize(&mut rest).ok()?;
        let _page = u64::deserialize(&mut rest).ok()?;
        let head_length = padded.len() - rest.len();
        let mut body = bytes.get(head_length..)?.get(..body_length)?;

        let mut hasher = crc32fast::Hasher::new();
        hasher.update(body);
        hasher.update(&padded[4..head_length]);
        // A reused segment still has valid messages of its former number.
        let is_current = segment_number == header.start.cast_unsigned() / SEGMENT as u64;
        if checksum != !hasher.finalize() || !is_current {
            return None;
        }
        let length = head_length + body_length;
        Some(match kind {
            KIND_CAP => Self::Full,
            KIND_MANIFEST => Self::Batch { length, last: i64::deserialize(&mut body).ok()? },
            _ => Self::Other { length },
        })
    }
}
