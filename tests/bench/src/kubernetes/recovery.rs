//! Times for which users wait after a power cut or a restart, next to kubeadm. One client decides each for both.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::{Duration, Instant, UNIX_EPOCH};

use anyhow::{Context as _, Result, anyhow, ensure};
use hyper::Method;
use muster_tests::cluster::HEALTHY;
use muster_tests::ctl::output_of;
use muster_tests::database::Database;
use muster_tests::lab::{self, inside};
use muster_tests::machines::{in_workspace, prepared};
use muster_tests::service_load::{time_of_failures, until_served_by};
use muster_tests::{ClusterPlan, Lab, LabCluster, LabHost, eventually};
use serde_json::{Value, json};

use super::client::Kubeconfig;
use super::moves::{PATIENCE, SingleReplicas};
use crate::measurement::{Measurement, Samples};
use crate::peers::kubeadm::{KubeadmCluster, PreloadedDisk};
use crate::usage::pid_of;
use crate::{BenchRun, say};

/// Pause between two looks at the cluster.
const POLL: Duration = Duration::from_millis(50);

/// The name of the controller manager's process, as the kernel cuts it.
const MANAGER: &str = "kube-controller";

/// The machines of one of the two.
enum Machines {
    Muster(Box<LabCluster>),
    Kubeadm(KubeadmCluster),
}

/// A running cluster.
struct Subject<'a> {
    machines: Machines,
    lab: &'a Lab,
    /// The control plane first.
    hosts: Vec<LabHost>,
    operator: LabHost,
    kubeconfig: PathBuf,
    database: Database,
    /// Time of its first start.
    bootstrap: Duration,
}

/// Samples of one of the two.
#[derive(Default)]
struct Times {
    worker_cut: CutTimes,
    holder_cut: CutTimes,
    manager_restart: Samples,
    bootstrap: Samples,
    second_start: Samples,
}

/// Times from a power cut.
#[derive(Default)]
struct CutTimes {
    last_failure: Samples,
    /// These two lack the runs in which the application has not answered again.
    deployment: Samples,
    database: Samples,
}

pub(crate) fn run(bench: &mut BenchRun) -> Result<()> {
    say("recovery: making the images for kubeadm");
    let disk = PreloadedDisk::install()?;
    let (mut ours, mut theirs, count) = (Times::default(), Times::default(), bench.amount(3, 1));
    for time in 1..=count {
        for (disk, times) in [(None, &mut ours), (Some(&disk), &mut theirs)] {
            let name = if disk.is_some() { "kubeadm" } else { "musterd" };
            say(&format!("recovery: {name}, {time} of {count}"));
            Subject::start(&Lab::new()?, (1, 2), disk)?.measure_small(times)?;
            let lab = Lab::new()?;
            let mut subject = Subject::start(&lab, (3, 0), disk)?;
            times.bootstrap.push_seconds(subject.bootstrap);
            times.second_start.push_seconds(subject.start_again()?);
            let service = subject.deploy()?;
            if time == count {
                subject.count_false_markings(bench)?;
            }
            let holder = subject.movable_holder()?;
            subject.cut_power(holder, service, &mut times.holder_cut)?;
        }
    }
    let bootstrap = ours.bootstrap.percentile(50);
    let mut add = |what: &str, of: fn(&Times) -> &Samples, target: Option<(f64, &str)>| {
        for (name, samples, target) in
            [("musterd", of(&ours), target), ("kubeadm", of(&theirs), None)]
        {
            let measured = if samples.is_empty() {
                Measurement::one((what, name), "s", PATIENCE.as_secs_f64(), 1)
                    .note("no answer by then")
            } else {
                Measurement::spread((what, name), "s", samples, 95)
            };
            bench.report.add(match target {
                Some((limit, text)) => measured.at_most(limit, text),
                None => measured,
            });
        }
    };
    let target = Some((4.0, "4 s"));
    add(
        "power cut of a worker to the last failed request",
        |all| &all.worker_cut.last_failure,
        target,
    );
    add("the same for the holder of the leases", |all| &all.holder_cut.last_failure, target);
    let what = "power cut of a worker until its Deployment answers";
    add(what, |all| &all.worker_cut.deployment, Some((15.0, "15 s")));
    let what = "power cut of the holder of the leases until its Deployment answers";
    add(what, |all| &all.holder_cut.deployment, Some((20.0, "20 s")));
    let what = "power cut of a worker until its StatefulSet answers";
    add(what, |all| &all.worker_cut.database, Some((20.0, "20 s")));
    let what = "power cut of the holder of the leases until its StatefulSet answers";
    add(what, |all| &all.holder_cut.database, Some((25.0, "25 s")));
    let what = "planned restart of the controller manager until controllers act";
    add(what, |all| &all.manager_restart, Some((3.0, "3 s")));
    add("3 nodes: first power-on until Ready and controllers act", |all| &all.bootstrap, None);
    let target = Some((bootstrap, "no slower than the first"));
    add("the same after a clean stop", |all| &all.second_start, target);
    Ok(())
}

