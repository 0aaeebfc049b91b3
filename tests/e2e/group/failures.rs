//! Faults of a running cluster (the failure table of docs/design/10-failures.md).

use std::time::Instant;

use anyhow::{Context as _, Result, anyhow, bail, ensure};
use muster_messages::operator::NodeStatusRequest;
use muster_tests::address_change::AddressChange;
use muster_tests::cluster::HEALTHY;
use muster_tests::lab::{LabProcess, inside};
use muster_tests::operator::OperatorCredentials;
use muster_tests::{ClusterPlan, DiscoveryMethod, LabCluster, eventually, scenario, until};
use muster_types::wire::NODE_METADATA;
use serde_json::Value;
use tonic::Request;

pub(super) fn leader(cluster: &LabCluster) -> Result<String> {
    until("a leader", HEALTHY, || {
        let members = cluster.members().map_err(|e| format!("{e:#}"))?;
        members["leader"].as_str().map(str::to_owned).ok_or_else(|| members.to_string())
    })
}

/// Makes one acknowledged write through any node.
fn write(cluster: &LabCluster, description: &str) -> Result<()> {
    let args = ["token", "create", "--role", "worker", "--description", description];
    cluster.ctl(&args)?.success().map(|_| ())
}

#[test]
fn the_leader_is_killed_and_the_cluster_continues() {
    scenario("leader-killed", |lab| {
        let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(3))?;
        cluster.start_all()?;
        cluster.until_healthy()?;
        write(&cluster, "before")?;
        let old = leader(&cluster)?;
        cluster.kill(&old)?;
        write(&cluster, "during")?;
        ensure!(leader(&cluster)? != old, "{old} is killed and still reported as leader");
        let tokens = cluster.ctl(&["token", "list", "-o", "json"])?.success()?;
        ensure!(tokens.contains("before") && tokens.contains("during"), "{tokens}");
        cluster.start(&old)?;
        cluster.until_healthy()?;

        // One that is stopped hands over first. Only an unplanned election in between needs a second try.
        eventually("a handover at a stop", || {
            let name = leader(&cluster)?;
            cluster.stop(&name)?;
            let log = std::fs::read_to_string(cluster.node(&name).host.dir().join("musterd.log"))?;
            cluster.start(&name)?;
            ensure!(log.contains("handing over leadership"), "{name} has not handed over");
            Ok(())
        })?;
        cluster.until_healthy()
    });
}

/// The bug: the sessions ended before gossip's goodbye, so every stop looked like a death.
#[test]
fn a_node_that_is_stopped_is_down_without_being_suspected() {
    scenario("goodbye", |lab| {
        let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(3))?;
        cluster.start_all()?;
        // A goodbye may be lost, and a busy machine may cause a suspicion.
        for _ in 0..3 {
            cluster.until_healthy()?;
            let witness = leader(&cluster)?;
            let name = if witness == "cp-3" { "cp-2" } else { "cp-3" };
            if first_state_after_stop(&mut cluster, name, &witness)? == "down" {
                return Ok(());
            }
            cluster.start(name)?;
        }
        bail!("every stop looked like a death: the node was suspected first")
    });
}

/// Stops a node. Returns the first state other than `alive` in which the witness shows it.
fn first_state_after_stop(cluster: &mut LabCluster, name: &str, witness: &str) -> Result<Value> {
    let mut process = cluster.node_mut(name).process.take().context("it was started")?;
    let cluster = &*cluster;
    let until_state = |is_alive: bool| {
        eventually("another state of the node", || {
            let shown = cluster.ctl_at(witness, &["members", "-o", "json"])?.json()?;
            let mut members = shown["members"].as_array().into_iter().flatten();
            let member = members.find(|member| member["name"] == name).context("no member")?;
            ensure!((member["state"] == "alive") == is_alive, "{member}");
            Ok(member["state"].clone())
        })
    };
    until_state(true)?;
    // The stop may take longer than a suspicion.
    std::thread::scope(|scope| {
        let watcher = scope.spawn(|| until_state(false));
        process.stop(HEALTHY)?;
        watcher.join().map_err(|_| anyhow!("the watcher panicked"))?
    })
}

