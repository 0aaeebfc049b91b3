//! `musterctl dashboard` in tmux, against real clusters. With `MUSTER_SCREENS=DIR` the screens are saved there.

use std::path::Path;

use anyhow::{Context as _, Result, ensure};
use muster_tests::releases::{import_script, trust_releases};
use muster_tests::terminal::Tmux;
use muster_tests::{ClusterPlan, DaemonVersion, Lab, LabCluster, eventually, lab, scenario};
use muster_types::VERSION;

/// A release that cannot start on one node.
const FAILS_ON_WORKER_2: &str = r#"read -r host </proc/sys/kernel/hostname
case "$host $*" in worker-2*--state-dir*) echo 'cannot load libexample.so' >&2; exit 1 ;; esac"#;

/// Waits for these texts, and saves the screen under a name.
fn see(tmux: &Tmux, name: &str, texts: &[&str]) -> Result<String> {
    let screen = tmux.until_shown(texts)?;
    if let Some(directory) = std::env::var_os("MUSTER_SCREENS") {
        std::fs::write(Path::new(&directory).join(name), tmux.styled_screen()?)?;
    }
    Ok(screen)
}

/// Returns the command line of a dashboard with one endpoint.
fn dashboard(cluster: &LabCluster, endpoint: &str) -> String {
    format!("musterctl dashboard -d 1s -e {}", cluster.node(endpoint).host.ip())
}

/// Adds an operator with the role reader, and returns the variable that selects it.
fn add_reader(cluster: &LabCluster, tmux: &Tmux) -> Result<&'static str> {
    let path = |name: &str| cluster.operator.dir().join(name).display().to_string();
    let public = cluster.run(&format!("operator keygen {}", path("reader.key")))?.success()?;
    let add = format!(
        "operator add reader --key {} --role reader --out {}",
        public.trim(),
        path("for-reader")
    );
    cluster.run(&add)?.success()?;
    tmux.press(&[
        "MUSTER_CONFIG=reader musterctl context add for-reader --key reader.key; echo added $?",
        "Enter",
    ])?;
    tmux.until_shown(&["added 0"]).map(|_| "MUSTER_CONFIG=reader")
}

fn has_color(styled: &str) -> bool {
    let codes = styled.split("\x1b[").skip(1).filter_map(|rest| Some(rest.split_once('m')?.0));
    codes.flat_map(|codes| codes.split(';')).any(|code| matches!(code.parse(), Ok(30..=38u8)))
}

#[test]
fn a_reader_follows_and_understands_an_upgrade_with_a_failing_node() {
    scenario("dashboard-upgrade", |lab| {
        let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(3).workers(3))?;
        cluster.nodes.values_mut().for_each(|node| node.is_under_init = true);
        cluster.start_all()?;
        cluster.until_complete()?;
        trust_releases(&cluster)?;
        import_script(&cluster, "9.3.0", FAILS_ON_WORKER_2, DaemonVersion::Current)?;
        let tmux = Tmux::start(&cluster, 80, 24)?;
        let reader = add_reader(&cluster, &tmux)?;
        tmux.press(&[&format!("{reader} {}", dashboard(&cluster, "cp-1")), "Enter"])?;
        let healthy = ["6/6 nodes ready", "Raft 3/3 up, 1 may fail", "etcd 3/3 up, 1 may fail"];
        see(
            &tmux,
            "healthy",
            &[&healthy[..], &[&format!("worker-3 worker ready {VERSION}")]].concat(),
        )?;
        ensure!(has_color(&tmux.styled_screen()?));

        let order = "--order worker-1,worker-2,worker-3";
        let upgrade = format!("upgrade --release 9.3.0 --settle 2s {order}");
        eventually("the start of the upgrade", || cluster.run(&upgrade)?.success())?;
        see(&tmux, "running", &["(upgrade to 9.3.0) is running", "disrupted for"])?;
        let paused = [
            "(upgrade to 9.3.0) is paused",
            "4/6 done",
            "cp-1 control-plane ready done 9.3.0",
            &format!("worker-2 worker ready failed {VERSION}"),
            &format!("it returned to {VERSION}"),
            "try: musterctl logs musterd -n worker-2",
        ];
        see(&tmux, "paused", &paused)?;
        tmux.resize(139, 28)?;
        let wide =
            ["fell back from 9.3.0", &format!("worker-3 worker ready waiting {VERSION}"), "DISK"];
        see(&tmux, "paused-wide", &[&paused[..], &wide].concat())?;
        tmux.resize(80, 24)?;
        tmux.press(&["3"])?;
        see(&tmux, "rollout", &["worker-1 done for", "worker-2 failed for", "rollout retry"])?;
        tmux.press(&["2"])?;
        see(&tmux, "conditions", &["WARNING rollout-paused", "ok raft-quorum"])?;
        tmux.press(&["4", "/", "worker-2", "Enter"])?;
        let events = see(&tmux, "events", &["Events", "/worker-2 <?>"])?;
        ensure!(events.matches("worker-2").count() > 1, "{events}");

        tmux.press(&["1", "Enter"])?;
        let node = [
            "worker-2 ready",
            "fell back from 9.3.0",
            "musterd running",
            "Net rx",
            "Memory",
            "COMMAND",
        ];
        see(&tmux, "node", &node)?;
        tmux.press(&["Enter"])?;
        see(&tmux, "log", &["Log of musterd on worker-2", "INFO"])?;
        tmux.press(&["C-c"])?;
        tmux.until_restored(0)
    });
}