impl<'a> Subject<'a> {
    /// Starts kubeadm if it gets a disk, and otherwise Muster.
    fn start(
        lab: &'a Lab,
        (voters, workers): (u8, u8),
        disk: Option<&PreloadedDisk>,
    ) -> Result<Self> {
        let (machines, hosts, operator, kubeconfig) = if let Some(disk) = disk {
            let cluster = KubeadmCluster::plan(lab, voters + workers, disk)?.workers(workers);
            let (hosts, kubeconfig) = (cluster.hosts.clone(), cluster.kubeconfig());
            (Machines::Kubeadm(cluster), hosts, lab.host("operator")?, kubeconfig)
        } else {
            let plan = ClusterPlan::of(voters).workers(workers).kubernetes();
            let mut cluster = LabCluster::plan(lab, &plan)?;
            cluster.nodes.values_mut().for_each(|node| node.is_under_init = true);
            let hosts = cluster.nodes.values().map(|node| node.host.clone()).collect();
            let operator = cluster.operator.clone();
            let kubeconfig = operator.dir().join("kubeconfig");
            (Machines::Muster(Box::new(cluster)), hosts, operator, kubeconfig)
        };
        let (database, bootstrap) = (Database::prepare(lab, &hosts)?, Duration::ZERO);
        let mut subject = Self { machines, lab, hosts, operator, kubeconfig, database, bootstrap };
        subject.bootstrap = subject.power_on(&[])?;
        if let Machines::Muster(cluster) = &subject.machines {
            cluster
                .ctl(&["config", "patch", "--yes", "-p", "machine: {fencing: true}"])?
                .success()?;
        }
        Ok(subject)
    }

    /// Returns the time until every kubelet has reported Ready after these heartbeats, and controllers act.
    fn power_on(&mut self, before: &[Value]) -> Result<Duration> {
        let begun = super::power_on::start_clock()?;
        match &mut self.machines {
            Machines::Kubeadm(cluster) => cluster.start_all()?,
            Machines::Muster(cluster) => {
                cluster.start_all()?;
                let line = format!("kubeconfig {} --embed --no-wait", self.kubeconfig.display());
                if !self.kubeconfig.exists() {
                    eventually("a kubeconfig", || cluster.run(&line)?.success())?;
                }
            }
        }
        poll(|| {
            let now = self.heartbeats()?;
            ensure!(now.len() == self.hosts.len() && now.iter().all(|new| !before.contains(new)));
            Ok(())
        })?;
        self.until_controllers_act()?;
        let took = begun.elapsed();
        match &mut self.machines {
            Machines::Muster(cluster) => cluster.until_complete()?,
            Machines::Kubeadm(cluster) => {
                poll(|| cluster.has_finished()?.then_some(()).context("kubeadm"))?;
            }
        }
        Ok(took)
    }

    fn measure_small(mut self, times: &mut Times) -> Result<()> {
        let service = self.deploy()?;
        times.manager_restart.push_seconds(self.restart_manager()?);
        self.cut_power(1, service, &mut times.worker_cut)
    }

