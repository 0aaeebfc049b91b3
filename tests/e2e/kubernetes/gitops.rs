//! Which MusterConfig objects a cluster follows, and what it says when it cannot. The demo of a self-managing cluster
//! has the changes themselves.

use std::fs;

use anyhow::{Context as _, Result, ensure};
use muster_tests::releases::write_program;
use muster_tests::{ClusterPlan, Lab, LabCluster, eventually, exclusive_scenario, scenario};
use serde_json::{Value, json};

use super::kubectl::{Kubectl, until_ready};

const REASON: &str = "get musterconfig cluster -o jsonpath={.status.conditions[0].reason}";

fn plan(lab: &Lab) -> Result<LabCluster> {
    LabCluster::plan(lab, &ClusterPlan::of(1).kubernetes())
}

fn patch(cluster: &LabCluster, values: &str) -> Result<()> {
    cluster.ctl(&["config", "patch", "-p", values, "--yes"])?.success().map(drop)
}

fn switch_on(cluster: &LabCluster) -> Result<()> {
    patch(cluster, "cluster: {gitOps: {enabled: true}}")
}

fn apply(cluster: &LabCluster, kubectl: &Kubectl, object: &Value) -> Result<()> {
    let file = cluster.operator.dir().join("object.json");
    fs::write(&file, object.to_string())?;
    let line = format!("apply --validate=false -f {}", file.display());
    eventually("the object", || kubectl.run(&line)?.success()).map(drop)
}

fn muster_config(spec: &Value) -> Value {
    json!({"apiVersion": "muster.internal/v1alpha1", "kind": "MusterConfig", "metadata": {"name": "cluster"}, "spec": spec})
}

fn has_label(cluster: &LabCluster) -> Result<bool> {
    Ok(cluster.run("config get")?.success()?.contains("the-backup"))
}

/// Returns the warnings of `health` about the object, as JSON.
fn warnings(cluster: &LabCluster) -> Result<String> {
    let health: Value = serde_json::from_str(&cluster.run("health -o json")?.out)?;
    let checks = health["checks"].as_array().context("no checks")?.iter();
    let of_object = checks.filter(|check| {
        check["id"].as_str().is_some_and(|id| ["gitops", "kubernetes-watches"].contains(&id))
    });
    Ok(of_object.filter(|check| check["warning"] == true).map(Value::to_string).collect())
}

fn waits_for_resume(cluster: &LabCluster, kubectl: &Kubectl) -> Result<()> {
    eventually("the leader's verdict", || {
        let is_decided = kubectl.run(REASON)?.success()? == "Suspended" || has_label(cluster)?;
        is_decided.then_some(()).context("none yet")
    })?;
    ensure!(!has_label(cluster)?, "the machines follow the other cluster's object");
    ensure!(warnings(cluster)?.contains("config resume"), "health does not tell");
    cluster.run("config resume")?.success()?;
    kubectl.until("get node cp-1 -o jsonpath={.metadata.labels.from}", "the-backup")
}

#[test]
fn the_object_of_another_clusters_backup_waits_for_an_admin() {
    exclusive_scenario("gitops-foreign", |lab| {
        let mut old = plan(lab)?;
        old.start_all()?;
        let kubectl = until_ready(&old)?;
        switch_on(&old)?;
        let settings = json!({"machine": {"nodeLabels": {"from": "the-backup"}}});
        apply(
            &old,
            &kubectl,
            &muster_config(&json!({"settings": settings, "rollout": {"settle": "1s"}})),
        )?;
        kubectl.until(REASON, "Applied")?;
        let backup = old.operator.dir().join("backup").display().to_string();
        old.ctl(&["etcd", "snapshot", &backup])?.success()?;
        old.kill("cp-1")?;
        let with_the_same_key = |lab: &Lab| {
            let new = plan(lab)?;
            let (mut document, key) = (new.document()?, "secretboxEncryptionSecret");
            document["cluster"][key] = old.document()?["cluster"][key].clone();
            new.write_config(&new.config, &document).map(|()| new)
        };

        scenario("gitops-foreign-restore", |lab| {
            let mut new = with_the_same_key(lab)?;
            new.start_all()?;
            let kubectl = until_ready(&new)?;
            switch_on(&new)?;
            let restore = format!("etcd restore {backup} --allow-foreign");
            let plan = new.run(&format!("{restore} --dry-run -o json"))?.json()?;
            ensure!(plan["suspendsObject"] == true, "{plan}");
            new.run(&format!("{restore} --yes"))?.success()?;
            waits_for_resume(&new, &kubectl)
        });
        scenario("gitops-foreign-birth", |lab| {
            let mut new = with_the_same_key(lab)?;
            let config = new.config.clone();
            new.start_with("cp-1", &config, &["--restore-etcd", &backup])?;
            let kubectl = until_ready(&new)?;
            // As if no leader had seen the object.
            let erase = r#"patch musterconfig cluster --subresource=status --type=json -p [{"op":"remove","path":"/status/conditions"}]"#;
            kubectl.run(erase)?.success()?;
            switch_on(&new)?;
            waits_for_resume(&new, &kubectl)
        });
        Ok(())
    });
}

