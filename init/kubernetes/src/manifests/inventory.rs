//! The inventory: the objects that Muster has applied. It decides what to apply and what to delete. Pure.

use std::collections::BTreeSet;
use std::ops::Range;

use aws_lc_rs::digest::{SHA256, digest};
use data_encoding::HEXLOWER;
use muster_types::kubernetes::{ManifestObject, ObjectName};
use serde::{Deserialize, Serialize};

/// Kinds that are never deleted: their deletion deletes other objects, or the data of volumes.
pub const KEPT_KINDS: [&str; 4] =
    ["Namespace", "CustomResourceDefinition", "PersistentVolumeClaim", "PersistentVolume"];

/// The applied objects, in the order of their first application.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Inventory {
    /// Id of the cluster whose configuration had them.
    cluster: String,
    /// The restores and recoveries that the cluster had had; empty for none.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    epoch: String,
    objects: Vec<Record>,
}

/// One applied object.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Record {
    #[serde(flatten)]
    pub(super) name: ObjectName,
    /// Its identity in Kubernetes. One object has several names: by two versions of its API, and with a namespace
    /// or without. Empty while Muster may or may not have created it.
    pub(super) uid: String,
    /// Of its text. Empty while a change may or may not have been made.
    digest: String,
    /// Muster has created it. Otherwise it existed before, and Muster has only changed it.
    created: bool,
}

impl Record {
    /// Returns true if the object stays when it leaves the manifests.
    pub(super) fn is_kept(&self) -> bool {
        !self.created || KEPT_KINDS.contains(&self.name.kind.as_str())
    }
}

/// An object of a manifest, without its text.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DesiredObject {
    pub name: ObjectName,
    /// Its bytes in the manifest's text.
    pub(super) range: Range<usize>,
    digest: String,
    /// It is neither applied nor deleted.
    pub is_hook: bool,
    /// A namespace to create before it.
    pub(super) default_namespace: Option<String>,
}

impl DesiredObject {
    /// `manifest`: the text that has the object.
    pub fn new(object: ManifestObject, manifest: &str) -> Self {
        let ManifestObject { name, range, is_hook, default_namespace, .. } = object;
        let digest = digest(&SHA256, manifest[range.clone()].as_bytes());
        Self {
            name,
            range,
            digest: HEXLOWER.encode(&digest.as_ref()[..16]),
            is_hook,
            default_namespace,
        }
    }
}

impl Inventory {
    /// Returns this inventory if it is the cluster's own or that of the one before its rebuild, else an empty one. A
    /// cluster that was restored from a snapshot begins without a configuration, and must not delete what it finds.
    pub(super) fn of_cluster(self, cluster: &str, former: Option<&str>) -> Self {
        let is_own = self.cluster == cluster || Some(self.cluster.as_str()) == former;
        Self { cluster: cluster.to_owned(), ..if is_own { self } else { Self::default() } }
    }

