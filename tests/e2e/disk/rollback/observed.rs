//! A cluster as its operator and the clients of etcd see it, node by node.

use std::collections::BTreeSet;

use anyhow::{Context as _, Result, bail, ensure};
use muster_tests::checker::access::{ClusterAccess, NodeAddresses};
use muster_tests::ctl_checks::HealthCheck;
use muster_tests::lab::inside;
use muster_tests::{ClusterPlan, Lab, LabCluster, eventually};
use muster_units::units::etcd::client::{EtcdCallError, MemberClient};
use serde_json::Value;

/// Prefix of the tests' keys in etcd.
pub(super) const PREFIX: &str = "written/";

/// A cluster with clients of each member of etcd.
pub(super) struct ObservedCluster {
    pub(super) cluster: LabCluster,
    /// One for each CA that etcd has had, oldest first. A restore may bring an older one back.
    pub(super) accesses: Vec<ClusterAccess>,
}

impl ObservedCluster {
    pub(super) fn start(lab: &Lab, plan: &ClusterPlan) -> Result<Self> {
        let mut cluster = LabCluster::plan(lab, plan)?;
        cluster.start_all()?;
        Self::once_complete(cluster)
    }

    /// Waits for a cluster whose nodes were started.
    pub(super) fn once_complete(cluster: LabCluster) -> Result<Self> {
        cluster.until_complete()?;
        let mut observed = Self { cluster, accesses: Vec::new() };
        observed.add_access()?;
        Ok(observed)
    }

    fn add_access(&mut self) -> Result<()> {
        let addresses = NodeAddresses::default();
        for (name, node) in &self.cluster.nodes {
            addresses.set(name, node.host.address());
        }
        let access =
            eventually("credentials", || ClusterAccess::of(&self.cluster, addresses.clone()))?;
        self.accesses.push(access);
        Ok(())
    }

    /// Replaces the CAs of the machines and of etcd.
    pub(super) fn rotate(&self) -> Result<()> {
        eventually("the start of the rotation", || {
            self.cluster.run("pki rotate machine etcd --settle 1s")?.success()
        })?;
        self.cluster.run("rollout status --watch")?.success()?;
        self.cluster.until_healthy()
    }

    /// Gets a certificate of etcd's new CA.
    pub(super) fn follow_rotation(&mut self) -> Result<()> {
        std::fs::remove_dir_all(self.cluster.etcd_credentials()?)?;
        self.add_access()
    }

    pub(super) fn start_nodes(&mut self, names: &[&str]) -> Result<()> {
        names.iter().try_for_each(|name| self.cluster.start(name))
    }

    /// Makes one call to a node's member of etcd.
    pub(super) fn ask_etcd<T: Send>(
        &self,
        node: &str,
        call: impl AsyncFn(MemberClient) -> Result<T, EtcdCallError> + Sync,
    ) -> Result<T> {
        let accesses = &self.accesses;
        inside(&self.cluster.operator, || async {
            let mut errors = Vec::new();
            for access in accesses.iter().rev() {
                match call(access.etcd(node)).await {
                    Ok(answer) => return Ok(answer),
                    Err(error) => errors.push(format!("{:#}", anyhow::Error::from(error))),
                }
            }
            bail!("etcd of {node}: {}", errors.join("; "))
        })
    }

    /// Writes a key of etcd through a node, and returns the revision. It takes several entries of the log, as under
    /// Kubernetes, so that an election cannot make up for them.
    pub(super) fn put(&self, node: &str, name: &str) -> Result<i64> {
        let key = format!("{PREFIX}{name}");
        eventually(&format!("the write of {name} through {node}"), || {
            self.ask_etcd(node, async |etcd| {
                for _ in 0..9 {
                    etcd.put(key.as_bytes(), b"").await?;
                }
                etcd.put(key.as_bytes(), key.as_bytes()).await
            })
        })
    }

    /// Makes an operator's change: a token with this description.
    pub(super) fn create_token(&self, node: &str, name: &str) -> Result<()> {
        let create = ["token", "create", "--role", "worker", "--description", name];
        eventually(&format!("the token {name} through {node}"), || {
            self.cluster.ctl_at(node, &create)?.success().map(drop)
        })
    }

    /// Writes to etcd and to Muster.
    pub(super) fn write_both(&self, node: &str, name: &str) -> Result<()> {
        self.create_token(node, name)?;
        self.put(node, name).map(drop)
    }

    /// Returns the names that a linearizable read of a node's member finds.
    pub(super) fn keys_on(&self, node: &str) -> Result<BTreeSet<String>> {
        let found = self.ask_etcd(node, async |etcd| etcd.list(PREFIX.as_bytes()).await)?;
        let names = found.iter().map(|(key, _)| String::from_utf8_lossy(&key[PREFIX.len()..]));
        Ok(names.map(String::from).collect())
    }

    /// Returns the descriptions of the tokens, except for the founding one.
    pub(super) fn tokens_on(&self, node: &str) -> Result<BTreeSet<String>> {
        let listed = self.cluster.ctl_at(node, &["token", "list", "-o", "json"])?.json()?;
        let tokens = listed["tokens"].as_array().context("no tokens")?.iter();
        let created = tokens.filter(|token| token["founding"] != true);
        Ok(created.filter_map(|token| token["description"].as_str()).map(str::to_owned).collect())
    }

