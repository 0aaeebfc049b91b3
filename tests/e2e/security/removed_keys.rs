//! The keys that a removed control-plane node knows.

use anyhow::{Context as _, Result, ensure};
use muster_tests::{ClusterPlan, LabCluster, eventually, scenario};

/// Returns the check of `health` with this id, if it warns.
pub(super) fn warning(cluster: &LabCluster, id: &str) -> Result<Option<serde_json::Value>> {
    let health = eventually("a healthy cluster", || cluster.run("health -o json")?.json())?;
    let mut checks = health["checks"].as_array().context("no checks")?.iter();
    let check = checks.find(|check| check["id"] == id).context("no such check")?;
    Ok((check["warning"] == true).then(|| check.clone()))
}

#[test]
fn health_warns_until_the_keys_are_rotated_or_the_machine_is_destroyed() {
    scenario("removed-keys", |lab| {
        let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(3))?;
        cluster.start_all()?;
        cluster.until_complete()?;
        let warns = || anyhow::Ok(warning(&cluster, "removed-node-keys")?.is_some());
        let authority =
            || anyhow::Ok(cluster.run("pki show -o json")?.json()?["authorities"][0].take());
        let known = authority()?;

        cluster.run("node remove cp-3 --yes --rotate")?.failure(1)?;
        cluster.run("node destroyed cp-3")?.failure(1)?;
        ensure!(cluster.members()?["members"][2].is_object() && !warns()?);

        let removed =
            eventually("the removal", || cluster.run("node remove cp-3 --yes -o json")?.json())?;
        ensure!(removed["keys"] == "exposed" && warns()?, "{removed}");
        cluster.run("node destroyed cp-3")?.success()?;
        ensure!(!warns()? && authority()? == known);

        cluster.run("node remove cp-2 --yes --rotate --allow-outage")?.success()?;
        ensure!(warns()?, "no warning during the rotation");
        eventually("the rotation", || cluster.run("rollout status --watch")?.success())?;
        ensure!(!warns()? && authority()? != known);
        Ok(())
    });
}