    /// Forgets the objects that are not desired, if the inventory is from before a restore or a recovery. Then etcd and
    /// the configuration are of different times, and nobody has asked to delete the difference.
    pub(super) fn enter_epoch<'a>(
        &mut self,
        epoch: &str,
        desired: impl Iterator<Item = &'a DesiredObject>,
    ) {
        if self.epoch != epoch {
            let names: BTreeSet<_> = desired.map(|object| &object.name).collect();
            self.objects.retain(|known| names.contains(&known.name));
            epoch.clone_into(&mut self.epoch);
        }
    }

    /// Returns true if the object has been applied with this text, or is never applied.
    pub(super) fn has(&self, object: &DesiredObject) -> bool {
        object.is_hook
            || self
                .objects
                .iter()
                .any(|known| known.digest == object.digest && known.name == object.name)
    }

    /// Notes that the object may change now. Without it, a return to the old text could be taken for no change.
    pub(super) fn invalidate(&mut self, name: &ObjectName) {
        for known in self.objects.iter_mut().filter(|known| known.name == *name) {
            known.digest.clear();
        }
    }

    /// Notes that the objects which are not desired may be deleted now.
    pub(super) fn invalidate_others<'a>(
        &mut self,
        desired: impl Iterator<Item = &'a DesiredObject>,
    ) {
        let names: BTreeSet<_> = desired.map(|object| &object.name).collect();
        for known in self.objects.iter_mut().filter(|known| !names.contains(&known.name)) {
            known.digest.clear();
        }
    }

    /// Notes that an absent object may be created now. Without it, an object whose creation was not recorded would be
    /// taken for somebody else's, and never be deleted.
    pub(super) fn announce(&mut self, name: &ObjectName) {
        let record =
            Record { name: name.clone(), uid: String::new(), digest: String::new(), created: true };
        match self.objects.iter_mut().find(|known| known.name == *name) {
            Some(known) => *known = record,
            None => self.objects.push(record),
        }
    }

    /// Returns the names of the objects whose creation was announced, and not recorded.
    pub(super) fn announced(&self) -> Vec<ObjectName> {
        let announced = self.objects.iter().filter(|known| known.uid.is_empty());
        announced.map(|known| known.name.clone()).collect()
    }

    /// Ends an announcement. `uid`: the object of this name, if Muster has applied one.
    pub(super) fn settle(&mut self, name: &ObjectName, uid: Option<String>) {
        // Under another name it has a record of its own.
        let uid = uid.filter(|uid| self.objects.iter().all(|known| known.uid != *uid));
        let Some(at) = self.objects.iter().position(|known| known.name == *name) else { return };
        match uid {
            Some(uid) => self.objects[at].uid = uid,
            None => drop(self.objects.remove(at)),
        }
    }

    /// Records an applied object. Its other names are forgotten. `is_new`: it did not exist before this change.
    pub(super) fn insert(&mut self, object: &DesiredObject, uid: &str, is_new: bool) {
        let created = is_new || self.objects.iter().any(|known| known.uid == uid && known.created);
        let record = Record {
            name: object.name.clone(),
            uid: uid.to_owned(),
            digest: object.digest.clone(),
            created,
        };
        let is_same = |known: &Record| known.name == record.name || known.uid == record.uid;
        let at = self.objects.iter().position(is_same).unwrap_or(self.objects.len());
        self.objects.retain(|known| !is_same(known));
        self.objects.insert(at, record);
    }

    pub(super) fn remove(&mut self, record: &Record) {
        self.objects.retain(|known| known != record);
    }

    /// Returns the objects that are no longer in the manifests, the last one first. Empty until all others are
    /// applied: one that is not may be an old object under a new name, or its replacement.
    pub(super) fn obsolete(&self, desired: &[&DesiredObject]) -> Vec<Record> {
        if !desired.iter().all(|object| self.has(object)) {
            return Vec::new();
        }
        let names: BTreeSet<_> = desired.iter().map(|object| &object.name).collect();
        let is_obsolete = |known: &&Record| !known.uid.is_empty() && !names.contains(&known.name);
        self.objects.iter().rev().filter(is_obsolete).cloned().collect()
    }
}

#[cfg(test)]
mod tests {
    use muster_compat::{check, with_new_fields_json};

    use super::*;

    fn object(namespace: &str, name: &str, text: &str) -> DesiredObject {
        let (namespace, name) = (namespace.to_owned(), name.to_owned());
        let name = ObjectName { api_version: "v1".into(), kind: "Service".into(), namespace, name };
        DesiredObject::new(
            ManifestObject { name, range: 0..text.len(), ..ManifestObject::default() },
            text,
        )
    }

    fn inventory() -> Inventory {
        let mut inventory = Inventory::default().of_cluster("one", None);
        inventory.insert(&object("", "a", "first"), "uid-a", true);
        inventory.insert(&object("web", "b", "first"), "uid-b", false);
        inventory
    }

    fn obsolete(inventory: &Inventory, desired: &[&DesiredObject]) -> Vec<String> {
        inventory.obsolete(desired).into_iter().map(|record| record.uid).collect()
    }

