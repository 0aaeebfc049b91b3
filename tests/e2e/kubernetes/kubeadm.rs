//! A node's certificates, as kubeadm and OpenSSL judge them.

use anyhow::{Result, ensure};
use muster_tests::LabHost;
use muster_tests::ctl::CommandOutput;
use muster_tests::machines::PROGRAMS;
use serde_json::json;

use super::machine::{minor, shell};

/// Directories in the machine's memory: for the node's files under kubeadm's names, and for those that kubeadm makes.
const OURS: &str = "/run/pki-of-muster";
const THEIRS: &str = "/run/pki-of-kubeadm";

/// Certificates with their keys: kubeadm's name, the node's file, the authority, and OpenSSL's purpose. Muster has
/// no `etcd/healthcheck-client`.
const LEAVES: [[&str; 4]; 6] = [
    ["apiserver", "kube-apiserver/apiserver.pem", "ca", "sslserver"],
    ["apiserver-kubelet-client", "kube-apiserver/apiserver-kubelet-client.pem", "ca", "sslclient"],
    ["front-proxy-client", "kube-apiserver/front-proxy-client.pem", "front-proxy-ca", "sslclient"],
    ["apiserver-etcd-client", "kube-apiserver/apiserver-etcd-client.pem", "etcd/ca", "sslclient"],
    ["etcd/server", "$etcd/server.pem", "etcd/ca", "sslserver"],
    ["etcd/peer", "$etcd/peer.pem", "etcd/ca", "sslclient"],
];

/// The other files. No unit has the keys of the last two authorities, so kubeadm treats these as external.
const OTHERS: [[&str; 2]; 6] = [
    ["sa.key", "kube-apiserver/service-account-key.pem"],
    ["sa.pub", "kube-apiserver/service-account-public-key.pem"],
    ["ca.key", "kube-controller-manager/ca-key.pem"],
    ["ca.crt", "kube-apiserver/ca.pem"],
    ["front-proxy-ca.crt", "kube-apiserver/front-proxy-ca.pem"],
    ["etcd/ca.crt", "kube-apiserver/etcd-ca.pem"],
];

pub(super) fn and_openssl_accept_the_certificates(host: &LabHost) -> Result<()> {
    copy_files(host)?;
    configure(host)?;
    let leaves = LEAVES.map(|[name, ..]| name);
    for name in ["ca", "front-proxy-ca", "etcd/ca", "sa"].iter().chain(&leaves) {
        // It generates a file that it cannot read, and only warns of a certificate that has expired.
        let output = kubeadm(host, OURS, &name.replace('/', "-"))?;
        let is_accepted = output.out.contains("existing") && !output.err.contains("WARNING");
        ensure!(output.code == Some(0) && is_accepted, "{name}: {output:?}");
    }

    // kubeadm does not check the names in a certificate. So each must have those of kubeadm's own.
    kubeadm(host, THEIRS, "all")?.success()?;
    for leaf @ [name, ..] in LEAVES {
        let show = format!("openssl x509 -noout -ext subjectAltName -in {THEIRS}/{name}.crt");
        let shown = shell(host, &show)?.success()?;
        let names = shown.lines().skip(1).flat_map(|line| line.trim().split(", "));
        let options = names.map(|name| {
            name.replace("DNS:", "-verify_hostname ").replace("IP Address:", "-verify_ip ")
        });
        let all: Vec<_> = options.chain([String::new()]).map(|name| verify(leaf, &name)).collect();
        ensure!(leaf[3] == "sslclient" || all.len() > 1, "no names in {shown}");
        shell(host, &all.join(" && "))?.success()?;
    }

    let other_name = verify(LEAVES[0], "-verify_hostname other.example");
    ensure!(shell(host, &other_name)?.failure(2)?.contains("hostname mismatch"), "any name passes");
    shell(host, &format!("cp {THEIRS}/apiserver.crt {OURS}"))?.success()?;
    let refusal = kubeadm(host, OURS, "apiserver")?.failure(1)?;
    ensure!(refusal.contains("not signed by CA"), "{refusal}");
    shell(host, &verify(LEAVES[0], ""))?.failure(2)?;
    shell(host, &format!("rm -r {OURS}* {THEIRS}*"))?.success().map(drop)
}

fn copy_files(host: &LabHost) -> Result<()> {
    let etcd = host.dir().join("state/etcd/tls");
    let mut lines = vec![format!("etcd={} && mkdir -m 700 {OURS} {OURS}/etcd", etcd.display())];
    lines.extend(OTHERS.map(|[name, file]| format!("cp {file} {OURS}/{name}")));
    for [name, file, ..] in LEAVES {
        lines.extend(["crt", "key"].map(|end| format!("cp {file} {OURS}/{name}.{end}")));
    }
    shell(host, &lines.join(" && "))?.success().map(drop)
}

/// Writes a configuration of kubeadm for this node next to each directory.
fn configure(host: &LabHost) -> Result<()> {
    let (api, key_field, key_value) = match minor()? {
        31.. => ("v1beta4", "encryptionAlgorithm", json!("ECDSA-P256")),
        22.. => ("v1beta3", "featureGates", json!({"PublicKeysECDSA": true})),
        _ => ("v1beta2", "featureGates", json!({"PublicKeysECDSA": true})),
    };
    let node = json!({
        "apiVersion": format!("kubeadm.k8s.io/{api}"),
        "kind": "InitConfiguration",
        "localAPIEndpoint": {"advertiseAddress": host.address()},
        "nodeRegistration": {"name": host.name(), "criSocket": "unix:///run/muster/containerd/containerd.sock"},
    });
    // Without a version it would ask a server for the latest.
    let version = shell(host, &format!("{PROGRAMS}/kubeadm version -o short"))?.success()?;
    [OURS, THEIRS].iter().try_for_each(|directory| {
        let cluster = json!({
            "apiVersion": format!("kubeadm.k8s.io/{api}"),
            "kind": "ClusterConfiguration",
            "kubernetesVersion": version.trim(),
            "certificatesDir": directory,
            key_field: key_value,
        });
        shell(host, &format!("echo '{node}\n---\n{cluster}' >{directory}.yaml"))?
            .success()
            .map(drop)
    })
}

fn kubeadm(host: &LabHost, directory: &str, phase: &str) -> Result<CommandOutput> {
    // Old versions take no configuration for that phase.
    let option = if phase == "sa" {
        format!("--cert-dir {directory}")
    } else {
        format!("--config {directory}.yaml")
    };
    shell(host, &format!("{PROGRAMS}/kubeadm init phase certs {phase} {option}"))
}

/// Returns the command by which OpenSSL checks one of [`LEAVES`].
fn verify([name, _, authority, purpose]: [&str; 4], options: &str) -> String {
    format!(
        "openssl verify -x509_strict -trusted {OURS}/{authority}.crt -purpose {purpose} {options} {OURS}/{name}.crt"
    )
}
