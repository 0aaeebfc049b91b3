//! The record of managed settings on disk: with it a node makes them after a start without its cluster,
//! and knows the originals.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

use muster_files::{PRIVATE_MODE, WriteError};
use muster_types::format::{self, NewerFormat, RecordError};
use serde::{Deserialize, Serialize};

use super::{DesiredSettings, ManagedResource, ResourceContent};

/// Format of the record that this build writes, and the newest it reads.
const FORMAT: u32 = 1;

/// The record.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Record {
    format: u32,
    /// The kernel's id of the boot in which the record was written. A boot resets kernel parameters.
    pub(super) boot_id: String,
    pub(super) desired: DesiredSettings,
    pub(super) managed: BTreeMap<ManagedResource, Managed>,
}

/// A resource that this node writes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Managed {
    /// The content that was desired last.
    pub(super) content: ResourceContent,
    /// The content before the first write; `None` if the resource did not exist.
    pub(super) original: Option<ResourceContent>,
    /// The resource had the content once it was desired.
    pub(super) is_written: bool,
}

/// Error of reading the record.
#[derive(Debug, thiserror::Error)]
pub enum RecordReadError {
    #[error("cannot read {}", path.display())]
    Read { path: PathBuf, source: io::Error },
    #[error("{} was {newer}", path.display())]
    Newer { path: PathBuf, newer: NewerFormat },
    #[error(
        "{} is malformed; remove it to keep this machine's settings as they are now \
         (Muster OS: `musterctl reset` the node)",
        path.display()
    )]
    Malformed { path: PathBuf, source: serde_json::Error },
}

impl Default for Record {
    fn default() -> Self {
        let (boot_id, desired) = (String::new(), DesiredSettings::default());
        Self { format: FORMAT, boot_id, desired, managed: BTreeMap::new() }
    }
}

impl Record {
    /// Reads the record; the empty one if there is no file.
    pub(super) fn load(path: &Path) -> Result<Self, RecordReadError> {
        match std::fs::read(path) {
            Ok(bytes) => Self::parse(path, &bytes),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Self::default()),
            Err(source) => Err(RecordReadError::Read { path: path.to_owned(), source }),
        }
    }

    pub(super) fn parse(path: &Path, bytes: &[u8]) -> Result<Self, RecordReadError> {
        let parsed = format::parse(
            FORMAT,
            || serde_json::from_slice(bytes),
            || serde_json::from_slice::<Self>(bytes),
        );
        parsed.map_err(|error| match error {
            RecordError::Newer(newer) => RecordReadError::Newer { path: path.to_owned(), newer },
            RecordError::Malformed(source) => {
                RecordReadError::Malformed { path: path.to_owned(), source }
            }
        })
    }

    pub(super) fn to_bytes(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("JSON can encode all our types")
    }

    pub(super) fn save(&self, path: &Path) -> Result<(), WriteError> {
        muster_files::replace_if_changed(path, &self.to_bytes(), PRIVATE_MODE)
    }

    /// Enters the present boot: kernel parameters have their defaults again, which is no drift.
    pub(super) fn on_boot(&mut self, boot_id: String) {
        if self.boot_id != boot_id {
            self.boot_id = boot_id;
            for (resource, managed) in &mut self.managed {
                managed.is_written &= matches!(resource, ManagedResource::File(_));
            }
        }
    }
}
