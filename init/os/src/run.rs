//! Running the programs of the image, and the messages of failures.

use std::fmt::Display;
use std::fs;
use std::path::Path;
use std::process::{Command, Stdio};

use muster_types::error::chain;
use muster_types::text::sanitize;

/// Adds what was tried to an error.
pub trait Attempted<T> {
    fn cannot(self, what: impl Display) -> Result<T, String>;
}

impl<T, E: std::error::Error> Attempted<T> for Result<T, E> {
    fn cannot(self, what: impl Display) -> Result<T, String> {
        self.map_err(|error| format!("cannot {what}: {}", chain(&error)))
    }
}

/// Runs a program, and returns its output. The error has the end of its standard error.
pub fn run(program: &str, arguments: &[&str]) -> Result<String, String> {
    let mut command = Command::new(program);
    command.args(arguments).env("PATH", "/usr/sbin:/usr/bin").stdin(Stdio::null());
    let output = command.output().cannot(format!("run {program}"))?;
    if output.status.success() {
        return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
    }
    let errors = String::from_utf8_lossy(&output.stderr);
    let lines: Vec<_> = errors.trim().lines().collect();
    let end = sanitize(&lines[lines.len().saturating_sub(2)..].join(" "));
    Err(format!("{program} failed ({}): {end}", output.status))
}

/// Returns a small file without white space around it; nothing if it cannot be read.
pub fn read_text(path: impl AsRef<Path>) -> String {
    fs::read_to_string(path).unwrap_or_default().trim().to_owned()
}

/// Returns the text of a file; `None` only if there is no such file. It is for reads that decide something.
pub fn read_optional(path: impl AsRef<Path>) -> Result<Option<String>, String> {
    match fs::read_to_string(&path) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(None),
        read => read.map(Some).cannot(format!("read {}", path.as_ref().display())),
    }
}

/// Replaces a file atomically, unless it has this content. Creates its directory.
pub fn write_file(
    path: impl AsRef<Path>,
    bytes: impl AsRef<[u8]>,
    mode: u32,
) -> Result<(), String> {
    let (path, parent) = (path.as_ref(), muster_files::parent(path.as_ref()));
    fs::create_dir_all(parent).cannot(format!("create {}", parent.display()))?;
    muster_files::replace_if_changed(path, bytes.as_ref(), mode).map_err(|error| chain(&error))
}

/// Deletes a file for good, if it exists.
pub fn remove_file(path: impl AsRef<Path>) -> Result<(), String> {
    let path = path.as_ref();
    match fs::remove_file(path) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(()),
        Err(error) => Err(error).cannot(format!("remove {}", path.display())),
        Ok(()) => muster_files::sync_parent(path).map_err(|error| chain(&error)),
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

pub fn mount(device: &str, point: &str, kind: &str, options: &str) -> Result<(), String> {
    run("mount", &["--mkdir", "-t", kind, "-o", options, device, point]).map(drop)
}

/// Waits until udev has seen the devices. After its time limit, the rest counts as missing.
pub fn settle() {
    run("udevadm", &["settle", "--timeout=120"]).ok();
}
