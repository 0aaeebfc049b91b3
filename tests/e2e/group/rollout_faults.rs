//! Rollouts with a fault at one of their steps. Seeds count through every fault at every step of every kind, and then
//! do so again with a delay. Runs a few; `MUSTER_ROLLOUTS=1..1000` runs others.

use std::fs;
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use muster_tests::checker::clients::WorkloadClients;
use muster_tests::checker::{invariants, run};
use muster_tests::cluster::HEALTHY;
use muster_tests::outages::OutageWatcher;
use muster_tests::releases::{import_script, start_with_slots};
use muster_tests::{
    ClusterPlan, DaemonVersion, Lab, LabCluster, eventually, lab, report, scenario,
};
use serde_json::Value;

use super::failures::leader;

const NODES: [&str; 3] = ["cp-1", "cp-2", "cp-3"];

/// The seeds of every run: a loss of power and a killed leader during upgrades, and a holder that is cut off.
const DEFAULT_SEEDS: [u64; 3] = [13, 21, 221];

/// Rollouts of one cluster. Its history is checked as a whole.
const BATCH: usize = 12;

/// The lines of the nodes' logs that are steps.
const STEPS: [&str; 8] = [
    "data are saved for the rollout",
    GRANT,
    "the release is installed",
    "INFO stopping",
    "unit started",
    "accepts this node",
    "freeing the disruption slot",
    "handing over leadership",
];
const GRANT: &str = "granting the disruption slot";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Kind {
    Upgrade,
    Restart,
    RestartEtcd,
    BrokenUpgrade,
}

/// Each kind with its number of steps.
const KINDS: [(Kind, usize); 4] =
    [(Kind::Upgrade, 22), (Kind::Restart, 14), (Kind::RestartEtcd, 11), (Kind::BrokenUpgrade, 6)];

#[derive(Debug, Clone, Copy)]
enum Victim {
    Holder,
    Leader,
}

/// A fault, or an action of an operator.
#[derive(Debug, Clone, Copy)]
enum Fault {
    KillMachine(Victim),
    KillMusterd(Victim),
    /// Of all machines.
    PowerLoss,
    /// For long enough to elect another leader.
    CutOff(Victim),
    Pause,
    /// Another operator starts a rollout.
    SecondRollout,
}

const FAULTS: [Fault; 9] = [
    Fault::KillMachine(Victim::Holder),
    Fault::KillMachine(Victim::Leader),
    Fault::KillMusterd(Victim::Holder),
    Fault::KillMusterd(Victim::Leader),
    Fault::PowerLoss,
    Fault::CutOff(Victim::Holder),
    Fault::CutOff(Victim::Leader),
    Fault::Pause,
    Fault::SecondRollout,
];

#[derive(Debug)]
struct Case {
    kind: Kind,
    step: usize,
    fault: Fault,
    delay: Duration,
}

impl Case {
    fn of(seed: u64) -> Result<Self> {
        let steps: Vec<_> = KINDS
            .into_iter()
            .flat_map(|(kind, steps)| (1..=steps).map(move |step| (kind, step)))
            .collect();
        let number = usize::try_from(seed)?;
        let (at, fault) = (number / FAULTS.len(), FAULTS[number % FAULTS.len()]);
        let (kind, step) = steps[at % steps.len()];
        let delay =
            Duration::from_millis(if at < steps.len() { 0 } else { seed.wrapping_mul(7919) % 600 });
        Ok(Self { kind, step, fault, delay })
    }
}

/// The logs of the nodes since a rollout began.
struct Logs {
    files: Vec<fs::File>,
    text: String,
}

impl Logs {
    fn from_now(cluster: &LabCluster) -> Result<Self> {
        let files = NODES
            .iter()
            .map(|name| fs::File::open(cluster.node(name).host.dir().join("musterd.log")));
        let mut logs = Self { files: files.collect::<Result<_, _>>()?, text: String::new() };
        logs.count(&[])?;
        logs.text.clear();
        Ok(logs)
    }

    fn count(&mut self, lines: &[&str]) -> Result<usize> {
        for file in &self.files {
            self.text += &std::io::read_to_string(file)?;
        }
        Ok(lines.iter().map(|line| self.text.matches(line).count()).sum())
    }

