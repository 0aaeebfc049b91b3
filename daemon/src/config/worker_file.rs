//! Deletes the secrets of a worker's `node.yaml`: the founding token, the key for Secrets and the keys of CAs. A member
//! starts without them, in every released version.
//!
//! Only the machine's own file is changed. Any other may be the operator's only copy, or that of other nodes, so it is
//! reported.

use std::fs;
use std::io::{self, Read as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use muster_config::{ConfigDocument, MAX_BYTES, scrub};
use muster_files::PRIVATE_MODE;
use muster_os::paths::is_muster_os;
use muster_os::stored;
use muster_pki::Zeroizing;
use muster_pki::token::{Token, TokenId};
use muster_types::error::chain;
use tracing::info;

use crate::machine::node_paths::DEFAULT_CONFIG;
use crate::machine::overwrite;

/// Has the path of the file that `musterd install` has copied, if that had secrets.
pub(crate) const SOURCE_FILE: &str = "/etc/muster/installed-from";

/// `musterctl init` writes it beside the operator's copy of `node.yaml`.
const OPERATOR_KEY: &str = "operator.key";

/// `musterctl cluster create` writes it beside the `node.yaml` of a local cluster.
const LOCAL_CLUSTER: &str = "cluster.yaml";

/// Returns the text that a worker keeps; `None` if it has nothing to delete. A token of `token create` stays: a worker
/// that is reset joins again with it.
pub(crate) fn without_secrets(text: &str) -> Option<Zeroizing<String>> {
    scrub(text, |token| token.trim().parse::<Token>().is_ok_and(|token| token.id().is_join_only()))
}

/// The file that a worker was started with.
#[derive(Debug, Clone)]
pub struct WorkerFile {
    pub path: PathBuf,
    /// Id of the token that the worker has joined with.
    pub token: TokenId,
}

impl WorkerFile {
    /// Deletes the secrets. Returns a line for each file that still has some, with the remedy. Blocks.
    pub(super) fn scrub(&self) -> Vec<String> {
        let own = own_file();
        let source = source_of(&self.path);
        let source = source.filter(|path| read_without_secrets(path).is_some()).map(|path| {
            format!("{}, which `musterd install` has copied; delete it there", path.display())
        });
        self.scrub_if_at(&own).into_iter().chain(source).collect()
    }

    fn scrub_if_at(&self, own: &Path) -> Option<String> {
        if is_muster_os() {
            // Without it the file would be invalid after a reset. The next pass tries again.
            stored::keep_token_id(&self.token).ok();
        }
        let (text, shown) = (read_without_secrets(&self.path)?, self.path.display());
        let is_own = is_at(&self.path, own);
        if !is_own
            && self.path.with_file_name(LOCAL_CLUSTER).exists()
            && !self.path.starts_with("/etc")
        {
            // The control plane runs on the same machine, from the same file.
            return None;
        }
        if !is_own {
            return Some(format!(
                "{shown}, which others may need; start the worker with a copy in {DEFAULT_CONFIG}, or delete the \
                 token and the keys from the file"
            ));
        }
        let error =
            replace(own, &text).inspect(|()| info!("secrets deleted from node.yaml")).err()?;
        Some(format!("{shown} ({}); delete the token and the keys from the file", chain(&error)))
    }
}

/// Returns the file that `musterd install` has copied to this one, if that had secrets.
pub(crate) fn source_of(config: &Path) -> Option<PathBuf> {
    let line =
        fs::read_to_string(SOURCE_FILE).ok().filter(|_| config == Path::new(DEFAULT_CONFIG))?;
    Some(line.trim_end_matches('\n').into())
}

fn own_file() -> PathBuf {
    if is_muster_os() { stored::path(stored::NODE_FILE) } else { DEFAULT_CONFIG.into() }
}

/// Returns true if `path` is the machine's `own` file, and that is not the operator's copy.
fn is_at(path: &Path, own: &Path) -> bool {
    fs::canonicalize(path).is_ok_and(|path| path == own)
        && !own.with_file_name(OPERATOR_KEY).exists()
}

/// Deletes the cluster's keys from the file of a removed node, which has `text`.
pub(crate) fn delete_keys(path: &Path, text: &str) -> io::Result<()> {
    let Some(text) = muster_config::without_keys(text) else { return Ok(()) };
    let own = own_file();
    if !is_at(path, &own) {
        return Err(io::Error::other("others may need it"));
    }
    replace(&own, &text)
}

/// Deletes the secrets of the file that a worker was installed from, if that is a copy for this machine: on the
/// file system of `/etc`, and not in the operator's directory. A share or a stick may serve further machines.
pub(crate) fn scrub_copy(path: &Path) -> io::Result<()> {
    let is_copy = fs::metadata(path)?.dev() == fs::metadata("/etc")?.dev()
        && !path.with_file_name(OPERATOR_KEY).exists();
    let text = read_without_secrets(path).filter(|_| is_copy);
    replace(path, &text.ok_or(io::ErrorKind::InvalidInput)?)
}

/// Makes a machine's file, which has `text`, that of a worker with this token.
pub(crate) fn replace_token(path: &Path, text: &str, token: &Token) -> io::Result<()> {
    let path = fs::canonicalize(path)?;
    if [OPERATOR_KEY, LOCAL_CLUSTER].iter().any(|name| path.with_file_name(name).exists()) {
        return Err(io::Error::other("other nodes need it; give this machine a copy of its own"));
    }
    replace(&path, &muster_config::for_workers(text, Some(&token.expose()), &[]))
}

/// Returns `None` unless a regular file is there and has secrets. A FIFO keeps nothing.
fn read_without_secrets(path: &Path) -> Option<Zeroizing<String>> {
    fs::metadata(path).ok().filter(fs::Metadata::is_file)?;
    let mut bytes = Zeroizing::new(Vec::new());
    let read = fs::File::open(path).ok()?.take(MAX_BYTES as u64 + 1).read_to_end(&mut bytes);
    read.ok().filter(|length| *length <= MAX_BYTES)?;
    without_secrets(&Zeroizing::new(muster_config::decode_text(&bytes).ok()?))
}

fn replace(path: &Path, text: &str) -> io::Result<()> {
    // An editor may be halfway through the file, and the worker must start with the result.
    ConfigDocument::parse_without_token(text).map_err(|_| io::Error::other("it is not valid"))?;
    let old = fs::File::options().write(true).open(path)?;
    muster_files::replace(path, text.as_bytes(), PRIVATE_MODE)?;
    // Its blocks would keep the secrets until they are used again. With another name it is somebody's copy.
    overwrite::wipe_unlinked(&old)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_machines_own_file_is_changed_and_any_other_is_reported() {
        let token = Token::generate();
        let text = format!(
            "machine: {{type: worker, token: {}}}\ncluster: {{clusterName: a, expect: 1, operators: [{{name: a, \
             role: admin, publicKey: 'ecdsa-p256:AgcHBwcHBwcHBwcHBwcHBwcHBwcHBwcHBwcHBwcHBwcH'}}]}}",
            *token.expose()
        );
        let root = tempfile::tempdir().unwrap();
        let [own, shared] = ["node.yaml", "shared.yaml"].map(|name| root.path().join(name));
        let is_reported = |path: &Path| {
            WorkerFile { path: path.to_owned(), token: token.id().clone() }
                .scrub_if_at(&own)
                .is_some()
        };
        let is_whole = |path| fs::read_to_string(path).unwrap() == text;
        fs::write(&shared, &text).unwrap();
        std::os::unix::fs::symlink(&shared, &own).unwrap();
        assert!(is_reported(&shared) && is_reported(&own) && is_whole(&own));

        fs::remove_file(&own).unwrap();
        fs::hard_link(&shared, &own).unwrap();
        fs::write(root.path().join(OPERATOR_KEY), "").unwrap();
        assert!(is_reported(&own) && is_whole(&own));

        fs::remove_file(root.path().join(OPERATOR_KEY)).unwrap();
        assert!(!is_reported(&own) && is_whole(&shared));
        assert!(!fs::read_to_string(&own).unwrap().contains(token.id().as_str()));
    }
}
