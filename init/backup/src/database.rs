//! etcd's buckets in its database (`server/storage/schema` and `server/storage/mvcc` in its source).

use std::collections::{BTreeMap, HashSet};
use std::fs::{File, OpenOptions};
use std::hash::{BuildHasher as _, RandomState};
use std::ops::ControlFlow;
use std::path::Path;

use prost::Message;

use crate::bolt::{BoltFile, BucketEntries};
use crate::error::BackupError::{self, Corrupt};
use crate::secrets;

/// Amount by which a revision is raised: more than a week of 1,500 writes per second, as in etcd's guide
/// "Disaster recovery".
pub const REVISION_STEP: i64 = 1_000_000_000;

/// Largest plausible revision. It leaves room for every raise.
const MAX_REVISION: i64 = 1 << 62;

/// The bucket of all versions of all keys, by revision.
const KEYS: &str = "key";
const META: &str = "meta";
const MEMBERS: &str = "members";

/// The buckets about the cluster that has written the database. etcd's restore keeps the alarms, and in 3.4 the
/// members.
pub(crate) const OF_CLUSTER: [&str; 3] = [MEMBERS, "members_removed", "alarm"];

/// The keys in [`META`] with the revision of the last compaction.
const COMPACTED: [&[u8]; 2] = [b"scheduledCompactRev", b"finishedCompactRev"];

/// The keys in [`META`] with the index and the term of the last applied entry of the log.
const APPLIED_INDEX: &[u8] = b"consistent_index";
const APPLIED_TERM: &[u8] = b"term";

/// Bytes of an encoded revision. That of a deletion has one more.
const REVISION_LENGTH: usize = 17;

/// Most samples of encrypted values. A cluster has three names of keys at most.
const MAX_SAMPLES: usize = 8;

/// `mvccpb.KeyValue`.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct KeyValue {
    #[prost(bytes = "vec", tag = "1")]
    key: Vec<u8>,
    #[prost(int64, tag = "3")]
    mod_revision: i64,
    #[prost(bytes = "vec", tag = "5")]
    pub(crate) value: Vec<u8>,
}

impl KeyValue {
    /// Returns true for an object that an API server has encrypted.
    pub(crate) fn is_encrypted(&self) -> bool {
        self.key.starts_with(b"/registry/") && secrets::split(&self.value).is_some()
    }
}

/// Summary of a database.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct BackupContents {
    pub revision: i64,
    /// Number of keys at that revision.
    pub keys: u64,
    /// The version that etcd's members had agreed on, such as `3.5.0`; may be empty.
    pub etcd_version: String,
    /// Peer URLs of those members.
    pub peer_urls: Vec<String>,
    /// For each key that encrypts objects of Kubernetes, the shortest encrypted value.
    pub encrypted_samples: Vec<Vec<u8>>,
}

/// The last entry of etcd's log that a database has. A number that it does not store is 0.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AppliedEntry {
    pub term: u64,
    pub index: u64,
}

/// Reads and checks the whole database.
pub(crate) fn inspect(bolt: &BoltFile<'_>) -> Result<BackupContents, BackupError> {
    let mut contents = BackupContents { revision: revision(bolt)?, ..Default::default() };
    bolt.check_except(KEYS)?;
    if bolt.entries("auth")?.get(&b"authEnabled"[..]).is_some_and(|value| *value == [1]) {
        return Err(BackupError::Authentication);
    }
    let version = bolt.entries("cluster")?.remove(&b"clusterVersion"[..]).unwrap_or_default();
    contents.etcd_version = String::from_utf8_lossy(&version).into_owned();
    for member in bolt.entries(MEMBERS)?.values() {
        let member: serde_json::Value =
            serde_json::from_slice(member).map_err(|_| Corrupt("a member cannot be decoded"))?;
        contents.peer_urls.extend(member["peerURLs"][0].as_str().map(str::to_owned));
    }
    let mut samples = BTreeMap::new();
    for_each_key(bolt, |entry| {
        contents.keys += 1;
        keep_sample(&mut samples, entry);
        Ok(())
    })?;
    contents.encrypted_samples = samples.into_values().collect();
    Ok(contents)
}

/// Checks every version of every key, and visits the present ones.
pub(crate) fn for_each_key(
    bolt: &BoltFile<'_>,
    mut visit: impl FnMut(KeyValue) -> Result<(), BackupError>,
) -> Result<(), BackupError> {
    let (hasher, mut seen) = (RandomState::new(), HashSet::new());
    bolt.walk_back(bolt.bucket(KEYS).ok_or(BackupError::NotEtcd)?, |revision, value| {
        let entry = KeyValue::decode(value).map_err(|_| Corrupt("a value cannot be decoded"))?;
        // `etcdutl snapshot restore --bump-revision` leaves an empty value.
        let exists = revision.len() == REVISION_LENGTH && !value.is_empty();
        if decode_revision(revision)? != entry.mod_revision && exists {
            return Err(Corrupt("a value has a wrong revision"));
        }
        if seen.insert(hasher.hash_one(&entry.key)) && exists {
            visit(entry)?;
        }
        Ok(ControlFlow::Continue(()))
    })
}