#[test]
fn all_nodes_lose_power_and_return_without_any_discovery() {
    scenario("power-loss", |lab| {
        let mut cluster =
            LabCluster::plan(lab, &ClusterPlan::of(3).workers(1).discovery(DiscoveryMethod::Mdns))?;
        cluster.start_all()?;
        cluster.until_complete()?;
        write(&cluster, "kept")?;
        cluster.etcd_put("kept", "yes")?;
        let before = cluster.members()?["members"]
            .as_array()
            .map(|l| l.iter().map(|m| m["id"].clone()).collect::<Vec<_>>());
        for name in cluster.names() {
            cluster.kill(&name)?;
        }
        cluster.disable_discovery()?;
        cluster.start_all()?;
        cluster.until_healthy()?;
        let after = cluster.members()?["members"]
            .as_array()
            .map(|l| l.iter().map(|m| m["id"].clone()).collect::<Vec<_>>());
        ensure!(before == after, "{before:?} became {after:?}");
        let tokens = cluster.ctl(&["token", "list", "-o", "json"])?.success()?;
        ensure!(tokens.contains("kept"), "an acknowledged write is gone: {tokens}");
        let value = cluster.etcd_get("kept")?;
        ensure!(value == "yes", "etcd lost a write: {value:?}");
        Ok(())
    });
}

#[test]
fn a_minority_refuses_writes_and_says_so_and_heals_by_itself() {
    scenario("minority", |lab| {
        let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(3))?;
        cluster.start_all()?;
        cluster.until_healthy()?;
        let cut = leader(&cluster)?;
        let others: Vec<_> = cluster.names().into_iter().filter(|n| *n != cut).collect();
        let hosts: Vec<_> = others.iter().map(|n| cluster.node(n).host.clone()).collect();
        lab.partition(&[&cluster.node(&cut).host], &hosts.iter().collect::<Vec<_>>())?;
        until("the majority to elect another leader", HEALTHY, || {
            let output = cluster.ctl_at(&others[0], &["members", "-o", "json"]);
            let members = output
                .and_then(muster_tests::ctl::CommandOutput::json)
                .map_err(|e| format!("{e:#}"))?;
            match members["leader"].as_str() {
                Some(new) if new != cut && members["stale"] == false => Ok(()),
                _ => Err(members.to_string()),
            }
        })?;
        let refused = cluster.ctl_at(&cut, &["token", "create", "--role", "worker"])?;
        ensure!(refused.code != Some(0), "a minority took a write: {}", refused.out);
        ensure!(refused.err.contains("majority"), "it does not say why: {}", refused.err);
        // `health` reports and does not time out: an operator asks for the cause now.
        let ill = cluster.ctl_at(&cut, &["health"])?;
        let text = format!("{}{}", ill.out, ill.err);
        ensure!(ill.code == Some(3) && text.contains("raft has a leader"), "{ill:?}");
        let votes = text.lines().find(|line| line.contains("votes in raft")).unwrap_or_default();
        ensure!(votes.contains("UNKNOWN") && votes.contains("no leader confirms"), "{ill:?}");
        for name in ["each other's ports", "large packets reach", "replicas are caught up"] {
            let is_unknown = |line: &str| line.contains(name) && line.contains("UNKNOWN");
            ensure!(text.lines().any(is_unknown), "{name}: {ill:?}");
        }
        let stale = cluster.ctl_at(&cut, &["members", "-o", "json"])?.json()?;
        ensure!(stale["stale"] == true, "a minority claims to be current: {stale}");
        let args = ["token", "create", "--role", "worker", "--description", "majority"];
        cluster.ctl_at(&others[0], &args)?.success()?;
        lab.heal()?;
        cluster.until_healthy()?;
        let tokens = cluster.ctl_at(&cut, &["token", "list", "-o", "json"])?.success()?;
        ensure!(tokens.contains("majority"), "{tokens}");
        Ok(())
    });
}

