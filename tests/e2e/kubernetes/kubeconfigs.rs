//! A kubeconfig through the restart and the demotion of the node that it names, and one with a floating address.

use std::fs;
use std::net::{IpAddr, TcpStream};

use anyhow::{Context as _, Result, ensure};
use muster_tests::ctl::{binary, output_of};
use muster_tests::floating::{FLOATING_V4, until_held};
use muster_tests::lab::{inside, run};
use muster_tests::{ClusterPlan, LabCluster, LabHost, eventually, exclusive_scenario};
use serde_json::Value;

use super::kubectl::{Kubectl, until_ready};
use super::machine::{pid, shell};

/// Returns the JSON of `kubeconfig`, which has written the file of [`Kubectl::new`] without options.
fn write_kubeconfig(cluster: &LabCluster) -> Result<Value> {
    let file = cluster.operator.dir().join("kubeconfig").display().to_string();
    eventually("a kubeconfig", || cluster.ctl(&["kubeconfig", &file, "-o", "json"])?.json())
}

fn has_api_port(from: &LabHost, address: IpAddr) -> Result<bool> {
    inside(from, async || Ok(TcpStream::connect((address, 6443)).is_ok()))
}

fn firewall_opens_api_port(cluster: &LabCluster, host: &LabHost) -> Result<bool> {
    let mut command = host.command(binary("musterd")?);
    command.args(["firewall", "ufw", "--config"]).arg(&cluster.config);
    command.arg("--state-dir").arg(host.dir().join("state"));
    Ok(output_of(&mut command)?.success()?.contains("allow 6443/tcp"))
}

#[test]
fn a_starting_api_server_forbids_nothing() {
    exclusive_scenario("starting-api-server", |lab| {
        let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(1).kubernetes())?;
        cluster.start_all()?;
        let admin = until_ready(&cluster)?;
        let host = &cluster.node("cp-1").host;
        admin.until("get nodes -o name", "node/cp-1")?;

        // A server opens its port long before it serves, so this request is the first that it answers.
        let first_request = |kubectl: &Kubectl| {
            eventually("a connection", || {
                let output = kubectl.run("get --raw /api/v1/namespaces/default")?;
                ensure!(!output.err.contains("refused") && !output.err.contains("timeout"));
                Ok(output)
            })
        };
        let viewer = Kubectl::new(&cluster, &["--embed", "--role=view"])?;
        eventually("the viewer's role", || first_request(&viewer)?.success())?;
        let on_node = admin.on(host).with(&format!("--server=https://{}:6443", host.ip()));
        let server = pid(host, "kube-apiserver")?;
        run("kill", &["-KILL", &server.to_string()])?;
        eventually("its end", || {
            ensure!(!fs::exists(format!("/proc/{server}"))?);
            Ok(())
        })?;
        std::thread::scope(|scope| {
            let clients = [&admin, &viewer, &on_node].map(|one| scope.spawn(|| first_request(one)));
            clients.into_iter().try_for_each(|client| {
                client.join().ok().context("a client has panicked")??.success().map(drop)
            })
        })?;

        cluster.until_healthy()?;
        let tables = shell(host, "nft list tables")?.success()?;
        ensure!(!tables.contains("muster-api-start"), "the port is still closed: {tables}");
        Ok(())
    });
}

#[test]
fn a_kubeconfig_works_after_the_demotion_of_its_node_and_after_its_promotion() {
    exclusive_scenario("demoted-kubeconfig", |lab| {
        let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(1).workers(1).kubernetes())?;
        cluster.start_all()?;
        let kubectl = until_ready(&cluster)?;
        let written = write_kubeconfig(&cluster)?;
        let (first, second) = (cluster.node("cp-1").host.clone(), &cluster.node("worker-1").host);
        ensure!(!has_api_port(&cluster.operator, second.ip())?, "a plain worker has the port");
        ensure!(!firewall_opens_api_port(&cluster, second)?);
        // As in a file of 0.2.0, kubectl then verifies the node's address.
        let by_address = kubectl.with(&format!("--tls-server-name={}", first.ip()));
        let change = |cluster: &LabCluster, line: &str| {
            eventually(line, || cluster.run(line)?.success())?;
            cluster.until_healthy()
        };

        change(&cluster, "node promote worker-1 --yes")?;
        change(&cluster, "node demote cp-1 --yes")?;
        ensure!(pid(&first, "kube-apiserver").is_err(), "the worker runs an API server");
        for (name, client) in [("new", &kubectl), ("old", &by_address)] {
            eventually("a write", || client.run(&format!("create configmap {name}"))?.success())?;
        }
        ensure!(!has_api_port(&first, [127, 0, 0, 1].into())?, "it listens on every address");
        ensure!(firewall_opens_api_port(&cluster, &first)?);
        ensure!(written["dependsOn"] == "cp-1", "{written}");

        cluster.kill("cp-1")?;
        cluster.start("cp-1")?;
        by_address.until("get configmap new -o name", "configmap/new")?;
        cluster.until_healthy()?;

        // Its own port is no obstacle.
        change(&cluster, "node promote cp-1 --yes")?;
        pid(&first, "kube-apiserver")?;
        kubectl.until("get configmap old -o name", "configmap/old")
    });
}

#[test]
fn the_first_kubeconfig_has_the_floating_address_of_init() {
    exclusive_scenario("init-floating", |lab| {
        let option = format!("--floating-address={FLOATING_V4}");
        let mut cluster = LabCluster::plan_with(lab, &ClusterPlan::of(3).kubernetes(), &[&option])?;
        cluster.start_all()?;
        let written = write_kubeconfig(&cluster)?;
        ensure!(written["server"] == format!("https://{FLOATING_V4}:6443"), "{written}");
        ensure!(written["dependsOn"].is_null(), "{written}");
        let kubectl = until_ready(&cluster)?;
        cluster.kill(&until_held(&cluster, FLOATING_V4, None)?)?;
        eventually("a write", || {
            super::availability::write(&kubectl.with("--request-timeout=5s"))?.success().map(drop)
        })
    });
}
