//! Control-plane nodes of several versions in one cluster, under load. tests/other-versions.sh builds the
//! versions next to this one.

use anyhow::{Context as _, Result, anyhow, ensure};
use muster_messages::operator::FinishUpgradeRequest;
use muster_state::feature_level::SUPPORTED;
use muster_tests::checker::clients::WorkloadClients;
use muster_tests::checker::{invariants, run};
use muster_tests::cluster::HEALTHY;
use muster_tests::ctl::{CommandOutput, output_of};
use muster_tests::lab::inside;
use muster_tests::operator::OperatorCredentials;
use muster_tests::releases::{import_script, start_with_slots};
use muster_tests::{ClusterPlan, DaemonVersion, Lab, LabCluster, eventually, scenario, until};
use tonic::client::Grpc;
use tonic::codegen::http::uri::PathAndQuery;
use tonic::{Code, Request};
use tonic_prost::ProstCodec;

use super::failures::leader;

/// The highest feature level of this version, and that of the synthetic next one.
const LEVEL: u32 = SUPPORTED.0 as u32;
const NEXT_LEVEL: u32 = LEVEL + 1;

/// Everyday commands of `musterctl`, each with a text of its output.
const EVERYDAY: [(&str, &str); 14] = [
    ("version", "feature level"),
    ("members", "cp-3"),
    ("status", "cp-3"),
    ("health -o json", "true"),
    ("describe cp-1", "cp-1"),
    ("services -n all", "etcd"),
    ("logs musterd -n cp-2 --tail all", "belongs to a cluster"),
    ("etcd members", "cp-3"),
    ("config status", "cp-3"),
    // The checker takes tokens for workers as its own.
    ("token create --role control-plane --description everyday", "."),
    ("token list -o json", "everyday"),
    ("operator list", "admin"),
    ("audit", "token"),
    ("restart --dry-run", "cp-3"),
];

/// Runs a line with the `musterctl` of a version, and one node as its endpoint.
pub(super) fn ctl_of(
    cluster: &LabCluster,
    client: DaemonVersion,
    through: &str,
    line: &str,
) -> Result<CommandOutput> {
    let (mut command, home) =
        (cluster.operator.client(client.musterctl()?), cluster.operator.dir());
    command
        .args(line.split(' '))
        .args(["--endpoint", &cluster.node(through).host.ip().to_string()]);
    output_of(command.env("MUSTER_CONFIG", home.join("contexts")).env("HOME", home))
}

/// Returns the last log entry at which all nodes had the same state, as they have logged it.
pub(super) fn last_agreement(cluster: &LabCluster) -> Result<u64> {
    let mut last = 0;
    let logs = cluster.nodes.values().map(|node| node.host.dir().join("musterd.log"));
    for path in logs.filter(|path| path.exists()) {
        let log = std::fs::read_to_string(path)?;
        let lines = log.lines().filter(|line| line.contains("have the same state"));
        let indices = lines.filter_map(|line| line.rsplit_once("index=")?.1.parse().ok());
        last = indices.fold(last, u64::max);
    }
    Ok(last)
}

/// Runs the everyday commands with the `musterctl` of a version, and one node as its endpoint.
pub(super) fn operate(cluster: &LabCluster, client: DaemonVersion, through: &str) -> Result<()> {
    for (line, text) in EVERYDAY {
        eventually(&format!("`{line}` of {client:?} through {through}"), || {
            let CommandOutput { code, out, err } = ctl_of(cluster, client, through, line)?;
            let is_shown = out.contains(text) || err.contains(text);
            ensure!(code == Some(0) && is_shown, "exit code {code:?}, no {text:?}: {out}{err}");
            Ok(())
        })?;
    }
    Ok(())
}

/// Checks that a node answers a call of a later version with the code that `musterctl` explains.
fn assert_lacks_call(cluster: &LabCluster, node: &str) -> Result<()> {
    let credentials = OperatorCredentials::of(cluster)?;
    let address = cluster.node(node).host.address();
    let answer = inside(&cluster.operator, || async {
        let mut client = Grpc::new(credentials.channel(address).await?);
        client.ready().await?;
        let path = PathAndQuery::from_static("/muster.operator.v1.Operator/Later");
        let reply = client.unary::<(), (), _>(Request::new(()), path, ProstCodec::default()).await;
        Ok(reply.map(drop).map_err(|status| status.code()))
    })?;
    ensure!(answer == Err(Code::Unimplemented), "{node} answers {answer:?}");
    Ok(())
}

