//! Wrong clocks at a birth, at a leader and at a worker. What they cause ends within a minute of the clock
//! being right, without a restart. (Clocks that are two hours off: partitions.rs.)

use std::collections::BTreeSet;
use std::fs;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use muster_tests::cluster::HEALTHY;
use muster_tests::wait::always;
use muster_tests::{ClusterPlan, LabCluster, eventually, report, scenario, until};
use serde_json::Value;

const HOUR: i32 = 3_600;
const DAY: i32 = 24 * HOUR;

/// The promised time from the right clock to a healthy cluster. It usually takes a few seconds.
pub(super) const RECOVERY: Duration = Duration::from_mins(1);

fn set_clocks(cluster: &LabCluster, seconds: i32) -> Result<()> {
    let hosts = cluster.nodes.values().map(|node| &node.host).chain([&cluster.operator]);
    hosts.into_iter().try_for_each(|host| host.set_clock(seconds))
}

/// Creates a token that is valid for an hour. Returns its id.
fn create_token(cluster: &LabCluster, through: &str) -> Result<String> {
    let args = ["token", "create", "--role", "worker", "--ttl", "1h"];
    let token = cluster.ctl_at(through, &args)?.success()?;
    Ok(token.split('.').next().context("no token")?.to_owned())
}

/// Checks that these tokens are valid, and that they expire before the certificate of a node, which is
/// valid for 24 hours at most.
fn expire_soon(cluster: &LabCluster, tokens: &[&str]) -> Result<()> {
    let status = cluster.ctl(&["status", "-o", "json"])?.json()?;
    let leaves = status["nodes"][0]["leaves"].as_array().context("no certificates")?;
    let end = leaves.iter().filter_map(|leaf| leaf["notAfter"].as_str()).min();
    let end = end.context("no certificate ends")?;
    let list = cluster.ctl(&["token", "list", "-o", "json"])?.json()?;
    let list = list["tokens"].as_array().context("no tokens")?;
    for id in tokens {
        let token = list.iter().find(|token| token["id"] == *id).context("a token is lost")?;
        let expires = token["expires"].as_str().context("it does not expire")?;
        ensure!(token["state"] == "valid" && expires < end, "{token}, certificates: {end}");
    }
    Ok(())
}

/// Clocks in local time, or set by hand. The founders agreed, so the birth was not prevented. Once the
/// clocks were right, neither certificates nor authorities were valid, until a restart or for days.
#[test]
fn a_cluster_born_while_all_clocks_were_ahead_recovers() {
    scenario("born-ahead", |lab| {
        let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(3))?;
        set_clocks(&cluster, 3 * DAY)?;
        cluster.start_all()?;
        cluster.until_members("the founders", |members| {
            members["members"].as_array().is_some_and(|list| list.len() == 3)
        })?;
        let token = until("a token", HEALTHY, || {
            create_token(&cluster, "cp-1").map_err(|e| e.to_string())
        })?;
        set_clocks(&cluster, 0)?;
        let corrected = Instant::now();
        cluster.until_healthy_within(RECOVERY)?;
        let left = RECOVERY.saturating_sub(corrected.elapsed());
        until("the token to expire within the hour", left, || expire_soon(&cluster, &[&token]))?;
        report(format_args!("healthy {:.1?} after the clocks were corrected", corrected.elapsed()));
        Ok(())
    });
}

/// A machine without a battery for its clock, or with its clock in local time.
#[test]
fn a_founder_whose_clock_is_wrong_is_named_and_the_birth_waits_for_it() {
    scenario("founders-clock", |lab| {
        let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(3))?;
        cluster.node("cp-2").host.set_clock(-20 * 365 * DAY)?;
        cluster.start_all()?;
        let is_named = |difference: &str| {
            until("status to name the clock of cp-2", HEALTHY, || {
                let status = cluster.ctl(&["status"]).map_err(|e| format!("{e:#}"))?;
                let names = format!("the right time on cp-2: its clock is {difference} behind");
                if status.out.contains(&names) { Ok(()) } else { Err(status.out) }
            })?;
            let clusters = cluster.cluster_ids_on_disk()?;
            ensure!(clusters.values().all(BTreeSet::is_empty), "founded: {clusters:?}");
            Ok(())
        };
        is_named("7300 days")?;
        cluster.node("cp-2").host.set_clock(-8 * HOUR)?;
        is_named("8 h")?;
        cluster.node("cp-2").host.set_clock(0)?;
        cluster.until_healthy_within(RECOVERY)
    });
}

