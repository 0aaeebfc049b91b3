//! The request of this machine's own updater to reboot it. It ends with the boot, or when the updater says so. It outlasts
//! a restart of `musterd`, which an update may cause before its reboot.

use std::path::{Path, PathBuf};
use std::{fs, io};

use tokio::task::spawn_blocking;

/// Returns the empty file that records the request. Its name is the id of this boot, so it needs no sync.
fn marker(directory: &Path) -> io::Result<PathBuf> {
    Ok(directory.join(muster_files::boot_id()?))
}

fn directory(state_dir: &Path) -> PathBuf {
    state_dir.join("updater")
}

/// Records the request, or its end.
pub async fn set_pending(state_dir: &Path, is_pending: bool) -> io::Result<()> {
    let directory = directory(state_dir);
    spawn_blocking(move || {
        let marker = marker(&directory)?;
        if is_pending && marker.exists() {
            return Ok(());
        }
        if directory.exists() {
            fs::remove_dir_all(&directory)?;
        }
        if is_pending {
            fs::create_dir_all(&directory)?;
            fs::write(marker, "")?;
        }
        Ok(())
    })
    .await?
}

/// Returns true unless it is certain that the updater will not reboot the machine.
pub(super) async fn is_pending(state_dir: &Path) -> bool {
    let directory = directory(state_dir);
    !matches!(spawn_blocking(move || marker(&directory)?.try_exists()).await, Ok(Ok(false)))
}
