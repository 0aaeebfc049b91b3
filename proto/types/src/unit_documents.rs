//! The documents that an operator adds to the configuration files of the units of Kubernetes.

use std::collections::BTreeMap;
use std::fmt;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use crate::kubernetes::{API_SERVER, CONTAINERD, KUBELET};

/// Directory in which installers of runtimes put their drop-ins for containerd.
pub const HOST_DROP_IN_DIR: &str = "/etc/containerd/conf.d";

/// A file of `machine.files` that a unit reads. It may have secrets.
#[derive(Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct UnitFile {
    pub content: String,
    /// Permission bits.
    pub mode: u32,
}

pub type UnitFiles = BTreeMap<PathBuf, UnitFile>;

/// The documents of one node. A unit reads its own at its start, like its flags.
#[derive(Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(default)]
pub struct UnitDocuments {
    /// Fields of `KubeletConfiguration`, as a JSON object.
    pub kubelet: Option<String>,
    /// The API server's audit policy, as JSON.
    pub audit_policy: Option<String>,
    /// The configuration of admission plugins as JSON, by the plugin's name.
    pub admission: BTreeMap<String, String>,
    /// Drop-ins of containerd as TOML, by their names. They may have secrets.
    pub containerd: BTreeMap<String, String>,
    /// containerd does not get the drop-ins on the machine's disk.
    pub ignores_host_drop_ins: bool,
    /// The files that each unit reads, by its name. A unit without any is absent.
    pub files: BTreeMap<String, UnitFiles>,
}

impl UnitDocuments {
    /// Returns only the documents that this unit reads.
    #[must_use]
    pub fn of_unit(&self, unit: &str) -> Self {
        let mut own = Self::default();
        match unit {
            KUBELET => own.kubelet.clone_from(&self.kubelet),
            API_SERVER => {
                own.audit_policy.clone_from(&self.audit_policy);
                own.admission.clone_from(&self.admission);
            }
            CONTAINERD => {
                own.containerd.clone_from(&self.containerd);
                own.ignores_host_drop_ins = self.ignores_host_drop_ins;
            }
            _ => {}
        }
        if let Some(files) = self.files.get(unit) {
            own.files.insert(unit.to_owned(), files.clone());
        }
        own
    }

    pub fn files_of(&self, unit: &str) -> &UnitFiles {
        static NONE: UnitFiles = UnitFiles::new();
        self.files.get(unit).unwrap_or(&NONE)
    }

    /// Returns true if containerd gets the file at this path as a drop-in.
    pub fn is_host_drop_in(&self, path: &Path) -> bool {
        !self.ignores_host_drop_ins
            && path.parent() == Some(Path::new(HOST_DROP_IN_DIR))
            && path.extension().is_some_and(|extension| extension == "toml")
    }
}

/// Omits the content.
impl fmt::Debug for UnitFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("UnitFile").finish_non_exhaustive()
    }
}

/// Omits the contents.
impl fmt::Debug for UnitDocuments {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("UnitDocuments").finish_non_exhaustive()
    }
}
