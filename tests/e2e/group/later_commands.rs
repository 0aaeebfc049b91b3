//! No command is undone by an earlier one, and an aborted rollout is no success.

use std::time::Duration;
use std::{fs, thread};

use anyhow::{Context as _, Result, anyhow, ensure};
use muster_messages::hello::NodeRole;
use muster_messages::operator::{ChangeRoleRequest, SetStandbyRequest};
use muster_tests::lab::inside;
use muster_tests::operator::OperatorCredentials;
use muster_tests::releases::{import_script, start_with_slots};
use muster_tests::{ClusterPlan, DaemonVersion, LabCluster, eventually, scenario};
use muster_types::wire::REQUEST_ID_METADATA;

/// Returns the process of a node's etcd; `None` if it is stopped.
fn etcd_process(cluster: &LabCluster, name: &str) -> Result<Option<u64>> {
    let status = cluster.run(&format!("status -n {name} -o json"))?.json()?;
    let nodes = status["nodes"].as_array().context("nodes")?;
    let node = nodes.iter().find(|node| node["name"] == name).context("no such node")?;
    Ok(node["units"][0]["pid"].as_u64())
}

#[test]
fn a_rollout_does_not_start_a_unit_that_was_stopped_after_its_start() {
    scenario("later-stop", |lab| {
        let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(3))?;
        cluster.start_all()?;
        cluster.until_complete()?;
        cluster.write_hook("checks/go", "[ -e ../go ]")?;
        let restart = "restart -n cp-2 --settle 1s --watch";
        cluster.run(&format!("{restart} --check exec:go"))?.failure(1)?;
        cluster.run("service stop etcd -n cp-2 --yes")?.success()?;
        cluster.write_hook("go", "")?;
        cluster.run("rollout resume")?.success()?;
        let end = cluster.run("rollout status --watch")?;
        ensure!(etcd_process(&cluster, "cp-2")?.is_none(), "the stop is undone: {end:?}");
        ensure!(end.code == Some(1) && end.out.contains("service start etcd"), "{end:?}");

        cluster.run("rollout abort")?.success()?;
        cluster.run(restart)?.success()?;
        ensure!(etcd_process(&cluster, "cp-2")?.is_some(), "a later restart has left it stopped");
        Ok(())
    });
}

#[test]
fn the_end_of_a_trial_waits_for_a_stopped_unit() {
    scenario("stop-on-trial", |lab| {
        let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(3))?;
        start_with_slots(&mut cluster)?;
        import_script(&cluster, "9.3.0", "", DaemonVersion::Current)?;
        cluster.write_hook("checks/before", "[ $1 = before ]")?;
        cluster
            .run("upgrade --release 9.3.0 -n cp-2 --settle 1s --deadline 2s --check exec:before")?
            .success()?;
        cluster.until_shown("status", "cp-2 runs 9.3.0 (slot a) on trial; starts left: 2")?;
        eventually("the stop", || cluster.run("service stop etcd -n cp-2 --yes")?.success())?;
        // The trial has a minute more than those two times.
        thread::sleep(Duration::from_secs(80));
        ensure!(etcd_process(&cluster, "cp-2")?.is_none(), "the stop is undone");
        cluster.run("service start etcd -n cp-2")?.success()?;
        cluster.until_shown("status", "after a fallback from 9.3.0")
    });
}

#[test]
fn the_next_phase_of_a_rotation_does_not_start_a_stopped_unit() {
    scenario("stop-in-rotation", |lab| {
        let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(3))?;
        cluster.start_all()?;
        cluster.until_complete()?;
        cluster.run("pki rotate machine --settle 1s --pause --watch")?.failure(1)?;
        cluster.run("service stop etcd -n cp-2 --yes")?.success()?;
        cluster.run("rollout resume")?.success()?;
        let end = cluster.run("rollout status --watch")?;
        ensure!(etcd_process(&cluster, "cp-2")?.is_none(), "the stop is undone: {end:?}");
        Ok(())
    });
}

#[test]
fn a_rollout_that_is_aborted_at_its_last_node_is_no_success() {
    scenario("late-abort", |lab| {
        let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(1).workers(1))?;
        cluster.start_all()?;
        cluster.until_complete()?;
        let end = thread::scope(|scope| {
            let watch = scope.spawn(|| cluster.run("restart -n worker-1 --settle 15s --watch"));
            eventually("the restart", || {
                let log =
                    fs::read_to_string(cluster.node("worker-1").host.dir().join("musterd.log"))?;
                ensure!(log.contains("a rollout restarts musterd"));
                Ok(())
            })?;
            cluster.run("rollout abort")?.success()?;
            watch.join().map_err(|_| anyhow!("the watch has panicked"))?
        })?;
        let status = cluster.run("rollout status -o json")?.json()?;
        ensure!(status["rollout"]["nodes"][0]["progress"] == "done", "{status}");
        ensure!(end.code == Some(1), "{end:?}");
        Ok(())
    });
}

#[test]
fn a_retried_change_of_a_role_does_not_undo_a_later_one() {
    scenario("retried-role", |lab| {
        let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(1).workers(1))?;
        cluster.start_all()?;
        cluster.until_complete()?;
        let credentials = OperatorCredentials::of(&cluster)?;
        let connect = || credentials.connect(cluster.node("cp-1").host.address());
        let node = || "worker-1".to_owned();
        let set_standby = |id: u32, is_standby| {
            inside(&cluster.operator, async || {
                let message = SetStandbyRequest { node: node(), is_standby, ..<_>::default() };
                let mut request = tonic::Request::new(message);
                request.metadata_mut().insert(REQUEST_ID_METADATA, id.into());
                Ok(connect().await?.set_standby(request).await?.into_inner().standbys)
            })
        };
        eventually("a standby", || set_standby(1, true))?;
        set_standby(2, false)?;
        set_standby(1, true)?;
        let members = cluster.run("members")?.success()?;
        ensure!(!members.contains("standby"), "{members}");

        let change_role = |id: u32, role: NodeRole| {
            inside(&cluster.operator, async || {
                let message =
                    ChangeRoleRequest { node: node(), role: role.into(), ..<_>::default() };
                let mut request = tonic::Request::new(message);
                request.metadata_mut().insert(REQUEST_ID_METADATA, id.into());
                Ok(connect().await?.change_role(request).await?.into_inner().changed)
            })
        };
        ensure!(!change_role(3, NodeRole::Worker)?);
        ensure!(change_role(4, NodeRole::ControlPlane)?);
        ensure!(!eventually("the retry", || change_role(3, NodeRole::Worker))?, "it is demoted");
        Ok(())
    });
}

#[test]
fn an_old_document_of_a_node_sets_no_old_value_unasked() {
    scenario("old-document", |lab| {
        let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(1))?;
        cluster.start_all()?;
        cluster.until_complete()?;
        let path = cluster.operator.dir().join("cp-1.yaml");
        let apply = |hours: u32, more: &str| {
            fs::write(
                &path,
                format!("cluster: {{etcd: {{snapshots: {{interval: {hours}h}}}}}}\n"),
            )?;
            cluster.run(&format!("apply-config -n cp-1 -f {}{more}", path.display()))
        };
        let has = |text| anyhow::Ok(cluster.run("config get")?.success()?.contains(text));
        apply(2, "")?.success()?;
        apply(3, "")?.success()?;
        let old = apply(2, "")?;
        ensure!(has("interval: 3h")?, "the old value is back: {old:?}");
        ensure!(old.failure(2)?.contains("cluster.etcd.snapshots.interval"));
        apply(2, " --yes")?.success()?;
        ensure!(has("interval: 2h")?);
        Ok(())
    });
}
