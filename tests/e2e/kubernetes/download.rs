//! `upgrade-k8s` and `components`, against a server with upstream's layout. The next minor version and the patches are
//! relabelled copies of the present programs. `MUSTER_KUBERNETES_AFTER` is a directory with the one after that, as for
//! tests/mirror.sh; the cluster then goes on to it, with its etcd.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, Result, ensure};
use muster_tests::ctl::{CommandOutput, output_of};
use muster_tests::machines::{in_workspace, prepared};
use muster_tests::releases::{import_script, trust_releases};
use muster_tests::{ClusterPlan, DaemonVersion, LabCluster, eventually, exclusive_scenario, lab};
use muster_units::units::ProgramVersion;
use muster_units::units::version_rules::{
    FITTING_CNI_PLUGINS, FITTING_HELM, FITTING_RUNC, fitting_containerd, latest_etcd_patch,
};
use serde_json::json;

use super::kubectl::Kubectl;
use super::machine::minor;
use super::upgrade::{until_minors, until_nodes_report};

const MIRRORS: &str = "--kubernetes-mirror http://127.0.0.1:8000 --github-mirror http://127.0.0.1:8000 \
     --helm-mirror http://127.0.0.1:8000";
const QUICKLY: &str = "--settle 1s --allow-outage";

/// The version that tests/mirror.sh gives to each component, in the order of `components outdated`.
type Labels = [(&'static str, ProgramVersion)];

fn publish(mirror: &Path, programs: &Path, labels: &Labels) -> Result<()> {
    let mut command = Command::new(in_workspace("tests/mirror.sh"));
    command
        .current_dir(in_workspace(""))
        .args([mirror, programs])
        .args(labels.iter().map(|(name, version)| format!("{name}={version}")));
    output_of(&mut command)?.success().map(drop)
}

fn version_of(directory: &Path, program: &str) -> Result<ProgramVersion> {
    let printed = lab::run(&directory.join(program).display().to_string(), &["--version"])?;
    ProgramVersion::find(&printed).context("no version")
}

/// Returns the versions that are this many patches after the minimums for a minor version of Kubernetes.
fn versions(minor: u32, patches: [u32; 6]) -> Result<Vec<(&'static str, ProgramVersion)>> {
    let kubernetes = ProgramVersion { major: 1, minor, patch: 0 };
    let minimums = [
        ("kubernetes", kubernetes),
        ("etcd", latest_etcd_patch(version_of(&prepared(), "etcd")?)),
        ("containerd", fitting_containerd(kubernetes)),
        ("runc", FITTING_RUNC),
        ("cni", FITTING_CNI_PLUGINS),
        ("helm", FITTING_HELM),
    ];
    let later = |((name, minimum), patches): ((_, ProgramVersion), u32)| {
        (name, ProgramVersion { patch: minimum.patch + patches, ..minimum })
    };
    Ok(minimums.into_iter().zip(patches).map(later).collect())
}

fn upgrade(cluster: &LabCluster, options: &str) -> Result<CommandOutput> {
    let key = cluster.operator.dir().join("release.key");
    cluster.run(&format!("upgrade-k8s {options} {QUICKLY} --sign-with {}", key.display()))
}

#[test]
fn one_command_brings_the_next_minor_version_and_a_release_of_muster_leaves_it() {
    exclusive_scenario("upgrade-k8s", |lab| {
        let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(1).workers(2).kubernetes())?;
        cluster.nodes.values_mut().for_each(|node| node.is_under_init = true);
        ["cp-1", "worker-1"].into_iter().try_for_each(|name| cluster.start(name))?;
        let (mirror, next) = (cluster.operator.dir().join("mirror"), minor()? + 1);
        let first = versions(next, [0; 6])?;
        publish(&mirror, &prepared(), &first)?;
        let mut httpd = cluster.operator.command("busybox");
        httpd.args(["httpd", "-f", "-p", "8000", "-h"]).arg(&mirror);
        let _server = cluster.operator.spawn(httpd, "httpd")?;
        let kubectl = Kubectl::new(&cluster, &[])?;
        kubectl.until_nodes("True True")?;
        trust_releases(&cluster)?;
        kubectl.deploy::<2>()?;
        bad_input_changes_nothing(&cluster, &mirror, next)?;
        a_lock_file_repeats_a_fetch(&cluster, &mirror, next)?;

        upgrade(&cluster, &format!("--to 1.{next} {MIRRORS}"))?.success()?;
        until_minors(&cluster, [&[next]; 3])?;
        until_nodes_report(&kubectl, next)?;
        kubectl.until_served()?;
        // One project has skipped a number.
        let patched = versions(next, [1, 1, 1, 2, 1, 1])?;
        patches_are_reported_and_rolled_out((&cluster, &kubectl), &mirror, &first, &patched)?;

        import_script(&cluster, "9.4.0", "", DaemonVersion::default())?;
        cluster.run(&format!("upgrade --release 9.4.0 --watch {QUICKLY}"))?.success()?;
        until_minors(&cluster, [&[next]; 3])?;

        cluster.start("worker-2")?;
        kubectl.until_nodes("True True True")?;
        until_nodes_report(&kubectl, next)?;
        eventually("the new node to have both releases", || {
            let status = cluster.run("status -n worker-2 -o json")?.json()?;
            let boot = &status["nodes"][0]["boot"];
            ensure!(boot["release"] == "9.4.0" && boot["attemptsLeft"].is_null(), "{boot}");
            cluster.run("restart --dry-run --allow-outage")?.success().map(drop)
        })?;
        until_minors(&cluster, [&[next]; 3])?;
        eventually("the patches on all nodes", || compare(&cluster, 0, &patched, &patched))?;
        std::env::var_os("MUSTER_KUBERNETES_AFTER").map_or(Ok(()), |programs| {
            publish(&mirror, programs.as_ref(), &[])?;
            etcd_follows_in_steps(&cluster, &kubectl, programs.as_ref())
        })
    });
}

/// Checks the exit code of `components outdated`, and what it says of the nodes and of upstream.
fn compare(cluster: &LabCluster, code: i32, running: &Labels, newest: &Labels) -> Result<()> {
    let output = cluster.run(&format!("components outdated {MIRRORS} -o json"))?;
    ensure!(output.code == Some(code), "{output:?}");
    let shown: serde_json::Value = serde_json::from_str(&output.out)?;
    for (at, ((_, running), (_, newest))) in running.iter().zip(newest).enumerate() {
        let one = &shown["components"][at];
        ensure!(one["running"] == json!([running]) && one["newest"] == json!(newest), "{shown}");
        ensure!((one["outdatedNodes"] == json!([])) == (running == newest), "{shown}");
    }
    Ok(())
}

fn patches_are_reported_and_rolled_out(
    (cluster, kubectl): (&LabCluster, &Kubectl),
    mirror: &Path,
    first: &Labels,
    patched: &Labels,
) -> Result<()> {
    eventually("the first versions", || compare(cluster, 0, first, first))?;
    publish(mirror, &prepared(), patched)?;
    compare(cluster, 2, first, patched)?;
    let pods = "get pods -o jsonpath={..metadata.uid}/{..restartCount}";
    let before = kubectl.run(pods)?.success()?;
    upgrade(cluster, MIRRORS)?.success()?;
    eventually("the patches", || compare(cluster, 0, patched, patched))?;
    eventually("Kubernetes to see the patches", || {
        let nodes = kubectl
            .run("get nodes -o jsonpath={..kubeletVersion}/{..containerRuntimeVersion}")?
            .success()?;
        let [kubelet, containerd] =
            [0, 2].map(|at| nodes.matches(&patched[at].1.to_string()).count());
        ensure!(kubelet == 2 && containerd == 2, "{nodes}");
        Ok(())
    })?;
    kubectl.until_served()?;
    let after = kubectl.run(pods)?.success()?;
    ensure!(after == before, "pods have restarted: {before} and {after}");

    let rollouts = || {
        cluster.run("rollout status -o json")?.json().map(|shown| shown["rollout"]["id"].clone())
    };
    let last = rollouts()?;
    upgrade(cluster, MIRRORS)?.success()?;
    // Neither a mirror that is behind nor one that is down takes the cluster back.
    let (minor, older) = (first[0].1.minor, first[0].1);
    fs::write(mirror.join(format!("release/stable-1.{minor}.txt")), format!("v{older}"))?;
    upgrade(cluster, MIRRORS)?.success()?;
    let down = MIRRORS.replace(":8000", ":1");
    ensure!(upgrade(cluster, &down)?.code == Some(1));
    upgrade(cluster, &format!("--to 1.{minor} {down}"))?.success()?;
    ensure!(!last.is_null() && rollouts()? == last, "a rollout without a patch, after {last}");
    Ok(())
}

fn etcd_follows_in_steps(cluster: &LabCluster, kubectl: &Kubectl, programs: &Path) -> Result<()> {
    let (kubernetes, etcd) = (version_of(programs, "kubelet")?, version_of(programs, "etcd")?);
    cluster.etcd_put("kept", "value")?;
    upgrade(cluster, &format!("--to stable --etcd {etcd} --upgrade-etcd {MIRRORS}"))?.success()?;
    until_nodes_report(kubectl, kubernetes.minor)?;
    let members = cluster.run("etcd status -o json")?.json()?;
    ensure!(members["members"][0]["version"] == etcd.to_string(), "{members}");
    ensure!(cluster.etcd_get("kept")?.contains("value"));
    kubectl.until_served()
}

fn bad_input_changes_nothing(cluster: &LabCluster, mirror: &Path, next: u32) -> Result<()> {
    let refused = |to: &str, reason: &str| {
        let output = upgrade(cluster, &format!("--to {to} {MIRRORS}"))?;
        ensure!(output.code == Some(1) && output.err.contains(reason), "{output:?}");
        let kept = cluster.run("release list -o json")?.json()?;
        ensure!(kept["releases"].as_array().is_some_and(Vec::is_empty), "{kept}");
        Ok(())
    };
    refused("1.99", "cannot find that version")?;
    refused(&format!("1.{}.0", next + 1), &format!("upgrade-k8s --to 1.{next}"))?;
    let label = fs::read_to_string(mirror.join("release/stable.txt"))?;
    let programs = fs::read_dir(mirror.join(format!("release/{label}/bin/linux")))?
        .next()
        .context("none")??
        .path();
    let (aside, path) = (mirror.join("aside"), |name| -> PathBuf { programs.join(name) });
    for (file, content, reason) in [
        ("kube-apiserver.sha256", None, "cannot find the checksum"),
        ("kube-apiserver.sha256", Some("0".repeat(64)), "its checksum is"),
        ("kube-apiserver", Some("\x7fELF".to_owned()), "its checksum is"),
    ] {
        fs::rename(path(file), &aside)?;
        content.map_or(Ok(()), |content| fs::write(path(file), content))?;
        refused("stable", reason)?;
        fs::rename(&aside, path(file))?;
    }
    Ok(())
}

fn a_lock_file_repeats_a_fetch(cluster: &LabCluster, mirror: &Path, next: u32) -> Result<()> {
    let [first, second] = ["first", "second"].map(|name| cluster.operator.dir().join(name));
    let fetch = |to: &Path, options: String| {
        cluster
            .run(&format!("components fetch {} --only kube-proxy,etcd {options}", to.display()))?
            .success()
    };
    // A new cluster would get a later minor version of etcd.
    let etcd = latest_etcd_patch(version_of(&prepared(), "etcd")?);
    fetch(&first, format!("--kubernetes stable --etcd {etcd} {MIRRORS}"))?;
    let marker = mirror.join("release/stable.txt");
    let label = fs::read(&marker)?;
    fs::write(&marker, "v1.99.0")?;
    fetch(&second, format!("--from {}", first.join("components.lock").display()))?;
    ensure!(version_of(&second, "kube-proxy")?.minor == next);
    Ok(fs::write(marker, label)?)
}
