//! Several versions of etcd, one after the other and beside each other.

use std::path::Path;

use anyhow::{Context as _, Result, ensure};
use muster_tests::checker::clients::WorkloadClients;
use muster_tests::checker::invariants;
use muster_tests::cluster::{HEALTHY, newer_etcd};
use muster_tests::ctl::{CommandOutput, binary, output_of};
use muster_tests::{ClusterPlan, LabCluster, scenario, until};
use serde_json::json;

use super::restore::{kept_on, snapshots, waiting_for};

/// Returns the version of every member of etcd.
fn versions(cluster: &LabCluster) -> Result<Vec<String>> {
    let output = cluster.ctl(&["etcd", "status", "-o", "json"])?;
    let status = CommandOutput::json(output)?;
    let members = status["members"].as_array().context("no members")?;
    Ok(members.iter().map(|m| m["version"].as_str().unwrap_or_default().to_owned()).collect())
}

/// Runs `musterd --check` on the state of cp-1.
fn check_start(cluster: &LabCluster, config: &Path) -> Result<CommandOutput> {
    let host = &cluster.node("cp-1").host;
    let mut musterd = host.command(binary("musterd")?);
    musterd.arg("--check").arg("--config").arg(config);
    output_of(musterd.arg("--state-dir").arg(host.dir().join("state")))
}

/// An older etcd was started on the data of a newer one, and a newer one on any data.
#[test]
fn etcd_is_upgraded_node_by_node_and_returns_only_until_all_have_the_new_version() {
    scenario("etcd-versions", |lab| {
        let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(3))?;
        cluster.start_all()?;
        cluster.until_healthy()?;
        let older = cluster.config.clone();
        let newer = older.with_file_name("newer.yaml");
        let mut document = cluster.document()?;
        document["machine"]["etcd"] = json!({"binary": newer_etcd()?});
        cluster.write_config(&newer, &document)?;
        let clients = WorkloadClients::of(&cluster)?;
        let restart = |cluster: &mut LabCluster, name: &str, config: &Path| -> Result<()> {
            cluster.kill(name)?;
            cluster.start_with(name, config, &[])
        };
        for (name, config) in [
            ("cp-1", &newer),
            ("cp-1", &older),
            ("cp-1", &newer),
            ("cp-2", &newer),
            ("cp-3", &newer),
        ] {
            restart(&mut cluster, name, config)?;
            cluster.until_healthy()?;
        }
        let found = versions(&cluster)?;
        ensure!(found.iter().all(|version| version.starts_with("3.5.")), "{found:?}");
        // The nodes tell each other their versions.
        let agreed = || -> Result<bool> {
            let read = |node: &muster_tests::cluster::ClusterNode| {
                std::fs::read_to_string(node.host.dir().join("state/etcd/g0.started"))
            };
            let records = cluster.nodes.values().map(read).collect::<std::io::Result<Vec<_>>>()?;
            Ok(records.iter().all(|record| record.contains("\"agreedVersion\": \"3.5.")))
        };
        until("the nodes to know that all are upgraded", HEALTHY, || match agreed() {
            Ok(true) => Ok(()),
            other => Err(format!("{other:?}")),
        })?;
        check_start(&cluster, &newer)?.success()?;
        let refusal = check_start(&cluster, &older)?.failure(78)?;
        ensure!(refusal.contains("install etcd 3.5 or newer"), "{refusal}");
        restart(&mut cluster, "cp-1", &older)?;
        until("status to say what to do", HEALTHY, || match waiting_for(&cluster, "cp-1") {
            Ok(words) if words.contains("install etcd 3.5 or newer") => Ok(()),
            seen => Err(format!("{seen:?}")),
        })?;
        restart(&mut cluster, "cp-1", &newer)?;
        cluster.until_healthy()?;
        let violations = invariants::check(&clients.finish()?);
        ensure!(violations.is_empty(), "{violations:?}");
        Ok(())
    });
}

#[test]
fn a_cluster_with_a_newer_etcd_is_born_from_the_snapshot_of_an_older_one() {
    scenario("etcd-newer", |lab| {
        let given = tempfile::tempdir()?;
        let mut files = None;
        scenario("etcd-older", |old| {
            files = Some(snapshots(old, given.path())?);
            Ok(())
        });
        let [snapshot, _] = files.context("no snapshots")?;
        let plan = ClusterPlan::of(3).newer_etcd(&["cp-*"]);
        let mut cluster = LabCluster::plan(lab, &plan)?;
        let config = cluster.config.clone();
        for name in cluster.names() {
            cluster.start_with(&name, &config, &["--restore-etcd", &snapshot])?;
        }
        cluster.until_healthy()?;
        for name in cluster.names() {
            ensure!(kept_on(&cluster, &name)? == "first", "{name} lacks the snapshot's data");
        }
        let found = versions(&cluster)?;
        ensure!(found.iter().all(|version| version.starts_with("3.5.")), "{found:?}");
        Ok(())
    });
}
