//! Clusters of one file that no operator has called. Any call would claim them, so this reads only disks and logs.

use anyhow::{Context as _, Result, ensure};
use muster_state::feature_level::MERGING;
use muster_types::ClusterId;
use serde_json::Value;

use crate::{Lab, LabCluster, eventually};

impl LabCluster {
    /// Cuts each group of nodes off from the others. The operator reaches all.
    pub fn split(&self, lab: &Lab, groups: &[&[&str]]) -> Result<()> {
        let hosts =
            |names: &[&str]| -> Vec<_> { names.iter().map(|name| &self.node(name).host).collect() };
        for (at, group) in groups.iter().enumerate() {
            lab.partition(&hosts(group), &hosts(&groups[at + 1..].concat()))?;
        }
        Ok(())
    }

    /// Returns the cluster of a node's membership.
    pub fn cluster_of(&self, name: &str) -> Result<ClusterId> {
        let membership: Value = serde_json::from_str(&self.in_state(name, "cat membership.json")?)?;
        Ok(membership["clusterId"].as_str().context("no cluster")?.parse()?)
    }

    /// Waits until these nodes are members of one cluster. Returns it.
    pub fn until_one_cluster(&self, names: &[&str]) -> Result<ClusterId> {
        eventually(&format!("{names:?} to be one cluster"), || {
            let found = names.iter().map(|name| self.cluster_of(name));
            let found = found.collect::<Result<Vec<_>>>()?;
            ensure!(found.iter().all(|cluster| *cluster == found[0]), "{found:?}");
            Ok(found[0])
        })
    }

    /// Waits until these founders have a cluster with its first feature level. Returns it.
    pub fn until_founded(&self, names: &[&str]) -> Result<ClusterId> {
        let has_level = format!("[ \"$(sed -n 's/^feature-level //p' format)\" -ge {MERGING} ]");
        for name in names {
            eventually("the first feature level", || self.in_state(name, &has_level))?;
        }
        self.until_one_cluster(names)
    }

    /// Waits until the output of a node's `musterd` has this text.
    pub fn until_logged(&self, name: &str, text: &str) -> Result<()> {
        eventually(&format!("{name} to log {text:?}"), || {
            let log = std::fs::read_to_string(self.node(name).host.dir().join("musterd.log"))?;
            ensure!(log.contains(text), "{}", log.lines().last().unwrap_or_default());
            Ok(())
        })
    }
}
