//! Rollouts with a fault in the middle of each, by seed. Runs a few; `MUSTER_ROLLOUTS=1..1000` runs others.

use std::collections::BTreeSet;
use std::thread::sleep;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use muster_tests::checker::clients::Clients;
use muster_tests::checker::{invariants, run};
use muster_tests::cluster::HEALTHY;
use muster_tests::outages::Outages;
use muster_tests::report::report;
use muster_tests::{Cluster, Lab, Plan, scenario, until};

use super::failures::leader;

const NODES: [&str; 3] = ["cp-1", "cp-2", "cp-3"];

/// The seeds of every run. Other tests have the faults that are not among them.
const DEFAULT_SEEDS: [u64; 3] = [1, 2, 3];

/// A fault, or an action of an operator.
#[derive(Debug, Clone, Copy)]
enum Fault {
    /// The node that is disrupted loses its power and returns.
    KillDisrupted,
    /// The leader loses its power and returns.
    KillLeader,
    /// All machines lose their power and return.
    PowerLoss,
    /// The node that is disrupted is cut off for a while.
    CutOff,
    /// An operator pauses the rollout and resumes it.
    Pause,
    /// Another operator starts a rollout.
    SecondRollout,
}

impl Fault {
    const ALL: [Self; 6] = [
        Self::KillDisrupted,
        Self::KillLeader,
        Self::PowerLoss,
        Self::CutOff,
        Self::Pause,
        Self::SecondRollout,
    ];
}

/// Returns the phase of the last rollout, and the node that it disrupts now.
fn observe(cluster: &Cluster) -> Result<(String, Option<String>)> {
    let status = cluster.ctl(&["rollout", "status", "-o", "json"])?.json()?;
    let rollout = &status["rollout"];
    let nodes = rollout["nodes"].as_array().cloned().unwrap_or_default();
    let disrupted = nodes.iter().find(|node| node["progress"] == "disrupted");
    let name = disrupted.and_then(|node| node["name"].as_str()).map(str::to_owned);
    Ok((rollout["phase"].as_str().context("a phase")?.to_owned(), name))
}

fn restart_power(cluster: &mut Cluster, nodes: &[&str]) -> Result<BTreeSet<String>> {
    nodes.iter().try_for_each(|name| cluster.kill(name))?;
    nodes.iter().try_for_each(|name| cluster.start(name))?;
    Ok(nodes.iter().map(|name| (*name).to_owned()).collect())
}

/// Makes a fault. Returns the nodes that it takes away itself.
fn make(fault: Fault, lab: &Lab, cluster: &mut Cluster) -> Result<BTreeSet<String>> {
    let disrupted = observe(cluster)?.1.unwrap_or_else(|| NODES[0].to_owned());
    match fault {
        Fault::KillDisrupted => restart_power(cluster, &[&disrupted]),
        Fault::KillLeader => {
            let leader = leader(cluster)?;
            restart_power(cluster, &[&leader])
        }
        Fault::PowerLoss => restart_power(cluster, &NODES),
        Fault::CutOff => {
            let others = NODES.iter().filter(|name| **name != disrupted);
            let others: Vec<_> = others.map(|name| &cluster.node(name).host).collect();
            lab.partition(&[&cluster.node(&disrupted).host], &others)?;
            sleep(Duration::from_secs(4));
            lab.heal()?;
            Ok(BTreeSet::new())
        }
        Fault::Pause => {
            // It may be over.
            cluster.ctl(&["rollout", "pause"])?;
            sleep(Duration::from_secs(1));
            cluster.ctl(&["rollout", "resume"])?;
            Ok(BTreeSet::new())
        }
        Fault::SecondRollout => {
            let second = cluster.ctl(&["restart", "etcd", "--settle", "1s"])?;
            ensure!(second.code == Some(0) || second.err.contains("is not over"), "{second:?}");
            Ok(BTreeSet::new())
        }
    }
}

/// Runs one rollout with a fault in it.
fn run_one(seed: u64, lab: &Lab, cluster: &mut Cluster) -> Result<()> {
    let number = usize::try_from(seed)?;
    let fault = Fault::ALL[number % Fault::ALL.len()];
    let after = Duration::from_millis(seed.wrapping_mul(7919) % 50 * 100);
    let what: &[&str] = if number.is_multiple_of(4) { &["restart", "etcd"] } else { &["restart"] };
    let outages = Outages::watch(cluster, &NODES);
    cluster.ctl(&[what, &["--settle", "1s"]].concat())?.success()?;
    sleep(after);
    let by_fault = make(fault, lab, cluster)?;
    until("the rollout to be over", 2 * HEALTHY, || {
        let now = observe(cluster).map_err(|error| format!("{error:#}"))?;
        match now.0.as_str() {
            "finished" => return Ok(()),
            "paused" => {
                cluster.ctl(&["rollout", "retry"]).ok();
            }
            _ => {}
        }
        Err(format!("{now:?}"))
    })?;
    cluster.until_healthy()?;
    let outages = outages.finish()?;
    let by_rollout = |away: &Vec<String>| away.iter().filter(|n| !by_fault.contains(*n)).count();
    ensure!(outages.iter().all(|away| by_rollout(away) < 2), "away at the same time: {outages:?}");
    report(format_args!("rollout {seed}: {what:?}, after {after:?} {fault:?}"));
    Ok(())
}

#[test]
fn faults_during_a_rollout_neither_take_a_second_node_away_nor_lose_a_write() {
    let seeds = run::seeds_from_env("MUSTER_ROLLOUTS", &DEFAULT_SEEDS).expect("seeds");
    scenario("rollout-faults", |lab| {
        let mut cluster = Cluster::plan(lab, &Plan::of(3))?;
        cluster.start_all()?;
        cluster.until_healthy()?;
        let clients = Clients::of(&cluster)?;
        for seed in &seeds {
            run_one(*seed, lab, &mut cluster)
                .with_context(|| format!("repeat it with MUSTER_ROLLOUTS={seed}"))?;
        }
        let history = clients.finish()?;
        run::has_enough(&history).map_err(|few| anyhow::anyhow!("too few operations: {few}"))?;
        let violations = invariants::check(&history);
        ensure!(violations.is_empty(), "{violations:?}");
        Ok(())
    });
}
