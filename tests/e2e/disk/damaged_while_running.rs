//! A file is damaged under one running node of five. The others lose nothing and accept nothing bad
//! from it. It repairs its membership. If its log is damaged it stops, and the documented steps bring it back.
//!
//! A bit flips or half is lost, in the log or in the membership, on the leader or on a follower.
//! `MUSTER_DAMAGES=all` tries all eight cases, in two clusters. A snapshot exists only after 2,000
//! entries, so its four cases are in `daemon/tests/nodes/damaged_snapshots.rs`. The replicated state
//! has no file of its own: it is in memory, computed from the snapshot and the log.

use std::fs;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, ensure};
use muster_tests::checker::clients::WorkloadClients;
use muster_tests::checker::{invariants, run};
use muster_tests::documented_steps::commands_under;
use muster_tests::updater::{ask_fleet_lock, enable_fleet_lock};
use muster_tests::{ClusterPlan, LabCluster, eventually, scenario};
use musterd::machine::membership_file::NodeMembership;

use super::damaged_files::{flip_bit, newest_byte};
use super::disk_faults::leader;

/// Timeout of the node's end on a loaded machine.
const TIMEOUT: Duration = Duration::from_mins(2);

/// Number of new writes to etcd after the damage.
const WRITES: usize = 20;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum File {
    /// The store with Raft's log and vote.
    Log,
    /// The node's own state: its cluster, certificate and peers.
    Membership,
}

#[derive(Debug, Clone, Copy)]
enum Fault {
    FlippedBit,
    Truncation,
}

#[derive(Debug, Clone, Copy)]
enum Victim {
    Leader,
    Follower,
}

type Case = (File, Fault, Victim);

/// The cases of each cluster. The first has every file with every fault, and with both victims.
const CLUSTERS: [[Case; 4]; 2] = [
    [
        (File::Log, Fault::FlippedBit, Victim::Leader),
        (File::Log, Fault::Truncation, Victim::Follower),
        (File::Membership, Fault::Truncation, Victim::Leader),
        (File::Membership, Fault::FlippedBit, Victim::Follower),
    ],
    [
        (File::Log, Fault::FlippedBit, Victim::Follower),
        (File::Log, Fault::Truncation, Victim::Leader),
        (File::Membership, Fault::FlippedBit, Victim::Leader),
        (File::Membership, Fault::Truncation, Victim::Follower),
    ],
];

fn apply(path: &Path, file: File, fault: Fault) -> Result<()> {
    let newest = newest_byte(path)?;
    match (fault, file) {
        (Fault::FlippedBit, File::Log) => flip_bit(path, |_| newest),
        (Fault::FlippedBit, File::Membership) => flip_bit(path, |length| length / 2),
        (Fault::Truncation, _) => {
            let opened = fs::OpenOptions::new().write(true).open(path)?;
            Ok(opened.set_len(u64::try_from(newest / 2)?)?)
        }
    }
}

/// Damages a file under a running node, which must repair it or stop. Then brings the node back.
fn damage(
    cluster: &mut LabCluster,
    clients: &WorkloadClients,
    node: &str,
    (file, fault): (File, Fault),
) -> Result<()> {
    let dir = cluster.node(node).host.dir().to_owned();
    let path = dir.join(match file {
        File::Log => "state/raft/data/db",
        File::Membership => "state/membership.json",
    });
    apply(&path, file, fault)?;
    clients.until_more_writes(WRITES)?;
    let mut process = cluster.node_mut(node).process.take().context("a process")?;
    if file == File::Membership {
        eventually("the membership is repaired", || {
            NodeMembership::load(&path)?.context("no file")
        })?;
        let status = process.stop(TIMEOUT)?;
        ensure!(status.success(), "{node} ended with {status}");
        drop(process);
        cluster.start(node)?;
        return cluster.until_complete();
    }
    let status = process.wait_exit(TIMEOUT)?;
    drop(process);
    let log = fs::read_to_string(dir.join("musterd.log"))?;
    ensure!(status.code() == Some(74), "{node} ended with {status}: {log}");
    for step in commands_under("A node's files are damaged")? {
        cluster.run_documented_step(&step, node).context(step)?;
    }
    cluster.until_complete()
}

