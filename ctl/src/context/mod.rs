//! Contexts: endpoints, operator key and trust anchor of one cluster.
//!
//! A context is a directory: `context.yaml`, `operator.key`, until the first contact `token`, and
//! after it `authorities.pem` (the pinned trust anchor) and `operator.crt`, for clients in other
//! languages. That of the owner has `release.key`. It may be at any path. Those under the user's configuration directory have names.

#[cfg(test)]
mod compat;
mod store;

use std::collections::BTreeMap;
use std::fs::File;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use muster_pki::bundle::{BundleError, TrustBundle};
use muster_pki::operator::{OperatorIdentity, ReadOperatorError};
use muster_pki::token::{Token, TokenError};
use muster_release::MinisignKey;
use muster_transport::hello::permit::BootstrapPermit;
use muster_types::ClusterId;
use muster_types::error::chain;
use muster_types::format::{self, NewerFormat, RecordError};
use rustix::fs::{FlockOperation, flock};
use serde::{Deserialize, Serialize};

pub(crate) use self::store::ContextStore;
use crate::clock;
use crate::files::{self, FileError};

const FILE: &str = "context.yaml";
const KEY: &str = "operator.key";
const CERTIFICATE: &str = "operator.crt";
pub(crate) const RELEASE_KEY: &str = "release.key";

/// File beside a new `node.yaml` with the key that unlocks encrypted disks.
pub(crate) const RECOVERY_KEY: &str = "recovery.key";

/// File beside a new `node.yaml` with the key that opens the cluster's backups.
pub(crate) const BACKUP_KEY: &str = "backup.key";
const TOKEN: &str = "token";

/// The founding token after the first contact, for `bootstrap --again`.
const BOOTSTRAP_TOKEN: &str = "bootstrap-token";
const AUTHORITIES: &str = "authorities.pem";

/// Marks a context whose nodes run Muster OS. No other context sends a broadcast by itself.
pub(crate) const MUSTER_OS: &str = "muster-os";

/// Directory with the verifier of each adopted worker's token that the cluster does not have yet, by the token's id.
pub(crate) const WORKER_TOKENS: &str = "worker-tokens";

/// Directory with the settings that the cluster gets at the first contact that waits for it.
pub(crate) const FIRST_SETTINGS: &str = "first-settings";

/// Largest file of a context, in bytes.
const MAX: usize = 64 << 10;

/// Most learned endpoints to keep. A control plane has only a few nodes.
const MAX_LEARNED: usize = 16;

/// Error of reading, writing or choosing a context.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ContextError {
    #[error(
        "there is no context yet\n\
         try: `musterctl init NAME` for a new cluster, `musterctl context add DIR` for an existing \
         one, `musterctl cluster create` for a local one"
    )]
    NoContext,
    #[error(
        "no context is the current one\n\
         available: {known}\n\
         try: `musterctl context use NAME`, or --context NAME"
    )]
    NoCurrent { known: String },
    #[error("there is no context {name}\navailable: {known}")]
    Unknown { name: String, known: String },
    #[error(
        "{0:?} is not a context name: 1 to 64 letters, digits, '-', '_' or '.', the first not a '.', \
         such as prod"
    )]
    Name(String),
    #[error(
        "context {0} already exists\n\
         try: another name, or `musterctl context rename {0} NEW`"
    )]
    AlreadyExists(String),
    #[error("context {0} already exists\ntry: a name that `musterctl context list` does not show")]
    NewNameTaken(String),
    #[error(
        "the context {name} belongs to the local cluster of the same name, which finds it by that name\n\
         nothing was changed; `musterctl cluster destroy {name}` removes both"
    )]
    Local { name: String },
    #[error("{} has no operator key\ntry: --key FILE, with the file of `musterctl operator keygen`", .0.display())]
    NoKey(PathBuf),
    #[error("{} has no release key\ntry: --sign-with FILE, with a private key that the cluster trusts", .0.display())]
    NoReleaseKey(PathBuf),
    #[error("no home directory\ntry: set MUSTER_CONFIG to the directory of the contexts")]
    NoHome,
    #[error(transparent)]
    File(#[from] FileError),
    #[error("{} is not a valid context", path.display())]
    Malformed { path: PathBuf, source: Box<serde_saphyr::Error> },
    #[error("{} was {newer}", path.display())]
    Newer { path: PathBuf, newer: NewerFormat },
    #[error("{} has the unknown field {field}\ntry: {near}", path.display())]
    UnknownField { path: PathBuf, field: String, near: &'static str },
    #[error("serialize {} as YAML", .0.display())]
    Compose(PathBuf, #[source] Box<serde_saphyr::ser::Error>),
    #[error(
        "{} can be read by others\n\
         try: `chmod 600` on it, and replace the secret if other users had access",
        .0.display()
    )]
    InsecurePermissions(PathBuf),
    #[error("{} is not an operator key", path.display())]
    Key { path: PathBuf, source: ReadOperatorError },
    #[error("{} is not a token", path.display())]
    Token { path: PathBuf, source: TokenError },
    #[error(
        "cannot record the first contact in {} ({why})\n\
         the identity of the cluster is kept there, so the directory must be writable once\n\
         try: copy the directory to a place where it is, then use `--context PATH`",
        directory.display()
    )]
    NotRecorded { directory: PathBuf, why: String },
    #[error("{} is not a valid trust anchor", path.display())]
    TrustAnchor { path: PathBuf, source: BundleError },
}

