//! Encoding of the boot record: JSON with a BLAKE3 checksum, which is checked before the format number.

use data_encoding::HEXLOWER;
use muster_types::format::{self, NewerFormat, RecordError};

use crate::digest::Digest;
use crate::lineage::Lineage;
use crate::record::{BootRecord, FORMAT};

/// Bytes of the longest record. One with the longest texts has about 5 KiB.
pub(crate) const MAX_RECORD: usize = 64 << 10;

const CHECKSUM_PREFIX: &[u8] = b"{\"blake3\":\"";
const CHECKSUM_SUFFIX: &[u8] = b"\",";

/// Reason why a file is not a boot record of this version.
#[derive(Debug, thiserror::Error)]
pub enum ParseError {
    #[error("it was {0}")]
    Newer(NewerFormat),
    #[error(
        "{0}; remove the file to continue with the installed musterd \
         (Muster OS: `musterctl reset` the node)"
    )]
    Damaged(String),
}

pub(crate) fn encode(record: &BootRecord) -> Vec<u8> {
    seal(&serde_json::to_vec(record).expect("JSON can encode all our types"))
}

pub(crate) fn parse(bytes: &[u8]) -> Result<BootRecord, ParseError> {
    let damaged = |problem: &str| ParseError::Damaged(problem.to_owned());
    let object = unseal(bytes).ok_or_else(|| damaged("its checksum is wrong"))?;
    let (header, all) = (|| serde_json::from_slice(&object), || serde_json::from_slice(&object));
    let record: BootRecord = format::parse(FORMAT, header, all).map_err(|error| match error {
        RecordError::Newer(newer) => ParseError::Newer(newer),
        RecordError::Malformed(error) => damaged(&format!("it is malformed: {error}")),
    })?;
    if record.is_consistent() {
        Ok(record)
    } else {
        Err(damaged("it names a slot without a program"))
    }
}

pub(crate) fn encode_lineage(lineage: &Lineage) -> Vec<u8> {
    seal(&serde_json::to_vec(lineage).expect("JSON can encode all our types"))
}

/// Returns `None` for a damaged file.
pub(crate) fn parse_lineage(bytes: &[u8]) -> Option<Lineage> {
    serde_json::from_slice(&unseal(bytes)?).ok()
}

/// Adds the checksum to a JSON object that has other fields.
pub(crate) fn seal(object: &[u8]) -> Vec<u8> {
    let sum = Digest::of(object).to_string();
    [CHECKSUM_PREFIX, sum.as_bytes(), CHECKSUM_SUFFIX, &object[1..]].concat()
}

/// Returns the object without its checksum, if the checksum matches.
pub(crate) fn unseal(sealed: &[u8]) -> Option<Vec<u8>> {
    let digits = HEXLOWER.encode_len(Digest::of(b"").as_bytes().len());
    let (sum, rest) = sealed.strip_prefix(CHECKSUM_PREFIX)?.split_at_checked(digits)?;
    let object = [b"{", rest.strip_prefix(CHECKSUM_SUFFIX)?].concat();
    (Digest::of(&object).to_string().as_bytes() == sum).then_some(object)
}
