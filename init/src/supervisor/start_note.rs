//! What one `musterd` tells the next about a process, so that it restarts only a unit that has changed.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use muster_boot::Digest;
use serde::{Deserialize, Serialize};

/// The inputs of one start. Releases exchange it as JSON, so fields are only added. One that cannot be read restarts
/// the unit.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct StartNote {
    /// Digests of all that the process reads only at its start, by a name for people.
    settings: BTreeMap<String, String>,
    /// Device, inode, size and time of change of its program.
    file: (u64, u64, u64, i64, i64),
    /// What only the unit's own code reads.
    pub details: serde_json::Value,
}

impl StartNote {
    /// Adds a setting, or replaces the one of that name.
    pub fn add(&mut self, name: &str, value: &[u8]) {
        self.settings.insert(name.to_owned(), Digest::of(value).short());
    }

    pub(super) fn set_program(&mut self, program: &Path) -> io::Result<()> {
        let file = fs::metadata(program)?;
        self.file = (file.dev(), file.ino(), file.size(), file.mtime(), file.mtime_nsec());
        Ok(())
    }

    /// Returns the names of what differs between this note of the process `pid` and a start of `program` with `wanted`.
    pub(super) fn changes(
        &self,
        pid: u32,
        program: &Path,
        mut wanted: Self,
    ) -> io::Result<Vec<String>> {
        let mut changes = self.changed_settings(&wanted);
        wanted.set_program(program)?;
        // Each slot has its own copy of a program. Only then are the large files read.
        if changes.is_empty()
            && wanted.file != self.file
            && Digest::of_file(program)? != Digest::of_file(format!("/proc/{pid}/exe").as_ref())?
        {
            changes.push("its program".to_owned());
        }
        Ok(changes)
    }

    fn changed_settings(&self, other: &Self) -> Vec<String> {
        let dropped = self.settings.keys().filter(|name| !other.settings.contains_key(*name));
        let set =
            other.settings.iter().filter(|(name, value)| self.settings.get(*name) != Some(value));
        dropped.chain(set.map(|(name, _)| name)).cloned().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn note(settings: &[(&str, &str)]) -> StartNote {
        let mut note = StartNote::default();
        for (name, value) in settings {
            note.add(name, value.as_bytes());
        }
        note
    }

    #[test]
    fn a_setting_that_is_dropped_changed_or_new_is_a_change() {
        let before = note(&[("dropped", "1"), ("changed", "1"), ("same", "1")]);
        let after = note(&[("changed", "2"), ("new", "1"), ("same", "1")]);
        assert_eq!(before.changed_settings(&after), ["dropped", "changed", "new"]);
        assert_eq!(after.changed_settings(&after), [""; 0]);
    }

    /// Otherwise an upgrade would restart every unit.
    #[test]
    fn the_note_of_an_earlier_release_is_read() {
        let written = note(&[("--name", "--name=cp-1")]);
        let sample =
            muster_compat::check("node/start-note.json", &serde_json::to_vec(&written).unwrap());
        assert_eq!(serde_json::from_slice::<StartNote>(&sample).unwrap(), written);
    }

    #[test]
    fn a_copy_of_the_running_program_is_no_change_and_another_program_is() {
        let mut process = std::process::Command::new("/bin/sleep").arg("60").spawn().unwrap();
        let directory = tempfile::tempdir().unwrap();
        let copy = directory.path().join("sleep");
        fs::copy("/bin/sleep", &copy).unwrap();
        let mut started = StartNote::default();
        started.set_program("/bin/sleep".as_ref()).unwrap();
        let changes = [&copy, Path::new("/bin/true")]
            .map(|program| started.changes(process.id(), program, StartNote::default()).unwrap());
        process.kill().unwrap();
        process.wait().unwrap();
        assert_eq!(changes, [vec![], vec!["its program".to_owned()]]);
    }
}
