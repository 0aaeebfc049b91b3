//! Programs of Kubernetes from a release of Muster. They take the place of the installed ones.
//!
//! A release is in the state directory, which the users of the units cannot enter. So its directory is mounted
//! in another place too.

use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use muster_types::kubernetes::{Flags, PROGRAMS};

use crate::host::{Host, RELEASE_DIR, RUN_DIR, failed, make_directory};
use crate::program;
use crate::units::Definition;

/// Mount point of a program that is being checked.
const CANDIDATE_DIR: &str = "/run/muster/candidate";

/// Makes the units run the programs in this directory; `None` for the installed ones. No unit may run meanwhile.
pub async fn select(directory: Option<&Path>) -> io::Result<()> {
    unmount(RELEASE_DIR).await?;
    match directory {
        Some(directory) => mount(directory, RELEASE_DIR).await,
        None => Ok(()),
    }
}

/// Lets a program of a release that is not installed yet parse an operator's flags. `scratch` is a directory
/// for its copy, which is deleted afterwards.
pub async fn check_flags(
    host: &Host,
    (unit, program): (&Definition, &Path),
    flags: &Flags,
    scratch: &Path,
) -> io::Result<()> {
    let checked = async {
        unmount(CANDIDATE_DIR).await?;
        fs::create_dir_all(scratch)?;
        let copy = tokio::fs::copy(program, scratch.join(unit.name.as_str())).await;
        copy.map_err(failed(format!("copy {} to {}", unit.name, scratch.display())))?;
        mount(scratch, CANDIDATE_DIR).await?;
        unit.check_flags(&Host { release: CANDIDATE_DIR.into(), ..host.clone() }, flags).await
    }
    .await;
    // The next check replaces what is left.
    unmount(CANDIDATE_DIR).await.ok();
    fs::remove_dir_all(scratch).ok();
    checked
}

async fn mount(directory: &Path, target: &str) -> io::Result<()> {
    let programs = PROGRAMS.map(|name| directory.join(name));
    for path in
        programs.iter().map(AsRef::as_ref).filter(|path: &&Path| path.exists()).chain([directory])
    {
        let opened = fs::set_permissions(path, Permissions::from_mode(0o755));
        opened.map_err(failed(format!("let every user run {}", path.display())))?;
    }
    make_directory(Path::new(RUN_DIR), (0, 0), 0o711)?;
    make_directory(Path::new(target), (0, 0), 0o755)?;
    let source = directory.to_string_lossy();
    program::run(Path::new("mount"), &["--bind", &source, target]).await.map(drop)
}

/// Removes a mount point with its mounts.
async fn unmount(target: &str) -> io::Result<()> {
    loop {
        match fs::remove_dir(target) {
            Err(error) if error.kind() == io::ErrorKind::ResourceBusy => {
                program::run(Path::new("umount"), &["--lazy", target]).await?;
            }
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                return Err(failed(format!("remove {target}"))(error));
            }
            _ => return Ok(()),
        }
    }
}
