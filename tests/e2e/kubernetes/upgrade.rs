//! `upgrade --kubernetes`. `MUSTER_KUBERNETES_NEXT` is a directory with the programs of the next minor version; the
//! suite `kubernetes-upgrade` sets it. Without it, as in the soak, the present programs get another label.
//! A client writes meanwhile, and the longest gap is printed. With that variable or with `MUSTER_THREE_SERVERS` there
//! are three control-plane nodes, and no write may fail outside of a change of etcd's leader.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, ensure};
use muster_tests::machines::{PROGRAMS, prepared};
use muster_tests::releases::{import_script, start_with_slots};
use muster_tests::{ClusterPlan, DaemonVersion, LabCluster, eventually, exclusive_scenario, lab};
use muster_types::kubernetes::{KUBELET, PROGRAMS as NAMES, UpgradeStage};

use super::availability::under_load;
use super::images;
use super::kubectl::{Kubectl, configure};
use super::machine::minor;

/// The line of kubectl that lists the containers of the workload.
const CONTAINERS: &str = "get pods -o jsonpath={..containerID}";

/// Copies the installed kubelet, with this minor version in place of its own. Returns the copy and its version.
///
/// kubelet writes its version into its Node, so a script cannot change that. The version is a plain string in the
/// program. One of the same length moves nothing else.
fn relabel_kubelet(cluster: &LabCluster, minor: u32) -> Result<(String, String)> {
    let installed = prepared().join("kubelet").display().to_string();
    let printed = lab::run(&installed, &["--version"])?;
    let own = printed.split([' ', '-', '+', '\n']).nth(1).context("no version")?;
    let label = format!("v1.{minor}.{}", own.rsplit('.').next().context("no patch version")?);
    ensure!(label.len() == own.len(), "{label} cannot replace {own}");
    let directory = cluster.operator.dir().join(&label);
    let copy = directory.join(KUBELET).display().to_string();
    if !directory.exists() {
        lab::run("install", &["-D", &installed, &copy])?;
        let replace = format!("s/{}/{label}/g", own.replace('.', "[.]"));
        lab::run("env", &["LC_ALL=C", "sed", "-i", &replace, &copy])?;
    }
    Ok((copy, label))
}

/// Imports a release with the programs of [`relabel`].
fn import_relabelled(cluster: &LabCluster, release: &str, minor: u32, lines: &str) -> Result<()> {
    relabel(cluster, release, minor, lines)?;
    import_script(cluster, release, "", DaemonVersion::default())
}

/// Gives a release programs that call themselves this version. Each runs `lines` before the installed one, or
/// before the copy of kubelet.
fn relabel(cluster: &LabCluster, release: &str, minor: u32, lines: &str) -> Result<()> {
    let (kubelet, label) = relabel_kubelet(cluster, minor)?;
    for name in NAMES {
        let program = if name == KUBELET { kubelet.clone() } else { format!("{PROGRAMS}/{name}") };
        let script = format!(
            "[ \"$1\" != --version ] || exec echo Kubernetes {label}\n{lines}\nexec {program} \"$@\""
        );
        cluster.write_hook(&format!("{release}/{name}"), &script)?;
    }
    Ok(())
}

/// Returns the minor versions that the units of each stage run, without repetitions. A unit that has not started has none.
fn minors_by_stage(cluster: &LabCluster) -> Result<[BTreeSet<u32>; 3]> {
    let status = cluster.run("kubernetes status -o json")?.json()?;
    let nodes = status["nodes"].as_array().context("nodes")?;
    let units = || nodes.iter().filter_map(|node| node["units"].as_array()).flatten();
    Ok(UpgradeStage::ALL.map(|stage| {
        let names = NAMES.into_iter().filter(|name| UpgradeStage::of_unit(name) == stage);
        let units = names.flat_map(|name| units().filter(move |unit| unit["name"] == name));
        units.filter_map(|unit| unit["version"].as_str()?.split('.').nth(1)?.parse().ok()).collect()
    }))
}

/// Waits until the units of the three stages run these minor versions.
pub(super) fn until_minors(cluster: &LabCluster, expected: [&[u32]; 3]) -> Result<()> {
    eventually("the versions of the units", || {
        let found = minors_by_stage(cluster)?;
        ensure!(found.iter().zip(expected).all(|(found, all)| found.iter().eq(all)), "{found:?}");
        Ok(())
    })
}

/// Waits until every Node has a kubelet of this minor version.
pub(super) fn until_nodes_report(kubectl: &Kubectl, minor: u32) -> Result<()> {
    eventually("the versions of the Nodes", || {
        let line = "get nodes -o jsonpath={.items[*].status.nodeInfo.kubeletVersion}";
        let (found, prefix) = (kubectl.run(line)?.success()?, format!("v1.{minor}."));
        ensure!(found.split(' ').all(|version| version.starts_with(&prefix)), "{found}");
        Ok(())
    })
}

