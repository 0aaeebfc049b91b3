//! Joins, removals, and removed nodes that come back.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use muster_tests::cluster::HEALTHY;
use muster_tests::wait::always;
use muster_tests::{ClusterPlan, LabCluster, eventually, scenario, until};
use muster_types::NodeId;
use musterd::machine::membership_file::NodeMembership;
use serde_json::{Value, json};

fn voters(members: &Value) -> usize {
    members["members"]
        .as_array()
        .map_or(0, |list| list.iter().filter(|m| m["raft"]["voter"] == true).count())
}

fn find<'a>(members: &'a Value, name: &str) -> Option<&'a Value> {
    members["members"].as_array()?.iter().find(|m| m["name"] == name)
}

fn until_log(cluster: &LabCluster, node: &str, words: &str) -> Result<()> {
    let log = cluster.node(node).host.dir().join("musterd.log");
    until(&format!("{node} to log {words:?}"), HEALTHY, || {
        let text = std::fs::read_to_string(&log).unwrap_or_default();
        if text.contains(words) { Ok(()) } else { Err(text.lines().last().map(str::to_owned)) }
    })
}

#[test]
fn two_control_plane_nodes_and_five_workers_join_at_once() {
    scenario("join-storm", |lab| {
        let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(5).expect(3).workers(5))?;
        for name in ["cp-1", "cp-2", "cp-3"] {
            cluster.start(name)?;
        }
        cluster.until_healthy()?;
        for name in cluster.names() {
            if cluster.node(&name).process.is_none() {
                cluster.start(&name)?;
            }
        }
        cluster.until_members("ten members, five voters", |m| {
            m["members"].as_array().is_some_and(|l| l.len() == 10) && voters(m) == 5
        })?;
        cluster.until_healthy()?;
        let etcd = cluster.ctl(&["etcd", "members", "-o", "json"])?.json()?;
        let list = etcd["members"].as_array().cloned().unwrap_or_default();
        ensure!(list.len() == 5 && list.iter().all(|m| m["learner"] == false), "{etcd}");
        Ok(())
    });
}

#[test]
fn a_removed_node_is_out_at_once_and_cannot_return_with_its_old_identity() {
    scenario("removed", |lab| {
        let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(4).expect(3).workers(2))?;
        cluster.start_all()?;
        cluster.until_members("four voters and a worker", |m| {
            voters(m) == 4 && find(m, "worker-1").is_some()
        })?;
        cluster.until_healthy()?;
        // A worker learns of each removal by a delta.
        let file = cluster.node("worker-2").host.dir().join("state/membership.json");
        let until_worker_knows = |members: usize| {
            eventually("the members on the disk of worker-2", || {
                let stored = NodeMembership::load(&file)?.context("a membership")?.member_count();
                ensure!(stored == members, "{stored} instead of {members}");
                Ok(())
            })
        };
        until_worker_knows(6)?;
        for (name, left) in [("worker-1", 5), ("cp-4", 4)] {
            cluster.ctl(&["node", "remove", name, "--yes"])?.success()?;
            until_log(&cluster, name, "was removed from the cluster")?;
            until_worker_knows(left)?;
        }
        cluster.until_members("three voters", |m| voters(m) == 3 && find(m, "cp-4").is_none())?;
        cluster.until_healthy()?;
        let etcd = cluster.ctl(&["etcd", "members", "-o", "json"])?.json()?;
        ensure!(etcd["members"].as_array().is_some_and(|l| l.len() == 3), "{etcd}");
        for name in ["worker-1", "cp-4"] {
            let mut process = cluster.node_mut(name).process.take().context("it was started")?;
            let status = process.wait_exit(HEALTHY)?;
            ensure!(status.code() == Some(78), "{name} ended with {status}");
            let log = cluster.node(name).host.dir().join("musterd.log");
            std::fs::rename(&log, log.with_extension("before.log"))?;
            cluster.start(name)?;
            until_log(&cluster, name, "was removed from the cluster")?;
        }
        let members = cluster.members()?;
        ensure!(members["members"].as_array().is_some_and(|l| l.len() == 4), "{members}");
        Ok(())
    });
}