    fn start_again(&mut self) -> Result<Duration> {
        let before = self.heartbeats()?;
        // Heartbeats are in seconds.
        std::thread::sleep(Duration::from_secs(1));
        match &mut self.machines {
            Machines::Kubeadm(cluster) => cluster.shut_down()?,
            Machines::Muster(cluster) => {
                for host in &self.hosts {
                    signal("-TERM", pid_of(host, "muster-init")?)?;
                }
                for node in cluster.nodes.values_mut() {
                    node.process.take().context("it does not run")?.wait_exit(HEALTHY)?;
                }
            }
        }
        self.power_on(&before)
    }

    /// Returns the time from the exit of the only controller manager until the next one acts.
    fn restart_manager(&self) -> Result<Duration> {
        let old = pid_of(&self.hosts[0], MANAGER)?;
        let line = "service restart kube-controller-manager -n cp-1 --yes";
        let machines = &self.machines;
        std::thread::scope(|scope| {
            let restart = scope.spawn(|| match machines {
                Machines::Muster(cluster) => cluster.run(line)?.success().map(drop),
                Machines::Kubeadm(_) => signal("-TERM", old),
            });
            poll(|| std::fs::read_link(format!("/proc/{old}/exe")).err().context("it runs"))?;
            let begun = Instant::now();
            self.until_controllers_act()?;
            let took = begun.elapsed();
            restart.join().map_err(|_| anyhow!("the restart panicked"))?.map(|()| took)
        })
    }

    /// Returns the host whose controller manager leads. It is not the first, to which all of kubeadm's nodes connect.
    fn movable_holder(&self) -> Result<usize> {
        let first = pid_of(&self.hosts[0], MANAGER)?;
        signal("-STOP", first)?;
        let holder = poll(|| {
            let path = "/apis/coordination.k8s.io/v1/namespaces/kube-system/leases/kube-controller-manager";
            let lease = self.call(Method::GET, path, String::new())?;
            let holder = lease["spec"]["holderIdentity"].as_str().unwrap_or_default();
            (1..self.hosts.len())
                .find(|at| holder.starts_with(self.hosts[*at].name()))
                .context("none")
        })?;
        signal("-KILL", first)?;
        self.until_controllers_act()?;
        poll(|| pid_of(&self.hosts[0], MANAGER).ok().filter(|pid| *pid != first).context("none"))?;
        Ok(holder)
    }

    fn cut_power(&mut self, at: usize, service: SocketAddr, times: &mut CutTimes) -> Result<()> {
        let (client, victim) = (&self.hosts[0], &self.hosts[at]);
        let singles =
            SingleReplicas::deploy(|line| self.kubectl(line), &self.database, client, victim)?;
        until_served_by(client, service, self.hosts.len())?;
        if let Machines::Muster(cluster) = &self.machines {
            cluster.until_health_check("fencing", "ok")?;
        }
        let mut answers = [None; 2];
        times.last_failure.push_seconds(time_of_failures(client, service, || {
            let cut = Instant::now();
            // Without power a machine resets no connection.
            victim.script("ip link set eth0 down")?;
            match &mut self.machines {
                Machines::Muster(cluster) => cluster.kill(victim.name())?,
                Machines::Kubeadm(cluster) => cluster.kill(at)?,
            }
            answers = singles.until_answers(client, cut)?;
            Ok(())
        })?);
        for (samples, time) in [&mut times.deployment, &mut times.database].into_iter().zip(answers)
        {
            if let Some(time) = time {
                samples.push_seconds(time);
            }
        }
        self.database.writers().map(drop)
    }

