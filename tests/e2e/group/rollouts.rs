//! Rollouts in a real cluster: restarts under load, seen from outside, and nodes that do not return.

use std::io::{Read as _, Write as _};
use std::net::TcpListener;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, mpsc};

use anyhow::{Context as _, Result, ensure};
use muster_messages::operator::disruption::{Kind, RestartNode};
use muster_messages::operator::{Disruption, StartRolloutRequest};
use muster_tests::checker::access::{ClusterAccess, NodeAddresses};
use muster_tests::checker::clients::WorkloadClients;
use muster_tests::checker::{invariants, run};
use muster_tests::cluster::HEALTHY;
use muster_tests::ctl::binary;
use muster_tests::lab::{enter_network, inside};
use muster_tests::outages::OutageWatcher;
use muster_tests::updater::{ask_fleet_lock, enable_fleet_lock, until_allowed};
use muster_tests::{ClusterPlan, LabCluster, LabHost, eventually, scenario, until};
use serde_json::Value;

use super::failures::leader;

/// Returns how often `musterd` has started on a node. A rollout restarts it in the same process.
fn starts(cluster: &LabCluster, name: &str) -> Result<usize> {
    let log = std::fs::read_to_string(cluster.node(name).host.dir().join("musterd.log"))?;
    Ok(log.lines().filter(|line| line.contains(" starting name=")).count())
}

fn last_rollout(cluster: &LabCluster) -> Result<Value> {
    cluster.ctl(&["rollout", "status", "-o", "json"])?.json()
}

/// Returns the process of each node's etcd.
fn etcd_processes(cluster: &LabCluster) -> Result<Vec<u64>> {
    let status = cluster.ctl(&["status", "-o", "json"])?.json()?;
    let nodes = status["nodes"].as_array().cloned().unwrap_or_default();
    Ok(nodes.iter().filter_map(|node| node["units"][0]["pid"].as_u64()).collect())
}

#[test]
fn all_nodes_are_restarted_one_at_a_time_under_load_and_the_leader_last() {
    scenario("rollout", |lab| {
        let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(3).workers(1))?;
        cluster.start_all()?;
        cluster.until_complete()?;
        let first = leader(&cluster)?;
        let clients = WorkloadClients::of(&cluster)?;
        let control_planes = ["cp-1", "cp-2", "cp-3"];
        let outages = OutageWatcher::watch(&cluster, &control_planes);

        cluster.ctl(&["restart", "--settle", "1s", "--watch"])?.success()?;
        for name in cluster.names() {
            ensure!(starts(&cluster, &name)? == 2, "{name}: {} starts", starts(&cluster, &name)?);
        }
        // On a busy machine it may have lost an election before its turn.
        let log = std::fs::read_to_string(cluster.node(&first).host.dir().join("musterd.log"))?;
        let has_led = log.contains("handing over leadership");
        let before = etcd_processes(&cluster)?;
        cluster.ctl(&["restart", "etcd", "--settle", "1s", "--watch"])?.success()?;
        let after = etcd_processes(&cluster)?;
        ensure!(
            after.len() == 3 && after.iter().all(|pid| !before.contains(pid)),
            "{before:?} {after:?}"
        );

        let seen = outages.finish()?;
        ensure!(seen.iter().all(|away| away.len() < 2), "away at the same time: {seen:?}");
        ensure!(seen.len() == 4, "each of three was away once: {seen:?}");
        let audit = ["audit", "--action", "disrupt-node", "--limit", "0", "-o", "json"];
        let audit = cluster.ctl(&audit)?.json()?;
        let entries = audit["entries"].as_array().cloned().unwrap_or_default();
        let disrupted: Vec<_> = entries.iter().filter_map(|e| e["subject"].as_str()).collect();
        let third = disrupted.get(2).context("three entries")?;
        ensure!(third.contains(&first) || !has_led, "{first} led at first: {disrupted:?}");
        ensure!(disrupted.get(3).is_some_and(|last| last.contains("worker-1")), "{disrupted:?}");

        let history = clients.finish()?;
        run::has_enough(&history).map_err(|few| anyhow::anyhow!("too few operations: {few}"))?;
        let violations = invariants::check(&history);
        ensure!(violations.is_empty(), "{violations:?}");
        Ok(())
    });
}

