//! Turns user data into the text of `node.yaml`. Pure. No message repeats any of it.

use std::io::Read as _;

use anyhow::{Context as _, Result, anyhow, bail};
use data_encoding::BASE64_NOPAD;
use flate2::read::MultiGzDecoder;
use muster_config::{MAX_BYTES, decode_text};

use super::kind::Platform;

/// Bytes of an encoded form. Base64 adds a third, and may be applied twice.
const MAX_ENCODED: usize = 2 * MAX_BYTES;

/// Encodings around each other: the platform's, and the operator's base64 of gzip.
const MAX_LAYERS: usize = 4;

/// First bytes of what other systems take as user data.
const FOREIGN: [(&str, &str); 5] = [
    ("#cloud-config", "a #cloud-config"),
    ("## template: jinja", "a template of cloud-init"),
    ("#!", "a script"),
    ("Content-Type:", "a MIME archive"),
    ("MIME-Version:", "a MIME archive"),
];

/// Returns `node.yaml`, or the reason against it.
pub(super) fn decode(platform: Platform, bytes: Option<Vec<u8>>) -> Result<String> {
    let bytes = unwrap("the user data", bytes.unwrap_or_default())?;
    let text = decode_text(&bytes).map_err(|_| {
        anyhow!("the user data is not text; give node.yaml as it is, or in gzip or base64")
    })?;
    if text.trim().is_empty() {
        let place = match platform {
            Platform::NoCloud => "the file user-data of the volume cidata",
            Platform::Gcp => "the instance's metadata key user-data",
            Platform::Azure => "the machine's user data, not its custom data",
            Platform::Vmware => "guestinfo.userdata",
            _ => "the machine's user data",
        };
        bail!("there is no user data; put node.yaml into {place}, or use `musterctl apply-config`");
    }
    match foreign_kind(&text) {
        Some(kind) => Err(anyhow!(
            "the user data is {kind}, which Muster OS does not run; give node.yaml instead"
        )),
        None => Ok(text),
    }
}

/// Removes gzip and base64. A document has a colon, so it is never taken for base64.
pub(super) fn unwrap(name: &str, mut bytes: Vec<u8>) -> Result<Vec<u8>> {
    let too_large = || anyhow!("{name} is too large: it may have {MAX_BYTES} bytes");
    for _ in 0..=MAX_LAYERS {
        if bytes.len() > MAX_ENCODED {
            return Err(too_large());
        }
        bytes = match &bytes[..] {
            [0x1f, 0x8b, ..] => gunzip(&bytes).with_context(|| {
                format!(
                    "{name} is damaged gzip; if the platform takes only text, encode it in base64"
                )
            })?,
            _ => match from_base64(&bytes) {
                Some(inner) => inner,
                None if bytes.len() > MAX_BYTES => return Err(too_large()),
                None => return Ok(bytes),
            },
        };
    }
    Err(anyhow!("{name} is encoded more than {MAX_LAYERS} times; encode it once"))
}

fn gunzip(bytes: &[u8]) -> Option<Vec<u8>> {
    let mut inner = Vec::new();
    MultiGzDecoder::new(bytes).take(MAX_ENCODED as u64 + 1).read_to_end(&mut inner).ok()?;
    Some(inner)
}

fn from_base64(bytes: &[u8]) -> Option<Vec<u8>> {
    let digits: String = decode_text(bytes).ok()?.split_ascii_whitespace().collect();
    let inner = BASE64_NOPAD.decode(digits.trim_end_matches('=').as_bytes()).ok()?;
    (!inner.is_empty()).then_some(inner)
}

fn foreign_kind(text: &str) -> Option<&'static str> {
    // Some tools demand the line `#cloud-config`, which is a comment to `node.yaml`.
    if text.lines().any(|line| line.starts_with("machine:")) && !text.starts_with("#!") {
        return None;
    }
    let text = text.trim_start();
    let is_ignition = text.starts_with('{') && text.contains("\"ignition\"");
    let known = FOREIGN.iter().find(|(start, _)| text.starts_with(start));
    known.map(|(_, kind)| *kind).or(is_ignition.then_some("a configuration of Ignition"))
}
