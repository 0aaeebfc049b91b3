//! Clusters on the state directories that the releases have written. tests/record-state.sh records them.

use std::fs;
use std::path::PathBuf;

use anyhow::{Context as _, Result};
use serde_json::Value;

use crate::lab::run;
use crate::machines::in_workspace;
use crate::{ClusterPlan, Lab, LabCluster};

/// Release 0.1.0. Its cluster has feature level 5.
pub const RELEASE_0_1: &str = "6b7d5842";

/// Returns the name of each release's archive, oldest first.
pub fn releases() -> Result<Vec<String>> {
    let commits = fs::read_to_string(in_workspace("tests/compat/versions.txt"))?;
    let commits = commits.lines().filter(|line| !line.starts_with('#'));
    commits.map(|commit| Ok(commit.get(..8).context("no commit")?.to_owned())).collect()
}

/// The machines of every recorded cluster. The lab gives them the addresses that they had.
pub fn plan() -> ClusterPlan {
    ClusterPlan::of(1).workers(1)
}

/// Plans a cluster with the release's state directories, `node.yaml` and context. Starts nothing.
pub fn unpack(lab: &Lab, plan: &ClusterPlan, release: &str) -> Result<LabCluster> {
    let cluster = LabCluster::plan(lab, plan)?;
    let archive = in_workspace(&format!("tests/compat/states/{release}.tar.zst"));
    let directory = recorded(&cluster);
    fs::create_dir(&directory)?;
    run("tar", &["-xf", &archive.display().to_string(), "-C", &directory.display().to_string()])?;
    for (name, node) in &cluster.nodes {
        fs::rename(directory.join(name), node.host.dir().join("state"))?;
    }
    fs::remove_dir_all(cluster.context())?;
    fs::rename(directory.join("context"), cluster.context())?;

    let planned = cluster.document()?;
    let mut document: Value =
        serde_saphyr::from_str(&fs::read_to_string(directory.join("node.yaml"))?)?;
    if plan.has_kubernetes {
        document["machine"]["kubernetes"] = planned["machine"]["kubernetes"].clone();
        let key = "secretboxEncryptionSecret";
        document["cluster"][key] = planned["cluster"][key].clone();
    }
    cluster.write_config(&cluster.config, &document)?;
    Ok(cluster)
}

/// Returns the directory with the rest of the archive.
pub fn recorded(cluster: &LabCluster) -> PathBuf {
    cluster.operator.dir().join("recorded")
}

/// Returns some fields of each item of a list.
pub fn rows(list: &Value, fields: &[&str]) -> Result<Vec<Vec<Value>>> {
    let row = |item: &Value| {
        let field =
            |name: &&str| item.get(name).cloned().with_context(|| format!("no {name} in {item}"));
        fields.iter().map(field).collect()
    };
    list.as_array().context("no list")?.iter().map(row).collect()
}
