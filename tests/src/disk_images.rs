//! Copies of state directories, as a hypervisor takes and restores them, and the traces of their repair.

use std::fs;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use serde_json::Value;
use tempfile::TempDir;

use crate::ctl::output_of;
use crate::lab::run;
use crate::{LabCluster, eventually};

/// A cluster may overlook that a restored disk lacks writes of this last span, as the guide says.
pub const UNNOTICED: Duration = Duration::from_secs(5);

/// Waits until the cluster must remember the writes so far. No command shows that moment.
pub fn outlast_unnoticed_span() {
    std::thread::sleep(UNNOTICED + Duration::from_secs(1));
}

/// Copy of a node's state directory.
#[derive(Debug)]
pub struct DiskImage {
    pub node: String,
    pub taken: Instant,
    copy: TempDir,
}

impl LabCluster {
    /// Copies a node's state directory. A running machine is paused meanwhile.
    pub fn take_image(&self, name: &str) -> Result<DiskImage> {
        let host = &self.node(name).host;
        let image =
            DiskImage { node: name.to_owned(), taken: Instant::now(), copy: tempfile::tempdir()? };
        let (from, to) = (host.dir().join("state"), image.copy.path().join("state"));
        host.freeze()?;
        let copied = run("cp", &["-aT", &from.to_string_lossy(), &to.to_string_lossy()]);
        host.thaw()?;
        copied.map(|_| image)
    }

    /// Switches the image's machine off, and puts its state directory back.
    pub fn restore_image(&mut self, image: &DiskImage) -> Result<()> {
        self.restore_directory(image, "state")
    }

    /// Like [`Self::restore_image`], for one directory, such as `state/etcd`.
    pub fn restore_directory(&mut self, image: &DiskImage, directory: &str) -> Result<()> {
        self.power_off(&image.node)?;
        let from = image.copy.path().join(directory);
        let to = self.node(&image.node).host.dir().join(directory);
        fs::remove_dir_all(&to)?;
        run("cp", &["-aT", &from.to_string_lossy(), &to.to_string_lossy()]).map(drop)
    }

    /// Gives another machine, which has never run, the state directory of an image.
    pub fn clone_image(&self, image: &DiskImage, machine: &str) -> Result<()> {
        let (from, to) =
            (image.copy.path().join("state"), self.node(machine).host.dir().join("state"));
        run("cp", &["-aT", &from.to_string_lossy(), &to.to_string_lossy()]).map(drop)
    }

    /// Ends all processes of a machine, if it runs. Its next start has another boot id.
    pub fn power_off(&mut self, name: &str) -> Result<()> {
        if self.node(name).process.is_some() {
            self.kill(name)?;
        }
        let host = &self.node(name).host;
        eventually("the end of a machine's processes", || {
            let left = host.pids()?;
            ensure!(left.is_empty(), "{name} has {left:?}");
            Ok(())
        })?;
        Ok(fs::write(host.dir().join("boot_id"), fs::read("/proc/sys/kernel/random/uuid")?)?)
    }

    /// Returns the number of recoveries that a node knows of.
    pub fn timeline(&self, name: &str) -> Result<u64> {
        let membership: Value = serde_json::from_str(&self.in_state(name, "cat membership.json")?)?;
        membership.get("timeline").map_or(Some(0), Value::as_u64).context("a malformed timeline")
    }

    /// Returns the directories with data that a node has set aside, such as `etcd/set-aside-1`.
    pub fn set_aside(&self, name: &str) -> Result<Vec<String>> {
        let script = "for found in */set-aside*; do [ ! -d \"$found\" ] || echo \"$found\"; done";
        Ok(self.in_state(name, script)?.lines().map(str::to_owned).collect())
    }

    /// Fails if a node has taken a disk for a restored one.
    pub fn ensure_nothing_was_repaired(&self) -> Result<()> {
        for name in self.nodes.keys() {
            let (set_aside, timeline) = (self.set_aside(name)?, self.timeline(name)?);
            ensure!(set_aside.is_empty(), "a false alarm: {name} has {set_aside:?}");
            ensure!(timeline == 0, "a false alarm: {name} has the timeline {timeline}");
        }
        Ok(())
    }

    /// Runs a script in a node's state directory, which may be a disk that only its machine sees.
    pub fn in_state(&self, name: &str, script: &str) -> Result<String> {
        let host = &self.node(name).host;
        let mut command = host.client("sh");
        command.arg("-ec").arg(format!("cd \"$0\"; {script}")).arg(host.dir().join("state"));
        output_of(&mut command)?.success().with_context(|| format!("`{script}` on {name}"))
    }
}
