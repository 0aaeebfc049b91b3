//! Settings of this machine that the cluster's configuration has: kernel parameters and files. Makes them,
//! reads them back, restores what something else changed, and restores the original when a setting ends.
//! Does not know where they come from.

mod claim;
#[cfg(test)]
mod compat;
mod converge;
#[cfg(test)]
mod fuzz;
mod machine;
mod plan;
mod record;

use std::collections::BTreeMap;
use std::fmt;
use std::path::PathBuf;

use data_encoding::BASE64;
use muster_types::{ConfigVersion, UnixMillis};
use serde::{Deserialize, Serialize};

pub use claim::MachineClaim;
pub use converge::{ConvergenceOutcome, SettingsStore, foresee_problems};
pub use record::RecordReadError;

/// A thing of the machine that has content. Written as a path: a kernel parameter's is relative to
/// `/proc/sys`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(from = "String", into = "String")]
pub enum ManagedResource {
    KernelParameter(String),
    File(PathBuf),
}

impl From<String> for ManagedResource {
    fn from(path: String) -> Self {
        if path.starts_with('/') { Self::File(path.into()) } else { Self::KernelParameter(path) }
    }
}

impl From<ManagedResource> for String {
    fn from(resource: ManagedResource) -> Self {
        resource.to_string()
    }
}

impl fmt::Display for ManagedResource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::KernelParameter(path) => f.write_str(path),
            Self::File(path) => path.display().fmt(f),
        }
    }
}

/// Content of a [`ManagedResource`].
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ResourceContent {
    #[serde(serialize_with = "to_base64", deserialize_with = "from_base64")]
    bytes: Vec<u8>,
    /// Permission bits of a file; 0 for a kernel parameter.
    #[serde(default)]
    mode: u32,
}

impl ResourceContent {
    pub fn of_kernel_parameter(value: &str) -> Self {
        Self { bytes: value.as_bytes().to_vec(), mode: 0 }
    }

    pub fn of_file(text: &str, mode: u32) -> Self {
        Self { bytes: text.as_bytes().to_vec(), mode }
    }
}

/// Omits the bytes: a file may hold a secret.
impl fmt::Debug for ResourceContent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} bytes, mode {:04o}", self.bytes.len(), self.mode)
    }
}

fn to_base64<S: serde::Serializer>(bytes: &[u8], serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_str(&BASE64.encode_display(bytes))
}

fn from_base64<'de, D: serde::Deserializer<'de>>(deserializer: D) -> Result<Vec<u8>, D::Error> {
    let text = String::deserialize(deserializer)?;
    BASE64.decode(text.as_bytes()).map_err(serde::de::Error::custom)
}

/// Content of each resource that is managed.
pub type MachineSettings = BTreeMap<ManagedResource, ResourceContent>;

/// The settings that this machine must have.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DesiredSettings {
    /// Version of the configuration that has them.
    pub version: ConfigVersion,
    pub settings: MachineSettings,
    /// Present while the version is on trial.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fallback: Option<FallbackSettings>,
}

/// Settings that come back if this node hears of no confirmation.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FallbackSettings {
    pub version: ConfigVersion,
    pub settings: MachineSettings,
    /// End of the trial by this machine's clock.
    #[serde(rename = "at_ms")]
    pub at: UnixMillis,
}

impl DesiredSettings {
    /// Returns the settings for a node that has heard from its cluster, or not, since the trial's end.
    pub fn in_force(
        &self,
        is_connected: bool,
        now: UnixMillis,
    ) -> (ConfigVersion, &MachineSettings) {
        match &self.fallback {
            Some(fallback) if !is_connected && fallback.at <= now => {
                (fallback.version, &fallback.settings)
            }
            Some(_) | None => (self.version, &self.settings),
        }
    }
}
