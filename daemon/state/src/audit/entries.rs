//! A part of the audit log, with the rule for its eviction.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use muster_types::{LogIndex, UnixMillis};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::OperatorOrigin;

/// One audit entry.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AuditEntry {
    /// Log index of the command.
    pub index: LogIndex,
    #[serde(rename = "time_ms")]
    pub time: UnixMillis,
    /// An operator's name, "node NAME", or "cluster".
    pub actor: String,
    pub action: String,
    pub subject: String,
    /// [`Self::OK`], the message of a refusal, or [`Self::BEGUN`]. An action that has begun has its result in a
    /// second entry: [`Self::OK`], [`Self::FAILED_PREFIX`] or [`Self::INTERRUPTED_PREFIX`].
    pub outcome: String,
    /// The operator's key and address; `None` for other actors.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub origin: Option<OperatorOrigin>,
}

impl AuditEntry {
    /// Outcome of an action that took place.
    pub const OK: &str = "ok";
    /// Outcome that is recorded before an action outside of the state.
    pub const BEGUN: &str = "begun";
    /// Start of the outcome of an action that failed. The reason follows.
    pub const FAILED_PREFIX: &str = "failed: ";
    /// Start of the outcome of an action that may or may not have taken place. The reason follows.
    pub const INTERRUPTED_PREFIX: &str = "interrupted: ";

    /// Returns true if the action took place.
    pub fn is_ok(&self) -> bool {
        self.outcome == Self::OK
    }
}

/// The newest entries of one kind, oldest first. Encoded as their sequence.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Entries {
    entries: VecDeque<Arc<AuditEntry>>,
    /// The number of entries of each actor that has any. A full log needs it for every command.
    counts: BTreeMap<String, usize>,
}

impl Entries {
    pub(super) fn len(&self) -> usize {
        self.entries.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// The entries with a higher log index, oldest first.
    pub(super) fn after(&self, index: LogIndex) -> impl DoubleEndedIterator<Item = &AuditEntry> {
        let older = self.entries.partition_point(|entry| entry.index <= index);
        self.entries.range(older..).map(Arc::as_ref)
    }

    pub(super) fn push(&mut self, entry: AuditEntry) {
        if let Some(count) = self.counts.get_mut(&entry.actor) {
            *count += 1;
        } else {
            self.counts.insert(entry.actor.clone(), 1);
        }
        self.entries.push_back(Arc::new(entry));
    }

    /// Evicts the oldest entry of the actor with the most entries: a stolen key of a lesser role must not
    /// hide what others did. Returns its index; 0 if there is none.
    pub(super) fn evict(&mut self) -> LogIndex {
        let most = self.counts.values().max();
        let oldest = self.entries.iter().position(|entry| self.counts.get(&entry.actor) == most);
        let Some(entry) = oldest.and_then(|oldest| self.entries.remove(oldest)) else {
            return LogIndex::default();
        };
        match self.counts.get_mut(&entry.actor) {
            Some(count) if *count > 1 => *count -= 1,
            _ => drop(self.counts.remove(&entry.actor)),
        }
        entry.index
    }
}

impl Serialize for Entries {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.entries.serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for Entries {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let mut entries = Self::default();
        for entry in Vec::deserialize(deserializer)? {
            entries.push(entry);
        }
        Ok(entries)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_decoded_log_evicts_in_the_same_order() {
        let mut entries = Entries::default();
        for (index, actor) in (1..).zip(["ann", "bob", "bob", "eve", "bob", "ann"]) {
            entries.push(AuditEntry {
                index: LogIndex(index),
                time: UnixMillis::default(),
                actor: actor.to_owned(),
                action: String::new(),
                subject: String::new(),
                outcome: String::new(),
                origin: None,
            });
        }
        let decoded = rmp_serde::from_slice(&rmp_serde::to_vec_named(&entries).unwrap()).unwrap();
        for mut log in [entries, decoded] {
            let order = [(); 7].map(|()| log.evict().0);
            assert_eq!(order, [2, 1, 3, 4, 5, 6, 0]);
            assert_eq!(log, Entries::default());
        }
    }
}