/// Pushes a release that this key has signed, and names it in the object.
fn offer(cluster: &LabCluster, kubectl: &Kubectl, version: &str, key: &str) -> Result<()> {
    write_program(cluster, version, "musterd", 1024)?;
    let (home, registry) = (cluster.operator.dir().display(), cluster.operator.address());
    let file = format!("{home}/{version}.release");
    let facts = format!("--release-version {version} --feature-level 99 --upgrade-from 0.0.1");
    cluster.run(&format!("release build {home}/{version} {file} {facts}"))?.success()?;
    cluster.run(&format!("release sign {file} --key {home}/{key}"))?.success()?;
    let tag = format!("{registry}:5000/muster:{version}");
    let push = format!("release push {file} --to {tag} --plain-http -o json");
    let pushed = eventually("the registry", || cluster.run(&push)?.json())?;
    let image = format!("{tag}@{}", pushed["digest"].as_str().context("no digest")?);
    apply(
        cluster,
        kubectl,
        &muster_config(&json!({"release": {"image": image, "plainHTTP": true}})),
    )
}

fn until_imported(cluster: &LabCluster, version: &str) -> Result<()> {
    cluster.until_shown("release list -o json", &format!("\"{version}\""))
}

#[test]
fn an_obstacle_is_shown_and_the_leader_goes_on_once_it_has_gone() {
    exclusive_scenario("gitops-obstacles", |lab| {
        let mut cluster = plan(lab)?;
        cluster.start_all()?;
        let kubectl = until_ready(&cluster)?;
        // Nothing serves this webhook, so the API server refuses every definition.
        let webhook = json!({
            "apiVersion": "admissionregistration.k8s.io/v1", "kind": "ValidatingWebhookConfiguration",
            "metadata": {"name": "frozen"},
            "webhooks": [{
                "name": "frozen.lab.example", "sideEffects": "None", "admissionReviewVersions": ["v1"],
                "clientConfig": {"service": {"namespace": "default", "name": "absent"}},
                "rules": [{"apiGroups": ["apiextensions.k8s.io"], "apiVersions": ["*"], "operations": ["CREATE"], "resources": ["*"]}],
            }],
        });
        apply(&cluster, &kubectl, &webhook)?;
        switch_on(&cluster)?;
        eventually("the cause in `health`", || {
            let shown = warnings(&cluster)?;
            ensure!(shown.contains("frozen.lab.example"), "{shown}");
            Ok(())
        })?;
        kubectl.run("delete validatingwebhookconfiguration frozen")?.success()?;
        eventually("the end of the warning", || {
            let shown = warnings(&cluster)?;
            ensure!(shown.is_empty(), "{shown}");
            kubectl.run("get musterconfigs")?.success()
        })?;

        let (home, file) = (cluster.operator.dir(), cluster.operator.dir().join("registry.yaml"));
        let storage = json!({"filesystem": {"rootdirectory": home.join("registry")}});
        fs::write(
            &file,
            json!({"version": "0.1", "storage": storage, "http": {"addr": ":5000"}}).to_string(),
        )?;
        let mut serve = cluster.operator.command("docker-registry");
        serve.arg("serve").arg(&file);
        let _registry = cluster.operator.spawn(serve, "registry")?;
        offer(&cluster, &kubectl, "9.3.0", "init/release.key")?;
        until_imported(&cluster, "9.3.0")?;

        let other =
            cluster.run(&format!("release keygen {}/other.key", home.display()))?.success()?;
        offer(&cluster, &kubectl, "9.4.0", "other.key")?;
        eventually("the refusal", || {
            let status =
                kubectl.run("get musterconfig cluster -o jsonpath={.status}")?.success()?;
            ensure!(
                status.contains("valid signatures") && status.contains("config resume"),
                "{status}"
            );
            Ok(())
        })?;
        patch(&cluster, &format!("cluster: {{releases: {{keys: [{}]}}}}", other.trim()))?;
        until_imported(&cluster, "9.4.0")
    });
}