#[test]
fn it_works_before_the_cluster_without_its_endpoint_and_without_a_quorum() {
    scenario("dashboard-failures", |lab| {
        let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(3))?;
        let refused = cluster.run("dashboard")?.failure(2)?;
        ensure!(refused.contains("try: musterctl status --watch"), "{refused}");
        let tmux = Tmux::start(&cluster, 80, 24)?;
        tmux.press(&[&format!("NO_COLOR=1 {}", dashboard(&cluster, "cp-1")), "Enter"])?;
        see(&tmux, "nothing", &["no node answers"])?;
        cluster.start("cp-1")?;
        see(&tmux, "unformed", &["there is no cluster yet", "cp-1 (control-plane", "waits for"])?;
        cluster.start("cp-2")?;
        cluster.start("cp-3")?;
        see(&tmux, "formed", &["3/3 nodes ready", "Raft 3/3 up", "etcd 3/3 up, 1 may fail"])?;
        ensure!(!has_color(&tmux.styled_screen()?));
        tmux.press(&["?"])?;
        see(&tmux, "help", &["ctrl-c quit"])?;
        tmux.press(&["?"])?;
        a_log_is_followed_and_cannot_control_the_terminal(&cluster, &tmux)?;

        cluster.kill("cp-1")?;
        let lost =
            ["cp-1 control-plane down", "Raft 2/3 up, none may fail", "FAILED", "try: musterctl"];
        see(&tmux, "endpoint-lost", &lost)?;
        cluster.kill("cp-2")?;
        see(
            &tmux,
            "no-quorum",
            &["Raft 1/3 up, NO QUORUM", "etcd 1/3 up, NO QUORUM", "No leader for"],
        )?;
        cluster.kill("cp-3")?;
        see(&tmux, "stale", &["STALE for", "cp-3 control-plane"])?;
        cluster.start_all()?;
        eventually("current data", || {
            let screen = tmux.until_shown(&["3/3 nodes ready", "Raft 3/3 up, 1 may fail"])?;
            ensure!(!screen.contains("STALE"), "{screen}");
            Ok(())
        })?;
        tmux.press(&["q"])?;
        tmux.until_restored(0)?;
        it_leaves_a_node_that_is_cut_off(lab, &cluster, &tmux)?;
        every_end_restores_the_terminal(&cluster, &tmux)
    });
}

fn a_log_is_followed_and_cannot_control_the_terminal(
    cluster: &LabCluster,
    tmux: &Tmux,
) -> Result<()> {
    tmux.press(&[":cp-2", "Enter"])?;
    tmux.until_shown(&["etcd running"])?;
    tmux.press(&["j", "l", "/", "needle", "Enter"])?;
    tmux.until_shown(&["Log of etcd on cp-2, 0 of"])?;
    let is_etcd = |pid: &u32| {
        std::fs::read_to_string(format!("/proc/{pid}/comm")).is_ok_and(|name| name == "etcd\n")
    };
    let etcd = cluster.node("cp-2").host.pids()?.into_iter().find(is_etcd).context("no etcd")?;
    std::fs::write(
        format!("/proc/{etcd}/fd/2"),
        "a NEEDLE \x1b]2;taken\x07\x1b[?1049l and its end\n",
    )?;
    see(tmux, "search", &["Log of etcd on cp-2, 1 of", "a NEEDLE", "and its end"])?;
    let state = tmux.run(&["display-message", "-p", "#{alternate_on} #{pane_title}"])?;
    ensure!(state.starts_with("1 ") && !state.contains("taken"), "{state}");
    tmux.press(&["1"])
}

fn it_leaves_a_node_that_is_cut_off(lab: &Lab, cluster: &LabCluster, tmux: &Tmux) -> Result<()> {
    let [one, two, three] = ["cp-1", "cp-2", "cp-3"].map(|name| &cluster.node(name).host);
    tmux.press(&[&dashboard(cluster, "cp-1"), "Enter"])?;
    tmux.until_shown(&["3/3 nodes ready", &format!("via {}", one.ip())])?;
    lab.partition(&[one], &[two, three])?;
    see(tmux, "cut-off", &["cp-1 control-plane down", "Raft 2/3 up, none may fail"])?;
    lab.heal()?;
    tmux.press(&[":q", "Enter"])?;
    tmux.until_restored(0)
}

fn every_end_restores_the_terminal(cluster: &LabCluster, tmux: &Tmux) -> Result<()> {
    let line = dashboard(cluster, "cp-1");
    for signal in ["-TERM", "-HUP", "-INT"] {
        tmux.press(&[&format!("{line} -n cp-3"), "Enter"])?;
        tmux.until_shown(&["Processes of cp-3"])?;
        lab::run("kill", &[signal, &tmux.program()?.to_string()])?;
        tmux.until_restored(0)?;
    }
    tmux.press(&[&format!("{line} -n cp-9"), "Enter"])?;
    tmux.until_shown(&["members: cp-1, cp-2, cp-3"])?;
    tmux.until_restored(1)?;

    tmux.press(&[&line, "Enter"])?;
    tmux.until_shown(&["nodes ready"])?;
    let status = format!("/proc/{}/status", tmux.program()?);
    tmux.run(&["kill-server"])?;
    eventually("the end of the dashboard with its terminal", || {
        let status = std::fs::read_to_string(&status).unwrap_or_default();
        ensure!(status.is_empty() || status.contains("zombie"), "{status}");
        Ok(())
    })
}
