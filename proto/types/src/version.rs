//! Numbers that only increase: versions of the configuration, indices of the Raft log, timelines and feature
//! levels. Also the versions of programs, as nodes report them.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use super::limits::MAX_VERSION;

/// The version of a program as a node reports it; empty if it is not known. Encoded as the bare text.
///
/// Any text is decoded, so that a wrong one refuses its command and does not make a log entry unreadable.
/// A receiver checks it with [`Self::is_valid`]. It has no order: parse it to compare it.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Default, Serialize, Deserialize)]
#[serde(transparent)]
pub struct VersionText(String);

impl VersionText {
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Returns true for at most [`MAX_VERSION`] printable ASCII characters without spaces.
    pub fn is_valid(&self) -> bool {
        self.0.len() <= MAX_VERSION && self.0.bytes().all(|byte| byte.is_ascii_graphic())
    }

    /// Returns the version in the program's own scheme. `None` if it is not known, or has another form.
    pub fn parse<V: FromStr>(&self) -> Option<V> {
        self.0.parse().ok()
    }
}

impl From<String> for VersionText {
    fn from(text: String) -> Self {
        Self(text)
    }
}

impl From<&str> for VersionText {
    fn from(text: &str) -> Self {
        Self(text.to_owned())
    }
}

impl fmt::Display for VersionText {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// A version of the cluster's configuration: 1 for the founding document, 0 for none or an unknown
/// one. Encoded as the bare number.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize,
)]
#[serde(transparent)]
pub struct ConfigVersion(pub u64);

impl ConfigVersion {
    /// No version is in force, or the version is unknown.
    pub const NONE: Self = Self(0);

    /// The version that the founders agreed on.
    pub const FIRST: Self = Self(1);
}

impl fmt::Display for ConfigVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// The index of an entry in the Raft log. Encoded as the bare number.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize,
)]
#[serde(transparent)]
pub struct LogIndex(pub u64);

impl fmt::Display for LogIndex {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// A number that rises with each recovery of a cluster. A node ignores nodes of a lower timeline than its own. Encoded
/// as the bare number.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Timeline(pub u64);

impl Timeline {
    /// Returns true before the first recovery.
    pub const fn is_first(&self) -> bool {
        self.0 == 0
    }

    /// The timeline after the next recovery.
    #[must_use]
    pub const fn next(self) -> Self {
        Self(self.0.saturating_add(1))
    }
}

impl fmt::Display for Timeline {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// A feature level: the commands, fields and rules of the replicated state that a cluster may use. Each
/// level includes those before it. Encoded as the bare number.
///
/// It is also the format number of log entries and snapshots, which have one byte for it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct FeatureLevel(pub u8);

impl FeatureLevel {
    /// The level of the first release. Every version supports it.
    pub const FIRST: Self = Self(1);
}

impl From<FeatureLevel> for u32 {
    fn from(level: FeatureLevel) -> Self {
        level.0.into()
    }
}

/// Converts the field of a message. 0 is the first level: the sender is older than the field.
impl From<u32> for FeatureLevel {
    fn from(number: u32) -> Self {
        Self(u8::try_from(number).unwrap_or(u8::MAX)).max(Self::FIRST)
    }
}

impl fmt::Display for FeatureLevel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_and_indices_are_encoded_as_bare_numbers() {
        assert_eq!(serde_json::to_string(&ConfigVersion::FIRST).unwrap(), "1");
        assert_eq!(serde_json::from_str::<LogIndex>("42").unwrap(), LogIndex(42));
    }

    #[test]
    fn a_wrong_version_text_is_decoded_and_is_not_valid() {
        let (longest, too_long) = ("1".repeat(MAX_VERSION), "1".repeat(MAX_VERSION + 1));
        let cases =
            [("", true), (longest.as_str(), true), (too_long.as_str(), false), ("1 2", false)];
        for (text, is_valid) in cases {
            let json = format!("\"{text}\"");
            let version: VersionText = serde_json::from_str(&json).unwrap();
            assert_eq!((version.as_str(), version.is_valid()), (text, is_valid));
            assert_eq!(serde_json::to_string(&version).unwrap(), json);
        }
    }

    /// A level beyond the largest one that fits is certainly not supported.
    #[test]
    fn a_level_in_a_message_is_never_lower_than_its_number() {
        for (number, level) in [(0, 1), (1, 1), (2, 2), (255, 255), (256, 255), (u32::MAX, 255)] {
            assert_eq!(FeatureLevel::from(number), FeatureLevel(level), "{number}");
        }
    }
}
