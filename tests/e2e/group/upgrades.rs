//! Upgrades by a rollout: a good release reaches every node, a bad one stops at the first.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use muster_tests::checker::clients::Clients;
use muster_tests::checker::{invariants, run};
use muster_tests::cluster::{HEALTHY, newer_etcd};
use muster_tests::ctl::CommandOutput;
use muster_tests::releases::{import, import_directory, trust_releases};
use muster_tests::{Cluster, Plan, Version, eventually, scenario, until};
use serde_json::Value;

/// Returns the highest feature level that a control-plane node supports: only the new program has 4.
fn newest_level(cluster: &Cluster) -> Result<Value> {
    Ok(cluster.ctl(&["version", "-o", "json"])?.json()?["featureLevels"].clone())
}

#[test]
fn a_release_reaches_every_node_and_one_that_does_not_start_stops_at_the_first() {
    scenario("upgrades", |lab| {
        let mut cluster = Cluster::plan(lab, &Plan::of(3).workers(1))?;
        for node in cluster.nodes.values_mut() {
            node.is_under_init = true;
        }
        cluster.start_all()?;
        cluster.until_complete()?;
        trust_releases(&cluster)?;
        let clients = Clients::of(&cluster)?;

        // It is a program that ends at once.
        import(&cluster, "0.2.0", Path::new("/bin/false"))?;
        let upgrade = ["upgrade", "--settle", "1s", "--watch", "--release"];
        let stopped = cluster.ctl(&[&upgrade[..], &["0.2.0"]].concat())?.failure(1)?;
        ensure!(stopped.contains("the rollout is paused"), "{stopped}");
        let status = cluster.ctl(&["rollout", "status", "-o", "json"])?.json()?;
        let nodes = status["rollout"]["nodes"].as_array().cloned().context("nodes")?;
        let count = |progress: &str| nodes.iter().filter(|n| n["progress"] == progress).count();
        ensure!((count("failed"), count("waiting")) == (1, 3), "{status}");
        let failed = nodes.iter().find(|node| node["progress"] == "failed").context("one")?;
        ensure!(
            failed["failure"].as_str().is_some_and(|why| why.contains("returned to")),
            "{failed}"
        );
        cluster.until_healthy()?;
        cluster.ctl(&["rollout", "abort"])?.success()?;

        import(&cluster, "0.3.0", &Version::Next.musterd()?)?;
        cluster.ctl(&[&upgrade[..], &["0.3.0"]].concat())?.success()?;
        let levels = newest_level(&cluster)?;
        ensure!(
            levels["newest"] == 4 && levels["behind"].as_array().is_some_and(Vec::is_empty),
            "{levels}"
        );
        cluster.ctl(&["release", "remove", "0.2.0"])?.success()?;

        // The release stays after a power cut: the cluster has accepted it.
        cluster.kill("cp-1")?;
        cluster.start("cp-1")?;
        cluster.until_healthy()?;
        until("cp-1 to run the release", HEALTHY, || {
            let found = newest_level(&cluster).map_err(|error| format!("{error:#}"))?;
            let is_complete = found["behind"].as_array().is_some_and(Vec::is_empty);
            if is_complete { Ok(()) } else { Err(found.to_string()) }
        })?;
        cluster.run("rollback --settle 1s --watch")?.success()?;
        eventually("the installed program on every node", || {
            ensure!(newest_level(&cluster)?["newest"] == 3);
            Ok(())
        })?;

        let history = clients.finish()?;
        run::has_enough(&history).map_err(|few| anyhow::anyhow!("too few operations: {few}"))?;
        let violations = invariants::check(&history);
        ensure!(violations.is_empty(), "{violations:?}");
        Ok(())
    });
}

