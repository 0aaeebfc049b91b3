//! `musterctl recover`: a majority is lost for good, and the survivors continue.

use std::fs;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use muster_tests::cluster::{HEALTHY, eventually};
use muster_tests::recovery::{confirm, plan_at};
use muster_tests::wait::always;
use muster_tests::{ClusterPlan, Lab, LabCluster, scenario};
use serde_json::json;

use crate::restore::kept_on;

/// Time in which a node that is out of touch asks all others twice.
const TWO_ROUNDS: Duration = Duration::from_secs(14);

/// Waits until the cluster is healthy with exactly these voters of etcd.
pub(super) fn until_voters(cluster: &LabCluster, voters: &[&str]) -> Result<()> {
    eventually("the voters of etcd", || {
        let listed = cluster.ctl_at(voters[0], &["etcd", "members", "-o", "json"])?.json()?;
        let members = listed["members"].as_array().context("members")?;
        let mut names: Vec<_> = members.iter().filter_map(|one| one["name"].as_str()).collect();
        names.sort_unstable();
        ensure!(names == voters && members.len() == voters.len(), "{listed}");
        cluster.ctl_at(voters[0], &["health"])?.success().map(drop)
    })
}

/// Writes the key `kept`, and waits until this node's etcd has it.
pub(super) fn keep(cluster: &LabCluster, name: &str, value: &str) -> Result<()> {
    cluster.etcd_put("kept", value)?;
    until_kept(cluster, name, value)
}

pub(super) fn until_kept(cluster: &LabCluster, name: &str, value: &str) -> Result<()> {
    eventually("the value", || {
        let found = kept_on(cluster, name)?;
        ensure!(found == value, "{name} has {found}");
        Ok(())
    })
}

pub(super) fn until_removed(cluster: &mut LabCluster, name: &str) -> Result<()> {
    let mut process = cluster.node_mut(name).process.take().context("a process")?;
    let status = process.wait_exit(HEALTHY)?;
    ensure!(status.code() == Some(78), "{name} ended with {status}");
    cluster.node(name).host.kill_all()
}

/// Waits until a node's list of members has this text.
fn until_listed(cluster: &LabCluster, asked: &str, text: &str) -> Result<()> {
    eventually(&format!("{text} among the members"), || {
        let members = cluster.ctl_at(asked, &["members"])?.success()?;
        ensure!(members.contains(text), "{members}");
        Ok(())
    })
}

pub(super) fn cut(lab: &Lab, cluster: &LabCluster, left: &[&str], right: &[&str]) -> Result<()> {
    let hosts =
        |names: &[&str]| names.iter().map(|name| &cluster.node(name).host).collect::<Vec<_>>();
    lab.partition(&hosts(left), &hosts(right))
}

