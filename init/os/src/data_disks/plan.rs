//! Decides which partition each mount point of `machine.disks` gets. Pure.

use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, anyhow, bail};
use muster_config::{DataDisk, DataPartition};

use super::identity::{is_for, is_unmarked};
use super::records::{MountRecord, MountRecords};
use crate::hardware::{DATA_PARTITION, Disk, Partition, is_id_path};

/// Bytes of the smallest partition that systemd-repart makes.
const MIN_PARTITION: u64 = 10 << 20;

/// Bytes of a disk that the partition table and the alignment take, at least.
const TABLE: u64 = 1 << 20;

/// The machine, and all of its `machine.disks`.
pub(super) struct DiskFacts<'a> {
    pub(super) configured: &'a [DataDisk],
    pub(super) disks: &'a [Disk],
    pub(super) records: &'a MountRecords,
    /// Follows the links of a device's name.
    pub(super) resolve: fn(&Path) -> PathBuf,
    pub(super) is_blank: fn(&Disk) -> Result<bool>,
    /// The directory on which ext4 has last seen itself.
    pub(super) last_mount: fn(&Partition) -> Option<PathBuf>,
}

/// Where a mount point gets its file system from.
#[derive(Debug, Clone, Copy)]
pub(super) enum MountSource<'a> {
    /// A partition, which may still need the mount point's identity.
    Existing(&'a Disk, &'a Partition),
    New(&'a Disk),
}

impl<'a> MountSource<'a> {
    pub(super) fn disk(self) -> &'a Disk {
        let (Self::Existing(disk, _) | Self::New(disk)) = self;
        disk
    }
}

