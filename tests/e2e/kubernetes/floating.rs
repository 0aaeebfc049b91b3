//! Floating addresses of both families on three control-plane nodes, through planned stops and failures.

use std::time::Instant;

use anyhow::{Context as _, Result, ensure};
use muster_tests::floating::{FLOATING_V4, FLOATING_V6, apply, cut_power, has_address, until_held};
use muster_tests::lab::{AddressFamilies, Lab, run};
use muster_tests::{ClusterPlan, LabCluster, LabHost, eventually, exclusive_scenario, report};

use super::availability::{repeat_during, write};
use super::kubectl::{Kubectl, until_ready};
use super::machine::{minor, pid, shell};

#[test]
fn kubectl_continues_at_a_floating_address_through_stops_and_power_cuts() {
    exclusive_scenario("floating", |lab| {
        let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(3).kubernetes())?;
        // The API servers listen on both families, whatever Kubernetes itself uses.
        cluster.operator.clone().with(AddressFamilies::Both)?;
        for node in cluster.nodes.values() {
            node.host.clone().with(AddressFamilies::Both)?;
        }
        cluster.start_all()?;
        until_ready(&cluster)?;
        unfit_addresses_are_refused(&cluster)?;
        let hosts: Vec<_> = cluster.nodes.values().map(|node| node.host.clone()).collect();
        repeat_during(
            || no_two_holders(&hosts),
            || {
                let clients = a_kubeconfig_has_the_address(&cluster)?;
                no_request_fails_in_a_planned_stop(&mut cluster, &clients)?;
                a_frozen_or_cut_off_holder_loses_it(lab, &cluster, &clients)?;
                kubectl_continues_through_power_cuts(lab, &mut cluster, &clients)
            },
        )
    });
}

/// A host that has an address before and after another one was seen with it has had it at the same time.
fn no_two_holders(hosts: &[LabHost]) -> Result<()> {
    for address in [FLOATING_V4, FLOATING_V6] {
        let mut seen = Vec::new();
        for host in hosts.iter().chain(hosts) {
            seen.extend(has_address(host, address)?.then(|| host.name()));
        }
        seen.dedup();
        ensure!(seen.len() <= 2, "{address} has several holders: {seen:?}");
    }
    Ok(())
}

fn unfit_addresses_are_refused(cluster: &LabCluster) -> Result<()> {
    for (address, cause) in [
        ("192.0.2.9", "outside of the link eth0"),
        ("10.77.0.1", "in use by the machine with the MAC address"),
        ("fd77::1", "in use by the machine with the MAC address"),
        ("10.77.0.3", "in use by the node cp-2"),
    ] {
        let output = apply(cluster, &format!("{{interface: eth0, vip: {{ip: '{address}'}}}}"), "")?;
        ensure!(output.code != Some(0) && output.err.contains(cause), "{address}: {output:?}");
    }
    Ok(())
}

/// Returns a kubectl for each address.
fn a_kubeconfig_has_the_address(cluster: &LabCluster) -> Result<[Kubectl; 2]> {
    let items = format!(
        "{{interface: eth0, vip: {{ip: {FLOATING_V4}}}}}, {{vip: {{ip: '{FLOATING_V6}'}}}}"
    );
    let server = "config view -o jsonpath={.clusters[0].cluster.server}";
    apply(cluster, &items, "cluster: {controlPlane: {endpoint: 'https://api.example'}}")?
        .success()?;
    let named = Kubectl::new(cluster, &["--embed"])?;
    named.until(server, "https://api.example")?;
    let named = named.with(&format!("--server=https://{FLOATING_V4}:6443"));
    named.with("--tls-server-name=api.example").until("get --raw /readyz", "ok")?;

    // An address is no conflict with its own holder.
    let holder = until_held(cluster, FLOATING_V4, None)?;
    apply(cluster, &items.replace("interface: eth0, ", ""), "")?.success()?;
    cluster.until_shown(
        "kubernetes status",
        &format!("{holder} holds the floating address {FLOATING_V4}"),
    )?;
    let kubectl = Kubectl::new(cluster, &["--force"])?;
    kubectl.until(server, &format!("https://{FLOATING_V4}:6443"))?;
    let clients =
        [kubectl.clone(), kubectl.with(&format!("--server=https://[{FLOATING_V6}]:6443"))];
    until_served(&clients)?;

    for (address, peer) in [(FLOATING_V4, "10.77.0.1"), (FLOATING_V6, "fd77::1")] {
        let host = &cluster.node(&until_held(cluster, address, None)?).host;
        let route = shell(host, &format!("ip route get {peer}"))?.success()?;
        let known =
            cluster.members()?.to_string() + &kubectl.run("get nodes -o json")?.success()?;
        ensure!(!(route + &known).contains(&address.to_string()), "{address} is a node's own");
    }
    Ok(clients)
}