/// The node that is restarted loses power, and the leader is killed. The cluster neither forgets nor goes on.
#[test]
fn a_node_that_does_not_return_keeps_the_others_running() {
    scenario("rollout-stuck", |lab| {
        let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(3))?;
        cluster.start_all()?;
        cluster.until_healthy()?;
        let plan = cluster.ctl(&["restart", "--dry-run", "-o", "json"])?.json()?;
        ensure!(
            plan["rollout"]["id"].is_null() && last_rollout(&cluster)?["rollout"].is_null(),
            "{plan}"
        );
        cluster.ctl(&["node", "can-go", "cp-2"])?.success()?;
        cluster.run("node can-go")?.success()?;
        // The bug: it approved a majority of the control plane.
        let both = cluster.run("node can-go cp-1 cp-2")?;
        ensure!(both.code == Some(1) && both.out.contains("one at a time"), "{both:?}");

        // The node must still have the slot when it is killed.
        cluster.ctl(&["restart", "--settle", "3s", "--deadline", "15s"])?.success()?;
        let away = until("a node to be restarted", HEALTHY, || {
            let status = last_rollout(&cluster).map_err(|error| format!("{error:#}"))?;
            let nodes = status["rollout"]["nodes"].as_array().cloned().unwrap_or_default();
            let away = nodes.iter().find(|node| node["progress"] == "disrupted");
            away.and_then(|node| node["name"].as_str())
                .map(str::to_owned)
                .ok_or_else(|| status.to_string())
        })?;
        cluster.kill(&away)?;
        let paused = until("the rollout to pause", HEALTHY, || {
            let status = last_rollout(&cluster).map_err(|error| format!("{error:#}"))?;
            if status["rollout"]["phase"] == "paused" {
                Ok(status)
            } else {
                Err(status.to_string())
            }
        })?;
        let reason = paused["rollout"]["reason"].as_str().unwrap_or_default().to_owned();
        ensure!(reason.contains(&away), "{paused}");

        let other =
            cluster.names().into_iter().find(|name| *name != away).context("another node")?;
        let needed = cluster.ctl(&["node", "can-go", &other])?;
        let reason = format!("{away} does not answer");
        ensure!(needed.code == Some(1) && needed.out.contains(&reason), "{needed:?}");
        let refused = cluster.ctl(&["service", "restart", "etcd", "--yes", "-n", &other])?;
        ensure!(refused.code != Some(0) && refused.err.contains(&away), "{refused:?}");
        let second = cluster.ctl(&["restart", "-n", &other])?.failure(1)?;
        ensure!(second.contains("is not over"), "{second}");

        cluster.start(&away)?;
        let old = leader(&cluster)?;
        cluster.kill(&old)?;
        cluster.start(&old)?;
        cluster.until_healthy()?;
        cluster.ctl(&["rollout", "resume"])?.success()?;
        cluster.ctl(&["rollout", "status", "--watch"])?.success()?;
        Ok(())
    });
}

/// `--watch` ended with an error as soon as no node answered, and a start could not be repeated.
#[test]
fn a_start_is_repeated_and_its_rollout_watched_through_an_outage() {
    scenario("rollout-outage", |lab| {
        let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(1))?;
        cluster.start_all()?;
        cluster.until_healthy()?;
        // Without `allow_outage` it waits.
        let disruption = Some(Disruption { kind: Some(Kind::RestartNode(RestartNode {})) });
        let request =
            StartRolloutRequest { disruption, nonce: 7, ..StartRolloutRequest::default() };
        let addresses = NodeAddresses::default();
        addresses.set("cp-1", cluster.node("cp-1").host.address());
        let access = ClusterAccess::of(&cluster, addresses)?;
        inside(&cluster.operator, async || {
            let first = access.operator("cp-1").start_rollout(request.clone()).await?.into_inner();
            let again = access.operator("cp-1").start_rollout(request).await?.into_inner();
            // The other fields are what the first call has observed.
            ensure!(
                first.rollout.is_some() && first.rollout == again.rollout,
                "{first:?} {again:?}"
            );
            Ok(())
        })?;
        cluster.ctl(&["rollout", "abort"])?.success()?;
        cluster.ctl(&["restart", "--allow-outage", "--settle", "1s"])?.success()?;

        cluster.kill("cp-1")?;
        let mut watch = cluster.operator.command(binary("musterctl")?);
        watch.args(["rollout", "status", "--watch", "--context"]).arg(cluster.context());
        watch.arg("--endpoint").arg(cluster.node("cp-1").host.address().to_string());
        let mut watch = cluster.operator.spawn(watch, "watch")?;
        let log = watch.log().to_owned();
        until("the outage to be shown", HEALTHY, || match std::fs::read_to_string(&log) {
            Ok(text) if text.contains("cannot") => Ok(()),
            other => Err(other),
        })?;
        cluster.start("cp-1")?;
        ensure!(watch.wait_exit(HEALTHY)?.success(), "{}", std::fs::read_to_string(&log)?);
        Ok(())
    });
}

/// A window that was closed all day, and opens on none of the next two.
pub(super) fn closed_window() -> Result<String> {
    let days = std::time::UNIX_EPOCH.elapsed()?.as_secs() / (24 * 60 * 60);
    let days = usize::try_from(days)?;
    // 1970 began on a Thursday.
    let names = ["thu", "fri", "sat", "sun", "mon", "tue", "wed"];
    Ok(format!("{} 12:00-13:00", names[(days + 3) % names.len()]))
}

