//! The membership file: a member's cluster, role, credentials and peers. With it, every member
//! rejoins by itself after a power cut of the whole cluster. Contains no private key.

#[cfg(test)]
mod compat;
#[cfg(test)]
mod fuzz;
mod peers;

use std::fs;
use std::io::{self, Read as _, Write as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use aws_lc_rs::digest::{Context, Digest, SHA256, digest};
use data_encoding::HEXLOWER;
use muster_files::{PRIVATE_MODE, PendingFile, WriteError};
use muster_formation::birth;
use muster_messages::hello::Admitted;
use muster_pki::token::TokenId;
use muster_pki::{CertificateDer, identity};
use muster_state::RolesVersion;
use muster_transport::endpoint::{DirectoryEntry, MemberDirectory};
use muster_types::format::{self, NewerFormat, RecordError};
use muster_types::{ClusterId, NodeId, NodeName, Role, Timeline};
use serde::{Deserialize, Serialize};

use crate::machine::convert;
use crate::process::fatal::REINITIALISE;

/// Maximum size of the file in bytes: some certificates, and 10,000 members, each with the longest
/// name and the most addresses.
const MAX_FILE: u64 = 16 << 20;

/// Bytes of one write: the whole file of a small cluster.
const PIECE: usize = 32 << 10;

/// Format of the file that this build writes, and the newest it reads.
const FORMAT: u32 = 1;

/// A node's membership in its cluster, as stored on disk.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct NodeMembership {
    format: u32,
    pub cluster_id: ClusterId,
    pub cluster_name: String,
    /// The role for which the state directory is prepared. The next start prepares it for that in `peers`.
    pub role: Role,
    /// The value of `roles_version` when the node last changed its role; `None` if it never has.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub role_since: Option<RolesVersion>,
    /// The age of the roles in `peers`.
    #[serde(default, skip_serializing_if = "is_first")]
    pub roles_version: RolesVersion,
    /// Id of the token of this node's configuration, for a start without it. Nodes announce it on the
    /// link, where it distinguishes clusters.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub token_id: Option<TokenId>,
    /// The highest timeline that this node has seen.
    #[serde(default, skip_serializing_if = "Timeline::is_first")]
    pub timeline: Timeline,
    /// Node certificate chain, DER in base64. Empty until the cluster has an authority.
    chain: Vec<Base64>,
    authorities: Vec<Base64>,
    #[serde(with = "peers")]
    peers: MemberDirectory,
}

fn is_first(version: &RolesVersion) -> bool {
    *version == RolesVersion::default()
}

/// A node certificate and the authorities that other nodes are checked against.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeCertificate {
    /// Certificate chain in DER, leaf first.
    pub chain: Vec<CertificateDer<'static>>,
    /// Certificates of the machine authority, in DER.
    pub authorities: Vec<CertificateDer<'static>>,
}

/// Bytes, serialised as base64.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Base64(Vec<u8>);

impl Serialize for Base64 {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(&data_encoding::BASE64.encode_display(&self.0))
    }
}

impl<'de> Deserialize<'de> for Base64 {
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = String::deserialize(deserializer)?;
        let bytes = data_encoding::BASE64.decode(text.as_bytes());
        bytes.map(Self).map_err(serde::de::Error::custom)
    }
}

/// Error of reading the membership file, or of using the reply to a join.
#[derive(Debug, thiserror::Error)]
pub enum MembershipError {
    #[error("cannot read {}", path.display())]
    Read { path: PathBuf, source: io::Error },
    #[error(
        "{} is corrupt ({why}); it is written atomically, so a power cut cannot explain this; \
         {REINITIALISE}",
        path.display()
    )]
    Corrupt { path: PathBuf, why: String },
    #[error("{} was {newer}", path.display())]
    Newer { path: PathBuf, newer: NewerFormat },
    #[error("malformed reply to the join request: {0}")]
    Reply(String),
}

impl NodeMembership {
    /// Creates a founder's membership: peers from the birth certificate, no credentials yet.
    pub fn from_birth(certificate: &birth::BirthCertificate, cluster_name: &str) -> Self {
        let founders = certificate.founders().iter().map(|founder| DirectoryEntry {
            public_key: founder.public_key,
            name: founder.name.clone(),
            role: Role::ControlPlane,
            addresses: founder.addresses.clone(),
        });
        Self {
            format: FORMAT,
            timeline: Timeline::default(),
            role_since: None,
            roles_version: RolesVersion::default(),
            cluster_id: certificate.cluster_id(),
            cluster_name: cluster_name.to_owned(),
            role: Role::ControlPlane,
            token_id: certificate.token_id().parse().ok(),
            chain: Vec::new(),
            authorities: Vec::new(),
            peers: founders
                .map(|peer| (identity::node_id(&peer.public_key), Arc::new(peer)))
                .collect(),
        }
    }