fn until_served(clients: &[Kubectl; 2]) -> Result<()> {
    clients.iter().try_for_each(|one| {
        eventually("a write", || write(&one.with("--request-timeout=5s"))?.success().map(drop))
    })
}

/// Restarts the holder's API server, and then stops the `musterd` of the next holder.
fn no_request_fails_in_a_planned_stop(
    cluster: &mut LabCluster,
    clients: &[Kubectl; 2],
) -> Result<()> {
    // etcd drops the writes that arrive while its leader hands over.
    let succeeds = |one| match write(one)? {
        written if written.err.contains("due to previous leader failure") => Ok(()),
        written => written.success().map(drop),
    };
    let writes = || clients.iter().try_for_each(succeeds);
    let first = until_held(cluster, FLOATING_V4, None)?;
    let host = &cluster.node(&first).host;
    // One busy connection through the holder's endpoint, by a client that repeats no refused request.
    let curl = "curl -s --noproxy '*' -w '%{stderr}%{http_code}\\n' --cacert kubelet/ca.pem \
                --cert kubelet/kubelet-client.pem 'https://127.0.0.1:7445/api?n=[1-200000]'";
    let curl = shell(host, &format!("{curl} >/dev/null 2>codes & echo $!"))?.success()?;
    let restart = format!("restart kube-apiserver -n {first} --settle 1s --watch");
    repeat_during(writes, || cluster.run(&restart)?.success().map(drop))?;
    let codes = shell(host, &format!("kill {}; cat codes", curl.trim()))?.success()?;
    let others: Vec<_> = codes.lines().filter(|code| code.len() == 3 && *code != "200").collect();
    // The bug: a request between the end of the shutdown delay and the GOAWAY got a 503. Before 1.27 it is a 429.
    // curl 7.88 does not repeat the one request that the GOAWAY declares unprocessed.
    let is_clean = codes.starts_with("200") && matches!(others[..], [] | ["000"]);
    ensure!(is_clean || minor()? < 27, "replies during the restart: {others:?}");

    let second = until_held(cluster, FLOATING_V4, Some(&first))?;
    cluster.until_healthy()?;
    repeat_during(writes, || {
        let host = &cluster.node(&second).host;
        run("kill", &["-TERM", &pid(host, "musterd")?.to_string()])?;
        eventually("its end", || pid(host, "musterd").err().context("musterd runs"))?;
        until_held(cluster, FLOATING_V4, Some(&second)).map(drop)
    })?;
    cluster.kill(&second)?;
    cluster.start(&second)?;
    cluster.until_healthy()
}

fn a_frozen_or_cut_off_holder_loses_it(
    lab: &Lab,
    cluster: &LabCluster,
    clients: &[Kubectl; 2],
) -> Result<()> {
    let frozen = until_held(cluster, FLOATING_V6, None)?;
    let process = pid(&cluster.node(&frozen).host, "musterd")?.to_string();
    run("kill", &["-STOP", &process])?;
    until_held(cluster, FLOATING_V6, Some(&frozen))?;
    run("kill", &["-CONT", &process])?;
    until_served(clients)?;
    cluster.until_healthy()?;

    // Clients still reach it.
    let cut = until_held(cluster, FLOATING_V4, None)?;
    let others = cluster.nodes.iter().filter(|(name, _)| **name != cut);
    lab.partition(
        &[&cluster.node(&cut).host],
        &others.map(|(_, node)| &node.host).collect::<Vec<_>>(),
    )?;
    until_held(cluster, FLOATING_V4, Some(&cut))?;
    until_served(clients)?;
    lab.heal()?;
    cluster.until_healthy()
}

/// Cuts the power of the holder, and after its return that of a node that never had the address since.
fn kubectl_continues_through_power_cuts(
    lab: &Lab,
    cluster: &mut LabCluster,
    clients: &[Kubectl; 2],
) -> Result<()> {
    let (first, start) = (until_held(cluster, FLOATING_V4, None)?, Instant::now());
    cut_power(lab, cluster, &first)?;
    let second = until_held(cluster, FLOATING_V4, Some(&first))?;
    report(format_args!("the floating address moved {:?} after a power cut", start.elapsed()));
    until_served(clients)?;
    lab.heal()?;
    cluster.start(&first)?;
    cluster.until_healthy()?;

    let third = cluster.names().into_iter().find(|name| ![&first, &second].contains(&name));
    cut_power(lab, cluster, &third.context("no third node")?)?;
    until_served(clients)
}