#[test]
fn a_control_plane_of_three_becomes_one_of_two_and_of_one_and_the_last_stays() {
    scenario("shrinking", |lab| {
        let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(3))?;
        cluster.start_all()?;
        cluster.until_healthy()?;
        cluster.etcd_put("kept", "yes")?;
        for (name, left) in [("cp-3", 2), ("cp-2", 1)] {
            cluster.ctl(&["node", "remove", name, "--yes"])?.success()?;
            let again = cluster.ctl(&["node", "remove", name, "--yes"])?.failure(1)?;
            ensure!(again.contains("no member has the name"), "{again}");
            cluster.until_members("one voter less", |m| voters(m) == left)?;
            cluster.until_healthy()?;
        }
        let events = cluster.run("events -n cp-3")?.success()?;
        ensure!(events.contains("cp-3"), "{events}");
        cluster.run("events -n cp-9")?.failure(1)?;
        let last = cluster.ctl(&["node", "remove", "cp-1", "--force", "--yes"])?.failure(1)?;
        ensure!(last.contains("cp-1 is the last control-plane node"), "{last}");
        cluster.until_healthy()?;
        let value = cluster.etcd_get("kept")?;
        ensure!(value == "yes", "{value:?}");
        Ok(())
    });
}

#[test]
fn a_wiped_machine_under_a_taken_name_is_refused_with_the_command_that_frees_it() {
    scenario("wiped", |lab| {
        let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(3).workers(1))?;
        cluster.start_all()?;
        cluster.until_complete()?;
        let members = cluster.until_members("four", |m| find(m, "worker-1").is_some())?;
        let old = find(&members, "worker-1").map(|m| m["id"].clone());
        cluster.kill("worker-1")?;
        std::fs::remove_dir_all(cluster.node("worker-1").host.dir().join("state"))?;
        cluster.start("worker-1")?;
        until_log(&cluster, "worker-1", "musterctl node remove worker-1")?;
        cluster.ctl(&["node", "remove", "worker-1", "--yes"])?.success()?;
        cluster.until_members("worker-1 to be back as a new node", |m| {
            find(m, "worker-1")
                .is_some_and(|w| Some(&w["id"]) != old.as_ref() && w["state"] == "alive")
        })?;
        let status = cluster.ctl(&["status"])?.success()?;
        ensure!(!status.contains("is taken"), "a refusal is shown after the join: {status}");
        Ok(())
    });
}

/// The bug: a worker checked proofs of its own token only. A machine that knew no other node than such a
/// worker waited forever, and `musterctl` could make no first contact.
#[test]
fn a_machine_that_knows_only_a_worker_joins_with_any_token() {
    scenario("through-a-worker", |lab| {
        let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(3).workers(2))?;
        for name in ["cp-1", "cp-2", "cp-3"] {
            cluster.start(name)?;
        }
        cluster.until_healthy()?;
        let first = format!("{}:50000", cluster.node("worker-1").host.address());
        for name in ["worker-1", "worker-2"] {
            let made = cluster.ctl(&["token", "create", "--role", "worker", "--uses", "1"])?;
            let mut document = cluster.document()?;
            document["machine"]["token"] = Value::String(made.success()?.trim().to_owned());
            if name == "worker-2" {
                document["machine"]["discovery"] = json!({"mdns": false, "static": [first]});
            }
            let file = cluster.node(name).host.dir().join("node.yaml");
            cluster.write_config(&file, &document)?;
            cluster.start_with(name, &file, &[])?;
            cluster.until_members(name, |members| find(members, name).is_some())?;
        }
        // A context with the founding token, which this worker does not know either.
        let context = cluster.operator.dir().join("init").display().to_string();
        // The bug: a silent address of the redirect used all the time. The redirect is ordered by node id.
        let members = cluster.members()?;
        let mut silent = ["cp-1", "cp-2", "cp-3"];
        silent.sort_by_key(|name| find(&members, name)?["id"].as_str()?.parse::<NodeId>().ok());
        for name in &silent[..2] {
            lab.cut_one_way(&cluster.operator, &cluster.node(name).host)?;
        }
        eventually("the first contact", || {
            cluster.ctl_at("worker-1", &["members", "--context", &context])?.success()
        })?;
        lab.heal()?;
        // The kernel of a hung node accepts connections. The worker passed a third of them there.
        cluster.node("cp-3").host.freeze()?;
        eventually("many calls in a row", || {
            (0..30).try_for_each(|_| cluster.ctl_at("worker-1", &["version"])?.success().map(drop))
        })?;
        cluster.node("cp-3").host.thaw()
    });
}