#[test]
fn one_of_three_continues_after_a_power_cut_and_the_others_return_fenced() {
    scenario("recover-one", |lab| {
        let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(3).workers(1))?;
        cluster.start_all()?;
        cluster.until_complete()?;
        cluster.until_shown("recover", "Nothing to recover")?;
        cut(lab, &cluster, &["cp-1"], &["cp-2", "cp-3"])?;
        eventually("the refusal in a partition", || {
            let error = cluster.ctl_at("cp-1", &["recover"])?.failure(1)?;
            ensure!(error.contains("would make two clusters"), "{error}");
            Ok(())
        })?;
        lab.heal()?;
        cluster.until_healthy()?;

        // A power cut right after a write: it is in the log, but neither marked as committed nor in the database.
        let database = cluster.node("cp-1").host.dir().join("state/etcd/g0/member/snap/db");
        keep(&cluster, "cp-1", "first")?;
        let before = fs::read(&database)?;
        keep(&cluster, "cp-1", "last")?;
        ["cp-1", "cp-2", "cp-3"].into_iter().try_for_each(|name| cluster.kill(name))?;
        fs::write(&database, before)?;
        cluster.start("cp-1")?;
        let plan = plan_at(&cluster, "cp-1")?;
        ensure!(plan["lost"] == json!(["cp-2", "cp-3"]) && plan["etcdSource"] == "cp-1", "{plan}");
        let error = cluster.ctl_at("cp-1", &["recover", "--confirm", "0"])?.failure(1)?;
        ensure!(error.contains("nothing was changed"), "{error}");
        confirm(&cluster, "cp-1", &plan)?;
        until_voters(&cluster, &["cp-1"])?;
        until_kept(&cluster, "cp-1", "last")?;
        let first = cluster.timeline("cp-1")?;
        cluster.until_shown("audit", &format!("timeline {first}, etcd of cp-1, without cp-"))?;

        the_lost_nodes_return(lab, &mut cluster)?;

        fs::remove_dir_all(cluster.node("cp-2").host.dir().join("state"))?;
        cluster.start("cp-2")?;
        until_voters(&cluster, &["cp-1", "cp-2"])?;
        cluster.kill("cp-1")?;
        cluster.start("cp-1")?;
        until_voters(&cluster, &["cp-1", "cp-2"])?;
        keep(&cluster, "cp-2", "new")?;
        let log = fs::read_to_string(cluster.node("cp-1").host.dir().join("musterd.log"))?;
        ensure!(log.matches("starting etcd as the only member").count() == 1, "{log}");

        // The node that joined later is the survivor of a second recovery.
        cluster.kill("cp-1")?;
        let plan = plan_at(&cluster, "cp-2")?;
        ensure!(plan["timeline"].as_u64() > Some(first), "{plan}");
        confirm(&cluster, "cp-2", &plan)?;
        until_voters(&cluster, &["cp-2"])?;
        until_kept(&cluster, "cp-2", "new")
    });
}

/// They have a majority among themselves, and at first they reach the worker only.
fn the_lost_nodes_return(lab: &Lab, cluster: &mut LabCluster) -> Result<()> {
    let membership = cluster.node("worker-1").host.dir().join("state/membership.json");
    eventually("the worker to see the recovery", || {
        let known = fs::read_to_string(&membership)?;
        ensure!(!known.contains("cp-2"), "{known}");
        Ok(())
    })?;
    cut(lab, cluster, &["cp-1"], &["cp-2", "cp-3", "worker-1"])?;
    cluster.stop("worker-1")?;
    ["cp-2", "cp-3"].into_iter().try_for_each(|name| cluster.start(name))?;
    eventually("the old majority", || cluster.ctl_at("cp-2", &["token", "list"])?.success())?;
    cluster.start("worker-1")?;
    always("the worker stays with the survivor", TWO_ROUNDS, || {
        let known = fs::read_to_string(&membership).map_err(|error| error.to_string())?;
        if known.contains("cp-2") { Err(known) } else { Ok(()) }
    })?;
    lab.heal()?;
    ["cp-2", "cp-3"].into_iter().try_for_each(|name| until_removed(cluster, name))?;

    cut(lab, cluster, &["cp-1"], &["cp-2", "cp-3"])?;
    cluster.start("cp-3")?;
    until_removed(cluster, "cp-3")?;
    lab.heal()
}

