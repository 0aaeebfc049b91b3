//! `upgrade --kubernetes`. The next minor version is the present one with another label, unless
//! `MUSTER_KUBERNETES_NEXT` is a directory with its programs. Then the cluster has three control-plane nodes too.

use std::path::Path;

use anyhow::{Context as _, Result, ensure};
use muster_tests::machines::PROGRAMS;
use muster_tests::releases::{import_script, start_with_slots};
use muster_tests::{Cluster, Plan, Version, eventually, exclusive_scenario};
use muster_types::kubernetes::{KUBELET, PROGRAMS as NAMES};

use super::availability::under_load;
use super::images;
use super::kubectl::{Kubectl, configure};

/// Imports a release whose programs call themselves this version. Each runs `lines` before the installed one.
fn import_relabelled(cluster: &Cluster, release: &str, minor: u32, lines: &str) -> Result<()> {
    for name in NAMES {
        let script = format!(
            "[ \"$1\" != --version ] || exec echo Kubernetes v1.{minor}.0\n{lines}\nexec {PROGRAMS}/{name} \"$@\""
        );
        cluster.write_hook(&format!("{release}/{name}"), &script)?;
    }
    import_script(cluster, release, "", Version::default())
}

/// Returns the minor versions of the units of Kubernetes, without repetitions.
fn minors(cluster: &Cluster) -> Result<Vec<u32>> {
    let status = cluster.run("kubernetes status -o json")?.json()?;
    let nodes = status["nodes"].as_array().context("nodes")?;
    let units = nodes.iter().filter_map(|node| node["units"].as_array()).flatten();
    let units = units.filter(|unit| NAMES.iter().any(|name| unit["name"] == *name));
    let minor = |version: &str| version.split('.').nth(1)?.parse().ok();
    let minors = units.map(|unit| unit["version"].as_str().and_then(minor));
    let mut minors = minors.collect::<Option<Vec<u32>>>().with_context(|| status.to_string())?;
    minors.sort_unstable();
    minors.dedup();
    Ok(minors)
}

fn ensure_refused(cluster: &Cluster, options: &str, reason: &str) -> Result<()> {
    cluster.until_shown(&format!("upgrade {options} --allow-outage --dry-run"), reason)
}

#[test]
fn a_release_brings_the_next_minor_version_and_its_programs_stay() {
    exclusive_scenario("kubernetes-upgrade", |lab| {
        let real = std::env::var_os("MUSTER_KUBERNETES_NEXT");
        let control_planes = if real.is_some() { 3 } else { 1 };
        let mut cluster = Cluster::plan(lab, &Plan::of(control_planes).workers(1).kubernetes())?;
        start_with_slots(&mut cluster)?;
        let kubectl = Kubectl::new(&cluster, &["--embed"])?;
        kubectl.deploy::<2>()?;
        let line = "get pods -o jsonpath={..containerID}";
        let containers = kubectl.run(line)?.success()?;
        let present = minors(&cluster)?[0];
        let next = present + 1;
        let upgrade = format!("upgrade --kubernetes 1.{next} --settle 2s --watch");
        images::add_to_release(&cluster, "0.2.0")?;
        if let Some(programs) = real {
            for name in NAMES {
                let to = cluster.operator.dir().join("0.2.0").join(name);
                std::os::unix::fs::symlink(Path::new(&programs).join(name), to)?;
            }
            import_script(&cluster, "0.2.0", "", Version::default())?;
            under_load(&cluster, &kubectl, &upgrade)?.success()?;
        } else {
            wrong_plans_are_refused(&cluster, next)?;
            cluster.run(&format!("{upgrade} --allow-outage"))?.success()?;
        }
        ensure!(minors(&cluster)? == [next], "{:?}", minors(&cluster));
        images::until_released(&cluster)?;

        import_script(&cluster, "0.3.0", "", Version::default())?;
        ensure_refused(&cluster, "--release 0.3.0", "the release has no Kubernetes")?;
        // The trial lasts more than a minute, so only tests/soak.sh adds it.
        if std::env::var_os("MUSTER_FALLBACK").is_some() {
            let lines = format!("[ \"${{0##*/}}\" != {KUBELET} ] || exit 1");
            import_relabelled(&cluster, "0.4.0", next, &lines)?;
            let broken = "upgrade --release 0.4.0 -n worker-1 --settle 1s --deadline 15s";
            cluster.run(broken)?.success()?;
            cluster.until_shown("rollout status", "it returned to 0.2.0")?;
            cluster.until_healthy()?;
            ensure!(minors(&cluster)? == [next], "{:?}", minors(&cluster));
        }
        kubectl.until_served()?;
        kubectl.until(line, &containers)?;
        a_new_package_leaves_kubernetes_as_it_is(&mut cluster, next)
    });
}

/// `muster-init` then runs the installed `musterd`, and that ran the installed, older programs.
fn a_new_package_leaves_kubernetes_as_it_is(cluster: &mut Cluster, minor: u32) -> Result<()> {
    let package = cluster.operator.dir().join("package/musterd");
    let script = format!("exec {} \"$@\"", Version::default().musterd()?.display());
    cluster.write_hook("package/musterd", &script)?;
    cluster.kill("worker-1")?;
    cluster.node_mut("worker-1").installed = Some(package);
    cluster.start("worker-1")?;
    eventually("the programs of the release", || {
        let boot = cluster.run("status -n worker-1 -o json")?.json()?;
        ensure!(boot["nodes"][0]["boot"]["slot"] == "installed", "{boot}");
        let status = cluster.run("kubernetes status -o json")?.json()?;
        let worker = status["nodes"].as_array().and_then(|nodes| nodes.last()).context("nodes")?;
        ensure!(worker["units"].to_string().contains(&format!("\"1.{minor}.")), "{worker}");
        Ok(())
    })
}

/// Leaves the release 0.2.0 with the next minor version.
fn wrong_plans_are_refused(cluster: &Cluster, next: u32) -> Result<()> {
    let removed_flag = "case $* in *--max-open-files*) echo unknown flag >&2; exit 1; esac";
    import_relabelled(cluster, "0.2.0", next, removed_flag)?;
    import_relabelled(cluster, "0.2.1", next + 1, "")?;
    ensure_refused(cluster, "--kubernetes 1.7", "keeps no release with Kubernetes")?;
    ensure_refused(cluster, "--release 0.2.1", &format!("install 1.{next} first"))?;
    ensure_refused(cluster, "--release 0.2.0 -n worker-1", "is newer than kube-apiserver")?;
    let keys = std::fs::read_to_string(cluster.operator.dir().join("releases.yaml"))?;
    configure(
        cluster,
        &format!("{keys}machine: {{kubelet: {{extraArgs: {{max-open-files: 4096}}}}}}"),
    )?;
    ensure_refused(cluster, "--release 0.2.0", "unknown flag")?;
    configure(cluster, &keys)?;
    let line = "upgrade --release 0.2.0 --allow-outage --dry-run";
    eventually("the plan", || cluster.run(line)?.success().map(drop))
}
