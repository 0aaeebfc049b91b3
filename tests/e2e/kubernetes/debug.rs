//! `musterctl debug NODE`, in the clusters of the other tests.

use std::fs::{self, File};
use std::process::Command;
use std::time::Duration;

use anyhow::{Result, ensure};
use muster_tests::cluster::HEALTHY;
use muster_tests::ctl::{binary, output_of};
use muster_tests::terminal::Tmux;
use muster_tests::{LabCluster, eventually, until};

use super::kubectl::{audited, until_audited};
use super::machine::shell;

const BUSYBOX: &str = "--image muster.internal/busybox:1";

const CTR: &str = "ctr --address /run/muster/containerd/containerd.sock --namespace k8s.io";

/// A script that never ends, with a second process. In the machine's namespace that one can outlive the first.
const ENDLESS: &str = "sleep 7777 & sleep 7777";

/// Time limit for the end of a container: less than the interval at which a node looks for forgotten ones.
const KILLED: Duration = Duration::from_secs(20);

/// Returns `musterctl debug` with these options, for a script.
fn debug(cluster: &LabCluster, options: &str, script: &str) -> Result<Command> {
    let mut command = cluster.operator.command(binary("musterctl")?);
    command.env("MUSTER_CONFIG", cluster.operator.dir().join("contexts"));
    command.arg("--endpoint").arg(cluster.node("cp-1").host.ip().to_string());
    command.arg("debug").args(options.split(' ')).args(["--", "sh", "-c", script]);
    Ok(command)
}

/// Returns the processes of [`ENDLESS`] on a machine, and the containers, file systems and pipes of `debug`.
fn remains(cluster: &LabCluster, node: &str) -> Result<String> {
    let script = format!(
        "{{ pgrep -fx -a 'sleep 7777'; {CTR} containers list --quiet; {CTR} snapshots list; ls debug; }} 2>&1 |
         grep -e sleep -e muster-debug -e ^ctr:"
    );
    Ok(shell(&cluster.node(node).host, &script)?.out)
}

fn until_running(cluster: &LabCluster, node: &str) -> Result<()> {
    until("the container", HEALTHY, || match remains(cluster, node) {
        Ok(found) if found.matches("sleep 7777").count() == 2 && found.contains("muster-debug") => {
            Ok(())
        }
        other => Err(other),
    })
}

fn until_removed(cluster: &LabCluster, node: &str) -> Result<()> {
    until("the removal of the container", KILLED, || match remains(cluster, node) {
        Ok(found) if found.is_empty() => Ok(()),
        other => Err(other),
    })
}

/// For one node, whose API server is stopped.
pub(super) fn a_container_has_the_machine_for_a_limited_time(cluster: &LabCluster) -> Result<()> {
    let (host, options) = (&cluster.node("cp-1").host, format!("cp-1 {BUSYBOX}"));
    let namespaces = "for name in net pid ipc uts; do readlink /proc/$0/ns/$name; done";
    let expected = shell(host, &namespaces.replace("$0", "1"))?.success()?;
    // `cat` needs the end of its input. Only a privileged container may mount.
    let script = format!(
        "cat; {}; mount -t tmpfs none /sys && echo hunter2 >/host/run/written; echo wrong >&2; exit 7",
        namespaces.replace("$0", "self")
    );
    let output = output_of(&mut debug(cluster, &format!("{options} --ttl 60s"), &script)?)?;
    ensure!(output.out == expected, "{output:?}, expected {expected}");
    let error = output.failure(1)?;
    ensure!(error.starts_with("wrong\n") && error.contains("exit code 7"), "{error}");
    ensure!(shell(host, "cat /run/written")?.success()? == "hunter2\n");
    until_audited(cluster, "debug-node", "sh in muster.internal/busybox:1 of cp-1")?;
    let logs =
        [cluster.run("audit")?.success()?, cluster.run("logs musterd --tail all")?.success()?];
    ensure!(logs.iter().all(|log| log.contains("debug") && !log.contains("hunter2")), "{logs:?}");

    let error = output_of(&mut debug(cluster, &format!("{options} --ttl 2s"), ENDLESS)?)?;
    ensure!(error.err.contains("killed after 2s"), "{error:?}");
    until_removed(cluster, "cp-1")
}

/// For one node.
pub(super) fn a_container_gets_a_terminal(cluster: &LabCluster) -> Result<()> {
    let refused = cluster.run(&format!("debug cp-1 {BUSYBOX} --tty"))?.failure(2)?;
    ensure!(refused.contains("--tty needs a terminal"), "{refused}");
    let (tmux, endpoint) = (Tmux::start(cluster, 100, 30)?, cluster.node("cp-1").host.ip());
    tmux.press(&[&format!("musterctl debug cp-1 -e {endpoint} {BUSYBOX} -it -- sh"), "Enter"])?;
    tmux.until_shown(&["/ #"])?;
    tmux.press(&["while sleep 0.2; do stty size; done", "Enter"])?;
    tmux.until_shown(&["30 100"])?;
    tmux.resize(90, 20)?;
    tmux.until_shown(&["20 90"])?;
    tmux.press(&["C-c"])?;
    tmux.until_shown(&["^C / #"])?;
    tmux.press(&["exit 7", "Enter"])?;
    tmux.until_shown(&["exit code 7"])?;
    tmux.until_restored(1)?;
    until_removed(cluster, "cp-1")
}

