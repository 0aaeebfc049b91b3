//! The `StatefulSet` of database.yaml, and what its pods have written.

use std::fs;
use std::path::PathBuf;

use anyhow::{Context as _, Result, ensure};

use crate::machines::in_workspace;
use crate::{Lab, LabHost, eventually};

#[derive(Debug)]
pub struct Database {
    directory: PathBuf,
}

/// One pod of the database.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Writer {
    pub node: String,
    pub uid: String,
}

impl Database {
    /// Gives the machines the driver of the volume. Call it before they start.
    pub fn prepare<'a>(lab: &Lab, hosts: impl IntoIterator<Item = &'a LabHost>) -> Result<Self> {
        for host in hosts {
            let plugin = host.dir().join("var/lib/kubelet/volumeplugins/muster~shared");
            fs::create_dir_all(&plugin)?;
            fs::copy(in_workspace("deploy/kubernetes/shared-volume.sh"), plugin.join("shared"))?;
        }
        let directory = lab.dir().join("database");
        fs::create_dir_all(&directory)?;
        Ok(Self { directory })
    }

    /// Returns the file to apply. The pod prefers this node.
    pub fn manifest(&self, node: &str) -> Result<PathBuf> {
        let text = include_str!("database.yaml").replace("FIRST_NODE", node);
        let path = self.directory.with_extension("yaml");
        fs::write(&path, text.replace("DIRECTORY", &self.directory.display().to_string()))?;
        Ok(path)
    }

    /// Returns the pods that have written, in their order. Fails if one has written after its successor.
    pub fn writers(&self) -> Result<Vec<Writer>> {
        let text = fs::read_to_string(self.directory.join("writes"))?;
        let mut lines: Vec<_> = text.lines().filter_map(|line| line.split_once(' ')).collect();
        lines.dedup();
        let mut writers = Vec::new();
        for (node, uid) in lines {
            let writer = Writer { node: node.to_owned(), uid: uid.to_owned() };
            ensure!(
                !writers.contains(&writer),
                "{writer:?} has written beside {:?}",
                writers.last()
            );
            writers.push(writer);
        }
        Ok(writers)
    }

    /// Waits until this number of pods have written. Returns the last one.
    pub fn until_writers(&self, count: usize) -> Result<Writer> {
        eventually("the next pod of the database", || {
            let mut writers = self.writers()?;
            ensure!(writers.len() == count, "{writers:?}");
            writers.pop().context("none")
        })
    }
}