impl<'a> DiskFacts<'a> {
    /// Returns a source for each partition of `wanted`, in its order.
    pub(super) fn plan(&self, wanted: &DataDisk) -> Result<Vec<MountSource<'a>>> {
        let found = wanted.partitions.iter().map(|one| self.find(wanted, &one.point()));
        let found = found.collect::<Result<Vec<_>, _>>()?;
        let known = found.iter().flatten().next().map(|source| source.disk());
        let disk = known.or_else(|| self.named(wanted)).with_context(|| format!("the machine has no disk {}; attach it, or correct machine.disks. `musterctl disks -n all` lists the disks",
                wanted.device.display()))?;
        let source = |(index, found): (usize, Option<_>)| {
            let inherited =
                || Some(MountSource::Existing(disk, self.inherit(wanted, index, disk)?));
            found.or_else(inherited).unwrap_or(MountSource::New(disk))
        };
        let sources: Vec<_> = found.into_iter().enumerate().map(source).collect();
        self.check_new(wanted, &sources, disk)?;
        Ok(sources)
    }

    pub(super) fn named(&self, wanted: &DataDisk) -> Option<&'a Disk> {
        let device = (self.resolve)(&wanted.device);
        self.disks.iter().find(|disk| Path::new(&disk.path) == device)
    }

    /// Returns the record that binds a mount point. An operator who names a disk by its id overrules it.
    fn record(&self, wanted: &DataDisk, point: &Path) -> Option<&'a MountRecord> {
        let record = self.records.get(point);
        record.filter(|record| record.device == wanted.device || !is_id_path(&wanted.device))
    }

    fn is_configured(&self, point: &Path) -> bool {
        self.configured.iter().flat_map(|disk| &disk.partitions).any(|one| one.point() == point)
    }

    /// Returns the configured mount point on which a partition without an identity was last used. ext4 notes the path of
    /// the first program that opens a file, so it is often one in a container, which says nothing.
    fn last_use(&self, partition: &Partition) -> Option<PathBuf> {
        let last = is_unmarked(partition).then(|| (self.last_mount)(partition)).flatten();
        last.filter(|point| self.is_configured(point))
    }

    /// Finds the partition that says it is this mount point's, on whichever disk.
    fn find(&self, wanted: &DataDisk, point: &Path) -> Result<Option<MountSource<'a>>> {
        let (record, named) = (self.record(wanted, point), self.named(wanted));
        let (uuid, is_by_id) =
            (record.and_then(|record| record.uuid.as_ref()), is_id_path(&wanted.device));
        let all =
            self.disks.iter().flat_map(|disk| disk.partitions.iter().map(move |one| (disk, one)));
        let mut found: Vec<_> = all
            .filter(|(disk, one)| match uuid {
                Some(uuid) => one.uuid == *uuid,
                None if is_by_id => named == Some(disk) && is_for(one, point),
                None => is_for(one, point) || self.last_use(one).as_deref() == Some(point),
            })
            .collect();
        if is_by_id && found.iter().any(|(disk, _)| named == Some(disk)) {
            found.retain(|(disk, _)| named == Some(disk));
        }
        match found[..] {
            [] if uuid.is_some() => Err(anyhow!(self.missing(wanted, point))),
            [] => Ok(None),
            [(disk, partition)] => Ok(Some(MountSource::Existing(disk, partition))),
            [(first, _), (second, _), ..] => Err(anyhow!(
                "both {} and {} have data of {}; in machine.disks, name the right disk by its path below /dev/disk/by-id",
                first.summary(),
                second.summary(),
                point.display()
            )),
        }
    }

    fn missing(&self, wanted: &DataDisk, point: &Path) -> String {
        let spare = self.named(wanted).filter(|disk| (self.is_blank)(disk).unwrap_or(false));
        let remedy = spare.map_or_else(
            || "name its replacement in machine.disks by a path below /dev/disk/by-id".to_owned(),
            |disk| format!("start with the empty {}: {}", disk.summary(), disk.wipe_command()),
        );
        let (point, device) = (point.display(), wanted.device.display());
        format!("the disk of {point}, which was {device}, is missing; attach it, or {remedy}")
    }

    /// Returns the partition at the place of a mount point in the list, if that partition has no identity yet, or if
    /// the list has only given it another mount point.
    fn inherit(&self, wanted: &DataDisk, index: usize, disk: &'a Disk) -> Option<&'a Partition> {
        // Its user would overwrite the file system.
        wanted.partitions[index].mountpoint.as_ref()?;
        let partition = disk.partition(&format!("{DATA_PARTITION}{}", index + 1)).ok()?;
        let is_renamed = disk.partitions.len() == wanted.partitions.len()
            && self.records.iter().any(|(point, record)| {
                record.uuid.as_ref() == Some(&partition.uuid)
                    && record.device == wanted.device
                    && !self.is_configured(point)
            });
        let is_of_another = |one: &Partition| {
            let is_listed = |point| wanted.partitions.iter().any(|own| own.point() == point);
            self.last_use(one).is_some_and(|point| one == partition || !is_listed(point))
        };
        let is_free = is_unmarked(partition)
            && disk.partitions.iter().all(Partition::is_for_data)
            && (is_id_path(&wanted.device) || !disk.partitions.iter().any(is_of_another));
        (is_renamed || is_free).then_some(partition)
    }

    /// Refuses new partitions on a disk that is not meant for them.
    fn check_new(&self, wanted: &DataDisk, sources: &[MountSource<'_>], disk: &Disk) -> Result<()> {
        let new = wanted.partitions.iter().zip(sources);
        let new: Vec<_> = new.filter(|(_, source)| matches!(source, MountSource::New(_))).collect();
        let Some(point) = new.first().map(|(one, _)| one.point()) else { return Ok(()) };
        let (summary, shown, point) = (disk.summary(), point.display(), &point);
        if new.len() == sources.len() {
            if self.record(wanted, point).is_some() {
                return Err(anyhow!(self.missing(wanted, point)));
            }
            if !(self.is_blank)(disk)? {
                bail!(
                    "{summary} has data, and none of {shown}; name another disk, or erase this one: {}",
                    disk.wipe_command()
                );
            }
            if let Some(stray) = self.stray().filter(|_| !is_id_path(&wanted.device)) {
                bail!(
                    "{summary} is empty, and {} has data that may be that of {shown}; in machine.disks, name the \
                     right disk by its path below /dev/disk/by-id",
                    stray.summary()
                );
            }
        } else if !disk.partitions.iter().all(Partition::is_for_data) {
            bail!("{summary} has data of another system; put {shown} on another disk");
        }
        let sizes =
            new.iter().map(|(one, _)| one.size.unwrap_or(one.min_size().max(MIN_PARTITION)));
        let taken = disk.partitions.iter().map(|one| one.bytes);
        if sizes.chain(taken).fold(TABLE, u64::saturating_add) > disk.bytes {
            bail!("{summary} has no room for {shown}; give it a smaller size, or another disk");
        }
        Ok(())
    }

    /// Returns a data disk without an identity that no name in `machine.disks` leads to.
    fn stray(&self) -> Option<&'a Disk> {
        self.disks.iter().find(|disk| {
            !disk.partitions.is_empty()
                && disk
                    .partitions
                    .iter()
                    .all(|one| is_unmarked(one) && self.last_use(one).is_none())
                && self.configured.iter().all(|wanted| self.named(wanted) != Some(disk))
        })
    }

    /// Returns the mount points that start empty if a disk is wiped: its own, and those of a missing disk whose name it has.
    pub(super) fn released_by(&self, disk: &Disk) -> Vec<PathBuf> {
        let is_on = |disk: &Disk, point: &Path, record: &MountRecord| {
            disk.partitions.iter().any(|one| {
                record.uuid.as_ref().map_or_else(|| is_for(one, point), |uuid| one.uuid == *uuid)
            })
        };
        let named = self.configured.iter().filter(|wanted| self.named(wanted) == Some(disk));
        let named: Vec<_> =
            named.flat_map(|one| &one.partitions).map(DataPartition::point).collect();
        let released = self.records.iter().filter(|(point, record)| {
            (is_on(disk, point, record) || named.contains(point))
                && !self.disks.iter().any(|other| other != disk && is_on(other, point, record))
        });
        released.map(|(point, _)| point.clone()).collect()
    }
}
