//! The node's own copy of the package's binaries. The service runs from it, so that neither a crash nor a reboot after
//! a package upgrade changes a version outside of a rollout.

use std::collections::BTreeSet;
use std::fs::{self, File, Permissions};
use std::io::{self, BufRead as _, BufReader};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};

use muster_files::parent;

use super::staging::{PUBLIC_MODE, at};

/// Prefix of the copy. Image-based systems keep /opt writable, and unlike /var it is rarely mounted `noexec`.
pub(super) const NODE_PREFIX: &str = "/opt/muster-node";

/// The bundled components, below a prefix.
const COMPONENTS: &str = "lib/muster";

/// The files that a node needs: their paths below a prefix, and where they are now.
pub(super) struct PackageBinaries(Vec<(PathBuf, PathBuf)>);

impl PackageBinaries {
    /// Lists those that belong to this `musterd`.
    pub(super) fn next_to(musterd: &Path) -> io::Result<Self> {
        let init = musterd.with_file_name("muster-init");
        init.metadata().map_err(at(&init))?;
        let programs = [("bin/musterd", musterd.to_owned()), ("bin/muster-init", init)];
        let mut found = Self(programs.map(|(name, path)| (name.into(), path)).into());
        found.add(COMPONENTS.into(), parent(parent(musterd)).join(COMPONENTS))?;
        Ok(found)
    }

    fn add(&mut self, name: PathBuf, path: PathBuf) -> io::Result<()> {
        if path.is_dir() {
            for entry in fs::read_dir(&path).map_err(at(&path))? {
                let entry = entry?;
                self.add(name.join(entry.file_name()), entry.path())?;
            }
        } else if path.is_file() {
            self.0.push((name, path));
        }
        Ok(())
    }

    pub(super) fn musterd(&self) -> &Path {
        &self.0[0].1
    }

    /// Returns the path below a prefix of the package's file at this path.
    pub(super) fn name_of(&self, path: &Path) -> Option<&Path> {
        self.0.iter().find(|(_, own)| own == path).map(|(name, _)| name.as_path())
    }

    /// Returns true if the prefix has these files with the same content.
    pub(super) fn are_in(&self, prefix: &Path) -> bool {
        self.0.iter().all(|(name, path)| is_same(path, &prefix.join(name)).unwrap_or(false))
    }

    /// Returns the MiB that a copy to this prefix takes. A file that becomes a hard link takes none.
    pub(super) fn size_at(&self, prefix: &Path) -> u64 {
        let target = prefix.ancestors().find_map(|above| above.metadata().ok());
        let files = self.0.iter().filter_map(|(_, path)| path.metadata().ok());
        let copied = files.filter(|file| target.as_ref().is_none_or(|to| to.dev() != file.dev()));
        copied.map(|file| file.len()).sum::<u64>().div_ceil(1 << 20)
    }

    /// Creates a prefix with these files, and syncs it.
    pub(super) fn copy_to(&self, prefix: &Path) -> io::Result<()> {
        let above = self.0.iter().flat_map(|(name, _)| name.ancestors().skip(1));
        for directory in above.map(|name| prefix.join(name)).collect::<BTreeSet<_>>() {
            fs::create_dir(&directory).map_err(at(&directory))?;
            fs::set_permissions(&directory, Permissions::from_mode(PUBLIC_MODE))?;
        }
        for (name, path) in &self.0 {
            let target = prefix.join(name);
            link_or_copy(&path.canonicalize()?, &target).map_err(at(&target))?;
        }
        Ok(muster_files::sync_tree(prefix)?)
    }
}

/// Package managers and tar replace a file with a new one, so a hard link keeps the old content and takes no room
/// until then. A file that another user can change is copied.
fn link_or_copy(source: &Path, target: &Path) -> io::Result<()> {
    let found = source.metadata()?;
    let mode = if found.mode() & 0o100 == 0 { 0o644 } else { PUBLIC_MODE };
    if found.uid() == 0 && found.mode() & 0o7777 == mode && fs::hard_link(source, target).is_ok() {
        return Ok(());
    }
    let mut copy = File::create_new(target)?;
    io::copy(&mut File::open(source)?, &mut copy)?;
    copy.set_permissions(Permissions::from_mode(mode))?;
    copy.sync_all()
}

fn is_same(a: &Path, b: &Path) -> io::Result<bool> {
    let (of_a, of_b) = (a.metadata()?, b.metadata()?);
    if (of_a.dev(), of_a.ino()) == (of_b.dev(), of_b.ino()) || of_a.len() != of_b.len() {
        return Ok(of_a.len() == of_b.len());
    }
    let open = |path| File::open(path).map(|file| BufReader::with_capacity(1 << 20, file));
    let (mut a, mut b) = (open(a)?, open(b)?);
    loop {
        let (left, right) = (a.fill_buf()?, b.fill_buf()?);
        let length = left.len().min(right.len());
        if length == 0 || left[..length] != right[..length] {
            return Ok(left.is_empty() && right.is_empty());
        }
        a.consume(length);
        b.consume(length);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_copy_keeps_its_content_when_the_package_is_upgraded() {
        let root = tempfile::tempdir().unwrap();
        let (package, node) = (root.path().join("usr"), root.path().join("node"));
        let unpack = |name: &str, text: &str| {
            fs::create_dir_all(parent(&package.join(name))).unwrap();
            muster_files::replace(&package.join(name), text.as_bytes(), PUBLIC_MODE).unwrap();
        };
        let list = || PackageBinaries::next_to(&package.join("bin/musterd"));
        unpack("bin/musterd", "1");
        assert!(list().err().unwrap().to_string().contains("muster-init"));
        unpack("bin/muster-init", "1");
        unpack("lib/muster/etcd", "1");
        list().unwrap().copy_to(&node).unwrap();
        unpack("lib/muster/etcd", "1");
        assert!(list().unwrap().are_in(&node));
        unpack("lib/muster/etcd", "2");
        assert!(!list().unwrap().are_in(&node));
        assert_eq!(fs::read(node.join("lib/muster/etcd")).unwrap(), b"1");
    }
}
