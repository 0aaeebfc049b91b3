//! `musterd` under `muster-init`: its end, its exit code, another release and the return from one that fails.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, Result, ensure};
use muster_boot::{
    BootPhase, BootSlot, BootSlots, Digest, InitEnvironment, InstalledRelease, MUSTERD,
    ReleaseProgram, TrialLimits,
};
use muster_state::feature_level::SUPPORTED;
use muster_tests::cluster::HEALTHY;
use muster_tests::ctl::binary;
use muster_tests::loopback::{LoopbackMachine, RunningNode};
use muster_tests::{ClusterPlan, LabCluster, scenario, until};
use muster_types::VERSION;

/// The slots of a node, as the `musterd` in this slot uses them.
fn slots(state_dir: &Path, slot: BootSlot) -> Result<BootSlots> {
    let (state_dir, installed) = (state_dir.to_owned(), binary("musterd")?);
    let environment = InitEnvironment { state_dir: state_dir.clone(), slot, installed };
    Ok(BootSlots::open(environment, &state_dir, VERSION, SUPPORTED)?)
}

/// Installs a program as a release, and asks the installed `musterd` for a switch to it.
fn switch_to(state_dir: &Path, path: PathBuf) -> Result<()> {
    let digest = Digest::of_file(&path)?;
    let release = InstalledRelease { version: "9.0.0".into(), digest, feature_level: SUPPORTED };
    let slots = slots(state_dir, BootSlot::Installed)?;
    slots.install(&release, &[ReleaseProgram { name: MUSTERD.to_owned(), path, digest }], None)?;
    Ok(slots.switch(&digest, TrialLimits::default())?)
}

fn under_init(machine: &LoopbackMachine) -> Result<Command> {
    let mut command = Command::new(binary("muster-init")?);
    command.arg("--state-dir").arg(machine.state()).arg("--").arg(binary("musterd")?);
    command.args(machine.arguments());
    Ok(command)
}

fn start(machine: &LoopbackMachine) -> Result<RunningNode> {
    let is_ready = || machine.ctl(&["health"])?.success().map(drop);
    RunningNode::start_with(machine, under_init(machine)?, is_ready)
}

/// Path of the program that the first child of this process runs.
fn child_program(pid: u32) -> Result<PathBuf> {
    let children = fs::read_to_string(format!("/proc/{pid}/task/{pid}/children"))?;
    let child = children.split_whitespace().next().context("muster-init has no child")?;
    Ok(fs::read_link(format!("/proc/{child}/exe"))?)
}

#[test]
fn a_node_runs_under_muster_init_and_in_another_slot() -> Result<()> {
    let machine = LoopbackMachine::new()?;
    let node = start(&machine)?;
    ensure!(child_program(node.pid())? == binary("musterd")?.canonicalize()?);
    switch_to(&machine.state(), binary("musterd")?)?;
    node.stop()?;
    let node = start(&machine)?;
    let expected = machine.state().join("slots/a/musterd");
    ensure!(child_program(node.pid())? == expected.canonicalize()?);
    let slots = slots(&machine.state(), BootSlot::A)?;
    ensure!(
        slots.status()?.phase == BootPhase::OnTrial { attempts_left: 2 },
        "{:?}",
        slots.status()?
    );
    slots.confirm()?;
    node.stop()?;
    // The configuration is wrong: systemd must not start it again.
    machine.change(|document| document["machine"]["type"] = "tractor".into())?;
    let error = machine.assert_refused(&mut under_init(&machine)?)?;
    ensure!(error.contains("machine.type"), "{error}");
    Ok(())
}

#[test]
fn a_node_returns_to_its_cluster_after_a_release_that_fails() {
    scenario("release-that-fails", |lab| {
        let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(3))?;
        cluster.nodes.values_mut().for_each(|node| node.is_under_init = true);
        cluster.start_all()?;
        cluster.until_healthy()?;
        let state_dir = cluster.node("cp-2").host.dir().join("state");
        switch_to(&state_dir, "/bin/false".into())?;
        cluster.stop("cp-2")?;
        cluster.start("cp-2")?;
        let slots = slots(&state_dir, BootSlot::Installed)?;
        until("the fallback", HEALTHY, || match slots.status() {
            Ok(status) => status.fallback.ok_or_else(|| "none".to_owned()),
            Err(error) => Err(error.to_string()),
        })?;
        cluster.until_healthy()
    });
}