fn keep_sample(samples: &mut BTreeMap<String, Vec<u8>>, entry: KeyValue) {
    let Some((name, _)) = secrets::split(&entry.value) else { return };
    let is_wanted = match samples.get(&name) {
        Some(known) => entry.value.len() < known.len(),
        None => samples.len() < MAX_SAMPLES,
    };
    if is_wanted && entry.is_encrypted() {
        samples.insert(name, entry.value);
    }
}

/// Returns the revision with which etcd would start: that of the last write or compaction.
fn revision(bolt: &BoltFile<'_>) -> Result<i64, BackupError> {
    let (keys, _) = bolt.bucket(KEYS).zip(bolt.bucket(META)).ok_or(BackupError::NotEtcd)?;
    let mut newest = 1;
    bolt.walk_back(keys, |last, _| {
        newest = decode_revision(last)?;
        Ok(ControlFlow::Break(()))
    })?;
    let meta = bolt.entries(META)?;
    for compacted in COMPACTED.iter().filter_map(|key| meta.get(*key)) {
        newest = newest.max(decode_revision(compacted)?);
    }
    Ok(newest)
}

fn decode_revision(bytes: &[u8]) -> Result<i64, BackupError> {
    let is_valid = matches!(bytes.get(REVISION_LENGTH..), Some([] | [b't'])) && bytes[8] == b'_';
    let main = bytes.first_chunk().copied().map(i64::from_be_bytes);
    main.filter(|main| is_valid && (0..MAX_REVISION).contains(main))
        .ok_or(Corrupt("a revision is invalid"))
}

/// Reads the revision of a database file. May fail while etcd writes it.
pub fn read_revision(database: &Path) -> Result<i64, BackupError> {
    revision(&BoltFile::open(&File::open(database)?)?)
}

/// Reads the last applied entry of a database file. May fail while etcd writes it.
pub fn read_applied(database: &Path) -> Result<AppliedEntry, BackupError> {
    let meta = BoltFile::open(&File::open(database)?)?.entries(META)?;
    let number = |key: &[u8]| {
        let Some(value) = meta.get(key) else { return Ok(0) };
        let bytes = value.as_slice().try_into();
        bytes.map(u64::from_be_bytes).map_err(|_| Corrupt("its place in the log is invalid"))
    };
    Ok(AppliedEntry { term: number(APPLIED_TERM)?, index: number(APPLIED_INDEX)? })
}

/// Prepares a stopped etcd's database for a new log: it keeps its keys and leases, but has applied no entry, and has
/// no members and no alarms. Atomic and idempotent.
pub fn forget_cluster(database: &Path) -> Result<(), BackupError> {
    let file = OpenOptions::new().read(true).write(true).open(database)?;
    let bolt = BoltFile::open(&file)?;
    let mut meta = bolt.entries(META)?;
    meta.insert(APPLIED_INDEX.to_vec(), 0_u64.to_be_bytes().to_vec());
    let mut buckets = vec![(META, meta)];
    buckets.extend(OF_CLUSTER.map(|name| (name, BucketEntries::new())));
    bolt.replace(&buckets)
}

/// Raises the revision of a stopped etcd's database to at least `wanted`, and marks all before it as compacted.
/// Atomic and idempotent. The database must have every write of etcd's log.
pub fn raise_revision(database: &Path, wanted: i64) -> Result<(), BackupError> {
    raise(&OpenOptions::new().read(true).write(true).open(database)?, wanted, &[])
}

/// Records a finished compaction, and empties these buckets. etcd continues after the compaction's revision, and
/// its next compaction deletes the old versions.
pub(crate) fn raise(file: &File, wanted: i64, emptied: &[&str]) -> Result<(), BackupError> {
    let bolt = BoltFile::open(file)?;
    let raised = revision(&bolt)?.max(wanted);
    let encoded = [&raised.to_be_bytes()[..], b"_", &[0; 8]].concat();
    let mut meta = bolt.entries(META)?;
    meta.extend(COMPACTED.map(|key| (key.to_vec(), encoded.clone())));
    let mut buckets = vec![(META, meta)];
    buckets.extend(emptied.iter().map(|name| (*name, BucketEntries::new())));
    bolt.replace(&buckets)
}
