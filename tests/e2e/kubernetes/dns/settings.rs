//! The operator's settings of DNS, and forwarding loops.

use std::fs;

use anyhow::{Result, ensure};
use muster_tests::{LabCluster, LabHost, coredns};

use super::dig;
use super::world::Upstreams;
use crate::kubectl::{configure, until_shown};

fn dns(settings: &str) -> String {
    format!("cluster: {{network: {{dns: {{{settings}}}}}}}")
}

/// F8 of the workloads: the flag was accepted, and had no effect on the cluster's DNS.
pub(super) fn kubelets_file_names_the_upstreams(
    cluster: &LabCluster,
    host: &LabHost,
    upstreams: &Upstreams,
) -> Result<()> {
    until_shown("status: REFUSED", || dig(host, "wiki.corp.example"))?;
    let file = host.dir().join("pods-resolv.conf");
    fs::write(&file, format!("nameserver {}\n", upstreams.stub.ip()))?;
    let flag = format!("resolv-conf: '{}'", file.display());
    configure(cluster, &format!("machine: {{kubelet: {{extraArgs: {{{flag}}}}}}}"))?;
    until_shown("192.0.2.80", || dig(host, "wiki.corp.example"))
}

pub(super) fn a_loop_is_refused_or_else_survived(
    cluster: &LabCluster,
    host: &LabHost,
    upstreams: &Upstreams,
) -> Result<()> {
    let address = "127.0.0.1:5300".parse()?;
    let start_loop = || coredns::serve(host, address, &[(".", "forward . 169.254.20.10")]);
    let stub = format!("stubDomains: {{loop.example: {{servers: ['{address}']}}}}");
    let server = start_loop()?;
    for (settings, cause) in [
        ("upstreams: [169.254.20.10]", "is the cluster's own DNS server, a forwarding loop"),
        (
            &format!("upstreams: ['{address}']"),
            "upstreams on cp-1 would be a forwarding loop: 127.0.0.1:5300",
        ),
        (&stub, "loop.example on cp-1 would be a forwarding loop: 127.0.0.1:5300"),
    ] {
        let refused = cluster.ctl(&["config", "patch", "-p", &dns(settings)])?;
        ensure!(refused.code != Some(0) && refused.err.contains(cause), "{refused:?}");
    }
    drop(server);

    // The server becomes a loop after the check.
    configure(cluster, &dns(&format!("upstreams: ['{}'], {stub}", upstreams.main)))?;
    until_shown("status: SERVFAIL", || dig(host, "a.loop.example"))?;
    let server = start_loop()?;
    until_shown("status: SERVFAIL", || dig(host, "b.loop.example"))?;
    cluster.until_shown("logs musterd -n cp-1", "DNS forwarding loop: this server")?;
    until_shown("192.0.2.9", || dig(host, "outside.lab.example"))?;
    drop(server);
    let hosts = "hosts /dev/null {\n192.0.2.44 b.loop.example\n}";
    let _repaired = coredns::serve(host, address, &[(".", hosts)])?;
    until_shown("192.0.2.44", || dig(host, "b.loop.example"))
}

/// A new process answers pods before it has the cluster's configuration. The machine's server would refuse this name.
pub(super) fn a_restarted_node_has_them_at_once(
    cluster: &mut LabCluster,
    host: &LabHost,
    upstreams: &Upstreams,
) -> Result<()> {
    configure(
        cluster,
        &dns(&format!("stubDomains: {{corp.example: {{servers: ['{}']}}}}", upstreams.stub)),
    )?;
    until_shown("192.0.2.80", || dig(host, "wiki.corp.example"))?;
    cluster.kill("cp-1")?;
    cluster.start("cp-1")?;
    let first =
        muster_tests::eventually("an answer", || dig(host, "wiki.corp.example")?.success())?;
    ensure!(first.contains("192.0.2.80"), "{first}");
    Ok(())
}