/// For one node. A crash of `musterd` leaves a container without a session, like the one that `ctr` starts here.
pub(super) fn containers_are_killed_without_containerd(cluster: &LabCluster) -> Result<()> {
    let host = &cluster.node("cp-1").host;
    let command = debug(cluster, &format!("cp-1 {BUSYBOX}"), ENDLESS)?;
    let mut caller = cluster.operator.spawn(command, "debug")?;
    until_running(cluster, "cp-1")?;
    let run = "run --detach --null-io --runc-root /run/muster/runc muster.internal/busybox:1";
    shell(host, &format!("{CTR} {run} muster-debug-crashed sleep 7777"))?.success()?;
    cluster.run("service stop containerd --yes")?.success()?;
    ensure!(!caller.wait_exit(KILLED)?.success());
    until("the end of the processes", KILLED, || match shell(host, "pgrep -fx 'sleep 7777'") {
        Ok(found) if found.code == Some(1) => Ok(()),
        other => Err(other),
    })?;
    let refused = cluster.run(&format!("debug cp-1 {BUSYBOX}"))?.failure(1)?;
    ensure!(refused.contains("containerd does not answer"), "{refused}");
    cluster.run("service start containerd")?.success()?;
    until_removed(cluster, "cp-1")
}

/// For one node, whose containerd reaches a registry with this image.
pub(super) fn a_missing_image_is_pulled(cluster: &LabCluster, image: &str) -> Result<()> {
    let output = output_of(&mut debug(cluster, &format!("cp-1 --image {image}"), "echo up")?)?;
    ensure!(output.err.contains(&format!("cp-1 pulls {image}")), "{output:?}");
    ensure!(output.success()? == "up\n");
    Ok(())
}

/// For a worker: another node forwards the calls.
pub(super) fn a_container_gets_its_input_and_ends_with_its_caller(
    cluster: &LabCluster,
) -> Result<()> {
    let (options, file) = (format!("worker-1 {BUSYBOX}"), cluster.operator.dir().join("input"));
    let input = (0..100_000).map(|number| number.to_string()).collect::<Vec<_>>().join("\t");
    fs::write(&file, &input)?;
    let mut cat = debug(cluster, &format!("{options} --stdin --ttl 60s"), "cat")?;
    let output = output_of(cat.stdin(File::open(&file)?))?;
    ensure!(
        output.code == Some(0) && output.out == input,
        "{} bytes: {}",
        output.out.len(),
        output.err
    );

    let mut caller = cluster.operator.spawn(debug(cluster, &options, ENDLESS)?, "debug")?;
    until_running(cluster, "worker-1")?;
    caller.kill()?;
    until_removed(cluster, "worker-1")?;
    eventually("the interruption in the audit log", || {
        let outcomes = audited(cluster, "debug-node", "of worker-1")?;
        ensure!(
            outcomes.last().is_some_and(|last| last.starts_with("interrupted")),
            "{outcomes:?}"
        );
        Ok(())
    })?;
    a_container_ends_with_the_access_of_a_caller_that_does_not_read(cluster)
}

/// The access was checked only when the caller took the next piece of output.
fn a_container_ends_with_the_access_of_a_caller_that_does_not_read(
    cluster: &LabCluster,
) -> Result<()> {
    let path = |name: &str| cluster.operator.dir().join(name).display().to_string();
    let (key, context, config) = (path("thief.key"), path("for-thief"), path("thief"));
    let public = cluster.run(&format!("operator keygen {key}"))?.success()?;
    let add = format!("operator add thief --key {} --role admin --out {context}", public.trim());
    cluster.run(&add)?.success()?;
    let mut own = cluster.operator.command(binary("musterctl")?);
    own.env("MUSTER_CONFIG", &config).args(["context", "add", &context, "--key", &key]);
    output_of(&mut own)?.success()?;
    let script = format!("{ENDLESS} & until [ -e /host/run/flood ]; do usleep 100000; done; yes");
    let mut command = debug(cluster, &format!("worker-1 {BUSYBOX}"), &script)?;
    command.env("MUSTER_CONFIG", &config);
    let caller = cluster.operator.spawn(command, "debug")?;
    until_running(cluster, "worker-1")?;
    caller.pause()?;
    // Time for the output to fill every buffer.
    shell(&cluster.node("worker-1").host, "touch /run/flood; sleep 2")?.success()?;
    cluster.run("operator remove thief")?.success()?;
    until_removed(cluster, "worker-1")
}

/// Runs a container on the worker while `restart` restarts its `musterd`.
pub(super) fn no_container_outlives_musterd(cluster: &LabCluster, restart: &str) -> Result<()> {
    let command = debug(cluster, &format!("worker-1 {BUSYBOX}"), ENDLESS)?;
    let mut caller = cluster.operator.spawn(command, "debug")?;
    until_running(cluster, "worker-1")?;
    cluster.run(restart)?.success()?;
    ensure!(!caller.wait_exit(KILLED)?.success());
    until_removed(cluster, "worker-1")
}
