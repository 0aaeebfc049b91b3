//! Reading and writing one resource of the machine. Decides nothing.

use std::fs;
use std::io::{self, ErrorKind, Read as _};
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use super::{ManagedResource, ResourceContent};

/// Largest file that is replaced, in bytes: its content is kept in the record.
const MAX_ORIGINAL: u64 = 1 << 20;

/// Directory of the kernel parameters.
const PARAMETERS: &str = "/proc/sys";

/// Returns the present content; `None` for a file that does not exist.
pub(super) fn read(resource: &ManagedResource) -> io::Result<Option<ResourceContent>> {
    match resource {
        ManagedResource::KernelParameter(path) => read_parameter(path).map(Some),
        ManagedResource::File(path) => read_file(path),
    }
}

/// Writes the content; `None` removes the file.
pub(super) fn write(
    resource: &ManagedResource,
    content: Option<&ResourceContent>,
) -> io::Result<()> {
    match (resource, content) {
        (ManagedResource::KernelParameter(path), Some(content)) => write_parameter(path, content),
        // A parameter that exists always has a value.
        (ManagedResource::KernelParameter(_), None) => Ok(()),
        (ManagedResource::File(path), Some(content)) => {
            create_parents(path)?;
            muster_files::replace(path, &content.bytes, content.mode).map_err(Into::into)
        }
        (ManagedResource::File(path), None) => match fs::remove_file(path) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
            Ok(()) => {
                muster_files::sync_parent(path)?;
                // containerd would prefer the empty directory of a registry to the mirrors of all registries.
                if let Some(directory) = path.parent().filter(|_| path.ends_with("hosts.toml")) {
                    fs::remove_dir(directory).ok(); // it may have other files
                }
                Ok(())
            }
            Err(error) => Err(error),
        },
    }
}

/// Checks the permissions and the mount that [`write()`] needs.
pub(super) fn check_writable(resource: &ManagedResource) -> io::Result<()> {
    let path = match resource {
        ManagedResource::KernelParameter(path) => &Path::new(PARAMETERS).join(path),
        ManagedResource::File(path) => {
            path.ancestors().skip(1).find(|parent| parent.exists()).unwrap_or(path)
        }
    };
    Ok(rustix::fs::access(path, rustix::fs::Access::WRITE_OK)?)
}

/// Creates the missing directories above a file, readable by all, regardless of the umask.
fn create_parents(path: &Path) -> io::Result<()> {
    let missing: Vec<_> = path.ancestors().skip(1).take_while(|parent| !parent.exists()).collect();
    for directory in missing.into_iter().rev() {
        // It gets its name last, because the mode of an existing directory is never changed.
        let temporary = muster_files::temporary_path(directory);
        fs::remove_dir(&temporary).ok(); // the creation reports anything that stays
        fs::create_dir(&temporary)?;
        fs::set_permissions(&temporary, fs::Permissions::from_mode(0o755))?;
        muster_files::sync_directory(&temporary)?;
        muster_files::rename_into_place(&temporary, directory)?;
    }
    Ok(())
}

fn read_parameter(path: &str) -> io::Result<ResourceContent> {
    let text = fs::read_to_string(Path::new(PARAMETERS).join(path)).map_err(|error| {
        if error.kind() == ErrorKind::NotFound {
            let why = "the kernel has no such parameter; a module may be missing";
            io::Error::new(ErrorKind::NotFound, why)
        } else {
            error
        }
    })?;
    // The kernel separates values by tabs, and people by spaces.
    let words: Vec<_> = text.split_whitespace().collect();
    Ok(ResourceContent::of_kernel_parameter(&words.join(" ")))
}

fn write_parameter(path: &str, content: &ResourceContent) -> io::Result<()> {
    // The kernel takes a value from one write. Without the end of the line, an empty value would cause none.
    fs::write(Path::new(PARAMETERS).join(path), [&content.bytes[..], b"\n"].concat())?;
    let kept = read_parameter(path)?;
    if kept == *content {
        return Ok(());
    }
    let kept = String::from_utf8_lossy(&kept.bytes).into_owned();
    Err(io::Error::other(format!("the kernel has the value {kept:?} instead")))
}

fn read_file(path: &Path) -> io::Result<Option<ResourceContent>> {
    let meta = match fs::symlink_metadata(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        other => other?,
    };
    if !meta.is_file() {
        return Err(io::Error::other("is no regular file; remove it first"));
    }
    let mut bytes = Vec::new();
    fs::File::open(path)?.take(MAX_ORIGINAL + 1).read_to_end(&mut bytes)?;
    if bytes.len() as u64 > MAX_ORIGINAL {
        return Err(io::Error::other("is larger than 1 MiB; remove it first"));
    }
    Ok(Some(ResourceContent { bytes, mode: meta.permissions().mode() & 0o7777 }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_is_written_with_its_directories_and_removed() {
        let root = tempfile::tempdir().unwrap();
        let path = root.path().join("a/b/file");
        let (file, content) =
            (ManagedResource::File(path.clone()), ResourceContent::of_file("x", 0o640));
        assert_eq!(read(&file).unwrap(), None);
        write(&file, Some(&content)).unwrap();
        assert_eq!(read(&file).unwrap(), Some(content));
        let mode = fs::metadata(path.parent().unwrap()).unwrap().permissions().mode() & 0o777;
        assert_eq!(mode, 0o755);
        write(&file, None).unwrap();
        write(&file, None).unwrap();
        assert_eq!(read(&file).unwrap(), None);
        let directory = ManagedResource::File(root.path().to_owned());
        assert!(read(&directory).unwrap_err().to_string().contains("no regular file"));
    }

    #[test]
    fn a_directory_whose_creation_was_interrupted_is_completed() {
        let root = tempfile::tempdir().unwrap();
        let directory = root.path().join("a");
        muster_files::create_private_directory(&muster_files::temporary_path(&directory)).unwrap();
        create_parents(&directory.join("file")).unwrap();
        assert_eq!(fs::metadata(&directory).unwrap().permissions().mode() & 0o777, 0o755);
        assert_eq!(fs::read_dir(root.path()).unwrap().count(), 1);
    }

    #[test]
    fn only_the_file_of_a_registry_takes_its_empty_directory_with_it() {
        let root = tempfile::tempdir().unwrap();
        for (name, stays) in [("other.toml", true), ("hosts.toml", false)] {
            let file = ManagedResource::File(root.path().join("a").join(name));
            write(&file, Some(&ResourceContent::of_file("x", 0o644))).unwrap();
            write(&file, None).unwrap();
            assert_eq!(root.path().join("a").exists(), stays);
        }
    }

    #[test]
    fn a_parameter_that_the_kernel_lacks_is_reported() {
        let missing = ManagedResource::KernelParameter("net/ipv4/no_such_parameter".to_owned());
        assert!(read(&missing).unwrap_err().to_string().contains("no such parameter"));
        let sizes = ManagedResource::KernelParameter("net/ipv4/tcp_rmem".to_owned());
        let sizes = String::from_utf8(read(&sizes).unwrap().unwrap().bytes).unwrap();
        assert_eq!(sizes.split(' ').count(), 3);
    }

    /// The bug: `ip_local_reserved_ports` stayed set after its removal, with a warning until the next boot.
    #[test]
    fn an_empty_parameter_is_written_too() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let empty = ResourceContent::of_kernel_parameter("");
        write_parameter(file.path().to_str().unwrap(), &empty).unwrap();
        assert_eq!(fs::read(file.path()).unwrap(), b"\n");
    }
}