    /// Creates the membership of a node that was admitted or renewed.
    pub fn from_admission(answer: &Admitted, role: Role) -> Result<Self, MembershipError> {
        let malformed = |what: &str| MembershipError::Reply(what.to_owned());
        let cluster_id = ClusterId::try_from(answer.cluster_id.as_slice())
            .map_err(|error| MembershipError::Reply(error.to_string()))?;
        let credentials = answer.credentials.as_ref().ok_or_else(|| malformed("no credentials"))?;
        if credentials.certificate_chain.is_empty() || credentials.machine_authorities.is_empty() {
            return Err(malformed("empty credentials"));
        }
        Ok(Self {
            format: FORMAT,
            timeline: Timeline(answer.timeline),
            role_since: None,
            roles_version: RolesVersion {
                timeline: Timeline(answer.timeline),
                index: muster_types::LogIndex(answer.roles_index),
            },
            cluster_id,
            cluster_name: answer.cluster_name.clone(),
            role,
            token_id: None,
            chain: credentials.certificate_chain.iter().cloned().map(Base64).collect(),
            authorities: credentials.machine_authorities.iter().cloned().map(Base64).collect(),
            peers: convert::directory(&answer.peers),
        })
    }

    /// Returns this node's certificate and the authorities it trusts. `None` at genesis.
    pub fn certificate(&self) -> Option<NodeCertificate> {
        let der = |blobs: &[Base64]| -> Vec<CertificateDer<'static>> {
            blobs.iter().map(|blob| CertificateDer::from(blob.0.clone())).collect()
        };
        (!self.chain.is_empty()).then(|| NodeCertificate {
            chain: der(&self.chain),
            authorities: der(&self.authorities),
        })
    }

    /// Replaces the certificate.
    pub fn set_certificate(&mut self, certificate: &NodeCertificate) {
        let blobs = |list: &[CertificateDer<'static>]| -> Vec<Base64> {
            list.iter().map(|der| Base64(der.as_ref().to_vec())).collect()
        };
        self.chain = blobs(&certificate.chain);
        self.authorities = blobs(&certificate.authorities);
    }

    /// Returns true for a worker that was a control-plane node.
    pub fn is_demoted(&self) -> bool {
        self.role == Role::Worker && self.role_since.is_some()
    }

    /// Returns the members that this node knows.
    pub fn directory(&self) -> MemberDirectory {
        self.peers.clone()
    }

    /// Returns the name of a member in the cluster, if it is known.
    pub fn name_of(&self, node: &NodeId) -> Option<NodeName> {
        self.peers.get(node).map(|peer| peer.name.clone())
    }

    /// Returns the role that the cluster has given a member, if it is known.
    pub fn role_of(&self, node: &NodeId) -> Option<Role> {
        self.peers.get(node).map(|peer| peer.role)
    }

    /// Like [`Self::set_peers`], but no role goes back to an earlier one. A node that erased its Raft log for a
    /// demotion that is over would be a voter without its votes.
    pub fn update_peers(&mut self, mut directory: MemberDirectory, version: RolesVersion) {
        if version < self.roles_version {
            for (node, known) in &self.peers {
                if directory.get(node).is_some_and(|peer| peer.role != known.role)
                    && let Some(peer) = directory.get_mut(node)
                {
                    Arc::make_mut(peer).role = known.role;
                } else if known.role == Role::ControlPlane && !directory.contains_key(node) {
                    // A state from before its admission. The next one would bring it back as a worker.
                    directory.insert(*node, Arc::clone(known));
                }
            }
        }
        self.roles_version = self.roles_version.max(version);
        self.set_peers(&directory);
    }

    /// Replaces the known members. Keeps an equal directory, because the published trust shares it.
    pub fn set_peers(&mut self, directory: &MemberDirectory) {
        if self.peers != *directory {
            self.peers.clone_from(directory);
        }
    }

    /// Returns true if nothing but additional workers distinguishes this from `before`.
    pub fn only_adds_workers(&self, before: &Self) -> bool {
        let peers = self.peers.iter();
        let rest =
            peers.filter(|(id, peer)| peer.role != Role::Worker || before.peers.contains_key(id));
        rest.eq(&before.peers) && *before == Self { peers: before.peers.clone(), ..self.clone() }
    }

    /// Returns the number of known members.
    pub fn member_count(&self) -> usize {
        self.peers.len()
    }

    /// Reads the file. `None` if this node has never belonged to a cluster.
    pub fn load(path: &Path) -> Result<Option<Self>, MembershipError> {
        let read = |source| MembershipError::Read { path: path.to_owned(), source };
        let bytes = match fs::metadata(path) {
            Ok(meta) if meta.len() > MAX_FILE => {
                return Err(read(io::Error::other(format!("larger than {MAX_FILE} bytes"))));
            }
            Ok(_) => fs::read(path).map_err(read)?,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(read(error)),
        };
        let corrupt = |why| MembershipError::Corrupt { path: path.to_owned(), why };
        let contents = unseal(&bytes).ok_or_else(|| corrupt("wrong checksum".to_owned()))?;
        drop(bytes);
        let (header, record) =
            (|| serde_json::from_slice(&contents), || serde_json::from_slice(&contents));
        format::parse(FORMAT, header, record).map(Some).map_err(|error| match error {
            RecordError::Newer(newer) => MembershipError::Newer { path: path.to_owned(), newer },
            RecordError::Malformed(error) => corrupt(error.to_string()),
        })
    }

    /// Checks the checksum of the file on the disk. Reads it in pieces, unlike [`Self::load`].
    pub(crate) fn verify(path: &Path) -> io::Result<()> {
        let mut file = muster_storage::open_uncached(path)?;
        let mut start =
            vec![0; CHECKSUM_PREFIX.len() + 2 * SHA256.output_len() + CHECKSUM_SUFFIX.len()];
        file.read_exact(&mut start)?;
        let mut sum = Context::new(&SHA256);
        sum.update(b"{");
        io::copy(&mut file, &mut Pieces(|piece: &[u8]| sum.update(piece)))?;
        if start == with_checksum(&sum.finish(), b"{") {
            Ok(())
        } else {
            Err(io::Error::other("wrong checksum"))
        }
    }

    /// Replaces the file durably. Encodes twice, for the checksum and for the file, so that the text of
    /// all members is never in memory.
    pub fn save(&self, path: &Path) -> Result<(), WriteError> {
        let mut sum = Context::new(&SHA256);
        self.encode(|piece| sum.update(piece));
        let mut sum = Some(sum.finish());
        let mut file = PendingFile::create(path, PRIVATE_MODE)?;
        let mut written = Ok(());
        self.encode(|piece| {
            if let Some(sum) = sum.take() {
                written = file.write(&with_checksum(&sum, piece));
            } else if written.is_ok() {
                written = file.write(piece);
            }
        });
        written?;
        file.commit()
    }

    /// Passes the JSON object to `consume`, in pieces that are not empty.
    fn encode(&self, consume: impl FnMut(&[u8])) {
        let mut writer = io::BufWriter::with_capacity(PIECE, Pieces(consume));
        serde_json::to_writer(&mut writer, self).expect("plain data with text keys");
        writer.flush().expect("writing pieces cannot fail");
    }
}

