//! Upgrades by a rollout: a good release reaches every node, a bad one stops at the first.

use std::fs;
use std::path::Path;

use anyhow::{Context as _, Result, ensure};
use muster_tests::checker::clients::Clients;
use muster_tests::checker::{invariants, run};
use muster_tests::cluster::HEALTHY;
use muster_tests::{Cluster, Plan, Version, lab, scenario, until};
use serde_json::Value;

/// Builds, signs and imports a release of this program, without its debug information.
fn import(cluster: &Cluster, version: &str, musterd: &Path) -> Result<()> {
    let directory = cluster.operator.dir().join(version);
    fs::create_dir(&directory)?;
    let stripped = directory.join("musterd").display().to_string();
    lab::run("strip", &["-o", &stripped, &musterd.display().to_string()])?;
    let path = |name: &str| cluster.operator.dir().join(name).display().to_string();
    let (release, key) = (path(&format!("{version}.release")), path("release.key"));
    let directory = directory.display().to_string();
    let build = ["release", "build", &directory, &release, "--release-version", version];
    let more = ["--feature-level", "3", "--upgrade-from", "0.1.0"];
    cluster.ctl(&[&build[..], &more].concat())?.success()?;
    cluster.ctl(&["release", "sign", &release, "--key", &key])?.success()?;
    cluster.ctl(&["release", "import", &release])?.success()?;
    Ok(())
}

/// Lets the cluster trust the release key of its operator.
fn trust_releases(cluster: &Cluster) -> Result<()> {
    let key = cluster.operator.dir().join("release.key").display().to_string();
    let public = cluster.ctl(&["release", "keygen", &key])?.success()?;
    let config = cluster.operator.dir().join("releases.yaml");
    fs::write(&config, format!("cluster: {{releases: {{keys: [{}]}}}}\n", public.trim()))?;
    cluster.ctl(&["config", "apply", "-f", &config.display().to_string()])?.success().map(drop)
}

/// Returns the highest feature level that a control-plane node supports: only the new program has 3.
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
            levels["newest"] == 3 && levels["behind"].as_array().is_some_and(Vec::is_empty),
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
        let history = clients.finish()?;
        run::has_enough(&history).map_err(|few| anyhow::anyhow!("too few operations: {few}"))?;
        let violations = invariants::check(&history);
        ensure!(violations.is_empty(), "{violations:?}");
        Ok(())
    });
}
