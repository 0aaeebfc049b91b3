//! The directory in the membership file: an object with a field for each member.

use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;

use muster_transport::endpoint::{DirectoryEntry, MemberDirectory};
use muster_types::{NodeId, NodeName, PublicKey, Role};
use serde::de::{MapAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// A [`DirectoryEntry`] in the file.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct StoredPeer {
    public_key: PublicKey,
    name: NodeName,
    role: Role,
    addresses: Vec<SocketAddr>,
}

pub(super) fn serialize<S: Serializer>(
    directory: &MemberDirectory,
    serializer: S,
) -> Result<S::Ok, S::Error> {
    serializer.collect_map(directory.iter().map(|(id, peer)| {
        let DirectoryEntry { public_key, name, role, addresses } = DirectoryEntry::clone(peer);
        (id, StoredPeer { public_key, name, role, addresses })
    }))
}

pub(super) fn deserialize<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<MemberDirectory, D::Error> {
    deserializer.deserialize_map(DirectoryVisitor)
}

/// Converts one member at a time. A temporary tree would leave gaps in the heap between the entries.
struct DirectoryVisitor;

impl<'de> Visitor<'de> for DirectoryVisitor {
    type Value = MemberDirectory;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a map")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<MemberDirectory, A::Error> {
        let mut entries = Vec::new();
        while let Some((id, stored)) = map.next_entry::<NodeId, StoredPeer>()? {
            let StoredPeer { public_key, name, role, addresses } = stored;
            // The parser leaves room for four addresses.
            let addresses = Vec::from(addresses.as_slice());
            entries.push((id, Arc::new(DirectoryEntry { public_key, name, role, addresses })));
        }
        Ok(entries.into_iter().collect())
    }
}
