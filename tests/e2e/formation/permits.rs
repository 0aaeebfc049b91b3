//! A cluster is founded once: the window of the file, the permit of the context, and the founding token afterwards.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use muster_tests::wait::always;
use muster_tests::{ClusterPlan, LabCluster, LabHost, eventually, scenario};
use muster_types::ClusterId;
use serde_json::json;

/// Longer than a search and a bootstrap take.
const WHILE: Duration = Duration::from_secs(6);

fn expire(cluster: &LabCluster) -> Result<()> {
    let mut document = cluster.document()?;
    document["cluster"]["bootstrapWindow"] =
        json!({"start": "2026-01-01T00:00:00Z", "end": "2026-01-02T00:00:00Z"});
    cluster.write_config(&cluster.config, &document)
}

fn clusters(cluster: &LabCluster) -> Result<BTreeSet<ClusterId>> {
    Ok(cluster.cluster_ids_on_disk()?.into_values().flatten().collect())
}

/// Checks for a while that the disks have this many clusters.
fn stays_at(cluster: &LabCluster, count: usize) -> Result<()> {
    always("the number of clusters to stay", WHILE, || match clusters(cluster) {
        Ok(found) if found.len() == count => Ok(()),
        other => Err(format!("{other:?}")),
    })
}

#[test]
fn twenty_machines_of_an_expired_file_on_a_partitioned_network_become_one_cluster() {
    scenario("twenty-expired", |lab| {
        let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(7).expect(3).workers(13))?;
        expire(&cluster)?;
        let hosts: Vec<LabHost> = cluster.nodes.values().map(|node| node.host.clone()).collect();
        let side = |first| hosts.iter().skip(first).step_by(2).collect::<Vec<_>>();
        lab.partition(&side(0), &side(1))?;
        cluster.start_all()?;
        stays_at(&cluster, 0)?;

        // The operator reaches one machine of one side, and later all of the other.
        cluster.ctl_at("cp-1", &["bootstrap"])?.success()?;
        for name in ["cp-2", "cp-4", "cp-6"] {
            cluster.ctl_at(name, &["status"])?;
        }
        stays_at(&cluster, 1)?;
        lab.heal()?;
        cluster.until_complete()?;
        ensure!(clusters(&cluster)?.len() == 1);
        Ok(())
    });
}

#[test]
fn the_first_contact_chooses_among_too_many_machines_and_the_others_wait_for_an_admin() {
    scenario("first-contact", |lab| {
        let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(3).expect(1).workers(1))?;
        cluster.admits = false;
        cluster.start_all()?;
        let status = eventually("two machines to wait, and a worker to join", || {
            let status = cluster.run("status -o json")?.json()?;
            let count = |list: &str| status[list].as_array().map(Vec::len);
            ensure!(count("applicants") == Some(2) && count("nodes") == Some(2), "{status}");
            Ok(status)
        })?;
        let name = |at: usize| status["applicants"][at]["name"].as_str().context("a name");
        let (admitted, other) = (name(0)?, name(1)?);
        let shown = cluster.run("status")?.success()?;
        let command = shown
            .lines()
            .find_map(|line| line.split_once("musterctl ")?.1.trim().strip_suffix(admitted));
        cluster.run(&format!("{}{admitted}", command.context(shown.clone())?))?.success()?;
        cluster.until_members("a second voter", |members| {
            let all = members["members"].as_array().into_iter().flatten();
            all.filter(|member| member["raft"]["voter"] == true).count() == 2
        })?;
        ensure!(cluster.cluster_ids_on_disk()?[other].is_empty(), "{other} has joined too");
        ensure!(clusters(&cluster)?.len() == 1);
        Ok(())
    });
}

#[test]
fn a_later_machine_founds_no_second_cluster_until_an_admin_rebuilds_it() {
    scenario("founded-once", |lab| {
        let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(2).expect(1))?;
        expire(&cluster)?;
        cluster.start("cp-1")?;
        cluster.until_healthy()?;
        let first = cluster.run("status -o json")?.json()?["clusterId"].clone();
        cluster.run("bootstrap")?.success()?;
        cluster.start("cp-2")?;
        cluster.admits = false;
        let backup = format!("--context={}", cluster.operator.dir().join("init").display());
        cluster.run("bootstrap --again")?.failure(1)?;

        cluster.stop("cp-1")?;
        cluster.stop("cp-2")?;
        // The mark of a reset.
        std::fs::write(cluster.node("cp-2").host.dir().join("state/join-only"), "")?;
        cluster.start("cp-2")?;
        cluster.run("bootstrap")?.failure(1)?;
        cluster.run(&format!("{backup} bootstrap"))?.failure(1)?;
        stays_at(&cluster, 1)?;

        let second = cluster.run("bootstrap --again -o json")?.json()?["clusterId"].clone();
        cluster.until_healthy()?;
        ensure!(second != first && cluster.run("status -o json")?.json()?["clusterId"] == second);
        // The context has given the key of `init` to the first cluster, and forgotten it.
        let home = cluster.operator.dir().display().to_string();
        cluster.run(&format!("backup {home}/second.backup"))?.success()?;
        let verify =
            format!("backup verify {home}/second.backup --identity {home}/init/backup.key");
        cluster.run(&verify)?.success().map(drop)
    });
}

#[test]
fn a_file_without_a_window_and_the_backup_of_a_context_found_nothing() {
    scenario("no-window", |lab| {
        let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(1))?;
        let mut document = cluster.document()?;
        document["cluster"].as_object_mut().context("a section")?.remove("bootstrapWindow");
        cluster.write_config(&cluster.config, &document)?;
        cluster.start_all()?;
        let backup = cluster.operator.dir().join("init").display().to_string();
        cluster.run(&format!("context add {backup} --name imported"))?.success()?;
        cluster.until_shown("status", "musterctl bootstrap")?;
        cluster.run(&format!("--context {backup} status"))?.success()?;
        stays_at(&cluster, 0)?;
        cluster.run("bootstrap --again")?.success()?;
        cluster.until_healthy()
    });
}

#[test]
fn the_address_of_a_worker_is_enough_for_the_first_contact() {
    scenario("permit-by-worker", |lab| {
        let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(1).workers(1))?;
        expire(&cluster)?;
        cluster.start_all()?;
        cluster
            .run(&format!("context endpoints {}", cluster.node("worker-1").host.ip()))?
            .success()?;
        cluster.ctl_bare(&["bootstrap"])?.success()?;
        cluster.until_complete()
    });
}