#[test]
fn a_token_admits_only_what_it_is_for() {
    scenario("tokens", |lab| {
        let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(3).workers(3))?;
        for name in ["cp-1", "cp-2", "cp-3"] {
            cluster.start(name)?;
        }
        cluster.until_healthy()?;
        let create = |more: &[&str]| -> Result<String> {
            let mut args = vec!["token", "create", "-o", "json"];
            args.extend(more);
            let made = cluster.ctl(&args)?.json()?;
            Ok(made["token"].as_str().unwrap_or_default().to_owned())
        };
        let bound = create(&["--role", "worker", "--node-name", "worker-2", "--uses", "1"])?;
        let cp_only = create(&["--role", "control-plane"])?;
        let revoked = create(&["--role", "worker"])?;
        let id = revoked.split('.').next().unwrap_or_default().to_owned();
        cluster.ctl(&["token", "revoke", &id])?.success()?;
        let mut files = Vec::new();
        for (name, token) in [("worker-1", &cp_only), ("worker-2", &bound), ("worker-3", &revoked)]
        {
            let mut document = cluster.document()?;
            document["machine"]["token"] = Value::String(token.clone());
            let file = cluster.node(name).host.dir().join("node.yaml");
            cluster.write_config(&file, &document)?;
            files.push((name, file));
        }
        for (name, file) in &files {
            cluster.start_with(name, file, &[])?;
        }
        cluster.until_members("worker-2 with its own token", |m| find(m, "worker-2").is_some())?;
        until_log(&cluster, "worker-1", "does not admit a worker")?;
        until_log(&cluster, "worker-3", "refused")?;
        each_reason_is_logged_once(&cluster, "worker-3")?;
        eventually("status to show both refusals", || {
            let status = cluster.ctl(&["status"])?.success()?;
            ensure!(status.contains("node worker-1") && status.contains(&id), "{status}");
            Ok(())
        })?;
        let members = cluster.members()?;
        ensure!(find(&members, "worker-1").is_none(), "a control-plane token admitted a worker");
        ensure!(find(&members, "worker-3").is_none(), "a revoked token admitted a worker");
        let tokens = cluster.ctl(&["token", "list", "-o", "json"])?.json()?.to_string();
        ensure!(tokens.contains("used-up") && tokens.contains("revoked"), "{tokens}");
        let secret = bound.split('.').nth(1).unwrap_or("?");
        ensure!(!tokens.contains(secret), "a listing shows a secret");
        Ok(())
    });
}

/// The bug: each peer that refused the token gave a line every 4 s.
fn each_reason_is_logged_once(cluster: &LabCluster, name: &str) -> Result<()> {
    let log = cluster.node(name).host.dir().join("musterd.log");
    always("one line for each reason", Duration::from_secs(5), || {
        let text = std::fs::read_to_string(&log).map_err(|error| error.to_string())?;
        let reasons = text.lines().filter_map(|line| line.split_once("not a member yet"));
        let reasons: Vec<_> = reasons.map(|(_, reason)| reason).collect();
        let distinct = reasons.iter().collect::<BTreeSet<_>>().len();
        if distinct > 0 && distinct == reasons.len() { Ok(()) } else { Err(text) }
    })
}