/// Content of `context.yaml`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct ContextFile {
    #[serde(default = "format::first")]
    pub(crate) format: u32,
    pub(crate) cluster_name: String,
    /// Operator's name, for display only; the key identifies the operator.
    pub(crate) operator: String,
    /// Nodes of the cluster: `host` or `host:port`.
    #[serde(default)]
    pub(crate) endpoints: Vec<String>,
    /// Control-plane addresses that the cluster reported; tried after `endpoints`.
    #[serde(default)]
    pub(crate) learned: Vec<String>,
    /// Pinned at the first contact, with `authorities.pem`. None before it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) cluster_id: Option<ClusterId>,
    /// Directory of a cluster that `cluster create` runs on this machine. None for any other.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) local: Option<PathBuf>,
    /// Keys that `init` chose for signing releases.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) release_keys: Vec<MinisignKey>,
    /// This context has not given those keys to the cluster yet.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) owes_release_keys: bool,
    /// The public part of the first key for backups, until the cluster has it. Whoever knows it can forge a backup.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) owed_backup_key: Option<String>,
    /// The place where `init` has written that key, for `bootstrap --again`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) backup_key_file: Option<PathBuf>,
    /// The machines that this context has permitted to found its cluster. Only the one context that may permit a
    /// bootstrap has it, until it meets a cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) bootstrap: Option<BootstrapPermit>,
    /// The backup from which `init` has prepared this cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) rebuild: Option<RebuildSource>,
    /// Fields of a later version, kept as they are.
    #[serde(flatten)]
    pub(crate) unknown: BTreeMap<String, serde_json::Value>,
}

/// The defaults of `musterctl restore`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RebuildSource {
    /// An absolute path, or the URL of one object.
    pub(crate) backup: String,
    /// The absolute path of the file with the key.
    pub(crate) identity: PathBuf,
    /// The lost cluster.
    #[serde(default, rename = "clusterId")]
    pub(crate) cluster_id: Option<ClusterId>,
}

/// Format of the description that this build writes, and the newest it reads.
pub(crate) const FORMAT: u32 = 1;

/// The fields of a [`ContextFile`]. A new one must differ from these by more than two letters, or an
/// older `musterctl` takes it for a typing error.
const FIELDS: [&str; 13] = [
    "format",
    "clusterName",
    "operator",
    "endpoints",
    "learned",
    "clusterId",
    "local",
    "releaseKeys",
    "owesReleaseKeys",
    "owedBackupKey",
    "backupKeyFile",
    "bootstrap",
    "rebuild",
];

impl ContextFile {
    /// Returns an unknown field whose name is nearly that of a known one, and that name: a typing
    /// error. Any other unknown field is one of a later version.
    fn misspelt(&self) -> Option<(&str, &'static str)> {
        self.unknown.keys().find_map(|field| {
            let is_near = |known: &&&str| strsim::damerau_levenshtein(field, known) <= 2;
            FIELDS.iter().find(is_near).map(|known| (field.as_str(), *known))
        })
    }
}

/// An opened context.
#[derive(Debug, Clone)]
pub(crate) struct ClusterContext {
    /// Name, or the path if it was opened by path.
    pub(crate) name: String,
    pub(crate) description: ContextFile,
    pub(crate) directory: PathBuf,
}

/// Trust anchor of a cluster: its id and its machine authorities.
#[derive(Debug, Clone)]
pub(crate) struct TrustAnchor {
    pub(crate) cluster_id: ClusterId,
    pub(crate) authorities: TrustBundle,
    /// A node's certificate may be of any date.
    pub(crate) ignores_dates: bool,
}

impl ClusterContext {
    /// Returns the files of the workers' tokens that the cluster does not have yet.
    pub(crate) fn pending_worker_tokens(&self) -> Vec<PathBuf> {
        let entries = std::fs::read_dir(self.directory.join(WORKER_TOKENS)).into_iter().flatten();
        // Another command may be writing a file under a temporary name.
        let is_token = |entry: &std::fs::DirEntry| {
            entry.file_name().to_string_lossy().parse::<muster_pki::token::TokenId>().is_ok()
        };
        entries.flatten().filter(is_token).map(|entry| entry.path()).collect()
    }