    /// Counts the withdrawals, moves and fences in a rollout, under loss, and with saturated processors.
    fn count_false_markings(&self, bench: &mut BenchRun) -> Result<()> {
        let Machines::Muster(cluster) = &self.machines else { return Ok(()) };
        let span = Duration::from_secs(bench.amount(45, 10).into());
        let rollout = || cluster.run("restart --settle 1s --watch")?.success();
        rollout()?;
        self.lab.lose(20)?;
        std::thread::sleep(span);
        self.lab.heal()?;
        cluster.until_healthy()?;
        let (end, cores) = (Instant::now() + span, std::thread::available_parallelism()?.get());
        std::thread::scope(|scope| {
            for _ in 0..4 * cores {
                scope.spawn(|| {
                    while Instant::now() < end {
                        std::hint::spin_loop();
                    }
                });
            }
            rollout()
        })?;
        cluster.until_healthy()?;
        let events = cluster.run("events")?.success()?;
        let kinds = ["pods-withdrawn", "pods-moved", "fence-node"];
        let count = u32::try_from(kinds.iter().flat_map(|kind| events.matches(kind)).count())?;
        let what = "false markings in a rollout, under 20 % loss, and in a rollout with saturated processors";
        let markings = Measurement::one((what, "musterd"), "nodes", count.into(), 3);
        bench.report.add(markings.at_most(0.0, "none"));
        Ok(())
    }

    fn kubectl(&self, line: &str) -> Result<String> {
        let mut command = self.operator.client(prepared().join("kubectl"));
        command.arg("--kubeconfig").arg(&self.kubeconfig).args(line.split(' '));
        command.env("HOME", self.operator.dir()).current_dir(in_workspace("deploy/kubernetes"));
        output_of(&mut command)?.success()
    }

    /// Runs a pod of the workload on each node. Returns the address of their Service.
    fn deploy(&self) -> Result<SocketAddr> {
        let kubectl = |line: &str| self.kubectl(line);
        kubectl("apply -f web.yaml")?;
        kubectl(&format!("scale deployment web --replicas={}", self.hosts.len()))?;
        let address = kubectl("get service web -o jsonpath={.spec.clusterIP}")?;
        let service = SocketAddr::new(address.trim().parse()?, 80);
        until_served_by(&self.hosts[0], service, self.hosts.len())?;
        Ok(service)
    }

    /// Returns the name and the last heartbeat of each Node that is Ready.
    fn heartbeats(&self) -> Result<Vec<Value>> {
        let nodes = self.call(Method::GET, "/api/v1/nodes", String::new())?;
        let heartbeat = |node: &Value| {
            let mut conditions = node["status"]["conditions"].as_array()?.iter();
            let ready = conditions.find(|one| one["type"] == "Ready" && one["status"] == "True")?;
            Some(json!([node["metadata"]["name"], ready["lastHeartbeatTime"]]))
        };
        Ok(nodes["items"].as_array().context("no list")?.iter().filter_map(heartbeat).collect())
    }

    /// Waits until a new namespace has got its account.
    fn until_controllers_act(&self) -> Result<()> {
        let name = poll(|| {
            let name = format!("probe-{}", UNIX_EPOCH.elapsed()?.as_micros());
            let namespace = json!({"metadata": {"name": name}}).to_string();
            self.call(Method::POST, "/api/v1/namespaces", namespace).map(|_| name)
        })?;
        let path = format!("/api/v1/namespaces/{name}/serviceaccounts/default");
        poll(|| self.call(Method::GET, &path, String::new()).map(drop))
    }

    /// Calls the API server of the first node.
    fn call(&self, method: Method, path: &str, body: String) -> Result<Value> {
        let (kubeconfig, first) = (Kubeconfig::read(&self.kubeconfig)?, self.hosts[0].ip());
        inside(&self.operator, async || {
            let mut client = kubeconfig.client(SocketAddr::new(first, kubeconfig.server.port()));
            Ok(serde_json::from_slice(&client.send(method, path, body).await?)?)
        })
    }
}

/// Like `eventually`, whose pauses grow too long for a measurement.
fn poll<T>(mut check: impl FnMut() -> Result<T>) -> Result<T> {
    let begun = Instant::now();
    loop {
        match check() {
            Err(_) if begun.elapsed() < HEALTHY => std::thread::sleep(POLL),
            result => return result,
        }
    }
}

fn signal(signal: &str, pid: u32) -> Result<()> {
    lab::run("kill", &[signal, &pid.to_string()]).map(drop)
}
