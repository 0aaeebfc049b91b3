//! Makes the directory of a layer equal to a fresh copy. Everything blocks.
//!
//! Only entries that differ are replaced, each by a rename. So the layer stays in place for the images that share it, and
//! a running container keeps the files that it has open. No link is followed.

use std::fs::{self, File, Metadata};
use std::io::{self, BufRead as _, BufReader, Read as _};
use std::os::unix::fs::{MetadataExt as _, lchown};
use std::path::Path;

use rustix::fs::{XattrFlags, lgetxattr, llistxattr, lsetxattr};
use rustix::io::Errno;

/// The limit of Linux for the value of an extended attribute, and for the list of their names.
const MAX_ATTRIBUTE: usize = 64 << 10;

/// Bytes that are compared at a time.
const BLOCK: usize = 64 << 10;

/// Moves the entries of `fresh` that differ into `used`, and returns the number of changes. Does not sync.
pub(super) fn repair(fresh: &Path, used: &Path) -> io::Result<u64> {
    // A power cut may have lost the whole directory.
    fs::create_dir_all(used)?;
    repair_entry(fresh, used)
}

fn repair_entry(fresh: &Path, used: &Path) -> io::Result<u64> {
    let wanted = fs::symlink_metadata(fresh)?;
    match metadata(used)? {
        Some(found) if wanted.is_dir() && found.is_dir() => {
            let is_same = has_attributes((fresh, &wanted), (used, &found))?;
            if !is_same {
                copy_attributes(fresh, &wanted, used)?;
            }
            return Ok(u64::from(!is_same) + repair_directory(fresh, used)?);
        }
        Some(found) if is_same_file((fresh, &wanted), (used, &found))? => return Ok(0),
        Some(found) if wanted.is_dir() || found.is_dir() => remove(used)?,
        _ => {}
    }
    fs::rename(fresh, used).map(|()| 1)
}

fn repair_directory(fresh: &Path, used: &Path) -> io::Result<u64> {
    let names = |directory: &Path| -> io::Result<Vec<_>> {
        fs::read_dir(directory)?.map(|entry| Ok(entry?.file_name())).collect()
    };
    let mut changes = 0;
    for name in names(used)? {
        if metadata(&fresh.join(&name))?.is_none() {
            remove(&used.join(name))?;
            changes += 1;
        }
    }
    for name in names(fresh)? {
        changes += repair_entry(&fresh.join(&name), &used.join(&name))?;
    }
    Ok(changes)
}

fn metadata(path: &Path) -> io::Result<Option<Metadata>> {
    match fs::symlink_metadata(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        found => found.map(Some),
    }
}

fn remove(path: &Path) -> io::Result<()> {
    if fs::symlink_metadata(path)?.is_dir() {
        fs::remove_dir_all(path)
    } else {
        fs::remove_file(path)
    }
}

type FileEntry<'a> = (&'a Path, &'a Metadata);

fn is_same_file(fresh: FileEntry<'_>, used: FileEntry<'_>) -> io::Result<bool> {
    let ((fresh_path, wanted), (used_path, found)) = (fresh, used);
    if wanted.len() != found.len() || !has_attributes(fresh, used)? {
        return Ok(false);
    }
    if wanted.is_symlink() {
        return Ok(fs::read_link(fresh_path)? == fs::read_link(used_path)?);
    }
    if !wanted.is_file() {
        return Ok(wanted.rdev() == found.rdev());
    }
    let mut wanted = BufReader::with_capacity(BLOCK, File::open(fresh_path)?);
    let mut found = File::open(used_path)?;
    let mut buffer = vec![0; BLOCK];
    loop {
        let block = wanted.fill_buf()?;
        let length = block.len();
        if length == 0 {
            return Ok(true);
        }
        // A file that the disk cannot read is damaged too.
        if found.read_exact(&mut buffer[..length]).is_err() || buffer[..length] != *block {
            return Ok(false);
        }
        wanted.consume(length);
    }
}

