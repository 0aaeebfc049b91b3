//! A stock kubectl, and the workload of the tests.

use anyhow::{Context as _, Result, ensure};

use muster_tests::ctl::{CommandOutput, output_of};
use muster_tests::machines::{in_workspace, prepared};
use muster_tests::{LabCluster, LabHost, eventually};

/// Waits until a command's output has a text.
pub(super) fn until_shown(text: &str, command: impl Fn() -> Result<CommandOutput>) -> Result<()> {
    eventually(text, || {
        let output = command()?;
        ensure!(output.out.contains(text) || output.err.contains(text), "{output:?}");
        Ok(())
    })
}

/// Waits until every node is a member and healthy. Returns the kubectl of an admin.
pub(super) fn until_ready(cluster: &LabCluster) -> Result<Kubectl> {
    cluster.until_complete()?;
    Kubectl::new(cluster, &[])
}

/// Makes this the cluster's configuration, also if it removes settings or has problems on purpose.
pub(super) fn configure(cluster: &LabCluster, text: &str) -> Result<()> {
    let file = cluster.operator.dir().join("config.yaml");
    std::fs::write(&file, text)?;
    eventually("the configuration", || {
        cluster
            .run(&format!("config apply --yes --no-preview -f {}", file.display()))?
            .success()
            .map(drop)
    })
}

/// Returns the outcomes in the audit log of an action whose subject has this text, without `begun`.
pub(super) fn audited(cluster: &LabCluster, action: &str, subject: &str) -> Result<Vec<String>> {
    let audit = cluster.run(&format!("audit --action {action} -o json"))?.json()?;
    let entries = audit["entries"].as_array().context("no entries")?.iter();
    let about =
        entries.filter(|entry| entry["subject"].as_str().is_some_and(|s| s.contains(subject)));
    let outcomes = about.filter_map(|entry| entry["outcome"].as_str());
    Ok(outcomes.filter(|outcome| *outcome != "begun").map(str::to_owned).collect())
}

/// kubectl on a host.
#[derive(Clone)]
pub(super) struct Kubectl {
    host: LabHost,
    options: Vec<String>,
}

/// A pod of deploy/kubernetes/web.yaml.
pub(super) struct Pod {
    pub(super) name: String,
    pub(super) address: String,
}

impl Pod {
    /// Returns the line of kubectl by which this pod asks a web server for its name.
    pub(super) fn get(&self, host: &str) -> String {
        format!("exec {} -- timeout 5 wget -qO- http://{host}/hostname", self.name)
    }
}

impl Kubectl {
    /// On the operator's machine, with the file of `musterctl kubeconfig` and these options.
    pub(super) fn new(cluster: &LabCluster, options: &[&str]) -> Result<Self> {
        let file = cluster
            .operator
            .dir()
            .join(format!("kubeconfig{}", options.concat()))
            .display()
            .to_string();
        eventually("a kubeconfig", || {
            cluster.ctl(&[&["kubeconfig", &file, "--no-wait"], options].concat())?.success()
        })?;
        Ok(Self { host: cluster.operator.clone(), options: vec![format!("--kubeconfig={file}")] })
    }

    /// The same user on a node, through that node's API endpoint.
    pub(super) fn on(&self, host: &LabHost) -> Self {
        Self { host: host.clone(), ..self.with("--server=https://127.0.0.1:7445") }
    }

    /// The same user with one more option.
    pub(super) fn with(&self, option: &str) -> Self {
        Self {
            host: self.host.clone(),
            options: [&self.options[..], &[option.to_owned()]].concat(),
        }
    }

    /// Runs it with the words of `line`, in the directory of the workload.
    pub(super) fn run(&self, line: &str) -> Result<CommandOutput> {
        let mut command = self.host.client("timeout");
        command.arg("60").arg(prepared().join("kubectl")).args(&self.options).args(line.split(' '));
        output_of(
            command.env("HOME", self.host.dir()).current_dir(in_workspace("deploy/kubernetes")),
        )
    }

    /// Waits until a command succeeds and prints exactly this.
    pub(super) fn until(&self, line: &str, expected: &str) -> Result<()> {
        eventually(&format!("`kubectl {line}` to print {expected:?}"), || {
            let printed = self.run(line)?.success()?;
            ensure!(printed.trim() == expected, "{printed}");
            Ok(())
        })
    }

    /// Waits until the Nodes, in the order of their names, have these values of the condition Ready.
    pub(super) fn until_nodes(&self, expected: &str) -> Result<()> {
        self.until(r#"get nodes -o jsonpath={..conditions[?(@.type=="Ready")].status}"#, expected)
    }

    /// Applies the workload, and waits until it has this number of running pods.
    pub(super) fn deploy<const N: usize>(&self) -> Result<[Pod; N]> {
        eventually("the workload", || self.run("apply -f web.yaml")?.success())?;
        eventually("its pods", || {
            let line = "get pods --field-selector=status.phase=Running --no-headers -o custom-columns=:metadata.name,:status.podIP";
            let listed = self.run(line)?.success()?;
            let pods = listed.lines().filter_map(|line| line.split_once(' '));
            let pods = pods
                .map(|(name, address)| Pod { name: name.into(), address: address.trim().into() });
            pods.collect::<Vec<_>>()
                .try_into()
                .ok()
                .with_context(|| format!("{:?}", self.run("describe pods")))
        })
    }

    /// Waits until a pod of the workload reaches the service by its name.
    pub(super) fn until_served(&self) -> Result<()> {
        eventually("the service", || {
            self.run("exec deployment/web -- timeout 5 wget -qO- http://web/hostname")?
                .success()
                .map(drop)
        })
    }
}

/// Waits until the audit log has this action with the outcome "ok". That entry may follow the reply.
pub(super) fn until_audited(cluster: &LabCluster, action: &str, subject: &str) -> Result<()> {
    eventually("the outcome in the audit log", || {
        let outcomes = audited(cluster, action, subject)?;
        ensure!(outcomes == ["ok"], "{outcomes:?}");
        Ok(())
    })
}
