//! A directory of settings without secrets: `musterctl` takes them from variables and files.

use std::path::Path;

use anyhow::{Result, ensure};
use muster_tests::ctl::{CommandOutput, binary, output_of};
use muster_tests::{ClusterPlan, LabCluster, scenario};

/// Would be a reference, a mapping and a comment if it became YAML.
const PASSWORD: &str = "!env HOME\nhunter2: # a";

/// Runs `musterctl` in the operator's directory, with these variables. Fails if it prints a secret unasked.
fn ctl(cluster: &LabCluster, variables: &[(&str, &str)], line: &str) -> Result<CommandOutput> {
    let (home, endpoint) = (cluster.operator.dir(), cluster.node("cp-1").host.ip().to_string());
    let mut command = cluster.operator.client(binary("musterctl")?);
    command.args(line.split(' ')).args(["-e", &endpoint]).current_dir(home);
    let output = output_of(
        command.env("MUSTER_CONFIG", home.join("contexts")).envs(variables.iter().copied()),
    )?;
    let shows_secret = output.out.contains("hunter") || output.err.contains("hunter");
    ensure!(!shows_secret || line.contains("--show-secrets"), "{line}: {output:?}");
    Ok(output)
}

fn write(cluster: &LabCluster, name: &str, text: &str) -> Result<()> {
    Ok(std::fs::write(cluster.operator.dir().join(name), text)?)
}

fn has_content(path: &Path, expected: &str) -> Result<()> {
    let found = std::fs::read_to_string(path)?;
    ensure!(found == expected, "{} has {found:?}", path.display());
    Ok(())
}

fn version(cluster: &LabCluster) -> Result<Option<u64>> {
    Ok(cluster.run("config get -o json")?.json()?["version"].as_u64())
}

#[test]
fn a_node_gets_the_secrets_of_a_public_directory_and_no_text_of_the_cluster_is_resolved() {
    scenario("references", |lab| {
        let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(1))?;
        cluster.start_all()?;
        cluster.until_complete()?;
        cluster.until_healthy()?;
        let [a, b, c] = ["a", "b", "c"].map(|name| cluster.node("cp-1").host.dir().join(name));
        let item = |path: &Path, content: &str| {
            format!("    - path: {}\n      content: {content}\n", path.display())
        };
        let items = [item(&a, "!env PASSWORD"), item(&b, "!file key"), item(&c, "!secret db.pin")];
        std::fs::create_dir(cluster.operator.dir().join("public"))?;
        write(&cluster, "public/files.yaml", &format!("machine:\n  files:\n{}", items.concat()))?;
        write(&cluster, "public/key", "hunter3\n")?;
        write(&cluster, "secrets.yaml", "db: {pin: 007}\n")?;
        let (set, from) = ([("PASSWORD", PASSWORD)], "-f public --secrets-file secrets.yaml");

        ctl(&cluster, &[], &format!("config apply {from}"))?.failure(78)?;
        ctl(&cluster, &set, &format!("config apply {from} --dry-run"))?.success()?;
        ensure!(version(&cluster)? == Some(1));
        ctl(&cluster, &set, &format!("config apply {from} --wait"))?.success()?;
        has_content(&a, PASSWORD)?;
        has_content(&b, "hunter3\n")?;
        has_content(&c, "007")?;
        ctl(&cluster, &set, &format!("config diff {from}"))?.success()?;
        ctl(&cluster, &[("PASSWORD", "hunter4")], &format!("config diff {from}"))?.failure(2)?;
        ctl(&cluster, &set, &format!("config apply {from}"))?.success()?;
        ensure!(version(&cluster)? == Some(2), "the same directory has made a new version");

        for (command, node) in [
            ("config patch", ""),
            ("patch machineconfig", " -n cp-1"),
            ("apply-config", " -n cp-1"),
        ] {
            write(
                &cluster,
                "patch.yaml",
                &format!("machine:\n  files:\n{}", item(&b, "!env NEW")),
            )?;
            let new = format!("hunter of {command}");
            ctl(
                &cluster,
                &[("NEW", &new)],
                &format!("{command} -f patch.yaml --yes --wait{node}"),
            )?
            .success()?;
            has_content(&b, &new)?;
        }
        ctl(&cluster, &[], "config rollback 2 --yes --wait")?.success()?;
        has_content(&a, PASSWORD)?;
        text_of_the_cluster_reads_nothing(&cluster, &a)?;
        let log = std::fs::read_to_string(cluster.node("cp-1").host.dir().join("musterd.log"))?;
        ensure!(!log.contains("hunter"), "the log has a secret");
        Ok(())
    });
}

/// `file` has [`PASSWORD`].
fn text_of_the_cluster_reads_nothing(cluster: &LabCluster, file: &Path) -> Result<()> {
    for (get, apply) in
        [("config get", "config apply"), ("get machineconfig -n cp-1", "apply-config -n cp-1")]
    {
        write(
            cluster,
            "saved.yaml",
            &ctl(cluster, &[], &format!("{get} --show-secrets"))?.success()?,
        )?;
        ctl(cluster, &[], &format!("{apply} -f saved.yaml --yes --wait"))?.success()?;
        has_content(file, PASSWORD)?;
    }
    let before = version(cluster)?;
    write(cluster, "editor.sh", "echo 'machine: {env: {no_proxy: !env HOME}}' > \"$1\"")?;
    let home = cluster.operator.dir().display().to_string();
    let variables = [("VISUAL", "sh editor.sh"), ("TMPDIR", home.as_str())];
    for line in ["config edit --yes", "config edit --yes -n cp-1"] {
        let error = ctl(cluster, &variables, line)?.failure(78)?;
        ensure!(error.contains("is a reference") && version(cluster)? == before, "{error}");
    }
    Ok(())
}