    /// Returns the id of a node's member of etcd.
    pub(super) fn member_id(&self, node: &str) -> Result<String> {
        let status =
            eventually("a status", || self.ask_etcd(node, async |etcd| etcd.status().await))?;
        Ok(status.id.to_string())
    }

    /// Returns the condition `history` as a node sees it, if it fails.
    pub(super) fn failed_history(&self, node: &str) -> Result<Option<HealthCheck>> {
        let output = self.cluster.ctl_at(node, &["health", "-o", "json"])?;
        let health: Value = serde_json::from_str(&output.out).context(output.err)?;
        let failed = failed_history_in(&health["checks"])?;
        ensure!(failed.is_none() || output.code == Some(3), "exit code {:?}", output.code);
        Ok(failed)
    }

    /// Waits until `health` and `status` at a node say that the condition `history` fails, with all of these texts.
    pub(super) fn until_history_fails(&self, node: &str, texts: &[&str]) -> Result<()> {
        eventually(&format!("the condition `history` to fail at {node}"), || {
            let in_health = self.failed_history(node)?.context("it does not fail in `health`")?;
            let status = self.cluster.ctl_at(node, &["status", "-o", "json"])?.json()?;
            let in_status = failed_history_in(&status["conditions"])?;
            for check in [in_health, in_status.with_context(|| format!("{status}"))?] {
                let missing = texts.iter().find(|text| !check.detail.contains(**text));
                ensure!(missing.is_none(), "{missing:?} is not in {check:?}");
            }
            Ok(())
        })
    }

    /// Fails if the `musterd` of a started machine has ended.
    pub(super) fn ensure_all_run(&mut self) -> Result<()> {
        for (name, node) in &mut self.cluster.nodes {
            let Some(process) = &mut node.process else { continue };
            ensure!(process.is_running(), "musterd of {name} has ended");
        }
        Ok(())
    }

    /// Returns the keys and the tokens. Fails unless the cluster is healthy, and each of its control-plane nodes votes in
    /// Raft and in etcd and has the same data.
    pub(super) fn agreed_data(&self) -> Result<ClusterData> {
        let members = self.cluster.members()?;
        let mut voters = Vec::new();
        for member in members["members"].as_array().context("no members")? {
            ensure!(member["state"] == "alive", "{member}");
            if member["role"] == "control-plane" {
                ensure!(member["raft"]["voter"] == true && member["etcd"] == "voter", "{member}");
                voters.push(member["name"].as_str().context("no name")?.to_owned());
            }
        }
        self.cluster.run("health")?.success()?;
        let first = voters.first().context("no voters")?;
        let (keys, tokens) = (self.keys_on(first)?, self.tokens_on(first)?);
        for other in &voters[1..] {
            let others = self.keys_on(other)?;
            let differing: Vec<_> = keys.symmetric_difference(&others).collect();
            ensure!(differing.is_empty(), "only one of {first} and {other} has {differing:?}");
            ensure!(self.tokens_on(other)? == tokens, "{first} and {other} have other tokens");
        }
        Ok(ClusterData { voters, keys, tokens })
    }

    /// Waits until the cluster is healthy with these voters, and each has exactly these keys.
    pub(super) fn until_agreed(&mut self, voters: &[&str], keys: &[&str]) -> Result<ClusterData> {
        let expected: BTreeSet<_> = keys.iter().map(ToString::to_string).collect();
        self.until("a healthy cluster with the expected data", |observed| {
            let data = observed.agreed_data()?;
            ensure!(data.voters == voters && data.keys == expected, "{data:?}");
            Ok(data)
        })
    }

    /// Like `eventually`, but it fails at once if a `musterd` ends.
    pub(super) fn until<T>(
        &mut self,
        what: &str,
        mut check: impl FnMut(&Self) -> Result<T>,
    ) -> Result<T> {
        eventually(what, || match self.ensure_all_run() {
            Ok(()) => check(self).map(Ok),
            Err(ended) => Ok(Err(ended)),
        })?
    }

    /// Fails unless a node has a directory `DIRECTORY/set-aside-*` with a file that contains this text.
    pub(super) fn ensure_set_aside(&self, node: &str, directory: &str, text: &str) -> Result<()> {
        let search = format!("grep -rlF -- '{text}' {directory}/set-aside-*");
        self.cluster.in_state(node, &search).map(drop)
    }
}

/// The data on which all voters agree.
#[derive(Debug)]
pub(super) struct ClusterData {
    pub(super) voters: Vec<String>,
    pub(super) keys: BTreeSet<String>,
    pub(super) tokens: BTreeSet<String>,
}

/// The voters of most tests.
pub(super) const THREE: [&str; 3] = ["cp-1", "cp-2", "cp-3"];

fn failed_history_in(conditions: &Value) -> Result<Option<HealthCheck>> {
    let conditions: Vec<HealthCheck> = serde_json::from_value(conditions.clone())?;
    Ok(conditions.into_iter().find(|check| check.id == "history" && check.result == "failed"))
}