    /// Reads the context in a directory; `path` may also be its `context.yaml`.
    pub(crate) fn load(path: &Path, name: &str) -> Result<Self, ContextError> {
        // The path may name the directory, or its context.yaml.
        let named_file = path.file_name().is_some_and(|name| name == FILE);
        let directory = if named_file { path.parent().unwrap_or(path) } else { path };
        let file = directory.join(FILE);
        let text = files::read(&file, MAX)?;
        let parsed = format::parse(
            FORMAT,
            || serde_saphyr::from_str(&text),
            || serde_saphyr::from_str(&text),
        );
        let description: ContextFile = parsed.map_err(|error| match error {
            RecordError::Newer(newer) => ContextError::Newer { path: file.clone(), newer },
            RecordError::Malformed(error) => {
                ContextError::Malformed { path: file.clone(), source: Box::new(error) }
            }
        })?;
        if let Some((field, near)) = description.misspelt() {
            let field = field.to_owned();
            return Err(ContextError::UnknownField { path: file, field, near });
        }
        Ok(Self { name: name.to_owned(), description, directory: directory.to_owned() })
    }

    pub(crate) fn identity(&self) -> Result<OperatorIdentity, ContextError> {
        read_identity(&self.directory.join(KEY))
    }

    /// Returns the path of the private key that signs releases.
    pub(crate) fn release_key(&self) -> Result<PathBuf, ContextError> {
        let path = self.directory.join(RELEASE_KEY);
        match read_secret(&path) {
            Err(ContextError::File(error)) if error.is_missing() => {
                Err(ContextError::NoReleaseKey(self.directory.clone()))
            }
            read => read.map(|_| path),
        }
    }

    /// Reads the shared token. `None` once the trust anchor is pinned.
    pub(crate) fn token(&self) -> Result<Option<Token>, ContextError> {
        self.read_token(TOKEN)
    }

    /// Reads the token with which the cluster was founded, if this context has or had it.
    pub(crate) fn founding_token(&self) -> Result<Option<Token>, ContextError> {
        Ok(self.token()?.or(self.read_token(BOOTSTRAP_TOKEN)?))
    }

    fn read_token(&self, name: &str) -> Result<Option<Token>, ContextError> {
        let path = self.directory.join(name);
        match read_secret(&path) {
            Err(ContextError::File(error)) if error.is_missing() => Ok(None),
            Err(error) => Err(error),
            Ok(text) => match text.trim().parse() {
                Ok(token) => Ok(Some(token)),
                Err(source) => Err(ContextError::Token { path, source }),
            },
        }
    }

    /// Reads the pinned trust anchor. `None` before the first contact.
    pub(crate) fn anchor(&self) -> Result<Option<TrustAnchor>, ContextError> {
        let Some(cluster_id) = self.description.cluster_id else { return Ok(None) };
        let path = self.directory.join(AUTHORITIES);
        let authorities = TrustBundle::from_pem(&files::read(&path, MAX)?)
            .map_err(|source| ContextError::TrustAnchor { path, source })?;
        Ok(Some(TrustAnchor { cluster_id, authorities, ignores_dates: false }))
    }

    /// Saves the trust anchor and the operator's certificate, and deletes the token. Only the context that
    /// could permit the bootstrap keeps a copy.
    pub(crate) fn pin(&mut self, anchor: &TrustAnchor) -> Result<(), ContextError> {
        self.record_anchor(anchor).map_err(|error| ContextError::NotRecorded {
            directory: self.directory.clone(),
            why: chain(&error),
        })
    }

    /// Replaces the pinned authorities.
    pub(crate) fn set_authorities(&self, authorities: &TrustBundle) -> Result<(), FileError> {
        files::replace(&self.directory.join(AUTHORITIES), authorities.to_pem().as_bytes())
    }

    fn record_anchor(&mut self, anchor: &TrustAnchor) -> Result<(), ContextError> {
        let certificate = self.identity()?.certificate_pem(clock::now());
        files::replace(&self.directory.join(CERTIFICATE), certificate.as_bytes())?;
        self.set_authorities(&anchor.authorities)?;
        if let Some(token) = self.token()?.filter(|_| self.description.bootstrap.is_some()) {
            files::replace(&self.directory.join(BOOTSTRAP_TOKEN), token.expose().as_bytes())?;
        }
        self.update(|description| {
            (description.cluster_id, description.bootstrap) = (Some(anchor.cluster_id), None);
        })?;
        files::remove(&self.directory.join(TOKEN))?;
        Ok(())
    }