#[test]
fn a_release_that_dies_later_or_hangs_on_one_node_is_rolled_back_there_only() {
    scenario("bad-on-one-node", |lab| {
        let mut cluster = Cluster::plan(lab, &Plan::of(1).workers(2))?;
        for node in cluster.nodes.values_mut() {
            node.is_under_init = true;
        }
        cluster.start_all()?;
        cluster.until_complete()?;
        trust_releases(&cluster)?;
        let (fault, musterd) = (cluster.operator.dir().join("fault"), Version::Current.musterd()?);
        let (fault, musterd) = (fault.display(), musterd.display());
        let script = format!("case $0 in */worker-1/*) . {fault} ;; esac\nexec {musterd} \"$@\"");
        cluster.write_hook("0.2.0/musterd", &script)?;
        import_directory(&cluster, "0.2.0")?;

        let start = "upgrade --release 0.2.0 --settle 5s --deadline 30s --allow-outage --order cp-1,worker-1,worker-2";
        for (fault, command, reason) in [
            ("(sleep 3; kill -KILL $$) &", start, "signal 9"),
            ("exec sleep 600", "rollout retry", "did not confirm it in time"),
        ] {
            cluster.write_hook("fault", fault)?;
            cluster.run(command)?.success()?;
            until("the fallback of worker-1", Duration::from_mins(3), || {
                let status = cluster.run("rollout status -o json").and_then(CommandOutput::json);
                let status = status.map_err(|error| format!("{error:#}"))?;
                let nodes = &status["rollout"]["nodes"];
                let progress =
                    [0, 1, 2].map(|at| nodes[at]["progress"].as_str().unwrap_or_default());
                let why = nodes[1]["failure"].as_str().unwrap_or_default();
                let is_over = progress == ["done", "failed", "waiting"] && why.contains(reason);
                if is_over { Ok(()) } else { Err(status.to_string()) }
            })?;
            cluster.until_healthy()?;
        }
        cluster.write_hook("fault", "")?;
        cluster.run("rollout retry")?.success()?;
        cluster.run("rollout status --watch")?.success().map(drop)
    });
}

/// Adds a script as the etcd of the next release of this version.
fn add_etcd(cluster: &Cluster, version: &str, script: &str) -> Result<()> {
    cluster.write_hook(&format!("{version}/etcd"), script)
}

#[test]
fn a_release_brings_its_etcd_unless_that_skips_a_minor_version_or_goes_back() {
    scenario("etcd-release", |lab| {
        let mut cluster = Cluster::plan(lab, &Plan::of(1))?;
        cluster.node_mut("cp-1").is_under_init = true;
        cluster.start_all()?;
        cluster.until_healthy()?;
        trust_releases(&cluster)?;
        cluster.etcd_put("kept", "yes")?;
        let upgrade = |version| {
            cluster.run(&format!("upgrade --release {version} --settle 1s --allow-outage --watch"))
        };

        add_etcd(&cluster, "0.2.0", "echo etcd Version: 3.6.0")?;
        import(&cluster, "0.2.0", Path::new("/bin/false"))?;
        let refused = upgrade("0.2.0")?.failure(1)?;
        ensure!(refused.contains("may skip no minor version"), "{refused}");
        ensure!(!cluster.run("audit")?.success()?.contains("disrupt-node"), "a node was touched");
        cluster.run("rollout abort")?.success()?;

        add_etcd(&cluster, "0.3.0", &format!("exec {} \"$@\"", newer_etcd()?.display()))?;
        import(&cluster, "0.3.0", &Version::Current.musterd()?)?;
        upgrade("0.3.0")?.success()?;
        let status = cluster.run("etcd status")?.success()?;
        ensure!(status.contains(" 3.5.") && cluster.etcd_get("kept")? == "yes", "{status}");
        eventually("the refusal", || {
            let refused = cluster.run("rollback --dry-run")?.failure(1)?;
            ensure!(refused.contains("is too old"), "{refused}");
            Ok(())
        })?;

        // The installed `musterd` takes over, and the installed etcd cannot.
        cluster.kill("cp-1")?;
        cluster.node_mut("cp-1").version = Version::Next;
        cluster.start("cp-1")?;
        cluster.until_healthy()
    });
}