/// One command with the leader's clock was enough: tokens expired for good, and one for an hour that was
/// created later was valid for years.
#[test]
fn a_leader_whose_clock_is_a_year_ahead_does_not_change_the_clusters_time() {
    scenario("leaders-clock", |lab| {
        let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(3))?;
        set_clocks(&cluster, 0)?;
        cluster.start_all()?;
        cluster.until_healthy()?;
        let before = create_token(&cluster, "cp-1")?;
        let leader = cluster.until_members("a leader", |members| members["leader"].is_string())?;
        let leader = leader["leader"].as_str().context("no leader")?.to_owned();
        let witness = cluster.names().into_iter().find(|name| *name != leader);
        let witness = witness.context("no other node")?;
        // By its own clock, the leader found the node late at once, and paused the rollout.
        cluster.node(&leader).host.set_clock(HOUR)?;
        cluster.run(&format!("restart etcd -n {witness} --settle 1s --watch"))?.success()?;
        cluster.node(&leader).host.set_clock(365 * DAY)?;
        until("health to name the leader's clock", HEALTHY, || {
            let health = cluster.ctl_at(&witness, &["health"]).map_err(|e| format!("{e:#}"))?;
            let names = format!("the clock of {leader} is ");
            if health.out.contains(&names) { Ok(()) } else { Err(health.out) }
        })?;
        let during = create_token(&cluster, &witness)?;
        let audit = cluster.ctl_at(&witness, &["audit", "-o", "json"])?.json()?;
        let times = audit["entries"].as_array().context("no entries")?;
        let times: BTreeSet<_> = times.iter().filter_map(|entry| entry["time"].as_str()).collect();
        let soon = musterd::process::clock::now_millis()
            .saturating_add(Duration::from_hours(1))
            .to_rfc3339();
        ensure!(times.iter().all(|time| *time < soon.as_str()) && times.len() > 2, "{times:?}");
        cluster.node(&leader).host.set_clock(0)?;
        cluster.until_healthy_within(RECOVERY)?;
        expire_soon(&cluster, &[&before, &during])?;
        a_node_whose_clock_is_ahead_takes_part_in_a_trial(&cluster, &witness)
    });
}

/// By its own clock the trial was over, so a version was confirmed that this node had never tried.
fn a_node_whose_clock_is_ahead_takes_part_in_a_trial(
    cluster: &LabCluster,
    node: &str,
) -> Result<()> {
    let host = &cluster.node(node).host;
    host.set_clock(HOUR)?;
    let ahead =
        musterd::process::clock::now_millis().saturating_add(Duration::from_mins(30)).as_millis();
    eventually("the node to have the new time", || {
        let status = cluster.ctl_at(node, &["status", "-n", node, "-o", "json"])?.json()?;
        ensure!(status["nodes"][0]["clockMs"].as_i64() > Some(ahead), "{status}");
        Ok(())
    })?;
    let file = cluster.operator.dir().join("tried.yaml");
    fs::write(&file, "machine:\n  sysctls: {net.ipv4.ip_default_ttl: 80}\n")?;
    cluster.run(&format!("config apply -f {} --try 10m", file.display()))?.success()?;
    let status = cluster.ctl_at(node, &["config", "status", "-o", "json"])?.json()?;
    ensure!(status["revertedInMs"].as_u64() > Some(0), "{status}");
    until("the version on trial", HEALTHY, || {
        let log = fs::read_to_string(host.dir().join("musterd.log")).map_err(|e| e.to_string())?;
        if log.contains("applied the configuration version=2") { Ok(()) } else { Err(log) }
    })
}

/// Every new certificate was not valid yet by its clock, so it asked for another one and wrote it to its
/// disk every five seconds.
#[test]
fn a_worker_whose_clock_is_hours_behind_keeps_its_certificate_and_connects_later() {
    scenario("workers-clock", |lab| {
        let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(1).workers(1))?;
        let dir = cluster.node("worker-1").host.dir().to_owned();
        cluster.node("worker-1").host.set_clock(-4 * HOUR)?;
        cluster.start_all()?;
        let certificate = || -> Result<Value> {
            let membership = fs::read_to_string(dir.join("state/membership.json"))?;
            Ok(serde_json::from_str::<Value>(&membership)?["chain"].take())
        };
        let first =
            until("the worker to join", HEALTHY, || certificate().map_err(|e| e.to_string()))?;
        until("the worker to report its clock", HEALTHY, || {
            let log = fs::read_to_string(dir.join("musterd.log")).map_err(|e| e.to_string())?;
            if log.contains("this machine's clock is 4 h behind") { Ok(()) } else { Err(log) }
        })?;
        // The write may follow the log line. It was repeated every five seconds.
        always("the first certificate", Duration::from_secs(7), || {
            let is_kept = certificate().map_err(|e| e.to_string())? == first;
            if is_kept { Ok(()) } else { Err("the worker replaced its certificate".to_owned()) }
        })?;
        cluster.node("worker-1").host.set_clock(0)?;
        cluster.until_healthy_within(RECOVERY)
    });
}

/// The bug: a cluster that was off when its machine CA ended refused everybody. etcd keeps the real clock, so it cannot
/// take part.
#[test]
fn an_admin_gets_in_after_the_machine_ca_has_expired() {
    scenario("expired-ca", |lab| {
        let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(3))?;
        set_clocks(&cluster, 0)?;
        cluster.start_all()?;
        cluster.until_complete()?;
        cluster.names().iter().try_for_each(|name| cluster.stop(name))?;
        set_clocks(&cluster, 11 * 365 * DAY)?;
        cluster.start_all()?;
        eventually("the rotation", || cluster.run("pki rotate machine")?.success())?;
        let rollouts = cluster.run("rollout list -o json")?.json()?;
        ensure!(rollouts["rollouts"].as_array().is_some_and(|all| all.len() == 1), "{rollouts}");
        Ok(())
    });
}