/// Runs an upgrade to this minor version, or its rollback. No unit may have it while one of an earlier stage has not.
fn in_order(
    cluster: &LabCluster,
    next: u32,
    upgrade: impl FnOnce() -> Result<String> + Send,
) -> Result<()> {
    std::thread::scope(|scope| {
        let upgrade = scope.spawn(upgrade);
        let mut seen = BTreeSet::new();
        while !upgrade.is_finished() {
            // The node that answers may be restarting.
            seen.extend(minors_by_stage(cluster));
            std::thread::sleep(Duration::from_millis(300));
        }
        upgrade.join().map_err(|_| anyhow!("the upgrade panicked"))??;
        for stages in &seen {
            let first_old = stages.iter().position(|minors| minors.contains(&(next - 1)));
            let mut later = stages.iter().skip(first_old.map_or(stages.len(), |first| first + 1));
            ensure!(!later.any(|minors| minors.contains(&next)), "{stages:?}");
        }
        let between = [next, next, next - 1].map(|minor| BTreeSet::from([minor]));
        ensure!(seen.contains(&between), "the kubelets did not wait: {seen:?}");
        Ok(())
    })
}

fn ensure_refused(cluster: &LabCluster, options: &str, reason: &str) -> Result<()> {
    cluster.until_shown(&format!("upgrade {options} --allow-outage --dry-run"), reason)
}

#[test]
fn a_late_fallback_leaves_kubernetes_to_a_rollback() {
    exclusive_scenario("kubernetes-fallback", |lab| {
        let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(1).kubernetes())?;
        start_with_slots(&mut cluster)?;
        let present = minor()?;
        let next = present + 1;
        relabel(&cluster, "9.3.0", next, "")?;
        cluster.write_hook("fault", "")?;
        let script = format!(". {}", cluster.operator.dir().join("fault").display());
        import_script(&cluster, "9.3.0", &script, DaemonVersion::default())?;
        let options = "--settle 1s --allow-outage --watch";
        cluster.run(&format!("upgrade --release 9.3.0 {options}"))?.success()?;
        let fall_back = |cluster: &mut LabCluster| {
            cluster.write_hook("fault", "exit 70")?;
            cluster.kill("cp-1")?;
            for _ in 0..2 {
                cluster.start("cp-1")?;
                eventually("a crash", || {
                    let init = &mut cluster.node_mut("cp-1").process;
                    init.take_if(|init| !init.is_running()).context("it runs")
                })?;
            }
            cluster.start("cp-1")?;
            cluster.until_healthy()?;
            let found = minors_by_stage(cluster)?;
            ensure!(
                found.iter().all(|stage| stage.iter().eq([&next])),
                "it has gone back: {found:?}"
            );
            cluster.until_shown("health", "cp-1 has fallen back from 9.3.0")
        };
        fall_back(&mut cluster)?;

        let ran = cluster.operator.dir().join("has-run");
        cluster.write_hook("fault", &format!(": >{}", ran.display()))?;
        cluster.run(&format!("upgrade --release 9.3.0 --retry-failed {options}"))?.success()?;
        ensure!(ran.exists(), "the release's own musterd has not run again");

        fall_back(&mut cluster)?;
        cluster.run(&format!("rollback {options}"))?.success()?;
        until_minors(&cluster, [&[present]; 3])
    });
}

