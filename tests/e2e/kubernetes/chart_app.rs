//! The chart `charts/app` in a cluster, for the tests of changes.

use std::fs;

use anyhow::{Context as _, Result, ensure};
use muster_tests::ctl::CommandOutput;
use muster_tests::machines::in_workspace;
use muster_tests::{ClusterPlan, Lab, LabCluster, eventually};
use serde_json::{Value, json};

use super::charts::{helm, patch};
use super::kubectl::{Kubectl, until_ready};

/// One release of the chart, in the namespace of the same name.
pub(super) struct App<'a> {
    pub(super) cluster: &'a LabCluster,
    /// It has that namespace.
    pub(super) kubectl: Kubectl,
    pub(super) name: &'a str,
}

pub(super) type Step = (&'static str, fn(&App) -> Result<()>);

/// Runs each step with a release of its own, and names all that fail.
pub(super) fn run_steps(lab: &Lab, steps: &[Step]) -> Result<()> {
    let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(1).kubernetes())?;
    cluster.start_all()?;
    let kubectl = until_ready(&cluster)?;
    upload(&cluster, "app", "1.0.0", &[], &[])?.success()?;
    let mut failures = Vec::new();
    for (name, step) in steps {
        let result = step(&App::new(&cluster, &kubectl, name));
        failures.extend(result.err().map(|error| format!("{name}: {error:#}")));
        patch(&cluster, &json!({*name: null}), &["--yes"])?.success()?;
    }
    ensure!(failures.is_empty(), "{}", failures.join("\n\n"));
    Ok(())
}

/// Uploads the chart under a name, with a version and with more files.
pub(super) fn upload(
    cluster: &LabCluster,
    name: &str,
    version: &str,
    files: &[(&str, String)],
    options: &[&str],
) -> Result<CommandOutput> {
    let host = &cluster.operator;
    let directory = host.dir().join(format!("{name}-{version}"));
    let source = in_workspace("tests/e2e/kubernetes/charts/app");
    host.script(&format!("cp -rT {} {}", source.display(), directory.display()))?;
    for (path, text) in files {
        let path = directory.join(path);
        fs::create_dir_all(path.parent().context("no directory")?)?;
        fs::write(path, text)?;
    }
    helm(host, &["package", &directory.display().to_string(), "--version", version])?;
    let archive = host.dir().join(format!("app-{version}.tgz")).display().to_string();
    cluster.ctl(&[&["config", "upload", &archive, "--name", name], options].concat())
}

impl<'a> App<'a> {
    pub(super) fn new(cluster: &'a LabCluster, kubectl: &Kubectl, name: &'a str) -> Self {
        Self { cluster, kubectl: kubectl.with(&format!("--namespace={name}")), name }
    }

    /// Adds the entry with these fields.
    pub(super) fn add(&self, fields: &Value, options: &[&str]) -> Result<CommandOutput> {
        let mut entry = json!({"namespace": self.name, "chart": "app"});
        entry
            .as_object_mut()
            .context("no entry")?
            .extend(fields.as_object().cloned().unwrap_or_default());
        self.change(&entry, options)
    }

    pub(super) fn change(&self, fields: &Value, options: &[&str]) -> Result<CommandOutput> {
        patch(self.cluster, &json!({self.name: fields}), options)
    }

    pub(super) fn set(&self, values: &Value, options: &[&str]) -> Result<CommandOutput> {
        self.change(&json!({"values": values}), options)
    }

    /// Runs the Helm of an admin.
    pub(super) fn helm(&self, line: &str) -> Result<String> {
        let own = ["--kubeconfig=kubeconfig", "-n", self.name];
        helm(&self.cluster.operator, &line.split(' ').chain(own).collect::<Vec<_>>())
    }

    /// Returns the status of each revision.
    pub(super) fn history(&self) -> Result<Vec<String>> {
        let all: Vec<Value> =
            serde_json::from_str(&self.helm(&format!("history {} -o json", self.name))?)?;
        Ok(all.iter().filter_map(|one| one["status"].as_str().map(str::to_owned)).collect())
    }

    /// Returns the uid of an object; empty if it is gone or going.
    pub(super) fn uid(&self, object: &str) -> Result<String> {
        let line = format!(
            "get {object} --ignore-not-found -o jsonpath={{.metadata.uid}}/{{.metadata.deletionTimestamp}}"
        );
        Ok(self.kubectl.run(&line)?.success()?.strip_suffix('/').unwrap_or_default().to_owned())
    }

    pub(super) fn has(&self, object: &str) -> Result<bool> {
        Ok(!self.uid(object)?.is_empty())
    }

    pub(super) fn config_version(&self) -> Result<u64> {
        self.cluster.run("config status -o json")?.json()?["version"].as_u64().context("no version")
    }

    /// Waits until `config status` has the chart in this state. Returns its row.
    pub(super) fn until_state(&self, state: &str) -> Result<Value> {
        eventually(state, || {
            let status = self.cluster.run("config status -o json")?.json()?;
            let mut charts = status["charts"].as_array().into_iter().flatten();
            let row = charts.find(|chart| chart["name"] == self.name && chart["state"] == state);
            row.cloned().with_context(|| status.to_string())
        })
    }
}
