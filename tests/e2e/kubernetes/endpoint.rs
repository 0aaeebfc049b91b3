//! The API endpoints and the kubelets' rights, in the cluster of three control-plane nodes and a worker.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;

use anyhow::{Result, ensure};
use muster_tests::lab::{inside, run};
use muster_tests::machines::PROGRAMS;
use muster_tests::{LabCluster, eventually};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use super::kubectl::{Kubectl, until_shown};
use super::machine::{minor, pid, shell};

const CONNECTIONS: usize = 5000;

/// An API server answers plain HTTP with an error, so the test needs no TLS handshakes.
pub(super) fn serves_many_connections_at_a_time(cluster: &LabCluster) -> Result<()> {
    let maximum = getrlimit(Resource::Nofile).maximum;
    setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum })?;
    inside(&cluster.node("worker-1").host, async || {
        let all: Result<Vec<_>, _> =
            (0..CONNECTIONS).map(|_| TcpStream::connect("127.0.0.1:7445")).collect();
        let mut all = all?;
        all.iter_mut().try_for_each(|one| one.write_all(b"GET / HTTP/1.0\r\n\r\n"))?;
        for one in &mut all {
            let mut answer = [0; 12];
            one.read_exact(&mut answer)?;
            ensure!(answer == *b"HTTP/1.0 400", "{answer:?}");
        }
        Ok(())
    })
}

/// Every node's first write after the kill succeeds.
fn serve_without_a_killed_server(
    cluster: &LabCluster,
    kubectl: &Kubectl,
    node: &str,
) -> Result<()> {
    let server = pid(&cluster.node(node).host, "kube-apiserver")?.to_string();
    run("kill", &["-KILL", &server])?;
    eventually("its end", || {
        ensure!(!std::path::Path::new("/proc").join(&server).exists());
        Ok(())
    })?;
    for (name, node) in &cluster.nodes {
        kubectl.on(&node.host).run(&format!("create configmap through-{name}"))?.success()?;
    }
    Ok(())
}

/// Kills the API server of a node, which then looks like a new machine with programs of a distant version.
pub(super) fn a_distant_version_does_not_join(
    cluster: &LabCluster,
    kubectl: &Kubectl,
    node: &str,
) -> Result<()> {
    let (host, present) = (&cluster.node(node).host, minor()?);
    let distant = if present > 21 { present - 2 } else { present + 2 };
    cluster.write_hook("distant", &format!("echo Kubernetes v1.{distant}.0"))?;
    let (script, program) =
        (cluster.operator.dir().join("distant"), format!("{PROGRAMS}/kube-apiserver"));
    shell(host, &format!("mount --bind {} {program}", script.display()))?.success()?;
    serve_without_a_killed_server(cluster, kubectl, node)?;
    std::fs::remove_file(host.dir().join("state/kubernetes/version"))?;
    let refusal = format!("1.{distant}.0 cannot run next to the cluster's 1.{present}.");
    cluster.until_shown("status -o json", &refusal)?;
    shell(host, &format!("umount --lazy {program}"))?.success()?;
    cluster.until_healthy().map(drop)
}

pub(super) fn a_kubelet_reads_the_secrets_of_its_own_pods_only(
    cluster: &LabCluster,
    kubectl: &Kubectl,
) -> Result<()> {
    kubectl.run("create secret generic of-worker")?.success()?;
    let spec = r#"{"spec":{"nodeName":"worker-1","imagePullSecrets":[{"name":"of-worker"}]}}"#;
    let pod = "run holder --image=muster.internal/busybox:1 --restart=Never";
    kubectl.run(&format!("{pod} --overrides={spec} --command -- true"))?.success()?;
    let curl = "curl -s --noproxy '*' -w '=%{http_code}' --cacert kubelet/ca.pem --cert kubelet/kubelet-client.pem \
                https://127.0.0.1:7445/api/v1/namespaces/default/secrets/of-worker";
    until_shown("=200", || shell(&cluster.node("worker-1").host, curl))?;
    let other = shell(&cluster.node("cp-1").host, curl)?.out;
    ensure!(other.ends_with("=403"), "{other}");
    kubectl.run("delete pod holder --wait=false")?.success().map(drop)
}
