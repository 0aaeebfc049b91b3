//! A cluster that follows its MusterConfig object and heals, which objects it follows, and what it says when it cannot.

use std::fs;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use muster_tests::ctl::output_of;
use muster_tests::ctl_checks::time_after;
use muster_tests::healing::{set_grace_period, until_replaced};
use muster_tests::metrics::METRICS_PORT;
use muster_tests::releases::write_program;
use muster_tests::{
    ClusterPlan, Lab, LabCluster, LabHost, eventually, exclusive_scenario, scenario,
};
use serde_json::{Value, json};

use super::kubectl::{Kubectl, until_ready};
use super::machine::shell;

const REASON: &str = "get musterconfig cluster -o jsonpath={.status.conditions[0].reason}";

const STANDBY: &str = "worker-1";
const GRACE_PERIOD: Duration = Duration::from_secs(30);
const SECRET: &str = "hunter2-of-the-object";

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

#[test]
fn a_cluster_follows_its_object_before_and_after_a_standby_replaces_its_leader() {
    exclusive_scenario("gitops-healing", |lab| {
        let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(3).workers(1).kubernetes())?;
        cluster.start_all()?;
        cluster.until_complete()?;
        // The standby's endpoint finds the API servers that are left after the power cut.
        let kubectl = Kubectl::new(&cluster, &["--embed"])?.on(&cluster.node(STANDBY).host);
        let container =
            json!({"name": "a", "image": "muster.internal/busybox:1", "command": ["sleep", "1d"]});
        let pod = json!({
            "apiVersion": "v1", "kind": "Pod", "metadata": {"name": "stays"},
            "spec": {"nodeName": STANDBY, "containers": [container]},
        });
        apply(&cluster, &kubectl, &pod)?;

        a_refused_definition_is_shown_until_it_is_accepted(&cluster, &kubectl)?;
        a_secret_reaches_each_machine_and_stays_hidden(&cluster, &kubectl)?;
        kubectl.until("get pod stays -o jsonpath={.status.phase}", "Running")?;
        the_standby_replaces_the_leader(&mut cluster)?;

        let mut spec = spec_with_secret();
        spec["settings"]["machine"]["kubelet"] = json!({"extraConfig": {"maxPods": 150}});
        spec["rollout"]["drainPolicy"] = "force".into();
        apply(&cluster, &kubectl, &muster_config(&spec))?;
        until_applied(&kubectl, 2)?;
        kubectl
            .until("get musterconfig cluster -o jsonpath={.spec.rollout.drainPolicy}", "force")?;
        kubectl.until("get nodes -o jsonpath={..capacity.pods}", "150 150 150 150")?;
        let labelled = format!(
            "get nodes -l node-role.kubernetes.io/control-plane --field-selector=metadata.name={STANDBY} -o name"
        );
        kubectl.until(&labelled, &format!("node/{STANDBY}"))?;
        kubectl.until("get pod stays -o jsonpath={.status.phase}/{..restartCount}", "Running/0")
    });
}

fn a_refused_definition_is_shown_until_it_is_accepted(
    cluster: &LabCluster,
    kubectl: &Kubectl,
) -> Result<()> {
    const WEBHOOK: &str = "frozen.lab.example";
    const FAILING: &str = r#"muster_controller_failing{controller="gitops"}"#;
    refuse_definitions(cluster, kubectl, WEBHOOK)?;
    patch(cluster, &format!("machine: {{metrics: {{listen: {METRICS_PORT}}}}}"))?;
    switch_on(cluster)?;
    // A slow machine may elect another leader between these questions.
    let leader = eventually("the failing controller", || {
        let check = cluster.health_check("controllers")?;
        ensure!(check.result == "warning" && check.detail.contains(WEBHOOK), "{check:?}");
        let leader = leader(cluster)?;
        ensure!(check.nodes.contains(&leader), "{check:?}");
        ensure!(cluster.metric(&leader, FAILING)? > 0.0, "the metric does not show it");
        let controller = controller_in_bundle(cluster, &leader, "gitops")?;
        let error = controller["lastError"].as_str().unwrap_or_default();
        ensure!(error.contains(WEBHOOK), "the debug bundle has {controller}");
        Ok(leader)
    })?;

    let delete = "delete validatingwebhookconfiguration frozen --ignore-not-found";
    eventually("the webhook's deletion", || kubectl.run(delete)?.success())?;
    eventually("the definition", || kubectl.run("get musterconfigs")?.success())?;
    cluster.until_health_check("controllers", "ok")?;
    eventually("the end of the failure in the metrics", || {
        ensure!(cluster.metric(&leader, FAILING)? < 1.0);
        Ok(())
    })
}

/// Adds a webhook for new definitions that nothing serves, and waits until each API server refuses them.
fn refuse_definitions(cluster: &LabCluster, kubectl: &Kubectl, name: &str) -> Result<()> {
    let webhook = json!({
        "apiVersion": "admissionregistration.k8s.io/v1", "kind": "ValidatingWebhookConfiguration",
        "metadata": {"name": "frozen"},
        "webhooks": [{
            "name": name, "sideEffects": "None", "admissionReviewVersions": ["v1"],
            "clientConfig": {"service": {"namespace": "default", "name": "absent"}},
            "rules": [{"apiGroups": ["apiextensions.k8s.io"], "apiVersions": ["*"], "operations": ["CREATE"], "resources": ["*"]}],
        }],
    });
    apply(cluster, kubectl, &webhook)?;
    let version = json!({"name": "v1", "served": true, "storage": true, "schema": {"openAPIV3Schema": {"type": "object"}}});
    let definition = json!({
        "apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
        "metadata": {"name": "probes.lab.example"},
        "spec": {"group": "lab.example", "scope": "Cluster", "names": {"plural": "probes", "kind": "Probe"}, "versions": [version]},
    });
    let file = cluster.operator.dir().join("definition.json");
    fs::write(&file, definition.to_string())?;
    let create = format!("create --validate=false --dry-run=server -f {}", file.display());
    for node in ["cp-1", "cp-2", "cp-3"] {
        let server = format!("--server=https://{}:6443", cluster.node(node).host.address());
        eventually("the webhook", || {
            let refusal = kubectl.with(&server).run(&create)?.failure(1)?;
            ensure!(refusal.contains(name), "{refusal}");
            Ok(())
        })?;
    }
    Ok(())
}

