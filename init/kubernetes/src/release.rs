//! Programs of Kubernetes from a release of Muster. They take the place of the installed ones.
//!
//! A release is in the state directory, which the users of the units cannot enter. So its directory is mounted
//! in another place too.

use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use muster_files::PRIVATE_MODE;
use muster_types::kubernetes::{PROGRAMS, UpgradeStage};

use crate::host::{
    FORMER_DIR, KubernetesHost, RELEASE_DIR, RUN_DIR, STAGE_FILE, failed, make_directory,
};
use crate::program;
use crate::spec::NodeSpec;
use crate::units::{UnitDefinition, check_documents};

/// Mount point of a program that is being checked.
const CANDIDATE_DIR: &str = "/run/muster/candidate";

/// Mount point of the root of an image that is being checked.
const IMAGE_DIR: &str = "/run/muster/candidate-image";

/// The root of an image of Muster OS, mounted until this value is dropped.
#[derive(Debug)]
pub struct MountedImage(PathBuf);

impl MountedImage {
    pub async fn new(root: &Path) -> io::Result<Self> {
        unmount(IMAGE_DIR).await?;
        make_directory(Path::new(IMAGE_DIR), (0, 0), 0o700)?;
        let arguments = ["-t", "erofs", "-o", "ro,loop", &root.to_string_lossy(), IMAGE_DIR];
        program::run(Path::new("mount"), &arguments).await?;
        Ok(Self(IMAGE_DIR.into()))
    }

    /// Returns the place of one of its absolute paths.
    pub fn path(&self, path: &str) -> PathBuf {
        self.0.join(path.trim_start_matches('/'))
    }
}

impl Drop for MountedImage {
    fn drop(&mut self) {
        rustix::mount::unmount(&self.0, rustix::mount::UnmountFlags::DETACH).ok(); // the next check repeats it
    }
}

/// Makes all units run the programs in this directory; `None` for the installed ones. No unit may start meanwhile.
/// One that runs keeps its program, because the unmount is lazy.
pub async fn select(directory: Option<&Path>) -> io::Result<()> {
    if Path::new(STAGE_FILE).exists() {
        fs::remove_file(STAGE_FILE).map_err(failed(format!("remove {STAGE_FILE}")))?;
    }
    select_former(None).await?;
    replace_mount(directory, RELEASE_DIR).await
}

/// Returns true if the units run the programs of a release.
pub fn is_selected() -> bool {
    Path::new(RELEASE_DIR).exists()
}

/// Sets the programs of the units after the stage; `None` for the installed ones.
pub async fn select_former(directory: Option<&Path>) -> io::Result<()> {
    replace_mount(directory, FORMER_DIR).await
}

/// Sets the last stage whose units run the programs of the release, from their next start on.
pub fn set_stage(stage: UpgradeStage) -> io::Result<()> {
    Ok(muster_files::replace(Path::new(STAGE_FILE), stage.as_str().as_bytes(), PRIVATE_MODE)?)
}

async fn replace_mount(directory: Option<&Path>, target: &str) -> io::Result<()> {
    unmount(target).await?;
    match directory {
        Some(directory) => mount(directory, target).await,
        None => Ok(()),
    }
}

/// Lets a program of a release that is not installed yet check an operator's flags and documents. `scratch` is a directory
/// for its copy, which is deleted afterwards.
pub async fn check_flags(
    host: &KubernetesHost,
    (unit, program): (&UnitDefinition, &Path),
    spec: &NodeSpec,
    scratch: &Path,
) -> io::Result<()> {
    let checked = async {
        unmount(CANDIDATE_DIR).await?;
        fs::create_dir_all(scratch)?;
        let copy = tokio::fs::copy(program, scratch.join(unit.name.as_str())).await;
        copy.map_err(failed(format!("copy {} to {}", unit.name, scratch.display())))?;
        mount(scratch, CANDIDATE_DIR).await?;
        check_installed(
            &KubernetesHost { release: CANDIDATE_DIR.into(), ..host.clone() },
            unit,
            spec,
        )
        .await
    }
    .await;
    // The next check replaces what is left.
    unmount(CANDIDATE_DIR).await.ok();
    fs::remove_dir_all(scratch).ok();
    checked
}

/// Like [`check_flags`], with the program that `host` has.
pub async fn check_installed(
    host: &KubernetesHost,
    unit: &UnitDefinition,
    spec: &NodeSpec,
) -> io::Result<()> {
    let flags = spec.flags.get(unit.name.as_str()).cloned().unwrap_or_default();
    unit.check_flags(host, &flags).await?;
    unit.check_own_flags(host, spec).await?;
    let checked = check_documents(host, unit.name.as_str(), &spec.documents, &flags).await;
    checked.map_err(|(setting, why)| io::Error::other(format!("{setting}: {why}")))
}

async fn mount(directory: &Path, target: &str) -> io::Result<()> {
    let programs = PROGRAMS.map(|name| directory.join(name));
    for path in
        programs.iter().map(AsRef::as_ref).filter(|path: &&Path| path.exists()).chain([directory])
    {
        let opened = ensure_mode(path, 0o755);
        opened.map_err(failed(format!("let every user run {}", path.display())))?;
    }
    make_directory(Path::new(RUN_DIR), (0, 0), 0o711)?;
    make_directory(Path::new(target), (0, 0), 0o755)?;
    let source = directory.to_string_lossy();
    program::run(Path::new("mount"), &["--bind", &source, target]).await.map(drop)
}

/// Sets a mode only if it differs. Every `chmod` changes the ctime, by which [`program::printed_version`]
/// recognises a file.
fn ensure_mode(path: &Path, mode: u32) -> io::Result<()> {
    if path.metadata()?.permissions().mode() & 0o7777 == mode {
        return Ok(());
    }
    fs::set_permissions(path, Permissions::from_mode(mode))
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

#[cfg(test)]
mod tests {
    use super::*;

    /// Regression: each attempt to start changed the ctime of the programs, so each ran `--version` again.
    #[test]
    fn a_mode_is_set_only_if_it_differs() {
        let file = tempfile::NamedTempFile::new().unwrap();
        ensure_mode(file.path(), 0o755).unwrap();
        assert_eq!(file.path().metadata().unwrap().permissions().mode() & 0o7777, 0o755);
        // The kernel refuses every `chmod` of this directory. A ctime is too coarse to show one.
        ensure_mode(Path::new("/proc/self"), 0o555).unwrap();
    }
}