    /// Waits for a step. Returns an earlier one if it was the last: an election can spare the handover.
    fn until_step(&mut self, cluster: &LabCluster, step: usize) -> Result<usize> {
        let (begun, mut asked) = (Instant::now(), Instant::now());
        while self.count(&STEPS)? < step {
            ensure!(begun.elapsed() < HEALTHY, "no step {step}: {}", last_rollout(cluster)?);
            if asked.elapsed() > Duration::from_secs(20) {
                asked = Instant::now();
                if last_rollout(cluster)?["phase"] != "running" {
                    break;
                }
            }
            sleep(Duration::from_millis(20));
        }
        self.count(&STEPS)
    }

    /// Lets time pass while a node is away. Only a decision from before may still lead to a grant.
    fn expect_no_grant(&mut self) -> Result<()> {
        sleep(Duration::from_secs(2));
        let before = self.count(&[GRANT])?;
        sleep(Duration::from_secs(4));
        ensure!(self.count(&[GRANT])? == before, "a grant while a node is away");
        Ok(())
    }

    /// The node that got the slot last.
    fn holder(&self) -> &'static str {
        let grant = self.text.lines().rfind(|line| line.contains(GRANT)).unwrap_or_default();
        NODES.into_iter().find(|name| grant.contains(name)).unwrap_or(NODES[0])
    }
}

fn last_rollout(cluster: &LabCluster) -> Result<Value> {
    eventually("the rollout", || {
        Ok(cluster.run("rollout status -o json")?.json()?["rollout"].take())
    })
}

fn count(rollout: &Value, progress: &str) -> usize {
    (0..NODES.len()).filter(|at| rollout["nodes"][at]["progress"] == progress).count()
}

/// Returns the version of the release that all nodes have accepted.
fn common_release(cluster: &LabCluster) -> Result<Value> {
    eventually("one release", || {
        let status = cluster.run("status -o json")?.json()?;
        let boots = [0, 1, 2].map(|at| &status["nodes"][at]["boot"]);
        let release = &boots[0]["release"];
        ensure!(
            release.is_string()
                && boots
                    .iter()
                    .all(|boot| boot["release"] == *release && boot["attemptsLeft"].is_null()),
            "{boots:?}"
        );
        Ok(release.clone())
    })
}

/// Kills `musterd` alone. If `muster-init` ends with it, starts that again, as a service manager does.
fn kill_musterd(cluster: &mut LabCluster, name: &str, outages: &OutageWatcher) -> Result<()> {
    let init = cluster.node_mut(name).process.as_mut().context("it runs")?;
    let parent = init.pid().to_string();
    let child = || lab::run("pgrep", &["-P", &parent, "musterd"]);
    let mut killed = String::new();
    eventually("a musterd to kill", || {
        outages.excuse(&[name], || {
            killed = child()?;
            lab::run("kill", &["-KILL", killed.trim()])?;
            while child().is_ok_and(|child| child == killed) {
                sleep(Duration::from_millis(5));
            }
            Ok(())
        })
    })?;
    if eventually("its successor", || {
        if init.is_running() { child().map(|_| false) } else { Ok(true) }
    })? {
        cluster.kill(name)?;
        cluster.start(name)?;
    }
    Ok(())
}

fn make(
    fault: Fault,
    logs: &mut Logs,
    lab: &Lab,
    cluster: &mut LabCluster,
    outages: &OutageWatcher,
) -> Result<()> {
    let victim = match fault {
        Fault::KillMachine(Victim::Leader)
        | Fault::KillMusterd(Victim::Leader)
        | Fault::CutOff(Victim::Leader) => &leader(cluster)?,
        _ => logs.holder(),
    };
    match fault {
        Fault::KillMachine(_) | Fault::PowerLoss => {
            let nodes: &[&str] = if matches!(fault, Fault::PowerLoss) { &NODES } else { &[victim] };
            outages.excuse(nodes, || nodes.iter().try_for_each(|name| cluster.kill(name)))?;
            if nodes.len() == 1 {
                logs.expect_no_grant()?;
            }
            nodes.iter().try_for_each(|name| cluster.start(name))
        }
        Fault::KillMusterd(_) => kill_musterd(cluster, victim, outages),
        Fault::CutOff(_) => {
            let others = NODES.iter().filter(|name| **name != victim);
            let others: Vec<_> = others.map(|name| &cluster.node(name).host).collect();
            lab.partition(&[&cluster.node(victim).host], &others)?;
            logs.expect_no_grant()?;
            lab.heal()
        }
        Fault::Pause => {
            let paused = cluster.run("rollout pause -o json")?;
            if paused.err.contains("is over") {
                return Ok(());
            }
            let waiting = count(&paused.json()?["rollout"], "waiting");
            eventually("the holder to return", || {
                ensure!(count(&last_rollout(cluster)?, "disrupted") == 0);
                Ok(())
            })?;
            sleep(Duration::from_secs(2));
            let now = last_rollout(cluster)?;
            ensure!(
                count(&now, "waiting") == waiting,
                "a node was disrupted during the pause: {now}"
            );
            if now["phase"] == "paused" && count(&now, "failed") == 0 {
                cluster.run("rollout resume")?.success()?;
            }
            Ok(())
        }
        Fault::SecondRollout => {
            let second = cluster.run("restart etcd --settle 1s")?;
            ensure!(second.code == Some(0) || second.err.contains("is not over"), "{second:?}");
            Ok(())
        }
    }
}