fn check(cases: &[Case]) {
    scenario("damaged-while-running", |lab| {
        let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(5))?;
        for node in cluster.nodes.values_mut() {
            node.scrub_seconds = Some(2);
        }
        cluster.start_all()?;
        cluster.until_healthy()?;
        let clients = WorkloadClients::of(&cluster)?;
        clients.keep_write_rate();
        let mut untouched = cluster.names();
        for &(file, fault, victim) in cases {
            let leader = leader(&cluster)?;
            let node = match victim {
                Victim::Leader => leader,
                Victim::Follower => {
                    untouched.iter().find(|name| **name != leader).context("a follower")?.clone()
                }
            };
            untouched.retain(|name| *name != node);
            damage(&mut cluster, &clients, &node, (file, fault))
                .with_context(|| format!("{fault:?} in {file:?} of {victim:?} {node}"))?;
        }
        let history = clients.finish()?;
        run::has_enough(&history).map_err(|few| anyhow!("too few operations to check: {few}"))?;
        let violations = invariants::check(&history);
        ensure!(violations.is_empty(), "{violations:?}");
        Ok(())
    });
}

#[test]
fn a_file_that_is_damaged_under_a_running_node_harms_no_other() {
    let is_all = std::env::var_os("MUSTER_DAMAGES").is_some_and(|which| which == "all");
    for cases in CLUSTERS.iter().take(if is_all { CLUSTERS.len() } else { 1 }) {
        check(cases);
    }
}

#[test]
fn the_only_voter_reports_a_damaged_log_and_runs_until_two_nodes_are_added() {
    scenario("damaged-only-voter", |lab| {
        let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(3).expect(1))?;
        let mut added = cluster.nodes.split_off("cp-2");
        cluster.node_mut("cp-1").scrub_seconds = Some(1);
        enable_fleet_lock(&cluster)?;
        cluster.start_all()?;
        cluster.until_healthy()?;
        let dir = cluster.node("cp-1").host.dir();
        apply(&dir.join("state/raft/data/db"), File::Log, Fault::FlippedBit)?;
        cluster.until_shown("health", "its Raft log is damaged")?;
        cluster.until_shown("restart --allow-outage --dry-run", "it would not start again")?;
        let (_, answer) = ask_fleet_lock(&cluster, "cp-1", "pre-reboot")?;
        ensure!(answer.contains("it would not start again"), "{answer}");
        cluster.run("token create --role worker --description after-damage")?.success()?;
        let backup = cluster.operator.dir().join("backup").display().to_string();
        cluster.ctl(&["etcd", "snapshot", &backup])?.success()?;
        let log = eventually("the advice", || {
            let log = fs::read_to_string(dir.join("musterd.log"))?;
            ensure!(log.contains("the cluster needs this node"), "{log}");
            Ok(log)
        })?;
        ensure!(!log.contains("re-initialised"), "{log}");

        cluster.nodes.append(&mut added);
        for name in ["cp-2", "cp-3"] {
            cluster.start(name)?;
            cluster.until_shown("members", name)?;
        }
        let mut process = cluster.node_mut("cp-1").process.take().context("a process")?;
        let status = process.wait_exit(TIMEOUT)?;
        let log = fs::read_to_string(cluster.node("cp-1").host.dir().join("musterd.log"))?;
        ensure!(status.code() == Some(74) && log.contains("re-initialised"), "{status}: {log}");
        eventually("the new nodes to go on with the state", || {
            cluster.ctl_at("cp-2", &["token", "create", "--role", "worker"])?.success()?;
            let tokens = cluster.ctl_at("cp-3", &["token", "list"])?.success()?;
            ensure!(tokens.contains("after-damage"), "{tokens}");
            Ok(())
        })
    });
}