#[test]
fn a_release_brings_the_next_minor_version_and_its_programs_stay() {
    exclusive_scenario("kubernetes-upgrade", |lab| {
        let real = std::env::var_os("MUSTER_KUBERNETES_NEXT");
        let is_redundant = real.is_some() || std::env::var_os("MUSTER_THREE_SERVERS").is_some();
        let control_planes = if is_redundant { 3 } else { 1 };
        let mut cluster =
            LabCluster::plan(lab, &ClusterPlan::of(control_planes).workers(1).kubernetes())?;
        start_with_slots(&mut cluster)?;
        let kubectl = Kubectl::new(&cluster, &["--embed"])?;
        kubectl.deploy::<2>()?;
        let present = minor()?;
        let next = present + 1;
        let is_relabelled = real.is_none();
        let upgrade = format!("upgrade --kubernetes 1.{next} --settle 2s --watch");
        images::add_to_release(&cluster, "9.3.0")?;
        if let Some(programs) = real {
            for name in NAMES {
                let to = cluster.operator.dir().join("9.3.0").join(name);
                std::os::unix::fs::symlink(Path::new(&programs).join(name), to)?;
            }
            import_script(&cluster, "9.3.0", "", DaemonVersion::default())?;
        } else {
            wrong_plans_are_refused(&cluster, next)?;
        }
        upgrade_after_a_canary(&cluster, &kubectl, &upgrade, is_redundant)?;
        until_minors(&cluster, [&[next]; 3])?;
        until_nodes_report(&kubectl, next)?;
        images::until_released(&cluster)?;
        let containers = kubectl.run(CONTAINERS)?.success()?;
        // Newer versions serve no API by default that the next two remove.
        if present == 20 && is_relabelled {
            kubectl.run("get ingresses.v1beta1.extensions")?.success()?;
            let plan = "upgrade --release 9.3.1 --allow-outage --dry-run";
            cluster.until_shown(plan, "1.22 no longer has extensions/v1beta1 ingresses")?;
        }

        if is_relabelled {
            a_flag_of_the_next_version_prevents_a_rollback(&cluster)?;
        }
        import_script(&cluster, "9.4.0", "", DaemonVersion::default())?;
        ensure_refused(&cluster, "--release 9.4.0", "the release has no Kubernetes")?;
        // Each trial lasts more than a minute, so only tests/soak.sh adds them.
        if std::env::var_os("MUSTER_FALLBACK").is_some() {
            if is_relabelled {
                a_rollback_has_stages(&cluster, next)?;
                cluster.run(&format!("{upgrade} --allow-outage --no-drain"))?.success()?;
            }
            a_broken_kubelet_is_undone(&cluster, next)?;
        }
        kubectl.until_served()?;
        kubectl.until(CONTAINERS, &containers)?;
        a_new_package_leaves_kubernetes_as_it_is(&mut cluster, next)
    });
}

fn upgrade_after_a_canary(
    cluster: &LabCluster,
    kubectl: &Kubectl,
    upgrade: &str,
    is_redundant: bool,
) -> Result<()> {
    let present = minor()?;
    let next = present + 1;
    let (outage, servers) =
        if is_redundant { ("", vec![present, next]) } else { (" --allow-outage", vec![next]) };
    let (pods, containers) = (kubectl.deploy::<2>()?, kubectl.run(CONTAINERS)?.success()?);
    kubectl
        .run("create poddisruptionbudget both --selector=app=web --min-available=2")?
        .success()?;
    cluster
        .until_shown(&format!("{upgrade} --dry-run"), "budget default/both allows no eviction")?;
    under_load(cluster, kubectl, &format!("{upgrade} --canary 1{outage}"))?.success()?;
    // The new release has started twice by now, so the stage is on the node's disk.
    until_minors(cluster, [&servers, &[present], &[present]])?;
    cluster.run("rollout resume")?.success()?;
    let follow = || {
        let watch = "rollout status --watch";
        // The only API server has had its turn.
        let output =
            if is_redundant { under_load(cluster, kubectl, watch) } else { cluster.run(watch) };
        output?.success()
    };
    std::thread::scope(|scope| {
        let rollout = scope.spawn(|| in_order(cluster, next, follow));
        let is_held = a_budget_holds_a_kubelet_back(cluster, kubectl, &containers);
        kubectl.run("delete poddisruptionbudget both")?.success()?;
        is_held.and(rollout.join().map_err(|_| anyhow!("the rollout panicked"))?)
    })?;
    kubectl.until("get nodes -o jsonpath={..unschedulable}", "")?;
    for new in kubectl.deploy::<2>()? {
        ensure!(pods.iter().all(|old| old.name != new.name), "{} was not evicted", new.name);
    }
    Ok(())
}

/// The stages before have left the containers running.
fn a_budget_holds_a_kubelet_back(
    cluster: &LabCluster,
    kubectl: &Kubectl,
    containers: &str,
) -> Result<()> {
    let present = minor()?;
    eventually("the controllers", || {
        let [_, controllers, _] = minors_by_stage(cluster)?;
        ensure!(controllers.contains(&(present + 1)), "{controllers:?}");
        Ok(())
    })?;
    cluster.until_shown("rollout status", "budget both")?;
    let line = "get nodes --field-selector=spec.unschedulable=true -o jsonpath={..kubeletVersion}";
    let versions = kubectl.run(line)?.success()?;
    ensure!(versions.contains(&format!("v1.{present}.")), "cordoned: {versions}");
    kubectl.until(CONTAINERS, containers)
}