/// Returns the status of a node's controller from a new debug bundle.
fn controller_in_bundle(cluster: &LabCluster, node: &str, name: &str) -> Result<Value> {
    let directory = tempfile::tempdir()?;
    let bundle = directory.path().join("bundle.tar.gz");
    cluster.run(&format!("debug bundle {}", bundle.display()))?.success()?;
    let mut tar = cluster.operator.client("tar");
    tar.arg("-xzOf").arg(bundle).args([
        "--wildcards",
        "--no-wildcards-match-slash",
        "*/status.json",
    ]);
    let status = output_of(&mut tar)?.json()?;
    let nodes = status["nodes"].as_array().context("no nodes")?;
    let node = nodes.iter().find(|one| one["name"] == node).context("the node is missing")?;
    let controllers = node["controllers"].as_array().context("no controllers")?;
    controllers.iter().find(|one| one["name"] == name).cloned().context("no such controller")
}

fn spec_with_secret() -> Value {
    let content = json!({"secretKeyRef": {"name": "lab", "key": "password"}});
    let file = json!({"path": "/etc/lab-password", "content": content, "permissions": "0600"});
    json!({"settings": {"machine": {"files": [file]}}, "rollout": {"settle": "1s", "canaryTime": "1s"}})
}

fn until_applied(kubectl: &Kubectl, generation: u32) -> Result<()> {
    let line = format!("{REASON}/{{.status.observedGeneration}}");
    kubectl.until(&line, &format!("Applied/{generation}"))
}

fn a_secret_reaches_each_machine_and_stays_hidden(
    cluster: &LabCluster,
    kubectl: &Kubectl,
) -> Result<()> {
    let secret = json!({
        "apiVersion": "v1", "kind": "Secret", "metadata": {"name": "lab", "namespace": "muster-system"},
        "stringData": {"password": SECRET},
    });
    apply(cluster, kubectl, &secret)?;
    apply(cluster, kubectl, &muster_config(&spec_with_secret()))?;
    until_applied(kubectl, 1)?;
    for (name, node) in &cluster.nodes {
        // The trial does not wait for a node that has not answered at its beginning.
        let content =
            eventually("the file", || shell(&node.host, "cat /etc/lab-password")?.success())?;
        ensure!(content == SECRET, "{name} has {content:?}");
    }
    let revealed = cluster.run("config get --show-secrets")?.success()?;
    ensure!(revealed.contains(SECRET), "the searches below could not find the secret");
    for line in ["config get", "events --tail all", "logs musterd -n all --tail all"] {
        cluster.ensure_hidden(SECRET, line, &[0])?;
    }
    Ok(())
}

/// Cuts the leader's power. When it returns, it must be a worker without keys and data.
fn the_standby_replaces_the_leader(cluster: &mut LabCluster) -> Result<()> {
    eventually("the standby", || cluster.run(&format!("node standby {STANDBY}"))?.success())?;
    set_grace_period(cluster, GRACE_PERIOD)?;
    let lost = eventually("a leader", || leader(cluster))?;
    let host = cluster.node(&lost).host.clone();
    let state = host.dir().join("state").display().to_string();
    let private =
        ["/run/muster/kube-apiserver".to_owned(), format!("{state}/raft"), format!("{state}/etcd")];
    for directory in &private {
        let files = eventually("a list of files", || files_in(&host, directory))?;
        ensure!(!files.is_empty(), "a control-plane node has nothing in {directory}");
    }

    let earliest = time_after(GRACE_PERIOD);
    cluster.kill(&lost)?;
    until_replaced(cluster, &lost, STANDBY, &earliest)?;

    cluster.start(&lost)?;
    cluster.until_healthy()?;
    for directory in &private {
        eventually("the erasure", || {
            let files = files_in(&host, directory)?;
            ensure!(files.is_empty(), "{files}");
            Ok(())
        })?;
    }
    Ok(())
}

fn files_in(host: &LabHost, directory: &str) -> Result<String> {
    shell(host, &format!("[ ! -e {directory} ] || find {directory}/ -type f"))?.success()
}

fn leader(cluster: &LabCluster) -> Result<String> {
    Ok(cluster.members()?["leader"].as_str().context("there is no leader")?.to_owned())
}

fn has_label(cluster: &LabCluster) -> Result<bool> {
    Ok(cluster.run("config get")?.success()?.contains("the-backup"))
}

fn waits_for_resume(cluster: &LabCluster, kubectl: &Kubectl) -> Result<()> {
    eventually("the leader's verdict", || {
        let is_decided = kubectl.run(REASON)?.success()? == "Suspended" || has_label(cluster)?;
        is_decided.then_some(()).context("none yet")
    })?;
    ensure!(!has_label(cluster)?, "the machines follow the other cluster's object");
    cluster.until_health_check("gitops", "warning")?;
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
fn a_release_of_an_untrusted_key_is_imported_once_the_key_is_trusted() {
    exclusive_scenario("gitops-releases", |lab| {
        let mut cluster = plan(lab)?;
        cluster.start_all()?;
        let kubectl = until_ready(&cluster)?;
        switch_on(&cluster)?;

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
