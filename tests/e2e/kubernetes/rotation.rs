//! Rotation of all keys of Kubernetes, in a cluster of one control-plane node and a worker.

use anyhow::{Context as _, Result, ensure};
use muster_tests::{LabCluster, eventually};

use super::kubectl::{Kubectl, until_shown};
use super::machine::shell;

pub(super) const ALL_KEYS: &str = "kubernetes front-proxy service-account secrets";

/// The operator's file with the new key for Secrets.
pub(super) const NEW_KEY: &str = "secrets.key";

/// Prints the Secret that was created before the rotation.
pub(super) const READ_SECRET: &str = "get secret kept -o go-template={{.data.word|base64decode}}";

pub(super) fn keys_are_rotated_while_the_pods_run(cluster: &LabCluster) -> Result<()> {
    let embedded = Kubectl::new(cluster, &["--embed"])?;
    // `create token` needs kubectl 1.24.
    let request = cluster.operator.dir().join("token-request.json");
    std::fs::write(&request, r#"{"spec": {}}"#)?;
    let path = "/api/v1/namespaces/default/serviceaccounts/default/token";
    let reply = embedded.run(&format!("create --raw {path} -f {}", request.display()))?.json()?;
    let token = reply["status"]["token"].as_str().context("no token")?;
    let with_token = || {
        shell(
            &cluster.node("worker-1").host,
            &format!(
                "curl -s --noproxy '*' --cacert kubelet/ca.pem -H 'Authorization: Bearer {}' https://127.0.0.1:7445/api",
                token.trim()
            ),
        )
    };
    embedded.run("create secret generic kept --from-literal=word=hunter2")?.success()?;
    let is_first_key = || {
        anyhow::Ok(
            cluster
                .etcd_get("/registry/secrets/default/kept")?
                .starts_with("k8s:enc:secretbox:v1:key1:"),
        )
    };
    ensure!(is_first_key()?);
    let key = cluster.operator.dir().join(NEW_KEY);
    let rotate =
        format!("pki rotate {ALL_KEYS} --key-file {} --settle 1s --allow-outage", key.display());
    cluster.run(&rotate)?.success()?;
    for _ in 0..2 {
        let paused = cluster.run("rollout status --watch")?.failure(1)?;
        ensure!(paused.contains("first renew the files"), "{paused}");
        let unused = key.with_extension("unused");
        cluster.run(&format!("pki rotate secrets --key-file {}", unused.display()))?.failure(1)?;
        ensure!(!unused.exists(), "a refused rotation has written a key");
        until_shown("APIVersions", with_token)?;
        Kubectl::new(cluster, &[])?.until_served()?;
        cluster.run("rollout resume")?.success()?;
    }
    cluster.run("rollout status --watch")?.success()?;
    let kubectl = Kubectl::new(cluster, &[])?;
    ensure!(!is_first_key()?);
    kubectl.until(READ_SECRET, "hunter2")?;
    let keys = shell(
        &cluster.node("cp-1").host,
        "jq -r '..|.secret?|strings' kube-apiserver/encryption.json",
    )?;
    ensure!(keys.success()? == std::fs::read_to_string(key)?, "the API server has another key");
    eventually("the authorities of extension servers", || {
        let published = kubectl
            .run("get -n kube-system configmap extension-apiserver-authentication -o yaml")?
            .success()?;
        ensure!(published.matches("BEGIN").count() == 2, "{published}");
        Ok(())
    })?;
    until_shown("Unauthorized", with_token)?;
    until_shown("logged in", || embedded.run("get nodes --insecure-skip-tls-verify"))
}