/// The bug: the rollback began, and the older kubelet did not start.
fn a_flag_of_the_next_version_prevents_a_rollback(cluster: &LabCluster) -> Result<()> {
    let keys = std::fs::read_to_string(cluster.operator.dir().join("releases.yaml"))?;
    configure(cluster, &format!("{keys}machine: {{kubelet: {{extraArgs: {{only-in-next: 1}}}}}}"))?;
    let line = "rollback -n worker-1 --dry-run";
    cluster.until_shown(line, "the former kubelet does not start with the configuration")?;
    configure(cluster, &keys)?;
    eventually("the plan", || cluster.run(line)?.success().map(drop))
}

/// Returns all nodes to the installed programs.
fn a_rollback_has_stages(cluster: &LabCluster, next: u32) -> Result<()> {
    let rollback = "rollback --settle 2s --allow-outage --watch";
    cluster.run(&format!("{rollback} -n role=worker"))?.success()?;
    // With a control-plane node that is not ready, it would have no stages.
    cluster.until_healthy()?;
    in_order(cluster, next, || cluster.run(rollback)?.success())?;
    until_minors(cluster, [&[next - 1]; 3])
}

/// A worker returns to its former release. A control-plane node keeps the units of the earlier stages.
fn a_broken_kubelet_is_undone(cluster: &LabCluster, minor: u32) -> Result<()> {
    cluster.run("release remove 9.4.0")?.success()?;
    let lines = format!("[ \"${{0##*/}}\" != {KUBELET} ] || exit 1");
    for (release, minor, nodes, result) in [
        ("9.5.0", minor, "worker-1", "it returned to 9.3.0"),
        ("9.5.0", minor + 1, "cp-1", "kubelet returned to the former programs"),
    ] {
        import_relabelled(cluster, release, minor, &lines)?;
        let options = "--settle 1s --deadline 60s --allow-outage --no-drain";
        cluster.run(&format!("upgrade --release {release} -n {nodes} {options}"))?.success()?;
        cluster.until_shown("rollout status", result)?;
        cluster.until_healthy()?;
        cluster.run("rollout abort")?.success()?;
    }
    until_minors(cluster, [&[minor + 1], &[minor + 1], &[minor]])?;
    cluster.run("rollback -n cp-1 --allow-outage --dry-run")?.success()?;
    // It takes the slot of the kubelet that runs.
    cluster.run("release remove 9.3.1")?.success()?;
    import_relabelled(cluster, "9.6.0", minor + 1, "")?;
    let corrected = "upgrade --release 9.6.0 -n cp-1 --settle 1s --allow-outage --no-drain --watch";
    cluster.run(corrected)?.success()?;
    until_minors(cluster, [&[minor + 1], &[minor + 1], &[minor, minor + 1]])
}

/// `muster-init` then runs the installed `musterd`, and that ran the installed, older programs.
fn a_new_package_leaves_kubernetes_as_it_is(cluster: &mut LabCluster, minor: u32) -> Result<()> {
    let package = cluster.operator.dir().join("package/musterd");
    let script = format!("exec {} \"$@\"", DaemonVersion::default().musterd()?.display());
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

/// Leaves the release 9.3.0 with the next minor version.
fn wrong_plans_are_refused(cluster: &LabCluster, next: u32) -> Result<()> {
    // Its scheduler starts only if it cannot write where every user may.
    let lines = "case $* in *--max-open-files*) echo unknown flag >&2; exit 1;; --only-in-next=*--help) exit 0; esac
        case $0$* in *scheduler*--kubeconfig*) ! touch /var/tmp/muster-$$ || { rm /var/tmp/muster-$$; exit 1; }; esac";
    import_relabelled(cluster, "9.3.0", next, lines)?;
    import_relabelled(cluster, "9.3.1", next + 1, "")?;
    ensure_refused(cluster, "--kubernetes 1.7", "keeps no release with Kubernetes")?;
    ensure_refused(cluster, "--release 9.3.1", &format!("install 1.{next} first"))?;
    ensure_refused(cluster, "--release 9.3.0 -n worker-1", "is newer than kube-apiserver")?;
    let keys = std::fs::read_to_string(cluster.operator.dir().join("releases.yaml"))?;
    configure(
        cluster,
        &format!("{keys}machine: {{kubelet: {{extraArgs: {{max-open-files: 4096}}}}}}"),
    )?;
    ensure_refused(cluster, "--release 9.3.0", "unknown flag")?;
    configure(cluster, &keys)?;
    let line = "upgrade --release 9.3.0 --allow-outage --dry-run";
    eventually("the plan", || cluster.run(line)?.success())?;
    cluster.until_shown(line, &format!("{} nodes will be drained", cluster.nodes.len()))?;
    let plan = cluster.run(&format!("{line} --no-drain"))?;
    ensure!(plan.code == Some(0) && !plan.err.contains("drained"), "{plan:?}");
    Ok(())
}