#[test]
fn etcd_is_killed_and_comes_back() {
    scenario("etcd-killed", |lab| {
        let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(3))?;
        cluster.start_all()?;
        cluster.until_healthy()?;
        let unit = |cluster: &LabCluster| -> Result<(u64, u64)> {
            let status = cluster.ctl(&["status", "-o", "json"])?.json()?;
            let nodes = status["nodes"].as_array().cloned().unwrap_or_default();
            let node = nodes.iter().find(|n| n["name"] == "cp-2").cloned().unwrap_or_default();
            let unit = node["units"][0].clone();
            Ok((unit["pid"].as_u64().unwrap_or(0), unit["restarts"].as_u64().unwrap_or(0)))
        };
        let (pid, _) = unit(&cluster)?;
        ensure!(pid > 1, "status shows no etcd process");
        muster_tests::lab::run("kill", &["-KILL", &pid.to_string()])?;
        until("etcd with another process id", HEALTHY, || match unit(&cluster) {
            Ok((now, restarts)) if now > 1 && now != pid && restarts >= 1 => Ok(()),
            Ok(seen) => Err(format!("{seen:?}")),
            Err(error) => Err(format!("{error:#}")),
        })?;
        cluster.until_healthy()
    });
}

#[test]
fn an_etcd_member_whose_data_is_lost_is_replaced() {
    scenario("etcd-lost", |lab| {
        let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(3))?;
        cluster.start_all()?;
        cluster.until_healthy()?;
        cluster.etcd_put("kept", "yes")?;
        let ids = |cluster: &LabCluster| -> Result<Vec<String>> {
            let output = cluster.ctl(&["etcd", "members", "-o", "json"])?.json()?;
            let list = output["members"].as_array().cloned().unwrap_or_default();
            Ok(list.iter().map(|m| m["id"].to_string()).collect())
        };
        let before = ids(&cluster)?;
        cluster.kill("cp-2")?;
        let etcd = cluster.node("cp-2").host.dir().join("state/etcd");
        for entry in std::fs::read_dir(&etcd)?.flatten() {
            if entry.path().join("member").is_dir() {
                std::fs::remove_dir_all(entry.path())?;
            }
        }
        cluster.start("cp-2")?;
        until("three members, one of them new", HEALTHY, || match ids(&cluster) {
            Ok(now) if now.len() == 3 && now.iter().any(|id| !before.contains(id)) => Ok(()),
            seen => Err(format!("{seen:?}")),
        })?;
        cluster.until_healthy()?;
        let value = cluster.etcd_get("kept")?;
        ensure!(value == "yes", "{value:?}");
        Ok(())
    });
}

#[test]
fn a_node_whose_address_changes_is_the_same_member() {
    scenario("new-address", |lab| {
        let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(3).workers(1))?;
        cluster.start_all()?;
        cluster.until_complete()?;
        let change = AddressChange::before(&cluster, "cp-3")?;
        let new = "10.77.0.201".parse()?;
        cluster.node_mut("cp-3").host.change_address(new)?;
        change.assert_followed(&cluster, new, HEALTHY)?;
        cluster.until_shown("events", &format!("to {new}:50000"))?;
        cluster.until_healthy()?;
        a_worker_returns_without_its_token_and_with_another_host_name(&mut cluster)
    });
}

