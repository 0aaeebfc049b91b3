//! The steps of docs/guide/dns.md from the built-in DNS to `CoreDNS`.

use std::fs;

use anyhow::{Result, ensure};
use muster_tests::machines::in_workspace;
use muster_tests::{LabCluster, LabHost, coredns, eventually};

use super::dig;
use crate::kubectl::{Kubectl, configure, until_shown};

pub(super) fn pods_move_to_coredns(
    cluster: &LabCluster,
    kubectl: &Kubectl,
    host: &LabHost,
) -> Result<()> {
    let [old] = kubectl.deploy()?;
    let kube_dns = "kube-dns.kube-system.svc.cluster.local";
    let lookup =
        format!("exec {} -- nslookup -type=a web.default.svc.cluster.local {kube_dns}", old.name);
    let printed = eventually("an answer of kube-dns", || kubectl.run(&lookup)?.success())?;
    ensure!(printed.contains("169.254.20.10"), "{printed}");

    let file = cluster.operator.dir().join("coredns.yaml");
    fs::write(&file, manifest(host)?)?;
    kubectl.run(&format!("apply -f {}", file.display()))?.success()?;
    kubectl
        .until("-n kube-system get deployment coredns -o jsonpath={.status.readyReplicas}", "1")?;
    until_shown("10.96.0.10", || dig(host, kube_dns))?;
    configure(cluster, "machine: {kubelet: {clusterDNS: [10.96.0.10]}}")?;
    cluster.until_shown("config status", "musterctl config rollout")?;
    cluster.run("config rollout --settle 1s --allow-outage --watch")?.success()?;

    // A pod from before keeps the built-in server.
    until_shown("nameserver 169.254.20.10", || {
        kubectl.run("exec deployment/web -- cat /etc/resolv.conf")
    })?;
    kubectl.until_served()?;
    kubectl.run(&format!("delete pod {}", old.name))?.success()?;
    until_shown("nameserver 10.96.0.10", || {
        kubectl.run("exec deployment/web -- cat /etc/resolv.conf")
    })?;
    kubectl.until_served()
}

/// Returns the manifest of the guide with one pod. There is no registry, so the program comes from the node's disk.
fn manifest(host: &LabHost) -> Result<String> {
    let program = host.dir().join("coredns");
    fs::copy(coredns::program()?, &program)?;
    let volume =
        format!("volumes: [{{name: program, hostPath: {{path: '{}'}}}}, ", program.display());
    let mut text = fs::read_to_string(in_workspace("deploy/kubernetes/coredns.yaml"))?;
    for (old, new) in [
        ("replicas: 2", "replicas: 1"),
        ("registry.k8s.io/coredns/coredns:v1.12.1", "muster.internal/busybox:1"),
        ("args: [", "command: [/coredns, "),
        ("volumeMounts: [", "volumeMounts: [{name: program, mountPath: /coredns}, "),
        ("volumes: [", &volume),
    ] {
        ensure!(text.contains(old), "the manifest lacks {old}");
        text = text.replace(old, new);
    }
    Ok(text)
}
