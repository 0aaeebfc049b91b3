//! A new cluster trusts the release key that `init` has made, until its configuration names keys.

use std::fs;

use anyhow::{Result, ensure};
use muster_tests::releases::{all_are_complete, build, write_program};
use muster_tests::{ClusterPlan, LabCluster, eventually, scenario};
use serde_json::{Value, json};

fn trusted(cluster: &LabCluster) -> Result<Value> {
    Ok(cluster.run("release list -o json")?.json()?["trustedKeys"].take())
}

#[test]
fn every_node_trusts_the_key_of_init_until_the_configuration_has_replaced_it() {
    scenario("first-release-keys", |lab| {
        let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(1).workers(1))?;
        let home = cluster.operator.dir().to_owned();
        let public = cluster.run("release public-key")?.success()?;
        cluster.start_all()?;
        cluster.until_complete()?;
        // A command gives the keys after its own call, once the cluster has its feature level.
        eventually("the key of init", || {
            let found = trusted(&cluster)?;
            ensure!(found == json!([public.trim()]), "{found}, not {public}");
            Ok(())
        })?;

        // A colleague's context has neither that key nor the right to change the configuration.
        let (key, context) = (home.join("colleague.key"), home.join("colleague"));
        let identity = cluster.run(&format!("operator keygen {}", key.display()))?.success()?;
        let add = format!("operator add colleague --role operator --key {}", identity.trim());
        cluster.run(&format!("{add} --out {}", context.display()))?.success()?;
        fs::rename(key, context.join("operator.key"))?;
        fs::copy(home.join("init/release.key"), home.join("release.key"))?;
        let import = |version: &str| {
            write_program(&cluster, version, "musterd", 1024)?;
            let file = build(&cluster, version)?;
            cluster.run(&format!(
                "release import {} --context {}",
                file.display(),
                context.display()
            ))
        };
        // Files without the key do not take it away.
        let settings = home.join("settings.yaml");
        fs::write(&settings, "machine: {nodeLabels: {a: b}}")?;
        let apply = format!("config apply -f {}", settings.display());
        cluster.run(&apply)?.success()?;
        import("9.3.0")?.success()?;
        eventually("the worker's copy", || all_are_complete(&cluster))?;

        let other =
            cluster.run(&format!("release keygen {}/other.key", home.display()))?.success()?;
        let keys = format!("cluster: {{releases: {{keys: [{}]}}}}", other.trim());
        cluster.ctl(&["config", "patch", "-p", &keys, "--yes"])?.success()?;
        import("9.4.0")?.failure(1)?;
        cluster.until_shown("audit --action trust-release-keys", "cluster.releases.keys")?;

        // The key stays revoked, also when the copy of the context meets the cluster.
        cluster.run(&format!("{apply} --yes"))?.success()?;
        cluster.run(&format!("members --context {}/init", home.display()))?.success()?;
        ensure!(trusted(&cluster)? == json!([]));
        import("9.5.0")?.failure(1).map(drop)
    });
}