/// Finishes the upgrade as an operator who has confirmed a level. Returns the text of a refusal.
pub(super) fn finish_with(cluster: &LabCluster, confirmed_level: u32) -> Result<Option<String>> {
    let credentials = OperatorCredentials::of(cluster)?;
    let address = cluster.node("cp-1").host.address();
    eventually("an answer to the raise", || {
        inside(&cluster.operator, || async {
            let request = FinishUpgradeRequest {
                confirmed_level: Some(confirmed_level),
                ..Default::default()
            };
            match credentials.connect(address).await?.finish_upgrade(request).await {
                Err(status) if status.code() != Code::FailedPrecondition => Err(status.into()),
                answer => Ok(answer.err().map(|status| status.message().to_owned())),
            }
        })
    })
}

/// Cluster of three nodes under load, whose versions change.
pub(super) struct Upgrade {
    pub(super) cluster: LabCluster,
    pub(super) clients: WorkloadClients,
}

impl Upgrade {
    /// Founds a cluster with this version.
    fn founded(lab: &Lab, version: DaemonVersion) -> Result<Self> {
        let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(3))?;
        for node in cluster.nodes.values_mut() {
            node.version = version;
        }
        cluster.start_all()?;
        cluster.until_healthy()?;
        let clients = WorkloadClients::of(&cluster)?;
        Ok(Self { cluster, clients })
    }

    /// Returns the nodes' names, the leader's first.
    fn names(&self) -> Result<Vec<String>> {
        let (mut names, leader) = (self.cluster.names(), leader(&self.cluster)?);
        names.sort_by_key(|name| *name != leader);
        Ok(names)
    }

    /// Restarts a node with this version, as an operator does. Waits until all nodes have compared their
    /// states since then.
    pub(super) fn install(&mut self, name: &str, version: DaemonVersion) -> Result<()> {
        self.cluster.stop(name)?;
        let before = last_agreement(&self.cluster)?;
        self.cluster.node_mut(name).version = version;
        self.cluster.start(name)?;
        self.cluster.until_healthy()?;
        until("all nodes to have the same state", HEALTHY, || match last_agreement(&self.cluster) {
            Ok(now) if now > before => Ok(()),
            seen => Err(format!("{seen:?}, before the start of {name} {before}")),
        })
    }

    /// Applies a new configuration, and waits until every node has it.
    pub(super) fn configure_through(&self, node: &str) -> Result<()> {
        let status = || self.cluster.ctl_at(node, &["config", "status", "-o", "json"])?.json();
        let patch = format!("machine: {{nodeLabels: {{after: v{}}}}}", status()?["version"]);
        eventually("a new version", || {
            self.cluster.ctl_at(node, &["config", "patch", "-p", &patch])?.success()
        })?;
        eventually("all nodes to apply it", || {
            let status = status()?;
            ensure!((0..3).all(|at| status["nodes"][at]["state"] == "applied"), "{status}");
            Ok(())
        })
    }

    /// Ends the load, and checks that it noticed nothing.
    pub(super) fn finish(self) -> Result<()> {
        let history = self.clients.finish()?;
        run::has_enough(&history).map_err(|few| anyhow!("too few operations to check: {few}"))?;
        let violations = invariants::check(&history);
        ensure!(violations.is_empty(), "{violations:?}");
        Ok(())
    }
}

/// Upgrades the nodes in this order, then returns to the previous version. 0 is the leader.
fn upgrade_and_return(order: [usize; 3]) {
    scenario("upgrade", |lab| {
        let mut upgrade = Upgrade::founded(lab, DaemonVersion::Previous)?;
        operate(&upgrade.cluster, DaemonVersion::Current, "cp-1")?;
        assert_lacks_call(&upgrade.cluster, "cp-1")?;
        for version in [DaemonVersion::Current, DaemonVersion::Previous] {
            let names = upgrade.names()?;
            for at in order {
                upgrade.install(&names[at], version)?;
                // Through the node that has just changed, and through another.
                for node in [&names[at], &names[(at + 1) % 3]] {
                    upgrade.configure_through(node)?;
                }
            }
        }
        upgrade.finish()
    });
}

