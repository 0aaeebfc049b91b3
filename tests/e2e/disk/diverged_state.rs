//! A node whose copy of Muster's state is wrong, although every checksum of its files is right.

use std::fs;

use anyhow::{Context as _, Result, ensure};
use aws_lc_rs::digest::{SHA256, digest};
use muster_tests::cluster::HEALTHY;
use muster_tests::{ClusterPlan, LabCluster, eventually, scenario};

const DESCRIPTION: &str = "a-description-that-occurs-once";

/// Changes the description in a stopped node's snapshots, as bad memory may have done before they were written.
fn flip_a_bit(cluster: &LabCluster, node: &str) -> Result<()> {
    for entry in fs::read_dir(cluster.node(node).host.dir().join("state/raft/snapshots"))? {
        let path = entry?.path();
        let mut bytes = fs::read(&path)?;
        bytes.truncate(bytes.len() - SHA256.output_len());
        let places = bytes.windows(DESCRIPTION.len()).enumerate();
        let places = places.filter(|(_, found)| *found == DESCRIPTION.as_bytes());
        for place in places.map(|(place, _)| place).collect::<Vec<_>>() {
            bytes[place] ^= 2;
        }
        fs::write(path, [&bytes, digest(&SHA256, &bytes).as_ref()].concat())?;
    }
    Ok(())
}

/// The bug: it started with the same state again, and served it until the next checkpoint.
#[test]
fn a_node_that_has_diverged_starts_again_with_the_state_of_the_others() {
    scenario("diverged-state", |lab| {
        let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(3))?;
        cluster.start_all()?;
        cluster.until_complete()?;
        cluster.etcd_put("key", "value")?;
        cluster
            .run(&format!("token create --role worker --description {DESCRIPTION}"))?
            .success()?;
        // A log of many bytes causes a snapshot.
        let padding = format!("# {}\n", "x".repeat(98)).repeat(2_400);
        let file = lab.dir().join("large.yaml");
        for version in 0..40 {
            fs::write(&file, format!("machine: {{nodeLabels: {{n: v{version}}}}}\n{padding}"))?;
            cluster.run(&format!("config apply -f {} --no-preview", file.display()))?.success()?;
        }
        eventually("a snapshot", || cluster.in_state("cp-2", "ls raft/snapshots/*.snap"))?;
        cluster.stop("cp-2")?;
        flip_a_bit(&cluster, "cp-2")?;
        cluster.start("cp-2")?;
        let mut process = cluster.node_mut("cp-2").process.take().context("no process")?;
        ensure!(process.wait_exit(HEALTHY)?.code() == Some(78));
        drop(process);

        cluster.start("cp-2")?;
        let tokens =
            eventually("an answer", || cluster.ctl_at("cp-2", &["token", "list"])?.success())?;
        ensure!(tokens.contains(DESCRIPTION), "{tokens}");
        cluster.until_complete()?;
        cluster.until_healthy()?;
        cluster.in_state("cp-2", "ls raft/set-aside*/snapshots/*.snap")?;
        ensure!(cluster.etcd_get("key")? == "value");
        Ok(())
    });
}
