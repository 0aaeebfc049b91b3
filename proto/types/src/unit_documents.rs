//! The documents that an operator adds to the configuration files of the units of Kubernetes.

use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};

use crate::kubernetes::{API_SERVER, CONTAINERD, KUBELET};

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
        own
    }
}

/// Omits the contents.
impl fmt::Debug for UnitDocuments {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("UnitDocuments").finish_non_exhaustive()
    }
}