/// Serves a check on port 8000 of the operator's machine. It succeeds once the returned value is true.
fn monitor(operator: &LabHost) -> Result<Arc<AtomicBool>> {
    let (network, is_ready) = (operator.namespace_path(), Arc::new(AtomicBool::new(false)));
    let (listens, answer) = (mpsc::channel(), Arc::clone(&is_ready));
    std::thread::spawn(move || -> Result<()> {
        enter_network(&network)?;
        let listener = TcpListener::bind(("0.0.0.0", 8000))?;
        listens.0.send(())?;
        for mut stream in listener.incoming().flatten() {
            let reply: &[u8] = if answer.load(Ordering::SeqCst) {
                b"HTTP/1.1 204 No Content\r\n\r\n"
            } else {
                b"HTTP/1.0 503 Service Unavailable\r\n\r\n12 % of errors"
            };
            // A node that no longer leads may have gone.
            stream.read(&mut [0; 1024]).and_then(|_| stream.write_all(reply)).ok();
        }
        Ok(())
    });
    listens.1.recv().context("the monitor does not listen")?;
    Ok(is_ready)
}

#[test]
fn a_rollout_keeps_to_its_window_asks_its_checks_and_saves_etcd_first() {
    scenario("rollout-conditions", |lab| {
        let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(3))?;
        cluster.start_all()?;
        cluster.until_healthy()?;
        let restart = ["restart", "-n", "cp-1", "--settle", "1s"];
        let refused = cluster.run("restart etdc")?.failure(1)?;
        ensure!(refused.contains("cannot take part: it runs no unit \"etdc\""), "{refused}");
        let refused = cluster.ctl(&[&restart[..], &["--window", "sat"]].concat())?.failure(1)?;
        ensure!(refused.contains("sat,sun 22:00-04:00"), "{refused}");
        let refused = cluster.ctl(&[&restart[..], &["--check", "monitor"]].concat())?.failure(1)?;
        ensure!(refused.contains("begins with http://"), "{refused}");

        cluster.ctl(&[&restart[..], &["--window", &closed_window()?]].concat())?.success()?;
        let waits = last_rollout(&cluster)?;
        ensure!(waits["waitingFor"].to_string().contains("window opens at"), "{waits}");
        cluster.ctl(&["rollout", "abort"])?.success()?;
        cluster.ctl(&["rollout", "abort"])?.success().context("a repetition")?;

        // The bug: the leader went on with the state from before the abort until the check ended.
        cluster.write_hook("checks/slow", "touch begun; sleep 50; touch ended")?;
        let check = |file| cluster.config.with_file_name("checks").join(file).exists();
        cluster.ctl(&[&restart[..], &["--check", "exec:slow"]].concat())?.success()?;
        eventually("the check", || check("begun").then_some(()).context("it has not begun"))?;
        cluster.ctl(&["rollout", "abort"])?.success()?;

        let is_ready = monitor(&cluster.operator)?;
        let url = format!("http://{}:8000/ready", cluster.operator.address());
        let checked = [&restart[..], &["--watch", "--check", &url]].concat();
        let paused = cluster.ctl(&checked)?.failure(1)?;
        ensure!(paused.contains("before cp-1 is disrupted"), "{paused}");
        ensure!(paused.contains("503 Service Unavailable: 12 % of errors"), "{paused}");
        ensure!(starts(&cluster, "cp-1")? == 1, "it was restarted");
        ensure!(!check("ended"), "the check of the aborted rollout has run to its end");
        eventually("status to show the pause", || {
            let status = cluster.run("status")?;
            ensure!(status.err.contains("is paused"), "{status:?}");
            Ok(())
        })?;
        is_ready.store(true, Ordering::SeqCst);
        cluster.ctl(&["rollout", "resume"])?.success()?;
        cluster.ctl(&["rollout", "status", "--watch"])?.success()?;
        ensure!(starts(&cluster, "cp-1")? == 2, "it was not restarted");

        let copies = cluster.nodes.values().map(|node| node.host.dir().join("state"));
        let mut copies = copies.map(|state| state.join("etcd-before-rollout.snapshot"));
        let copy = copies.find(|copy| copy.exists()).context("etcd's data were not saved")?;
        muster_units::units::etcd::client::snapshot::verify(&copy)?;
        Ok(())
    });
}