    #[test]
    fn an_object_under_a_new_name_is_not_deleted_under_its_old_one() {
        let (mut inventory, renamed) = (inventory(), object("default", "a", "second"));
        assert_eq!(obsolete(&inventory, &[]), ["uid-b", "uid-a"]);
        assert!(obsolete(&inventory, &[&renamed]).is_empty());
        inventory.insert(&renamed, "uid-a", false);
        assert_eq!(obsolete(&inventory, &[&renamed]), ["uid-b"]);
    }

    #[test]
    fn a_return_to_the_old_text_after_an_interrupted_change_is_applied() {
        let (mut inventory, old) = (inventory(), object("", "a", "first"));
        assert!(inventory.has(&old) && !inventory.has(&object("", "a", "second")));
        inventory.invalidate(&old.name);
        assert!(!inventory.has(&old));
    }

    #[test]
    fn only_an_object_that_muster_has_created_is_deleted() {
        let mut inventory = inventory();
        let kept = |inventory: &Inventory| {
            inventory.objects.iter().map(Record::is_kept).collect::<Vec<_>>()
        };
        inventory.insert(&object("default", "a", "second"), "uid-a", false);
        assert_eq!(kept(&inventory), [false, true]);
        inventory.insert(&object("default", "a", "third"), "made-by-a-person", false);
        assert_eq!(kept(&inventory), [true, true]);
    }

    #[test]
    fn an_announced_object_is_deleted_only_if_muster_has_applied_it_under_no_other_name() {
        let mut inventory = inventory();
        let found = [("c", Some("uid-c")), ("d", None), ("a", Some("uid-a"))];
        for (name, _) in found {
            inventory.announce(&object("default", name, "").name);
        }
        assert_eq!(obsolete(&inventory, &[]), ["uid-b", "uid-a"]);
        for (name, uid) in found {
            inventory.settle(&object("default", name, "").name, uid.map(str::to_owned));
        }
        assert_eq!(obsolete(&inventory, &[]), ["uid-c", "uid-b", "uid-a"]);
        assert!(inventory.announced().is_empty() && !inventory.objects[2].is_kept());
    }

    #[test]
    fn a_restored_cluster_deletes_nothing() {
        assert_eq!(inventory().of_cluster("one", None), inventory());
        for former in [None, Some("three")] {
            assert!(obsolete(&inventory().of_cluster("two", former), &[]).is_empty());
        }
    }

    #[test]
    fn a_rebuilt_cluster_takes_the_inventory_over() {
        let taken = inventory().of_cluster("two", Some("one"));
        assert_eq!(taken, Inventory { cluster: "two".to_owned(), ..inventory() });
    }

    /// The bug: a restore brought a deleted add-on back, and Muster deleted it again.
    #[test]
    fn after_a_restore_only_objects_that_leave_the_manifests_later_are_deleted() {
        let (mut inventory, stays) = (inventory(), object("", "a", "first"));
        inventory.enter_epoch("first restore", [&stays].into_iter());
        assert!(obsolete(&inventory, &[&stays]).is_empty());
        inventory.enter_epoch("first restore", [].into_iter());
        assert_eq!(obsolete(&inventory, &[]), ["uid-a"]);
        assert!(!inventory.objects[0].is_kept());
        inventory.enter_epoch("second restore", [].into_iter());
        assert!(obsolete(&inventory, &[]).is_empty());
    }

    #[test]
    fn an_inventory_is_read_as_it_was_written() {
        let sample =
            check("node/manifest-inventory.json", &serde_json::to_vec(&inventory()).unwrap());
        for bytes in [with_new_fields_json(&sample, &[]), sample] {
            assert_eq!(serde_json::from_slice::<Inventory>(&bytes).unwrap(), inventory());
        }
    }

    /// The bug: a rollback did not create it again, and no problem was shown.
    #[test]
    fn an_object_that_returns_after_an_interrupted_deletion_is_applied() {
        let (gone, stays) = (object("", "a", "first"), object("web", "b", "first"));
        let mut inventory = inventory();
        inventory.invalidate_others([&stays].into_iter());
        assert!(!inventory.has(&gone) && inventory.has(&stays));
        assert_eq!(obsolete(&inventory, &[&stays]), ["uid-a"]);
    }
}