    /// Writes a context of this cluster for another operator into a new directory: these endpoints, the
    /// trust anchor, and no secret. The cluster must have been contacted.
    pub(crate) fn write_for(
        &self,
        directory: &Path,
        operator: &str,
        endpoints: Vec<String>,
    ) -> Result<(), ContextError> {
        let authorities = files::read(&self.directory.join(AUTHORITIES), MAX)?;
        let operator = operator.to_owned();
        let description = ContextFile {
            operator,
            endpoints,
            local: None,
            bootstrap: None,
            owes_release_keys: false,
            owed_backup_key: None,
            backup_key_file: None,
            rebuild: None,
            ..self.description.clone()
        };
        let path = directory.join(FILE);
        let text = compose(&path, &description)?;
        files::create_private_directory(directory)?;
        let authorities = (directory.join(AUTHORITIES), authorities.as_bytes());
        Ok(files::create_all(&[(path, text.as_bytes()), authorities])?)
    }

    /// Replaces the endpoints.
    pub(crate) fn set_endpoints(&mut self, endpoints: Vec<String>) -> Result<(), ContextError> {
        self.update(|description| description.endpoints = endpoints)
    }

    /// Saves the control plane's addresses, for use when the configured endpoints do not answer.
    pub(crate) fn learn(&mut self, mut addresses: Vec<String>) -> Result<(), ContextError> {
        addresses.retain(|address| !self.description.endpoints.contains(address));
        addresses.sort();
        addresses.dedup();
        addresses.truncate(MAX_LEARNED);
        if addresses.is_empty() || addresses == self.description.learned {
            return Ok(());
        }
        self.update(|description| description.learned = addresses)
    }

    /// Changes the description on disk. Another `musterctl` may have changed it since it was read.
    pub(crate) fn update(
        &mut self,
        change: impl FnOnce(&mut ContextFile),
    ) -> Result<(), ContextError> {
        let failed = |error| FileError::Read(self.directory.clone(), error);
        let locked = File::open(&self.directory).map_err(failed)?;
        flock(&locked, FlockOperation::LockExclusive).map_err(|error| failed(error.into()))?;
        self.description = Self::load(&self.directory, &self.name)?.description;
        change(&mut self.description);
        let path = self.directory.join(FILE);
        let text = compose(&path, &self.description)?;
        Ok(files::replace(&path, text.as_bytes())?)
    }
}

/// Returns the files of a new context. The caller creates them together with its own files.
pub(crate) fn new_files(
    directory: &Path,
    description: &ContextFile,
    identity: &OperatorIdentity,
    token: &Token,
) -> Result<Vec<(PathBuf, zeroize::Zeroizing<String>)>, ContextError> {
    let path = directory.join(FILE);
    let text = compose(&path, description)?;
    Ok(vec![
        (path, text.into()),
        (directory.join(KEY), identity.to_pem()),
        (directory.join(TOKEN), token.expose()),
    ])
}

fn compose(path: &Path, description: &ContextFile) -> Result<String, ContextError> {
    serde_saphyr::to_string(description)
        .map_err(|e| ContextError::Compose(path.to_owned(), Box::new(e)))
}

fn read_identity(path: &Path) -> Result<OperatorIdentity, ContextError> {
    let text = read_secret(path)?;
    OperatorIdentity::from_pem(&text)
        .map_err(|source| ContextError::Key { path: path.to_owned(), source })
}

fn read_secret(path: &Path) -> Result<zeroize::Zeroizing<String>, ContextError> {
    let text = files::read(path, MAX)?;
    let metadata = std::fs::metadata(path).map_err(|e| FileError::Read(path.to_owned(), e))?;
    if metadata.permissions().mode() & 0o077 != 0 {
        return Err(ContextError::InsecurePermissions(path.to_owned()));
    }
    Ok(text)
}

#[cfg(test)]
mod fuzz;

#[cfg(test)]
mod tests {
    use super::*;

    /// `health --wait` took back the endpoints that were set meanwhile.
    #[test]
    fn a_command_keeps_what_another_one_has_changed_meanwhile() {
        let dir = tempfile::tempdir().unwrap();
        let text = "clusterName: prod\noperator: admin\nendpoints: [old]\n";
        std::fs::write(dir.path().join(FILE), text).unwrap();
        let open = || ClusterContext::load(dir.path(), "prod").unwrap();
        let (mut waiting, mut other) = (open(), open());
        other.set_endpoints(vec!["new".to_owned()]).unwrap();
        waiting.learn(vec!["192.0.2.1:50000".to_owned()]).unwrap();
        let ContextFile { endpoints, learned, .. } = open().description;
        assert_eq!((endpoints, learned), (vec!["new".into()], vec!["192.0.2.1:50000".into()]));
    }
}
