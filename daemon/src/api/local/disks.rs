//! The ids of this machine's disks, and the wiping of one on Muster OS.

use std::path::Path;

use muster_messages::operator as wire;
use muster_os::disk_wipe::wipe_disk;
use muster_os::paths::is_muster_os;
use muster_os::run::reason;
use tonic::Status;

use super::NodeCalls;
use super::reply::blocking;

impl NodeCalls {
    pub(super) async fn wipe_disk(
        &self,
        request: wire::WipeDiskRequest,
    ) -> Result<wire::WipeDiskReply, Status> {
        if !is_muster_os() {
            return Err(Status::failed_precondition(
                "it does not run Muster OS; use `wipefs --all` on that machine",
            ));
        }
        let wipe = move || {
            let confirmed = Some(request.fingerprint.as_str()).filter(|text| !text.is_empty());
            wipe_disk(&request.disk, confirmed)
        };
        let wipe =
            blocking(wipe).await?.map_err(|error| Status::failed_precondition(reason(&error)))?;
        Ok(wire::WipeDiskReply {
            disk: wipe.disk,
            content: wipe.content,
            mount_points: wipe.mount_points.iter().map(|one| one.display().to_string()).collect(),
            fingerprint: wipe.fingerprint,
        })
    }
}

/// Adds the ids that udev has found. They are those that `machine.install.diskSelector` compares. Blocks.
pub(super) fn add_ids(disks: &mut [wire::Disk]) {
    if disks.is_empty() {
        return;
    }
    for known in muster_os::hardware::disks() {
        let is_it = |disk: &&mut wire::Disk| Path::new(&known.path).ends_with(&disk.name);
        if let Some(disk) = disks.iter_mut().find(is_it) {
            (disk.serial, disk.wwid, disk.id_path) = (known.serial, known.wwid, known.id_path);
        }
    }
}
