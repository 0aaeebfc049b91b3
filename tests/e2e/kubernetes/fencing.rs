//! `machine.fencing`: a database moves once its machine has reset itself, never earlier, and no other machine resets.
//! The watchdog of a machine in the lab switches it off.

use std::fs;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use muster_tests::database::Database;
use muster_tests::lab::{AddressFamilies, Lab, LabProcess};
use muster_tests::releases::{import_script, trust_releases};
use muster_tests::wait::always;
use muster_tests::{
    ClusterPlan, DaemonVersion, LabCluster, LabHost, eventually, exclusive_scenario, report,
};
use muster_types::VERSION;
use serde_json::json;

use super::failover::{isolate, leader, signal};
use super::kubectl::{Kubectl, until_ready};
use super::machine::shell;

/// More than a reset takes, and more than a fence takes.
const RESET_TIME: Duration = Duration::from_secs(11);
const FENCE_TIME: Duration = Duration::from_secs(18);

const GUARD: &str = "muster-guard";

/// A cluster whose nodes fence themselves, with the database.
struct Site<'a> {
    lab: &'a Lab,
    cluster: LabCluster,
    kubectl: Kubectl,
    database: Database,
}

impl<'a> Site<'a> {
    /// A node of the last release gets no fencing.
    fn start(lab: &'a Lab, mut cluster: LabCluster, first_node: &str) -> Result<Self> {
        let database = Database::prepare(lab, cluster.nodes.values().map(|node| &node.host))?;
        cluster.nodes.values_mut().for_each(|node| node.is_under_init = true);
        cluster.start_all()?;
        let kubectl = until_ready(&cluster)?;
        trust_releases(&cluster)?;
        let current =
            cluster.nodes.iter().filter(|(_, node)| node.version == DaemonVersion::Current);
        let names: Vec<_> = current.map(|(name, _)| name).collect();
        let patch = json!({"patches": [{"match": {"name": names}, "patch": {"machine": {"fencing": true}}}]});
        cluster.ctl(&["config", "patch", "--yes", "-p", &patch.to_string()])?.success()?;
        let apply = format!("apply -f {}", database.manifest(first_node)?.display());
        eventually("the database", || kubectl.run(&apply)?.success())?;
        database.until_writers(1)?;
        let site = Self { lab, cluster, kubectl, database };
        site.until_armed()?;
        Ok(site)
    }

    fn until_armed(&self) -> Result<()> {
        self.cluster.until_healthy()?;
        for node in
            self.cluster.nodes.values().filter(|node| node.version == DaemonVersion::Current)
        {
            eventually("a guard", || process(&node.host, GUARD))?;
        }
        self.cluster.until_health_check("fencing", "ok").map(drop)
    }

    fn host(&self, name: &str) -> LabHost {
        self.cluster.node(name).host.clone()
    }

    fn is_on(&mut self, name: &str) -> bool {
        self.cluster.node_mut(name).process.as_mut().is_some_and(LabProcess::is_running)
    }

    /// Checks that no machine resets, and that the database stays where it is.
    fn nothing_happens(&mut self, what: &str, span: Duration) -> Result<()> {
        let writers = self.database.writers()?;
        let mut names = self.cluster.names();
        names.retain(|name| self.cluster.node(name).process.is_some());
        always(what, span, || {
            let off: Vec<_> = names.iter().filter(|name| !self.is_on(name)).collect();
            let now = self.database.writers().map_err(|error| error.to_string())?;
            if off.is_empty() && now == writers {
                Ok(())
            } else {
                Err(format!("{off:?} are off; {now:?}"))
            }
        })
    }

    fn cut_power(&mut self, name: &str) -> Result<()> {
        isolate(self.lab, &self.cluster, &self.host(name))?;
        self.cluster.kill(name)
    }

    /// Makes a fault on the database's machine, which must then reset itself before the database moves. Boots it again.
    fn fails_over(
        &mut self,
        what: &str,
        fault: impl FnOnce(&Self, &LabHost) -> Result<()>,
    ) -> Result<()> {
        let writers = self.database.writers()?;
        let name = writers.last().context("no writer")?.node.clone();
        let begun = Instant::now();
        fault(self, &self.host(&name))?;
        eventually("the reset", || (!self.is_on(&name)).then_some(()).context(what.to_owned()))?;
        let reset = begun.elapsed();
        // The lab's kernel would answer for it.
        self.cut_power(&name)?;
        let successor = self.database.until_writers(writers.len() + 1)?;
        report(format_args!(
            "{what}: {name} was off after {reset:.1?}, its successor wrote after {:.1?}",
            begun.elapsed()
        ));
        self.lab.heal()?;
        self.cluster.boot(&name)?;
        self.until_armed()?;
        self.kubectl.until(&format!("get node {name} -o jsonpath={{.spec.taints}}"), "")?;
        ensure!(self.database.writers()?.last() == Some(&successor), "{what}");
        Ok(())
    }

