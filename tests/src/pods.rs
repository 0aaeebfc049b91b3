//! Real pods whose sockets a test opens itself.

use std::path::PathBuf;

use anyhow::{Context as _, Result, anyhow};
use serde_json::{Value, json};

use crate::lab::{Lab, enter_network};

/// A running pod.
#[derive(Debug, Clone)]
pub struct LabPod {
    network: PathBuf,
}

impl LabPod {
    /// Returns a pod that runs this script on this node. Its name must be the only one in the lab.
    pub fn manifest(lab: &Lab, (namespace, name): (&str, &str), node: &str, script: &str) -> Value {
        let container = json!({
            "name": "main",
            "image": "muster.internal/busybox:1",
            "command": ["sh", "-c", script],
            "env": [{"name": "LAB_POD", "value": lab.dir().join(name)}],
        });
        json!({
            "apiVersion": "v1",
            "kind": "Pod",
            "metadata": {"namespace": namespace, "name": name, "labels": {"name": name}},
            "spec": {"nodeName": node, "terminationGracePeriodSeconds": 0, "containers": [container]},
        })
    }

    /// Finds the pod of such a manifest by its first process.
    pub fn find(lab: &Lab, name: &str) -> Result<Self> {
        let variable = format!("LAB_POD={}", lab.dir().join(name).display());
        let mut processes = std::fs::read_dir("/proc")?.flatten().map(|entry| entry.path());
        let found = processes.find(|process| {
            let environment = std::fs::read_to_string(process.join("environ")).unwrap_or_default();
            environment.split('\0').any(|entry| entry == variable)
        });
        Ok(Self { network: found.with_context(|| format!("{name} does not run"))?.join("ns/net") })
    }

    /// Runs `work` on a thread in the pod's network. Its sockets stay there.
    pub fn inside<T: Send>(&self, work: impl FnOnce() -> Result<T> + Send) -> Result<T> {
        std::thread::scope(|scope| {
            let thread = scope.spawn(|| enter_network(&self.network).and_then(|()| work()));
            thread.join().unwrap_or_else(|_| Err(anyhow!("a client in a pod panicked")))
        })
    }
}
