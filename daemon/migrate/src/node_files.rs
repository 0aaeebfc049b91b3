//! The small files of the first release: birth record, membership, remembered peers, etcd's start records.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::Read as _;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use aws_lc_rs::digest::{SHA256, SHA256_OUTPUT_LEN, digest};
use data_encoding::HEXLOWER;
use muster_formation::birth::{BirthCommitment, BirthRecord};
use muster_pki::identity::IdentityKey;
use muster_types::etcd::{EtcdPeer, url};
use muster_types::{ClusterId, NodeId, NodeName, Role};
use serde::Deserialize;
use serde_json::{Map, Value, json};

use crate::error::{MigrationError, Result, unreadable};
use crate::tree;

pub(crate) const BIRTH: &str = "birth";
pub(crate) const MEMBERSHIP: &str = "membership.json";
pub(crate) const PEERS: &str = "peers.json";

/// Length of `{"sha256":"…",` at the start of the membership file.
const SEAL: usize = 13 + 2 * SHA256_OUTPUT_LEN;

/// Recognises the first release by either of two files, because one may be damaged or absent.
pub(crate) fn is_first_release(dir: &Path) -> bool {
    let has_old_birth = || {
        let (node, bytes) = (node_id(dir).ok()?, fs::read(dir.join(BIRTH)).ok()?);
        birth_payload(&bytes, node).map(drop)
    };
    let has_old_membership = || {
        // Later files begin with `format`. They may be large, and every start comes here.
        let (path, mut start) = (dir.join(MEMBERSHIP), [0; SEAL + 11]);
        File::open(&path).ok()?.read_exact(&mut start).ok()?;
        start.strip_suffix(b"\"clusterId\"")?;
        membership(&fs::read(path).ok()?).ok()
    };
    has_old_birth().is_some() || has_old_membership().is_some()
}

/// Returns the relative paths of the small files that this old directory has.
pub(crate) fn converted_paths(dir: &Path) -> Result<Vec<PathBuf>> {
    let mut names = tree::names(dir)?;
    names.retain(|name| [BIRTH, MEMBERSHIP, PEERS].iter().any(|known| name == known));
    Ok(names.into_iter().map(PathBuf::from).chain(start_records(dir)?).collect())
}

/// Returns the relative paths of etcd's start records.
pub(crate) fn start_records(dir: &Path) -> Result<Vec<PathBuf>> {
    let paths =
        tree::names(&dir.join("etcd"))?.into_iter().map(|name| Path::new("etcd").join(name));
    Ok(paths.filter(|path| path.extension().is_some_and(|end| end == "started")).collect())
}

/// Reads a file that the first release needs.
pub(crate) fn required(dir: &Path, name: impl AsRef<Path>) -> Result<Vec<u8>> {
    let missing = || unreadable(name.as_ref().display(), "it is missing");
    tree::read(&dir.join(&name))?.ok_or_else(missing)
}

pub(crate) fn node_id(dir: &Path) -> Result<NodeId> {
    let key = muster_pki::Zeroizing::new(required(dir, "identity.key")?);
    Ok(IdentityKey::from_pkcs8(&key).map_err(|why| unreadable("identity.key", why))?.node_id())
}

/// Returns the bytes between a file's magic and its SHA-256, if both are right.
pub(crate) fn checked<'a>(bytes: &'a [u8], magic: &[u8]) -> Option<&'a [u8]> {
    let (content, sum) = bytes.split_last_chunk::<SHA256_OUTPUT_LEN>()?;
    content.strip_prefix(magic).filter(|_| digest(&SHA256, content).as_ref() == sum)
}

/// Returns the record after the node's id. Later releases have the same magic, but a field name after it.
fn birth_payload(bytes: &[u8], node: NodeId) -> Option<&[u8]> {
    checked(bytes, b"MBIRTH\0\x01")?.strip_prefix(node.as_bytes())
}

/// Converts a birth record. A founder becomes a joined node: the founders have signed an encoding that is gone.
pub(crate) fn birth(bytes: &[u8], node: NodeId, cluster: Option<ClusterId>) -> Result<BirthRecord> {
    let damaged = || unreadable(BIRTH, "it is damaged, or belongs to another node");
    let payload = birth_payload(bytes, node).ok_or_else(damaged)?;
    // postcard: the epoch as a varint, then the number of the variant.
    let last = payload.iter().position(|byte| *byte < 0x80).ok_or_else(damaged)?;
    let (epoch, bond) = payload.split_at(last + 1);
    let epoch = epoch.iter().rev().fold(0, |sum, byte| sum << 7 | u64::from(byte & 0x7f));
    let commitment = match (cluster, bond) {
        (Some(cluster), _) => BirthCommitment::Joined(cluster),
        (None, [0]) => BirthCommitment::None,
        (None, _) => return Err(MigrationError::Bootstrapping),
    };
    Ok(BirthRecord { epoch, commitment })
}

/// The fields of the membership file that the migration needs.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct OldMembership {
    pub(crate) cluster_id: ClusterId,
    pub(crate) role: Role,
    /// Empty until the cluster has a CA.
    pub(crate) chain: Vec<String>,
    format: Option<u32>,
}

/// Reads the membership file. Also returns the converted file, which has a format number.
pub(crate) fn membership(bytes: &[u8]) -> Result<(OldMembership, Vec<u8>)> {
    let fields = bytes.get(SEAL..).filter(|fields| seal(fields) == bytes);
    let fields = fields.ok_or_else(|| unreadable(MEMBERSHIP, "its checksum is wrong"))?;
    let old: OldMembership =
        serde_json::from_slice(bytes).map_err(|why| unreadable(MEMBERSHIP, why))?;
    if old.format.is_some() {
        return Err(unreadable(MEMBERSHIP, "a later version wrote it"));
    }
    Ok((old, seal(&[b"\"format\":1,", fields].concat())))
}

/// Returns the membership file for a JSON object without its opening brace.
pub(crate) fn seal(fields: &[u8]) -> Vec<u8> {
    let sum = HEXLOWER.encode(digest(&SHA256, &[b"{", fields].concat()).as_ref());
    [b"{\"sha256\":\"", sum.as_bytes(), b"\",", fields].concat()
}

/// Converts the remembered peers. They are only hints, so a damaged list becomes empty.
pub(crate) fn peers(bytes: &[u8]) -> Vec<u8> {
    let old: Value = serde_json::from_slice(bytes).unwrap_or_default();
    let peers = old["peers"].as_array().cloned().unwrap_or_default();
    json!({"format": 1, "peers": peers}).to_string().into_bytes()
}

/// Converts a start record of etcd. Its members were a map of addresses.
pub(crate) fn start_record(bytes: &[u8]) -> serde_json::Result<Vec<u8>> {
    let mut record: Map<String, Value> = serde_json::from_slice(bytes)?;
    let members = record.get_mut("initial").and_then(|initial| initial.get_mut("members"));
    let members = members.ok_or_else(|| serde::de::Error::missing_field("members"))?;
    let old: BTreeMap<NodeName, SocketAddr> = serde_json::from_value(members.take())?;
    let peer = |(name, address)| json!(EtcdPeer { name, url: url(address) });
    *members = old.into_iter().map(peer).collect();
    serde_json::to_vec_pretty(&record)
}