    fn isolate(&self, host: &LabHost) -> Result<()> {
        isolate(self.lab, &self.cluster, host)
    }

    fn fences(&self) -> Result<usize> {
        Ok(self.cluster.events("fence-node")?.len())
    }
}

/// Returns the process of this name. The guard has the program of `musterd`.
fn process(host: &LabHost, name: &str) -> Result<u32> {
    let is_it = |pid: &u32| {
        fs::read_to_string(format!("/proc/{pid}/comm")).is_ok_and(|it| it.trim() == name)
    };
    host.pids()?.into_iter().find(is_it).with_context(|| format!("no {name} on {}", host.name()))
}

/// Returns a site whose database runs on its three workers only.
fn workers(lab: &Lab) -> Result<Site<'_>> {
    let cluster = LabCluster::plan(lab, &ClusterPlan::of(1).workers(3).kubernetes())?;
    let site = Site::start(lab, cluster, "worker-1")?;
    site.kubectl.run("cordon cp-1")?.success()?;
    Ok(site)
}

#[test]
fn a_writer_never_overlaps_with_its_successor() {
    exclusive_scenario("fencing", |lab| {
        let mut site = workers(lab)?;
        site.fails_over("cut off", Site::isolate)?;
        site.fails_over("hears nothing", |site, host| {
            let others = site.cluster.nodes.values().filter(|it| it.host.name() != host.name());
            others.into_iter().try_for_each(|other| site.lab.cut_one_way(&other.host, host))
        })?;
        site.fails_over("musterd hangs", |_, host| signal("-STOP", process(host, "musterd")?))?;
        site.fails_over("cut off, and musterd crashes again and again", |site, host| {
            site.isolate(host)?;
            for _ in 0..3 {
                signal("-KILL", eventually("musterd", || process(host, "musterd"))?)?;
                std::thread::sleep(Duration::from_secs(2));
            }
            Ok(())
        })?;
        for (what, kind) in [("the guard hangs", "-STOP"), ("the guard is killed", "-KILL")] {
            site.fails_over(what, |site, host| {
                site.isolate(host)?;
                signal(kind, process(host, GUARD)?)
            })?;
        }
        ensure!(site.fences()? == 6);
        Ok(())
    });
}

#[test]
fn no_machine_resets_while_it_hears_a_peer_or_has_paused() {
    exclusive_scenario("fencing-calm", |lab| {
        let mut site = workers(lab)?;
        signal("-KILL", process(&site.host("worker-1"), "musterd")?)?;
        site.nothing_happens("a crash of musterd", RESET_TIME)?;
        site.until_armed()?;

        let fill = "mount -o remount,size=100m /run && ! cat /dev/zero >/run/fill";
        shell(&site.host("worker-2"), fill)?.success()?;
        site.nothing_happens("a full /run", RESET_TIME)?;
        shell(&site.host("worker-2"), "rm /run/fill")?.success()?;

        lab.lose(20)?;
        site.nothing_happens("20 % loss", 2 * FENCE_TIME)?;
        lab.heal()?;
        site.until_armed()?;

        // The workers hear each other. Then the last one hears nobody, but has paused.
        for name in ["cp-1", "worker-3", "worker-2"] {
            site.cut_power(name)?;
            site.nothing_happens(&format!("the loss of {name}"), RESET_TIME)?;
        }
        // The site loses its power, and one machine stays off. No witness knows of it, so only an admin can fence it.
        site.cut_power("worker-1")?;
        lab.heal()?;
        site.isolate(&site.host("worker-1"))?;
        for name in ["cp-1", "worker-2", "worker-3"] {
            site.cluster.boot(name)?;
        }
        site.cluster.until_health_check("waiting-pods", "warning")?;
        site.nothing_happens("a machine that stays off", FENCE_TIME)?;
        ensure!(site.fences()? == 0);
        eventually("the fence", || site.cluster.run("node fence worker-1 --yes")?.success())?;
        site.database.until_writers(2)?;
        lab.heal()?;
        site.cluster.boot("worker-1")?;
        site.until_armed()?;
        many_vanish(&mut site)?;

        // Its peers refuse it from now on.
        site.cluster.run("node remove worker-1 --yes")?.success()?;
        site.nothing_happens("a removal", RESET_TIME)?;
        // All stop at once, as before a UPS runs out.
        let hosts = ["cp-1", "worker-2", "worker-3"].map(|name| site.host(name));
        for host in &hosts {
            eventually("a guard", || process(host, GUARD))?;
            signal("-STOP", process(host, "dash")?)?;
        }
        for host in &hosts {
            signal("-TERM", process(host, "muster-init")?)?;
        }
        site.nothing_happens("a stop of all", RESET_TIME)
    });
}

