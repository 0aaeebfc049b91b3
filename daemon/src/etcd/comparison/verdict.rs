//! The verdict on the data of etcd's members, from what each has reported. Pure.

use std::collections::{BTreeMap, BTreeSet};

use muster_types::etcd::EtcdMemberId;
use muster_units::units::etcd::client::KeyValueHash;

pub(crate) type Members = BTreeSet<EtcdMemberId>;

/// The answers of one member.
#[derive(Debug, Clone)]
pub(super) struct MemberSample {
    pub(super) id: EtcdMemberId,
    pub(super) version: String,
    /// Its applied index, and its revision there. `None` while it applies writes: etcd does not read both at once.
    pub(super) position: Option<(u64, i64)>,
    /// `None` if the call has failed.
    pub(super) hash: Option<KeyValueHash>,
}

/// The result of one or more comparisons.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct DataVerdict {
    /// Sets of members whose data differ from each other's; none, or at least two.
    pub(crate) sides: BTreeSet<Members>,
    /// The largest set with equal hashes in the last comparison, if that has found no difference.
    pub(crate) equal: Members,
}

impl DataVerdict {
    /// Compares hashes of one version, revision and compaction. A member that has lost the last writes has the
    /// same hash up to its revision, so the revisions at one index of the log are compared too.
    pub(super) fn of(samples: &[MemberSample]) -> Self {
        let hashes = groups(samples, |sample| {
            let KeyValueHash { hash, revision, compacted } = sample.hash?;
            Some(((sample.version.clone(), revision, compacted), hash))
        });
        let revisions = groups(samples, |sample| sample.position);
        if let Some(sides) = hashes.iter().chain(&revisions).find(|sides| sides.len() > 1) {
            return Self { sides: sides.clone(), equal: Members::new() };
        }
        let equal = hashes.into_iter().flatten().max_by_key(Members::len);
        Self { sides: BTreeSet::new(), equal: equal.unwrap_or_default() }
    }

    /// Adds a later comparison. A difference ends only if all its members that are still `voters` are equal.
    pub(super) fn update(&mut self, later: Self, voters: &Members) {
        let is_settled = self.sides.iter().all(|side| (side & voters).is_subset(&later.equal));
        if is_settled || !later.sides.is_empty() {
            self.sides = later.sides;
        }
        self.equal = later.equal;
    }

    /// Returns the difference among the present voters, if one is known.
    pub(super) fn difference(
        &self,
        voters: &BTreeMap<EtcdMemberId, String>,
    ) -> Option<DataDifference> {
        let names = |side: &Members| -> BTreeSet<&str> {
            side.iter().filter_map(|id| Some(voters.get(id)?.as_str())).collect()
        };
        let mut sides: Vec<_> = self.sides.iter().map(names).filter(|s| !s.is_empty()).collect();
        sides.sort_by_key(|side| (side.len(), side.first().copied()));
        let member = sides.iter().flatten().next().copied().unwrap_or_default().to_owned();
        let sides: Vec<_> = sides.into_iter().map(|s| Vec::from_iter(s).join(" and ")).collect();
        let (smallest, others) = sides.split_first().filter(|(_, others)| !others.is_empty())?;
        let text = format!(
            "the data of {smallest} differ from those of {}; Muster replaces the members that differ from a \
             majority; without one, save each side, as with `musterctl etcd snapshot FILE -n {member}`, and restore \
             the right one",
            others.join(", and from those of ")
        );
        Some(DataDifference { member, text, sides: self.sides.clone() })
    }
}

/// Members whose data differ.
#[derive(Debug, Clone)]
pub(crate) struct DataDifference {
    /// Name of a node of the smallest side.
    pub(crate) member: String,
    pub(crate) text: String,
    pub(crate) sides: BTreeSet<Members>,
}

/// Groups the members by a key, and splits each group by a value.
fn groups<K: Ord, V: Ord>(
    samples: &[MemberSample],
    entry: impl Fn(&MemberSample) -> Option<(K, V)>,
) -> Vec<BTreeSet<Members>> {
    let mut groups: BTreeMap<K, BTreeMap<V, Members>> = BTreeMap::new();
    for sample in samples {
        if let Some((key, value)) = entry(sample) {
            groups.entry(key).or_default().entry(value).or_default().insert(sample.id);
        }
    }
    groups.into_values().map(|sides| sides.into_values().collect()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const HASH: KeyValueHash = KeyValueHash { hash: 1, revision: 9, compacted: 4 };
    const WRONG: KeyValueHash = KeyValueHash { hash: 2, ..HASH };

    fn sample(id: u64, hash: KeyValueHash) -> MemberSample {
        let (id, version) = (EtcdMemberId(id), "3.4.23".to_owned());
        MemberSample { id, version, position: Some((20, 9)), hash: Some(hash) }
    }

    /// Compares the second member with two sound ones.
    fn with(second: MemberSample) -> DataVerdict {
        DataVerdict::of(&[sample(1, HASH), second, sample(3, HASH)])
    }

    fn shown(verdict: &DataVerdict, voters: &[u64]) -> Option<String> {
        let voters: BTreeMap<_, _> =
            voters.iter().map(|id| (EtcdMemberId(*id), format!("cp-{id}"))).collect();
        let are_equal = || voters.keys().all(|id| verdict.equal.contains(id)).then(String::new);
        verdict.difference(&voters).map(|one| one.text).or_else(are_equal)
    }

    fn names_the_second(verdict: &DataVerdict) -> bool {
        let text = shown(verdict, &[1, 2, 3]).unwrap_or_default();
        text.starts_with("the data of cp-2 differ from those of cp-1 and cp-3;")
    }

    #[test]
    fn another_hash_or_a_lost_write_is_a_difference() {
        assert_eq!(shown(&with(sample(2, HASH)), &[1, 2, 3]).unwrap(), "");
        assert!(names_the_second(&with(sample(2, WRONG))));
        assert!(names_the_second(&with(MemberSample {
            position: Some((20, 8)),
            ..sample(2, HASH)
        })));
        let behind = MemberSample { position: Some((19, 8)), ..sample(2, HASH) };
        assert_eq!(shown(&with(behind), &[1, 2, 3]).unwrap(), "");
        let all = [1, 2, 3].map(|id| sample(id.into(), KeyValueHash { hash: id, ..HASH }));
        let text = shown(&DataVerdict::of(&all), &[1, 2, 3]).unwrap();
        assert!(text.contains("cp-1 differ from those of cp-2, and from those of cp-3;"), "{text}");
    }

    #[test]
    fn a_member_that_cannot_be_compared_is_neither_equal_nor_different() {
        for second in [
            MemberSample { version: "3.5.16".to_owned(), ..sample(2, WRONG) },
            MemberSample { hash: None, ..sample(2, WRONG) },
            sample(2, KeyValueHash { revision: 10, ..WRONG }),
            sample(2, KeyValueHash { compacted: 5, ..WRONG }),
        ] {
            assert_eq!(shown(&with(second), &[1, 2, 3]), None);
        }
    }

    #[test]
    fn a_difference_stays_until_its_members_are_equal_or_replaced() {
        let voters = [1, 2, 3].map(EtcdMemberId).into();
        let mut verdict = with(sample(2, WRONG));
        verdict.update(with(MemberSample { hash: None, ..sample(2, WRONG) }), &voters);
        assert!(names_the_second(&verdict));
        assert_eq!(shown(&verdict, &[1, 4, 3]), None);
        verdict.update(with(sample(2, HASH)), &voters);
        assert_eq!(shown(&verdict, &[1, 2, 3]).unwrap(), "");
    }
}
