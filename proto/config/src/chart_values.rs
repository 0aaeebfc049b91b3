//! Parsers of the fields of a chart. Each value becomes an argument of Helm, so none begins with `-`.

use std::fmt;
use std::net::IpAddr;
use std::str::FromStr;
use std::time::Duration;

use muster_types::text::quoted;
use muster_types::{NodeName, Subnet};
use serde_json::Value as Json;

use super::presets::PRESETS;
use super::registries;
use super::value::{not_redacted, seconds};

/// Helm's limit for the name of a release.
const MAX_RELEASE_NAME: usize = 53;

/// Bytes of a reference or of a version.
const MAX_TEXT: usize = 512;

pub(super) const SECURITY_LEVELS: &[&str] = &["privileged", "baseline", "restricted"];

fn label(text: &str, max: usize) -> Result<String, String> {
    let is_label = text.len() <= max && text.parse::<NodeName>().is_ok_and(|n| n.as_str() == text);
    is_label.then(|| text.to_owned()).ok_or_else(|| {
        format!("{} is not a name of 1 to {max} lower-case letters, digits or '-'", quoted(text))
    })
}

pub(super) fn release(text: &str) -> Result<String, String> {
    label(text, MAX_RELEASE_NAME)
}

pub(super) fn namespace(text: &str) -> Result<String, String> {
    label(text, 63)
}

fn one_of(text: &str, known: &[&str]) -> Result<String, String> {
    let found = known.contains(&text).then(|| text.to_owned());
    found.ok_or_else(|| format!("{} is not one of {}", quoted(text), known.join(", ")))
}

pub(super) fn preset(text: &str) -> Result<String, String> {
    one_of(text, &PRESETS.map(|preset| preset.name))
}

pub(super) fn security_level(text: &str) -> Result<String, String> {
    one_of(text, SECURITY_LEVELS)
}

pub(super) fn repository(text: &str) -> Result<String, String> {
    if text.starts_with("oci://") {
        return Err(
            "is a registry; leave it out, and write `chart: oci://HOST/PATH/NAME`".to_owned()
        );
    }
    let hint = |why| format!("{why}; credentials belong into machine.registries.config");
    registries::mirror(text).map_err(hint)
}

/// The error does not repeat the text, which may have a password.
pub(super) fn chart(text: &str) -> Result<String, String> {
    let is_plain = |text: &str, more: &[u8]| {
        text.starts_with(|c: char| c.is_ascii_alphanumeric())
            && text
                .bytes()
                .all(|b| b.is_ascii_alphanumeric() || b"._-".contains(&b) || more.contains(&b))
    };
    let is_valid = match text.strip_prefix("oci://").map(|rest| rest.split_once('/')) {
        Some(Some((host, path))) => {
            registries::authority(host).is_some() && is_plain(path, b"/:@+")
        }
        Some(None) => false,
        None => is_plain(text, b""),
    };
    (is_valid && text.len() <= MAX_TEXT).then(|| text.to_owned()).ok_or_else(|| {
        "must be a name without `/`, with its URL in `repository`; oci://HOST/PATH; or the name of an upload"
            .to_owned()
    })
}

/// With a range, the same configuration would install another chart tomorrow.
pub(super) fn version(text: &str) -> Result<String, String> {
    let (number, _) = text.split_once(['-', '+']).unwrap_or((text, ""));
    let parts: Vec<_> = number.trim_start_matches('v').split('.').collect();
    let is_exact = parts.len() == 3
        && parts.iter().all(|part| part.parse::<u64>().is_ok())
        && text.bytes().all(|b| b.is_ascii_alphanumeric() || b".+-".contains(&b));
    (is_exact && text.len() <= MAX_TEXT)
        .then(|| text.to_owned())
        .ok_or_else(|| format!("{} is not an exact version, such as 1.2.3", quoted(text)))
}

pub(super) fn timeout(text: &str) -> Result<Duration, String> {
    let seconds = seconds(text).filter(|seconds| (10..=24 * 3600).contains(seconds));
    let expected = || format!("{} is not a time from 10s to 1d, such as 10m", quoted(text));
    seconds.map(Duration::from_secs).ok_or_else(expected)
}

pub(super) fn check_values(values: &Json) -> Result<(), String> {
    match values {
        Json::String(text) => not_redacted(text),
        Json::Array(items) => items.iter().try_for_each(check_values),
        Json::Object(pairs) => pairs.values().try_for_each(check_values),
        Json::Null | Json::Bool(_) | Json::Number(_) => Ok(()),
    }
}

/// Addresses for a load balancer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AddressRange {
    Subnet(Subnet),
    Between(IpAddr, IpAddr),
}

impl AddressRange {
    pub(super) fn contains(&self, address: IpAddr) -> bool {
        match self {
            Self::Subnet(subnet) => subnet.contains(address),
            Self::Between(first, last) => (first..=last).contains(&&address),
        }
    }
}

impl FromStr for AddressRange {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        if text.contains('/') {
            return text.parse().map(Self::Subnet);
        }
        let (first, last) = text.split_once('-').unwrap_or((text, text));
        match [first, last].map(|end| end.trim().parse::<IpAddr>()) {
            [Ok(first), Ok(last)] if first <= last && first.is_ipv6() == last.is_ipv6() => {
                Ok(Self::Between(first, last))
            }
            _ => Err(format!(
                "{} is neither a subnet nor a range such as 192.168.1.240-192.168.1.250",
                quoted(text)
            )),
        }
    }
}

impl fmt::Display for AddressRange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Subnet(subnet) => subnet.fmt(f),
            Self::Between(first, last) => write!(f, "{first}-{last}"),
        }
    }
}