fn many_vanish(site: &mut Site<'_>) -> Result<()> {
    let holder = site.database.writers()?.pop().context("no writer")?.node;
    let names = ["worker-1", &holder];
    names.iter().try_for_each(|name| site.cut_power(name))?;
    site.cluster.until_health_check("mass-failure", "warning")?;
    site.nothing_happens("two machines at once", FENCE_TIME)?;
    site.kubectl.until("get nodes -o jsonpath={..taints[?(@.value==\"muster\")]}", "")?;
    site.lab.heal()?;
    names.iter().try_for_each(|name| site.cluster.boot(name))?;
    site.until_armed()
}

#[test]
fn five_voters_with_ipv6_outlast_restarts_and_fence_their_leader() {
    exclusive_scenario("fencing-voters", |lab| {
        let plan =
            ClusterPlan { families: AddressFamilies::Ipv6, ..ClusterPlan::of(5).kubernetes() };
        let mut site = Site::start(lab, LabCluster::plan(lab, &plan)?, "cp-2")?;
        site.cluster.run("restart --keep-units --settle 1s --watch")?.success()?;
        site.nothing_happens("restarts with elections", RESET_TIME)?;
        site.until_armed()?;
        ensure!(site.fences()? == 0 && site.cluster.events("pods-moved")?.is_empty());

        let name = leader(&site.cluster)?.name().to_owned();
        let others = format!("--selector=kubernetes.io/hostname!={name}");
        for line in [format!("cordon {others}"), "delete pod web-db-0".to_owned()] {
            site.kubectl.run(&line)?.success()?;
        }
        ensure!(site.database.until_writers(2)?.node == name);
        site.kubectl.run(&format!("uncordon {others}"))?.success()?;
        site.fails_over("the leader is cut off", Site::isolate)
    });
}

#[test]
fn a_worker_of_the_last_release_returns_from_a_fence_and_no_upgrade_or_shutdown_resets() {
    exclusive_scenario("fencing-last-release", |lab| {
        let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(1).workers(3).kubernetes())?;
        cluster.node_mut("worker-3").version = DaemonVersion::Previous;
        let mut site = Site::start(lab, cluster, "worker-3")?;
        site.kubectl.run("cordon cp-1")?.success()?;
        site.cut_power("worker-3")?;
        site.nothing_happens("a machine without fencing", FENCE_TIME)?;
        eventually("the fence", || site.cluster.run("node fence worker-3 --yes")?.success())?;
        site.database.until_writers(2)?;
        lab.heal()?;
        site.cluster.boot("worker-3")?;
        site.cluster.until_health_check("fences", "ok")?;
        site.until_armed()?;
        site.fails_over("cut off", Site::isolate)?;

        import_script(&site.cluster, VERSION, "", DaemonVersion::Current)?;
        let upgrade = format!("upgrade --release {VERSION} --allow-outage --settle 1s --watch");
        site.cluster.run(&upgrade)?.success()?;
        site.nothing_happens("an upgrade", RESET_TIME)?;
        site.until_armed()?;

        // The driver leaves the machines on, and then their network goes.
        site.cluster.write_hook("driver", "exit 0")?;
        site.cluster.run("shutdown --cluster --yes")?.success()?;
        lab.isolate_all(&site.cluster.nodes.values().map(|node| &node.host).collect::<Vec<_>>())?;
        site.nothing_happens("a shutdown of the cluster", RESET_TIME)
    });
}
