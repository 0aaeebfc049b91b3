//! Running the programs of the image, and its small files.

use std::fs;
use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::{Context as _, Result, anyhow};
use muster_types::text::sanitize;

/// Returns an error with its causes as one line, for a log, a status or a reply.
pub fn reason(error: &anyhow::Error) -> String {
    muster_types::error::chain(error.as_ref())
}

/// Returns an error with the same text, for a failure that several results share.
pub fn copy(error: &anyhow::Error) -> anyhow::Error {
    anyhow!(reason(error))
}

/// Runs a program, and returns its output. The error has the end of its standard error.
pub fn run(program: &str, arguments: &[&str]) -> Result<String> {
    let mut command = Command::new(program);
    command.args(arguments).env("PATH", "/usr/sbin:/usr/bin").stdin(Stdio::null());
    let output = command.output().with_context(|| format!("cannot run {program}"))?;
    if output.status.success() {
        return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
    }
    let errors = String::from_utf8_lossy(&output.stderr);
    let lines: Vec<_> = errors.trim().lines().collect();
    let end = sanitize(&lines[lines.len().saturating_sub(2)..].join(" "));
    Err(anyhow!("{program} failed ({}): {end}", output.status))
}

/// Returns a small file without white space around it; nothing if it cannot be read.
pub fn read_text(path: impl AsRef<Path>) -> String {
    fs::read_to_string(path).unwrap_or_default().trim().to_owned()
}

/// Returns the text of a file; `None` only if there is no such file. It is for reads that decide something.
pub fn read_optional(path: impl AsRef<Path>) -> Result<Option<String>> {
    match fs::read_to_string(&path) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(None),
        read => read.map(Some).with_context(|| format!("cannot read {}", path.as_ref().display())),
    }
}

/// Replaces a file atomically, unless it has this content. Creates its directory.
pub fn write_file(path: impl AsRef<Path>, bytes: impl AsRef<[u8]>, mode: u32) -> Result<()> {
    let (path, parent) = (path.as_ref(), muster_files::parent(path.as_ref()));
    fs::create_dir_all(parent).with_context(|| format!("cannot create {}", parent.display()))?;
    muster_files::replace_if_changed(path, bytes.as_ref(), mode).map_err(Into::into)
}

/// Deletes a file for good, if it exists.
pub fn remove_file(path: impl AsRef<Path>) -> Result<()> {
    let path = path.as_ref();
    match fs::remove_file(path) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(()),
        Err(error) => Err(error).with_context(|| format!("cannot remove {}", path.display())),
        Ok(()) => muster_files::sync_parent(path).map_err(Into::into),
    }
}

/// Returns the names in a directory, sorted; none if it cannot be read.
pub fn names_in(directory: impl AsRef<Path>) -> Vec<String> {
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    let mut names: Vec<_> =
        entries.filter_map(|entry| entry.file_name().into_string().ok()).collect();
    names.sort_unstable();
    names
}

/// Returns the type of the file system that is mounted at a directory; `None` if none is.
pub fn mounted_type(point: &str) -> Option<String> {
    procfs::mounts()
        .ok()?
        .into_iter()
        .rfind(|mount| mount.fs_file == point)
        .map(|mount| mount.fs_vfstype)
}

pub fn mount(device: &str, point: &str, kind: &str, options: &str) -> Result<()> {
    run("mount", &["--mkdir", "-t", kind, "-o", options, device, point]).map(drop)
}

/// Waits until udev has seen the devices. After its time limit, the rest counts as missing.
pub fn settle() {
    run("udevadm", &["settle", "--timeout=120"]).ok();
}