#[test]
fn updaters_restart_one_machine_at_a_time_through_fleet_lock() {
    scenario("fleet-lock", |lab| {
        let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(3).workers(1))?;
        enable_fleet_lock(&cluster)?;
        cluster.start_all()?;
        cluster.until_complete()?;
        // The first request was always refused: it waited no longer than the gate takes.
        let (status, answer) = ask_fleet_lock(&cluster, "cp-1", "pre-reboot")?;
        ensure!(status == "200", "{status} {answer}");
        let (status, answer) = ask_fleet_lock(&cluster, "cp-2", "pre-reboot")?;
        ensure!(status == "409" && answer.contains("is not over"), "{status} {answer}");
        let (status, _) = ask_fleet_lock(&cluster, "worker-1", "pre-reboot")?;
        ensure!(status == "409", "{status}");
        // The holder of the slot asks again after another voter has failed.
        cluster.kill("cp-3")?;
        let (status, answer) = eventually("a decision", || {
            let (status, answer) = ask_fleet_lock(&cluster, "cp-1", "pre-reboot")?;
            ensure!(status != "503", "{answer}");
            Ok((status, answer))
        })?;
        ensure!(status == "409", "{status} {answer}");
        cluster.start("cp-3")?;
        until_allowed(&cluster, "cp-1", "pre-reboot")?;
        // The update restarts `musterd` before it reboots the machine.
        cluster.stop("cp-1")?;
        cluster.start("cp-1")?;
        cluster.until_healthy()?;
        let reason = eventually("cp-1 to answer", || {
            let reason = last_rollout(&cluster)?["waitingFor"].to_string();
            ensure!(
                ["its disruption", "is back", "[]"].iter().any(|end| reason.contains(end)),
                "{reason}"
            );
            Ok(reason)
        })?;
        ensure!(reason.contains("cp-1 waits for its disruption"), "{reason}");
        cluster.reboot("cp-1")?;
        cluster.until_shown("rollout status", "is finished")?;
        until_allowed(&cluster, "cp-1", "steady-state")?;

        // This one withdraws its request.
        until_allowed(&cluster, "worker-1", "pre-reboot")?;
        until_allowed(&cluster, "worker-1", "steady-state")?;
        ensure!(last_rollout(&cluster)?["rollout"]["phase"] == "finished", "the slot is not free");
        // Such a copy replaced the one from before the last upgrade.
        for node in cluster.nodes.values() {
            let copy = node.host.dir().join("state/etcd-before-rollout.snapshot");
            ensure!(!copy.exists(), "{} was saved", copy.display());
        }
        Ok(())
    });
}

#[test]
fn two_operators_cannot_restart_two_members_of_etcd() {
    scenario("two-operators", |lab| {
        let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(3))?;
        cluster.start_all()?;
        cluster.until_healthy()?;
        let outages = OutageWatcher::watch(&cluster, &["cp-1", "cp-2", "cp-3"]);
        let restart_two = || {
            let cluster = &cluster;
            let outputs = std::thread::scope(|scope| {
                let restart = |name| {
                    scope.spawn(move || cluster.ctl_at(name, &["service", "restart", "etcd"]))
                };
                ["cp-1", "cp-2"].map(restart).map(|thread| thread.join().ok().and_then(Result::ok))
            });
            ensure!(outputs.iter().flatten().any(|output| output.code == Some(0)), "{outputs:?}");
            Ok(())
        };
        restart_two()?;
        cluster.until_shown("rollout status", "(restart etcd) is finished")?;
        // The bug: next to another rollout, both counted as repairs.
        cluster
            .run("restart etcd -n role=control-plane --settle 1s --canary 1 --watch")?
            .success()?;
        restart_two()?;
        cluster.until_healthy()?;
        let seen = outages.finish()?;
        ensure!(seen.iter().all(|away| away.len() < 2), "{seen:?}");
        Ok(())
    });
}

#[test]
fn no_node_is_disrupted_without_a_snapshot_of_etcd() {
    scenario("no-snapshot", |lab| {
        let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(1))?;
        cluster.start_all()?;
        cluster.until_healthy()?;
        std::fs::create_dir(
            cluster.node("cp-1").host.dir().join("state/etcd-before-rollout.snapshot"),
        )?;
        let paused = cluster.run("restart --allow-outage --watch")?.failure(1)?;
        ensure!(
            paused.contains("cannot be saved before cp-1") && starts(&cluster, "cp-1")? == 1,
            "{paused}"
        );
        // The bug: a closed pipe ended it with exit code 0.
        let mut watch = cluster.operator.command(binary("musterctl")?);
        let endpoint = cluster.node("cp-1").host.address().to_string();
        watch
            .args(["rollout", "status", "--watch", "-e", &endpoint, "--context"])
            .arg(cluster.context());
        let (_, closed) = std::io::pipe()?;
        let output = watch.stdout(closed).output()?;
        let error = String::from_utf8_lossy(&output.stderr);
        ensure!(output.status.code() == Some(1) && error.contains("cannot be saved"), "{output:?}");
        Ok(())
    });
}