/// Writer that passes its bytes to a function.
struct Pieces<F>(F);

impl<F: FnMut(&[u8])> io::Write for Pieces<F> {
    fn write(&mut self, piece: &[u8]) -> io::Result<usize> {
        (self.0)(piece);
        Ok(piece.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Text around the checksum. The file is one JSON object whose first field is the checksum of the
/// object without that field.
const CHECKSUM_PREFIX: &[u8] = b"{\"sha256\":\"";
const CHECKSUM_SUFFIX: &[u8] = b"\",";

/// Adds the checksum to the start of a JSON object that has other fields.
fn with_checksum(sum: &Digest, start: &[u8]) -> Vec<u8> {
    let sum = HEXLOWER.encode(sum.as_ref());
    [CHECKSUM_PREFIX, sum.as_bytes(), CHECKSUM_SUFFIX, &start[1..]].concat()
}

/// Adds the checksum to a whole object.
#[cfg(test)]
fn seal(object: &[u8]) -> Vec<u8> {
    with_checksum(&digest(&SHA256, object), object)
}

/// Returns the object without its checksum, if the checksum matches.
fn unseal(sealed: &[u8]) -> Option<Vec<u8>> {
    let (sum, rest) =
        sealed.strip_prefix(CHECKSUM_PREFIX)?.split_at_checked(2 * SHA256.output_len())?;
    let object = [b"{", rest.strip_prefix(CHECKSUM_SUFFIX)?].concat();
    let expected = HEXLOWER.encode(digest(&SHA256, &object).as_ref());
    (expected.as_bytes() == sum).then_some(object)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_torn_or_flipped_file_is_an_error_and_never_another_membership() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("membership.json");
        let membership = NodeMembership {
            role_since: None,
            roles_version: RolesVersion::default(),
            format: FORMAT,
            timeline: Timeline::default(),
            cluster_id: ClusterId::from_bytes([7; 32]),
            cluster_name: "demo".to_owned(),
            role: Role::Worker,
            token_id: None,
            chain: vec![Base64(vec![1; 40])],
            authorities: vec![Base64(vec![2; 40])],
            peers: MemberDirectory::new(),
        };
        membership.save(&path).unwrap();
        assert_eq!(NodeMembership::load(&path).unwrap(), Some(membership));
        let whole = fs::read(&path).unwrap();
        serde_json::from_slice::<serde_json::Value>(&whole).unwrap();
        for at in 0..whole.len() {
            let mut flipped = whole.clone();
            flipped[at] ^= 0x01;
            for damaged in [&flipped, &whole[..at]] {
                fs::write(&path, damaged).unwrap();
                let error = NodeMembership::load(&path).unwrap_err().to_string();
                assert!(error.contains("membership.json is corrupt"), "byte {at}: {error}");
            }
        }
    }
}
