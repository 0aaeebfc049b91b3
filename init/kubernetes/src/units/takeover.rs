//! What decides whether a new `musterd` restarts a running unit, and what it must know to supervise one. Pure.

use std::collections::BTreeMap;
use std::io;
use std::time::SystemTime;

use muster_types::ClusterId;
use muster_units::supervisor::{CommandSpec, StartNote};
use serde::{Deserialize, Serialize};
use zeroize::Zeroizing;

use super::definition::UnitDefinition;
use crate::spec::{KeyFile, NodeSpec};

/// The circumstances of a start. Releases exchange them, so fields are only added, with a default.
///
/// Its parts of the spec change by themselves, and a `musterd` that keeps running restarts no unit for them at once. So
/// the next one does not either.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct StartDetails {
    pub(super) at: SystemTime,
    /// The run and the start in the host name of a controller.
    pub(super) holder: Option<(u32, u32)>,
    cluster: Option<ClusterId>,
    is_tainted: bool,
    confines_pods: bool,
    /// An old kubelet serves this certificate until its restart.
    kubelet_server: Option<String>,
}

impl StartDetails {
    pub(super) fn new(
        unit: &UnitDefinition,
        spec: &NodeSpec,
        at: SystemTime,
        holder: Option<(u32, u32)>,
    ) -> Self {
        let is_kubelet = unit.keys.contains(&KeyFile::KubeletServer);
        Self {
            at,
            holder,
            cluster: spec.cluster,
            is_tainted: spec.is_tainted,
            confines_pods: spec.network.confines_pods,
            kubelet_server: is_kubelet.then(|| spec.keys.get(KeyFile::KubeletServer).to_owned()),
        }
    }

    pub(super) fn of(note: &StartNote) -> io::Result<Self> {
        // The parser's message may quote the key.
        Self::deserialize(&note.details).map_err(|_| io::Error::other("the note of its start"))
    }

    /// Makes a current spec that of the start.
    pub(super) fn restore(&self, spec: &mut NodeSpec) {
        spec.cluster = self.cluster;
        spec.is_tainted = self.is_tainted;
        spec.network.confines_pods = self.confines_pods;
        if let Some(pem) = &self.kubelet_server {
            spec.keys.insert(KeyFile::KubeletServer, pem.clone());
        }
    }
}

/// Returns all that the unit reads only at its start. `files`: those that were rendered for it.
pub(super) fn describe(
    command: &CommandSpec,
    unit: &UnitDefinition,
    spec: &NodeSpec,
    files: &BTreeMap<String, Zeroizing<String>>,
    details: &StartDetails,
) -> io::Result<StartNote> {
    let mut note = command.describe();
    for (path, content) in files {
        note.add(path, content.as_bytes());
    }
    for (path, file) in spec.documents.files_of(unit.name.as_str()) {
        note.add(&path.display().to_string(), file.content.as_bytes());
    }
    for key in unit.keys.iter().filter(|key| is_read_once(**key)) {
        note.add(key.as_str(), spec.keys.get(*key).as_bytes());
    }
    note.details = serde_json::to_value(details)?;
    Ok(note)
}

/// Each `musterd` issues the other certificates anew, and the units reload them.
const fn is_read_once(key: KeyFile) -> bool {
    match key {
        KeyFile::Authority
        | KeyFile::SigningAuthority
        | KeyFile::AuthorityKey
        | KeyFile::EtcdAuthority
        | KeyFile::FrontProxyAuthority
        | KeyFile::ServiceAccountKey
        | KeyFile::ServiceAccountPublicKey
        | KeyFile::EncryptionKeys => true,
        KeyFile::ApiServer
        | KeyFile::ApiServerToEtcd
        | KeyFile::ApiServerToKubelet
        | KeyFile::FrontProxyClient
        | KeyFile::Controller(_)
        | KeyFile::KubeletServer
        | KeyFile::KubeletClient
        | KeyFile::ProxyClient
        | KeyFile::AdminClient => false,
    }
}