#[test]
fn of_two_survivors_the_newer_continues_whichever_is_asked() {
    scenario("recover-two", |lab| {
        let names = &["cp-1", "cp-2", "cp-3", "cp-4", "cp-5"];
        let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(5).newer_etcd(names))?;
        cluster.start_all()?;
        cluster.until_healthy()?;
        keep(&cluster, "cp-1", "old")?;
        cluster.kill("cp-1")?;
        keep(&cluster, "cp-2", "new")?;
        // cp-2 must be a follower. The last leader sends its log even without a majority, and cp-1 would catch up.
        cluster.kill("cp-2")?;
        let create = ["token", "create", "--role", "worker", "--description", "after cp-1"];
        eventually("a token", || cluster.ctl_at("cp-3", &create)?.success())?;
        cluster.start("cp-2")?;
        eventually("the token on cp-2", || {
            let tokens = cluster.ctl_at("cp-2", &["token", "list", "-o", "json"])?.success()?;
            ensure!(tokens.contains("after cp-1"), "{tokens}");
            Ok(())
        })?;
        names[1..].iter().try_for_each(|name| cluster.kill(name))?;
        ["cp-2", "cp-1"].into_iter().try_for_each(|name| cluster.start(name))?;

        let plan = eventually("a plan with both", || {
            let plan = plan_at(&cluster, "cp-1")?;
            ensure!(plan["survivors"] == json!(["cp-1", "cp-2"]), "{plan}");
            Ok(plan)
        })?;
        ensure!(plan["raftSource"] == "cp-2" && plan["etcdSource"] == "cp-2", "{plan}");
        confirm(&cluster, "cp-1", &plan)?;
        until_voters(&cluster, &["cp-1", "cp-2"])?;
        until_kept(&cluster, "cp-1", "new")?;
        let tokens = cluster.ctl_at("cp-1", &["token", "list", "-o", "json"])?.success()?;
        ensure!(tokens.contains("after cp-1"), "{tokens}");
        keep(&cluster, "cp-1", "newer")
    });
}

#[test]
fn a_survivor_that_missed_a_join_fences_the_node_that_it_never_knew() {
    scenario("recover-stale", |lab| {
        let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(4).expect(3).workers(1))?;
        ["cp-1", "cp-2", "cp-3", "worker-1"]
            .into_iter()
            .try_for_each(|name| cluster.start(name))?;
        until_listed(&cluster, "cp-1", "worker-1")?;
        until_voters(&cluster, &["cp-1", "cp-2", "cp-3"])?;
        cluster.kill("cp-1")?;
        cluster.start("cp-4")?;
        eventually("the join", || {
            let members = cluster.ctl_at("cp-2", &["members", "-o", "json"])?.json()?;
            ensure!(members["members"][3]["raft"]["role"] == "follower", "{members}");
            Ok(())
        })?;
        let moved = "10.78.0.201";
        cluster.node_mut("worker-1").host.change_address(moved.parse()?)?;
        until_listed(&cluster, "cp-2", moved)?;
        ["cp-2", "cp-3", "cp-4"].into_iter().try_for_each(|name| cluster.kill(name))?;
        cluster.start("cp-1")?;
        confirm(&cluster, "cp-1", &plan_at(&cluster, "cp-1")?)?;
        // The bug: the worker did not repeat the report that was lost.
        until_listed(&cluster, "cp-1", moved)?;
        until_voters(&cluster, &["cp-1"])?;
        cluster.start("cp-4")?;
        until_removed(&mut cluster, "cp-4")
    });
}

#[test]
fn etcd_continues_from_the_only_node_that_has_its_data() {
    scenario("recover-etcd", |lab| {
        let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(3))?;
        cluster.start_all()?;
        cluster.until_healthy()?;
        keep(&cluster, "cp-3", "only here")?;
        for name in ["cp-1", "cp-2"] {
            cluster.kill(name)?;
            fs::remove_dir_all(cluster.node(name).host.dir().join("state/etcd/g0"))?;
        }
        ["cp-1", "cp-2"].into_iter().try_for_each(|name| cluster.start(name))?;
        // A report that arrives during the confirmation would make it fail.
        eventually("the reports of both losses", || {
            let listed = cluster.ctl_at("cp-1", &["members", "-o", "json"])?.json()?;
            ensure!((0..2).all(|at| listed["members"][at]["etcd"] == "lost"), "{listed}");
            Ok(())
        })?;
        let plan = eventually("a plan with all nodes", || {
            let plan = plan_at(&cluster, "cp-1")?;
            ensure!(plan["lost"] == json!([]), "{plan}");
            Ok(plan)
        })?;
        ensure!(plan["raftSource"].is_null() && plan["etcdSource"] == "cp-3", "{plan}");
        confirm(&cluster, "cp-1", &plan)?;
        until_voters(&cluster, &["cp-1", "cp-2", "cp-3"])?;
        until_kept(&cluster, "cp-1", "only here")
    });
}