#[test]
fn a_rollout_upgrades_an_installation_of_the_previous_version_and_another_returns() {
    scenario("upgrade-by-rollout", |lab| {
        let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(3).workers(1))?;
        cluster.nodes.values_mut().for_each(|node| node.version = DaemonVersion::Previous);
        start_with_slots(&mut cluster)?;
        let upgrade = Upgrade { clients: WorkloadClients::of(&cluster)?, cluster };
        let cluster = &upgrade.cluster;
        // The previous version must install these too.
        for name in ["muster-init", "etcdutl", "runc", "catatonit"] {
            cluster.write_hook(&format!("9.3.0/{name}"), "exit 1")?;
        }
        for (release, version) in
            [("9.3.0", DaemonVersion::Current), ("9.2.1", DaemonVersion::Previous)]
        {
            import_script(cluster, release, "", version)?;
            cluster.run(&format!("upgrade --release {release} --settle 1s --watch"))?.success()?;
            let expected =
                output_of(cluster.operator.command(version.musterd()?).arg("-V"))?.success()?;
            let expected = expected.split_whitespace().nth(1);
            eventually("its version on every node", || {
                let status = cluster.run("status -o json")?.json()?;
                ensure!(
                    (0..4).all(|at| status["nodes"][at]["version"].as_str() == expected),
                    "{status}"
                );
                Ok(())
            })?;
            upgrade.configure_through("cp-1")?;
        }
        ensure!(cluster.node("cp-1").host.dir().join("state/slots/a/etcdutl").is_file());
        upgrade.finish()
    });
}

/// Founds a cluster with nodes of two versions, and operates it with the previous `musterctl`.
fn found_mixed_and_operate_with_previous_musterctl() {
    scenario("mixed-founders", |lab| {
        let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(3))?;
        cluster.node_mut("cp-3").version = DaemonVersion::Previous;
        cluster.start_all()?;
        cluster.until_healthy()?;
        operate(&cluster, DaemonVersion::Previous, "cp-1")
    });
}

/// A rollout takes the leader last. `MUSTER_UPGRADES=all` tries every order, and the previous `musterctl`.
#[test]
fn a_cluster_is_upgraded_under_load_and_returns_the_leader_first() {
    upgrade_and_return([0, 1, 2]);
    if std::env::var_os("MUSTER_UPGRADES").is_some_and(|which| which == "all") {
        for order in [[0, 2, 1], [1, 0, 2], [1, 2, 0], [2, 0, 1], [2, 1, 0]] {
            upgrade_and_return(order);
        }
        found_mixed_and_operate_with_previous_musterctl();
    }
}

impl Upgrade {
    /// Creates a token without a description, which the next version's rule refuses.
    fn create_token(&self, node: &str) -> Result<CommandOutput> {
        self.cluster.ctl_at(node, &["token", "create", "--role", "control-plane", "-o", "json"])
    }

    /// Checks that a newer node can use nothing new yet. Returns the id of a revoked token.
    fn assert_not_enabled(&self, newer: &str) -> Result<String> {
        let created = self.create_token(newer)?.json()?;
        let id = created["details"]["id"].as_str().context("no id")?;
        let revoke = ["token", "revoke", id];
        self.cluster.ctl_at(newer, &revoke)?.success()?;
        // To revoke it again is the command to delete it.
        let refused = self.cluster.ctl_at(newer, &revoke)?.failure(1)?;
        let levels = format!("needs feature level {NEXT_LEVEL} and the cluster uses {LEVEL}");
        ensure!(refused.contains(&levels), "{refused}");
        ensure!(refused.contains("musterctl upgrade finish"), "{refused}");
        Ok(id.to_owned())
    }
}

