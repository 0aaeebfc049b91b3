//! The result of looking up a name in a local source, and the construction of names.

use std::net::IpAddr;

use hickory_proto::rr::{Name, RData, RecordType};

/// Time to live of the cluster's records, and the least one of forwarded records, in seconds.
pub(super) const TTL: u32 = 5;

/// Longest time to live of any record, in seconds. It is that of `cache 30` in the usual Corefile.
pub(super) const MAX_TTL: u32 = 30;

/// The result for a name.
#[derive(Debug)]
pub(super) enum Lookup {
    /// The name exists. It may have no records of the requested type.
    Found(RecordSet),
    Alias(Name),
    Missing,
    /// It is a name of the cluster, and the current services are not known yet.
    Unknown,
    /// It is no name of the cluster.
    Foreign,
}

/// The records of one name and type.
#[derive(Debug, Default)]
pub(super) struct RecordSet {
    pub(super) records: Vec<RData>,
    /// The addresses of the names in the records, for the additional section.
    pub(super) targets: Vec<(Name, IpAddr)>,
    pub(super) ttl: u32,
}

impl RecordSet {
    pub(super) fn of(records: impl IntoIterator<Item = RData>) -> Self {
        Self { records: records.into_iter().collect(), targets: Vec::new(), ttl: TTL }
    }

    /// Returns those of the addresses that are of the requested type.
    pub(super) fn of_addresses(all: impl IntoIterator<Item = IpAddr>, kind: RecordType) -> Self {
        Self::of(all.into_iter().map(RData::from).filter(|data| data.record_type() == kind))
    }
}

/// Returns the name of a text with an optional final dot; `None` if a label is empty or too long.
pub(super) fn absolute(text: &str) -> Option<Name> {
    below(text.strip_suffix('.').unwrap_or(text), &Name::root())
}

/// Puts labels before a name. They may have any bytes: that of the address `::1` begins with a dash.
pub(super) fn below(labels: &str, parent: &Name) -> Option<Name> {
    Name::from_labels(labels.split('.').map(str::as_bytes).chain(parent.iter())).ok()
}