/// By that name, its file makes it a control-plane node.
fn a_worker_returns_without_its_token_and_with_another_host_name(
    cluster: &mut LabCluster,
) -> Result<()> {
    cluster.stop("worker-1")?;
    let mut document = cluster.document()?;
    document["machine"].as_object_mut().and_then(|all| all.remove("token")).context("no token")?;
    cluster.write_config(&cluster.config, &document)?;
    let musterd = cluster.node("worker-1").version.musterd()?;
    let rename = r#"exec unshare --uts sh -c 'hostname box && exec "$0" "$@"'"#;
    cluster.write_hook("boot", &format!(r#"{rename} {} "$@""#, musterd.display()))?;
    cluster.node_mut("worker-1").installed = Some(cluster.config.with_file_name("boot"));
    cluster.start("worker-1")?;
    eventually("the worker to be ready", || {
        let own = cluster.run("status -n worker-1 -o json")?.json()?["nodes"][0].take();
        ensure!(own["ready"] == true && own["name"] == "worker-1", "{own}");
        ensure!(own["units"].as_array().is_some_and(Vec::is_empty), "a worker has no etcd: {own}");
        Ok(())
    })?;
    let log = std::fs::read_to_string(cluster.node("worker-1").host.dir().join("musterd.log"))?;
    ensure!(log.contains("a member keeps its name") && log.contains("machine.token"), "{log}");
    cluster.until_complete()
}

/// The worker was "not ready" while it changed to another control-plane node, so that `health` failed for a moment.
#[test]
fn a_worker_stays_ready_while_it_changes_its_control_plane_node() {
    worker_stays_ready("worker-stays-ready", |process| process.stop(HEALTHY).map(drop));
}

/// A node that stops says that it has no leader. One that is killed says nothing.
#[test]
fn a_worker_stays_ready_when_its_control_plane_node_is_killed() {
    worker_stays_ready("worker-outlives-kill", LabProcess::kill);
}

/// Ends the node that a worker watches, and checks the worker until it watches another one.
fn worker_stays_ready(label: &str, end: fn(&mut LabProcess) -> Result<()>) {
    scenario(label, |lab| {
        let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(3).workers(1))?;
        cluster.start_all()?;
        cluster.until_complete()?;
        let log = cluster.node("worker-1").host.dir().join("musterd.log");
        let watched = || -> Result<String> {
            let log = std::fs::read_to_string(&log)?;
            let line = log.lines().rfind(|line| line.contains("watching the cluster through"));
            Ok(line.and_then(|line| line.split_once("peer=")).context("no peer")?.1.to_owned())
        };
        let (first, members) = (watched()?, cluster.members()?);
        let is_watched =
            |member: &&Value| member["id"].as_str().is_some_and(|id| id.starts_with(&first));
        let member = members["members"].as_array().and_then(|list| list.iter().find(is_watched));
        let name = member.and_then(|member| member["name"].as_str()).context("no such member")?;
        let witness = if name == "cp-1" { "cp-2" } else { "cp-1" };
        let (witness, operator) =
            (cluster.node(witness).host.address(), OperatorCredentials::of(&cluster)?);
        let mut process = cluster.node_mut(name).process.take().context("it was started")?;
        std::thread::scope(|scope| {
            let (answered, first_answer) = std::sync::mpsc::channel();
            scope.spawn(move || first_answer.recv().map(|()| end(&mut process)));
            inside(&cluster.operator, async move || {
                let (mut client, start) = (operator.connect(witness).await?, Instant::now());
                let mut answers = 0;
                // Without a pause and without the leader: the change takes half a second.
                while watched()? == first {
                    ensure!(start.elapsed() < HEALTHY, "the worker watches no other node");
                    let mut request = Request::new(NodeStatusRequest::default());
                    request.metadata_mut().insert(NODE_METADATA, "worker-1".parse()?);
                    if let Ok(status) = client.node_status(request).await {
                        ensure!(status.get_ref().ready, "{}", status.get_ref().waiting_for);
                        answers += 1;
                        answered.send(()).ok(); // only the first is awaited
                    }
                }
                ensure!(answers > 0, "the worker's status was never read");
                Ok(())
            })
        })
    });
}
