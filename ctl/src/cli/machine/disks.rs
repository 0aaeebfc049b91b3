//! `disks`, `df` and `mounts`.

use clap::Args;
use muster_messages::operator::describe_machine_request::Subject;
use muster_messages::operator::{Disk, FileSystem};
use serde::Serialize;

use super::{MachineTableRow, show};
use crate::cli::failure::CommandFailure;
use crate::client::ApiClient;
use crate::clock::format_span;
use crate::output::{Printer, format_size, non_empty, or_dash};

/// Show the disks and partitions of nodes
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  musterctl disks -n worker-1")]
pub(crate) struct Disks {}

/// Show the free space of nodes' file systems
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  musterctl df -n all")]
pub(crate) struct Df {}

/// Show what is mounted on nodes, and with which options
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  musterctl mounts -n worker-1")]
pub(crate) struct Mounts {}

impl Disks {
    pub(crate) async fn run(
        self,
        api: &mut ApiClient,
        out: &mut Printer<'_>,
    ) -> Result<(), CommandFailure> {
        let what = ("list the disks", Subject::Disks);
        show(api, out, what, |reply| reply.disks.into_iter().map(DiskRow::from).collect()).await
    }
}

impl Df {
    pub(crate) async fn run(
        self,
        api: &mut ApiClient,
        out: &mut Printer<'_>,
    ) -> Result<(), CommandFailure> {
        let what = ("read the sizes of the file systems", Subject::FileSystems);
        show(api, out, what, |reply| with_space(reply.file_systems)).await
    }
}

impl Mounts {
    pub(crate) async fn run(
        self,
        api: &mut ApiClient,
        out: &mut Printer<'_>,
    ) -> Result<(), CommandFailure> {
        let what = ("list the mounts", Subject::FileSystems);
        let row = |mount: FileSystem| MountRow {
            mount_point: mount.mount_point,
            source: mount.source,
            r#type: mount.r#type,
            options: mount.options,
        };
        show(api, out, what, |reply| reply.file_systems.into_iter().map(row).collect()).await
    }
}

/// Returns the file systems with storage, each once: where it was mounted first.
fn with_space(file_systems: Vec<FileSystem>) -> Vec<SpaceRow> {
    let mut rows: Vec<SpaceRow> = Vec::new();
    for one in file_systems.into_iter().filter(|one| one.size > 0) {
        // Memory file systems share their source's name, and are different ones.
        let is_device = one.source.starts_with('/');
        if !(is_device && rows.iter().any(|row| row.source == one.source)) {
            rows.push(one.into());
        }
    }
    rows
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct DiskRow {
    name: String,
    size: u64,
    model: Option<String>,
    serial: Option<String>,
    wwid: Option<String>,
    id_path: Option<String>,
    parent: Option<String>,
    read_only: bool,
    rotational: bool,
    reads: u64,
    writes: u64,
    bytes_read: u64,
    bytes_written: u64,
    busy_ms: u64,
}

impl From<Disk> for DiskRow {
    fn from(disk: Disk) -> Self {
        Self {
            name: disk.name,
            size: disk.size,
            model: non_empty(disk.model),
            serial: non_empty(disk.serial),
            wwid: non_empty(disk.wwid),
            id_path: non_empty(disk.id_path),
            parent: non_empty(disk.parent),
            read_only: disk.read_only,
            rotational: disk.rotational,
            reads: disk.reads,
            writes: disk.writes,
            bytes_read: disk.bytes_read,
            bytes_written: disk.bytes_written,
            busy_ms: disk.busy_ms,
        }
    }
}

impl MachineTableRow for DiskRow {
    const LIST: &'static str = "disks";
    const HEADS: &'static [&'static str] =
        &["DISK", "SIZE", "SERIAL", "WWID", "READ", "WRITTEN", "BUSY", "READ ONLY", "MODEL"];

    fn cells(&self) -> Vec<String> {
        let indent = if self.parent.is_some() { "  " } else { "" };
        vec![
            format!("{indent}{}", self.name),
            format_size(self.size),
            or_dash(self.serial.clone().unwrap_or_default()),
            or_dash(self.wwid.clone().unwrap_or_default()),
            format_size(self.bytes_read),
            format_size(self.bytes_written),
            format_span(self.busy_ms),
            if self.read_only { "yes" } else { "no" }.to_owned(),
            or_dash(self.model.clone().unwrap_or_default()),
        ]
    }
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct SpaceRow {
    mount_point: String,
    source: String,
    r#type: String,
    size: u64,
    used: u64,
    available: u64,
    files: u64,
    files_free: u64,
}

impl From<FileSystem> for SpaceRow {
    fn from(one: FileSystem) -> Self {
        let FileSystem { mount_point, source, r#type, size, used, available, .. } = one;
        let (files, files_free) = (one.files, one.files_free);
        Self { mount_point, source, r#type, size, used, available, files, files_free }
    }
}

impl MachineTableRow for SpaceRow {
    const LIST: &'static str = "fileSystems";
    const HEADS: &'static [&'static str] =
        &["MOUNTED ON", "SIZE", "USED", "AVAILABLE", "USE", "FILES", "TYPE", "SOURCE"];

    fn cells(&self) -> Vec<String> {
        // As df(1) computes it: without the space that only root may use.
        let percent = |used: u64, free: u64| {
            let whole = u128::from(used) + u128::from(free);
            (u128::from(used) * 100).div_ceil(whole.max(1)).to_string() + "%"
        };
        vec![
            self.mount_point.clone(),
            format_size(self.size),
            format_size(self.used),
            format_size(self.available),
            percent(self.used, self.available),
            percent(self.files.saturating_sub(self.files_free), self.files_free),
            self.r#type.clone(),
            or_dash(self.source.as_str()),
        ]
    }
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct MountRow {
    mount_point: String,
    source: String,
    r#type: String,
    options: String,
}

impl MachineTableRow for MountRow {
    const LIST: &'static str = "mounts";
    const HEADS: &'static [&'static str] = &["MOUNTED ON", "TYPE", "SOURCE", "OPTIONS"];

    fn cells(&self) -> Vec<String> {
        vec![
            self.mount_point.clone(),
            self.r#type.clone(),
            or_dash(self.source.as_str()),
            self.options.clone(),
        ]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_device_is_counted_once_and_what_has_no_storage_not_at_all() {
        let mount = |source: &str, mount_point: &str, size| FileSystem {
            source: source.to_owned(),
            mount_point: mount_point.to_owned(),
            size,
            used: size / 2,
            available: size / 4,
            ..FileSystem::default()
        };
        let rows = with_space(vec![
            mount("/dev/sda1", "/", 1000),
            mount("proc", "/proc", 0),
            mount("tmpfs", "/run", 100),
            mount("tmpfs", "/tmp", 100),
            mount("/dev/sda1", "/var/lib/x", 1000),
        ]);
        let points: Vec<_> = rows.iter().map(|row| row.mount_point.as_str()).collect();
        assert_eq!(points, ["/", "/run", "/tmp"]);
        assert_eq!(rows[0].cells()[4], "67%");
    }
}
