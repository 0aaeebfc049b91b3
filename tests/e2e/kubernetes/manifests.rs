//! Manifests of the configuration, as a part of the test of one node.

use std::fs;

use anyhow::{Result, ensure};
use muster_tests::ctl::output_of;
use muster_tests::{LabCluster, eventually};
use serde_json::{Value, json};

use super::kubectl::{Kubectl, configure};

/// The objects come before their namespace and their definition. `0644` is octal only in YAML 1.1.
const OBJECTS: &str = "\
{apiVersion: example.com/v1, kind: Widget, metadata: {name: a, namespace: shop}, mode: 0644}
---
{apiVersion: v1, kind: Namespace, metadata: {name: shop}}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: data, namespace: shop}
spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: widgets.example.com}
spec:
  group: example.com
  scope: Namespaced
  names: {kind: Widget, plural: widgets}
  versions:
    - name: v1
      served: true
      storage: true
      schema: {openAPIV3Schema: {type: object, properties: {mode: {type: integer}}}}
";

/// Returns a manifest of one `ConfigMap`. `metadata`: its name and namespace, in YAML.
pub(super) fn config_map(metadata: &str, value: &str) -> String {
    format!(
        "{{apiVersion: v1, kind: ConfigMap, metadata: {{{metadata}}}, data: {{a: {value}}}}}\n---\n"
    )
}

/// Makes these manifests the whole configuration.
pub(super) fn set_manifests(cluster: &LabCluster, inline: &str, files: &[Value]) -> Result<()> {
    let inline = [json!({"name": "test", "contents": inline})];
    configure(
        cluster,
        &json!({"cluster": {"inlineManifests": inline, "manifestFiles": files}}).to_string(),
    )
}

/// Waits until the manifests are applied, and the objects that have left them are deleted.
pub(super) fn until_applied(cluster: &LabCluster) -> Result<()> {
    eventually("the manifests", || {
        let status = cluster.run("config status -o json")?.json()?;
        ensure!(status["nodes"][0]["state"] == "applied", "{status}");
        Ok(())
    })
}

pub(super) fn are_applied_once_and_pruned(cluster: &LabCluster, kubectl: &Kubectl) -> Result<()> {
    let path = cluster.operator.dir().join("widgets.yaml");
    fs::write(&path, OBJECTS)?;
    let sum = output_of(std::process::Command::new("sha256sum").arg(&path))?.success()?;
    let files = [json!({"path": path, "sha256": sum[..64]})];
    let maps = ["name: edited", "name: moved", "name: removed", "name: replaced", "name: adopted"];
    kubectl.run("create configmap adopted")?.success()?;
    let inline = maps.map(|metadata| config_map(metadata, "first")).concat();
    set_manifests(cluster, &inline, &files)?;
    kubectl.until("get widget a -n shop -o jsonpath={.mode}", "420")?;
    until_applied(cluster)?;
    let uid = "get configmap moved -o jsonpath={.metadata.uid}";
    let moved = kubectl.run(uid)?.success()?;
    for line in [
        r#"patch configmap edited -p {"data":{"a":"mine"}}"#,
        "delete configmap replaced",
        "create configmap replaced --from-literal=a=mine",
    ] {
        kubectl.run(line)?.success()?;
    }

    // Neither a refused object nor a file with other content lets anything be deleted.
    let remaining = config_map("name: edited", "first")
        + &config_map("name: moved, namespace: default", "second");
    let values =
        "get configmap edited moved removed replaced --ignore-not-found -o jsonpath={..data.a}";
    let secret = "{apiVersion: v1, kind: Secret, metadata: {name: wrong}, stringData: {a: 31337}}";
    set_manifests(cluster, &format!("{remaining}{secret}"), &files)?;
    cluster.until_shown("config status", "cannot apply Secret wrong")?;
    for line in ["config status", "config get", "logs musterd --tail all"] {
        let shown = cluster.run(line)?.success()?;
        ensure!(
            !shown.contains(":31337") && !shown.contains(" 31337"),
            "{line} has the value: {shown}"
        );
    }
    cluster.until_healthy()?;
    fs::write(&path, "")?;
    set_manifests(cluster, &remaining, &files)?;
    cluster.until_shown("config status", "has the SHA-256")?;
    let dry_run =
        cluster.ctl(&["config", "patch", "--dry-run", "-p", "machine: {nodeLabels: {a: b}}"])?;
    ensure!(dry_run.code == Some(1) && dry_run.out.contains("has the SHA-256"), "{dry_run:?}");
    kubectl.until(values, "mine second first mine")?;
    kubectl.run("get widget a -n shop")?.success()?;

    set_manifests(cluster, &remaining, &[])?;
    kubectl.until("get widgets -n shop -o name", "")?;
    kubectl.until(values, "mine second mine")?;
    until_applied(cluster)?;
    kubectl.until(values, "mine second mine")?;
    kubectl.until(uid, &moved)?;
    kubectl.until("get widgets -n shop -o name", "")?;
    kubectl.until("get configmap adopted -o jsonpath={.data.a}", "first")?;
    kubectl.until("get pvc data -n shop -o jsonpath={.metadata.deletionTimestamp}", "")?;
    kubectl.until("get namespace shop -o jsonpath={.status.phase}", "Active")?;

    set_manifests(cluster, &(remaining + &config_map("name: moved", "third")), &[])?;
    cluster.until_shown("config status", "is listed twice")?;
    a_wait_ends_with_the_result_of_its_own_version(cluster, kubectl)?;
    an_object_returns_after_a_slow_deletion(cluster, kubectl)
}

/// The bug: it failed while a good manifest was being applied, and passed before a bad one was tried.
fn a_wait_ends_with_the_result_of_its_own_version(
    cluster: &LabCluster,
    kubectl: &Kubectl,
) -> Result<()> {
    let apply = |inline: String| {
        let file = cluster.operator.dir().join("waited.yaml");
        let config =
            json!({"cluster": {"inlineManifests": [{"name": "test", "contents": inline}]}});
        fs::write(&file, config.to_string())?;
        cluster.run(&format!("config apply -f {} --yes --wait", file.display()))
    };
    let many = |value| {
        (0..100).map(|number| config_map(&format!("name: m{number}"), value)).collect::<String>()
    };
    apply(many("first"))?.success()?;
    kubectl.run("get configmap m99")?.success()?;
    apply(many("second") + &config_map("name: Not_A_Name", "a"))?.failure(1)?;
    apply(many("third"))?.success()?;
    ensure!(kubectl.run("get configmap m99 -o jsonpath={.data.a}")?.success()? == "third");
    Ok(())
}

/// A rollback comes while the object waits for a finalizer.
fn an_object_returns_after_a_slow_deletion(cluster: &LabCluster, kubectl: &Kubectl) -> Result<()> {
    let (slow, value) = (config_map("name: slow", "b"), "get configmap slow -o jsonpath={.data.a}");
    set_manifests(cluster, &slow, &[])?;
    kubectl.until(value, "b")?;
    let finalizers = |list: &str| {
        kubectl
            .run(&format!(
                r#"patch configmap slow --type=merge -p {{"metadata":{{"finalizers":[{list}]}}}}"#
            ))?
            .success()
    };
    finalizers(r#""example.com/a""#)?;
    set_manifests(cluster, "", &[])?;
    kubectl.until("get configmap slow -o jsonpath={.metadata.deletionGracePeriodSeconds}", "0")?;
    set_manifests(cluster, &slow, &[])?;
    cluster.until_shown("config status", "still being deleted")?;
    finalizers("")?;
    kubectl.until(value, "b")
}
