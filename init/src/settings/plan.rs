//! The decisions: what to write so that the machine has the desired settings. No I/O.

use std::collections::BTreeMap;

use super::record::{Managed, Record};
use super::{MachineSettings, ManagedResource, ResourceContent};

/// Present content of each resource that matters; `None` if it does not exist. A resource that cannot be read
/// is absent.
pub(super) type Observed = BTreeMap<ManagedResource, Option<ResourceContent>>;

/// A write. `None` removes a file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Write {
    pub(super) resource: ManagedResource,
    pub(super) content: Option<ResourceContent>,
    /// Something else has changed the resource since the node wrote it.
    pub(super) is_drift: bool,
}

/// Returns the writes that are needed. Enters each newly managed resource with its present content, its
/// original, into the record, which must be on disk before the first write.
pub(super) fn plan(
    desired: &MachineSettings,
    record: &mut Record,
    observed: &Observed,
) -> Vec<Write> {
    let mut writes = Vec::new();
    for (resource, content) in desired {
        let Some(present) = observed.get(resource) else { continue };
        let managed = record.managed.entry(resource.clone()).or_insert_with(|| Managed {
            content: content.clone(),
            original: present.clone(),
            is_written: false,
        });
        let is_drift = managed.is_written && managed.content == *content;
        managed.content = content.clone();
        managed.is_written = present.as_ref() == Some(content);
        if !managed.is_written {
            let (resource, content) = (resource.clone(), Some(content.clone()));
            writes.push(Write { resource, content, is_drift });
        }
    }
    // A setting that could not be written needs no write back, which would fail too.
    record.managed.retain(|resource, managed| {
        desired.contains_key(resource) || observed.get(resource) != Some(&managed.original)
    });
    let ended = record.managed.iter().filter(|(resource, _)| !desired.contains_key(resource));
    writes.extend(ended.map(|(resource, managed)| Write {
        resource: resource.clone(),
        content: managed.original.clone(),
        is_drift: false,
    }));
    writes
}

/// Enters a write that has succeeded.
pub(super) fn on_written(
    desired: &MachineSettings,
    record: &mut Record,
    resource: &ManagedResource,
) {
    if !desired.contains_key(resource) {
        record.managed.remove(resource);
    } else if let Some(managed) = record.managed.get_mut(resource) {
        managed.is_written = true;
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn file(name: &str) -> ManagedResource {
        ManagedResource::File(format!("/etc/{name}").into())
    }

    fn text(text: &str) -> ResourceContent {
        ResourceContent::of_file(text, 0o644)
    }

    /// One pass. Writes fail, or the machine dies, after so many of them.
    fn pass(
        desired: &MachineSettings,
        record: &mut Record,
        machine: &mut MachineSettings,
        limit: usize,
    ) -> usize {
        let all = desired.keys().chain(record.managed.keys());
        let observed = all.map(|key| (key.clone(), machine.get(key).cloned())).collect();
        let writes = plan(desired, record, &observed);
        for write in writes.iter().take(limit) {
            match write.content.clone() {
                Some(content) => drop(machine.insert(write.resource.clone(), content)),
                None => drop(machine.remove(&write.resource)),
            }
            on_written(desired, record, &write.resource);
        }
        writes.iter().filter(|write| write.is_drift).count()
    }

    #[test]
    fn what_something_else_changed_is_drift_and_a_new_version_is_not() {
        let (mut record, mut machine) = (Record::default(), MachineSettings::new());
        let desired = |content: &str| MachineSettings::from([(file("a"), text(content))]);
        assert_eq!(pass(&desired("1"), &mut record, &mut machine, 9), 0);
        assert_eq!(pass(&desired("2"), &mut record, &mut machine, 9), 0);
        assert_eq!(machine, desired("2"));
        machine.insert(file("a"), text("by hand"));
        assert_eq!(pass(&desired("2"), &mut record, &mut machine, 9), 1);
        assert_eq!(machine, desired("2"));
        machine.remove(&file("a"));
        assert_eq!(pass(&desired("2"), &mut record, &mut machine, 9), 1);
        assert_eq!(pass(&desired("2"), &mut record, &mut machine, 9), 0);
    }

    /// The bug: it stayed a problem of the node for good.
    #[test]
    fn a_setting_that_cannot_be_written_can_be_withdrawn() {
        let (mut record, mut machine) = (Record::default(), MachineSettings::new());
        pass(&[(file("a"), text("1"))].into(), &mut record, &mut machine, 0);
        pass(&MachineSettings::new(), &mut record, &mut machine, 0);
        assert!(record.managed.is_empty());
    }

    fn any_settings() -> impl Strategy<Value = MachineSettings> {
        proptest::collection::btree_map((0..4_u8).prop_map(|n| file(&n.to_string())), "[ab]", 0..4)
            .prop_map(|all| all.into_iter().map(|(file, content)| (file, text(&content))).collect())
    }

    proptest! {
        /// However many passes are cut off, the last complete one makes what is desired, and the
        /// originals come back when nothing is.
        #[test]
        fn every_setting_is_made_and_every_original_comes_back(
            originals in any_settings(),
            versions in proptest::collection::vec((any_settings(), 0..5_usize), 0..6),
            last in any_settings(),
        ) {
            let (mut record, mut machine) = (Record::default(), originals.clone());
            for (desired, writes) in &versions {
                pass(desired, &mut record, &mut machine, *writes);
            }
            pass(&last, &mut record, &mut machine, usize::MAX);
            for (resource, content) in &originals {
                let expected = last.get(resource).unwrap_or(content);
                prop_assert_eq!(machine.get(resource), Some(expected));
            }
            prop_assert_eq!(machine.len(), originals.keys().chain(last.keys())
                .collect::<std::collections::BTreeSet<_>>().len());
            pass(&MachineSettings::new(), &mut record, &mut machine, usize::MAX);
            prop_assert_eq!(&machine, &originals);
            prop_assert!(record.managed.is_empty());
        }
    }
}