/// The mode includes the type. Extended attributes hold capabilities, and the mark of an opaque directory.
fn has_attributes(
    (fresh, wanted): FileEntry<'_>,
    (used, found): FileEntry<'_>,
) -> io::Result<bool> {
    if (wanted.mode(), wanted.uid(), wanted.gid()) != (found.mode(), found.uid(), found.gid()) {
        return Ok(false);
    }
    let present = extended_attributes(used)?;
    Ok(extended_attributes(fresh)?.iter().all(|attribute| present.contains(attribute)))
}

fn copy_attributes(fresh: &Path, wanted: &Metadata, used: &Path) -> io::Result<()> {
    lchown(used, Some(wanted.uid()), Some(wanted.gid()))?;
    fs::set_permissions(used, wanted.permissions())?;
    for (name, value) in extended_attributes(fresh)? {
        lsetxattr(used, name, &value, XattrFlags::empty())?;
    }
    Ok(())
}

fn extended_attributes(path: &Path) -> io::Result<Vec<(Vec<u8>, Vec<u8>)>> {
    let mut names = vec![0; MAX_ATTRIBUTE];
    let length = match llistxattr(path, &mut names[..]) {
        Err(Errno::OPNOTSUPP) => 0,
        listed => listed?,
    };
    let names = names[..length].split(|byte| *byte == 0).filter(|name| !name.is_empty());
    let with_value = |name: &[u8]| {
        let mut value = vec![0; MAX_ATTRIBUTE];
        let length = lgetxattr(path, name, &mut value[..])?;
        Ok((name.to_vec(), value[..length].to_vec()))
    };
    names.map(with_value).collect()
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    const LAYER: &str = "mkdir -p bin etc/app lib; echo shell >bin/sh; echo same >bin/intact; \
        echo conf >etc/app/conf; echo so >lib/so; ln -s sh bin/ash; head -c 200000 /dev/zero >large";

    fn sh(directory: &Path, script: &str) -> String {
        fs::create_dir_all(directory).unwrap();
        let output = Command::new("sh").args(["-ec", script]).current_dir(directory).output();
        let output = output.unwrap();
        assert!(output.status.success(), "{output:?}");
        String::from_utf8(output.stdout).unwrap()
    }

    fn listing(directory: &Path) -> String {
        sh(directory, "find . -printf '%p %y %m %l\\n' -type f -exec cksum {} + | sort")
    }

    #[test]
    fn each_kind_of_damage_is_repaired_and_intact_files_stay() {
        for (damage, changes) in [
            (":", 0),
            (": >bin/sh", 1),
            ("printf x | dd of=large bs=1 seek=199999 conv=notrunc status=none", 1),
            ("chmod 777 bin/sh etc", 2),
            ("rm -r etc/app", 1),
            ("ln -sf xx bin/ash", 1),
            ("rm bin/sh; mkdir bin/sh; touch bin/sh/a bin/more", 2),
            ("rm -r lib; ln -s ../outside lib", 1),
        ] {
            let root = tempfile::tempdir().unwrap();
            let [fresh, used, outside] = ["fresh", "used", "outside"].map(|n| root.path().join(n));
            sh(&fresh, LAYER);
            sh(&used, &format!("{LAYER}; {damage}"));
            sh(&outside, "echo other >file");
            let inode = || used.join("bin/intact").metadata().unwrap().ino();
            let expected = (listing(&fresh), listing(&outside), inode());
            assert_eq!(repair(&fresh, &used).unwrap(), changes, "{damage}");
            assert_eq!((listing(&used), listing(&outside), inode()), expected, "{damage}");
        }
    }

    #[test]
    fn a_lost_directory_is_made_again() {
        let root = tempfile::tempdir().unwrap();
        let (fresh, used) = (root.path().join("fresh"), root.path().join("7/fs"));
        sh(&fresh, LAYER);
        let expected = listing(&fresh);
        repair(&fresh, &used).unwrap();
        assert_eq!(listing(&used), expected);
    }
}