/// The next version has another command, another field of the state and another rule.
#[test]
fn features_of_a_newer_version_wait_until_all_nodes_have_it_and_then_none_returns() {
    scenario("next-version", |lab| {
        let mut upgrade = Upgrade::founded(lab, DaemonVersion::Current)?;
        let names = upgrade.names()?;
        let (older, newer) = (names[0].as_str(), names[1].as_str());
        upgrade.install(newer, DaemonVersion::Next)?;
        upgrade.install(&names[2], DaemonVersion::Next)?;
        // The older node leads, and after its restart a newer one.
        upgrade.assert_not_enabled(newer)?;
        upgrade.install(older, DaemonVersion::Current)?;
        let revoked = upgrade.assert_not_enabled(newer)?;
        let refused = upgrade.cluster.ctl(&["upgrade", "finish", "--yes"])?.failure(1)?;
        ensure!(refused.contains(&format!("needs a newer musterd on {older}")), "{refused}");
        let unconfirmed = finish_with(&upgrade.cluster, LEVEL)?.unwrap_or_default();
        ensure!(unconfirmed.contains("needs a newer musterd"), "{unconfirmed}");

        upgrade.install(older, DaemonVersion::Next)?;
        upgrade.cluster.ctl(&["upgrade", "finish", "--yes"])?.success()?;
        upgrade.cluster.ctl(&["token", "revoke", &revoked])?.success()?;
        let tokens = upgrade.cluster.ctl(&["token", "list", "-o", "json"])?.success()?;
        ensure!(!tokens.contains(&revoked), "{revoked} was deleted: {tokens}");
        let refused = upgrade.create_token(older)?.failure(1)?;
        ensure!(refused.contains("a token needs a description"), "{refused}");
        operate(&upgrade.cluster, DaemonVersion::Current, newer)?;

        upgrade.cluster.stop(older)?;
        upgrade.cluster.node_mut(older).version = DaemonVersion::Current;
        upgrade.cluster.start(older)?;
        let node = upgrade.cluster.node_mut(older);
        let mut process = node.process.take().context("it was started")?;
        let status = process.wait_exit(HEALTHY)?;
        let log = std::fs::read_to_string(process.log())?;
        ensure!(status.code() == Some(78), "{status}: {log}");
        let version = output_of(node.host.command(DaemonVersion::Next.musterd()?).arg("-V"))?;
        let remedy = format!("install {}; nothing was changed", version.success()?.trim());
        ensure!(log.contains(&remedy), "no {remedy:?}: {log}");
        node.version = DaemonVersion::Next;
        upgrade.cluster.start(older)?;
        upgrade.cluster.until_healthy()?;
        upgrade.finish()
    });
}

/// The bug: it learned of the level from its log, and ended with an error of the store.
#[test]
fn an_older_node_that_has_missed_the_raise_names_the_version_to_install() {
    scenario("missed-raise", |lab| {
        let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(3))?;
        cluster.start_all()?;
        cluster.until_healthy()?;
        for name in cluster.names() {
            cluster.kill(&name)?;
            cluster.node_mut(&name).version = DaemonVersion::Next;
        }
        cluster.start_all()?;
        cluster.until_shown("version", "musterctl upgrade finish")?;
        // The bug: if the last node reported its version just before the call, the level rose without a question.
        let refusal = finish_with(&cluster, LEVEL)?.context("the level rose unconfirmed")?;
        ensure!(refusal.contains("was not confirmed"), "{refusal}");
        cluster.kill("cp-3")?;
        let refusal = finish_with(&cluster, NEXT_LEVEL)?;
        ensure!(refusal.is_none(), "{refusal:?}");
        let patch = ["config", "patch", "-p", "machine: {nodeLabels: {later: entry}}"];
        eventually("a later entry", || cluster.ctl_at("cp-1", &patch)?.success())?;
        cluster.node_mut("cp-3").version = DaemonVersion::Current;
        cluster.start("cp-3")?;
        let mut process = cluster.node_mut("cp-3").process.take().context("it was started")?;
        let status = process.wait_exit(HEALTHY)?;
        let log = std::fs::read_to_string(process.log())?;
        ensure!(status.code() == Some(78) && !log.contains("task exited"), "{status}: {log}");

        // As a new machine, it is not admitted.
        let plan =
            eventually("the plan", || cluster.run("node remove cp-3 --dry-run -o json")?.json())?;
        let id = plan["id"].as_str().context("no id")?;
        eventually("the removal", || cluster.ctl(&["node", "remove", id, "--yes"])?.success())?;
        std::fs::remove_dir_all(cluster.node("cp-3").host.dir().join("state"))?;
        cluster.start("cp-3")?;
        let mut process = cluster.node_mut("cp-3").process.take().context("it was started")?;
        let status = process.wait_exit(HEALTHY)?;
        let log = std::fs::read_to_string(process.log())?;
        let reason = format!("this node cannot join: the cluster uses feature level {NEXT_LEVEL}");
        ensure!(status.code() == Some(78) && log.contains(&reason), "{status}: {log}");
        Ok(())
    });
}