/// Runs one rollout with a fault in it.
fn run_one(seed: u64, lab: &Lab, cluster: &mut LabCluster) -> Result<()> {
    let (case, before) = (Case::of(seed)?, common_release(cluster)?);
    let target = if before == "9.3.0" { "9.4.0" } else { "9.3.0" };
    let command = match case.kind {
        Kind::Upgrade => &format!("upgrade --release {target}"),
        Kind::BrokenUpgrade => "upgrade --release 9.5.0 --retry-failed",
        Kind::Restart => "restart",
        Kind::RestartEtcd => "restart etcd",
    };
    let (outages, mut logs) = (OutageWatcher::watch(cluster, &NODES), Logs::from_now(cluster)?);
    cluster.run(&format!("{command} --settle 1s"))?.success()?;
    let step = logs.until_step(cluster, case.step)?;
    sleep(case.delay);
    make(case.fault, &mut logs, lab, cluster, &outages)?;
    let end = eventually("the rollout to end", || match last_rollout(cluster)? {
        now if now["phase"] == "running" => {
            sleep(Duration::from_secs(1));
            bail!("{now}")
        }
        now => Ok(now),
    })?;
    if case.kind == Kind::BrokenUpgrade {
        ensure!((count(&end, "failed"), count(&end, "waiting")) == (1, 2), "{end}");
        cluster.run("rollout abort")?.success()?;
    } else {
        ensure!(count(&end, "done") == 3, "{end}");
    }
    cluster.until_healthy()?;
    let expected = if case.kind == Kind::Upgrade { target.into() } else { before };
    ensure!(common_release(cluster)? == expected, "the nodes do not run {expected}");
    let outages = outages.finish()?;
    ensure!(outages.iter().all(|away| away.len() < 2), "away at the same time: {outages:?}");
    report(format_args!("rollout {seed}: {case:?}, made after step {step}"));
    Ok(())
}

#[test]
fn faults_during_a_rollout_neither_take_a_second_node_away_nor_lose_a_write() {
    let seeds = run::seeds_from_env("MUSTER_ROLLOUTS", &DEFAULT_SEEDS).expect("seeds");
    for batch in seeds.chunks(BATCH) {
        scenario("rollout-faults", |lab| {
            let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(3))?;
            start_with_slots(&mut cluster)?;
            for (version, lines) in [("9.3.0", ""), ("9.4.0", ""), ("9.5.0", "exit 1")] {
                import_script(&cluster, version, lines, DaemonVersion::Current)?;
            }
            let clients = WorkloadClients::of(&cluster)?;
            clients.poll_every_read();
            if batch.len() > DEFAULT_SEEDS.len() {
                clients.slow_down(1_000);
            }
            for seed in batch {
                run_one(*seed, lab, &mut cluster).with_context(|| {
                    format!("repeat {:?} with MUSTER_ROLLOUTS={seed}", Case::of(*seed))
                })?;
            }
            let history = clients.finish()?;
            run::has_enough(&history)
                .map_err(|few| anyhow::anyhow!("too few operations: {few}"))?;
            let violations = invariants::check(&history);
            ensure!(violations.is_empty(), "{violations:?}");
            let writes = [&history.tokens.writes, &history.keys.writes].into_iter().flatten();
            report(format_args!(
                "{} acknowledged writes are kept",
                writes.filter(|write| write.acknowledged.is_some()).count()
            ));
            Ok(())
        });
    }
}
