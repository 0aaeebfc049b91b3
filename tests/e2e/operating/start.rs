//! Starts of a member whose configuration or machine has changed, and of a machine that is not ready
//! yet.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use muster_tests::cluster::HEALTHY;
use muster_tests::ctl::{CommandOutput, binary, output_of};
use muster_tests::lab::fake_clock;
use muster_tests::loopback::within;
use muster_tests::loopback::{LoopbackMachine, RunningNode};
use muster_tests::wait::always;
use muster_tests::{eventually, until};
use serde_json::{Value, json};

fn running(machine: &LoopbackMachine) -> Result<RunningNode> {
    RunningNode::start(machine, || machine.ctl(&["health"])?.success().map(drop))
}

/// The bug: nodes dropped such an entry without a word, and never met.
#[test]
fn a_static_address_of_no_single_machine_is_warned_of() -> Result<()> {
    let machine = LoopbackMachine::new()?;
    let entries = json!(["0.0.0.0", "127.0.0.9", "224.0.0.251:7"]);
    machine.change(|document| document["machine"]["discovery"]["static"] = entries)?;
    let checked = output_of(machine.musterd()?.arg("--check"))?;
    let warnings = checked.err.lines().filter(|line| line.contains("discovery.static is ignored"));
    let named: Vec<_> = warnings.map(|line| line.contains("0.0.0.0:")).collect();
    ensure!(checked.code == Some(0) && named == [true, false], "{checked:?}");
    Ok(())
}

/// Members need no token, and operators remove it from the file. Such a member exited with code 78.
#[test]
fn a_member_starts_without_its_token_and_a_new_machine_does_not() -> Result<()> {
    let machine = LoopbackMachine::new()?;
    let tokens: [fn(&mut Value); 3] = [
        |machine| drop(machine.as_object_mut().map(|fields| fields.remove("token"))),
        |machine| machine["token"] = json!("REDACTED"),
        |machine| machine["token"] = json!(""),
    ];
    let original = machine.text()?;
    for change in tokens {
        machine.write(&original)?;
        machine.change(|document| change(&mut document["machine"]))?;
        let err = machine.assert_refused(&mut machine.musterd()?)?;
        ensure!(err.contains("machine.token") && err.contains("musterctl token create"), "{err}");
    }
    machine.write(&original)?;
    running(&machine)?.stop()?;
    let token = || -> Result<Value> {
        let file = fs::read_to_string(machine.state().join("membership.json"))?;
        Ok(serde_json::from_str::<Value>(&file)?["tokenId"].clone())
    };
    let id = token()?;
    ensure!(id.is_string(), "the token's id is not stored");
    for change in tokens {
        machine.write(&original)?;
        machine.change(|document| change(&mut document["machine"]))?;
        running(&machine)?.stop()?;
        let log = fs::read_to_string(machine.log())?;
        ensure!(log.contains("WARN") && log.contains("machine.token"), "no warning: {log}");
        ensure!(log.contains("needs it only to join again"), "the remedy has no purpose: {log}");
        ensure!(token()? == id, "the token's id is lost");
    }
    Ok(())
}

/// Starts in namespaces of its own, such as `--uts`, after running `prepare` there.
fn inside(namespaces: &[&str], prepare: &str, arguments: &[String]) -> Result<Command> {
    let mut command = Command::new("unshare");
    command.args(namespaces).args(["sh", "-c", &format!("{prepare} && exec \"$0\" \"$@\"")]);
    command.arg(binary("musterd")?).args(arguments);
    Ok(command)
}

/// Arguments of a node that takes its name from the system.
fn unnamed(machine: &LoopbackMachine) -> Result<Vec<String>> {
    let mut arguments = machine.arguments();
    let at = arguments.iter().position(|a| a == "--name").context("no --name")?;
    arguments.drain(at..at + 2);
    Ok(arguments)
}

fn has_logged(machine: &LoopbackMachine, words: &[&str]) -> Result<()> {
    let log = fs::read_to_string(machine.log())?;
    let found = log.lines().any(|line| words.iter().all(|word| line.contains(word)));
    ensure!(found, "no line with {words:?}: {log}");
    Ok(())
}

fn becomes_healthy(machine: &LoopbackMachine) -> Result<String> {
    until("the node to be healthy", HEALTHY, || {
        machine.ctl(&["health"]).and_then(CommandOutput::success).map_err(|e| e.to_string())
    })
}

/// A fresh "localhost" joined and voted; a worker whose host name had changed was told to start with
/// an empty state directory.
#[test]
fn a_machine_without_a_name_waits_and_a_member_keeps_its_name() -> Result<()> {
    let machine = LoopbackMachine::new()?;
    // The name decides the role: as "box" or "localhost" this node would be a worker.
    machine.change(|document| {
        document["machine"]["type"] = json!("worker");
        document["patches"] =
            json!([{"match": {"name": "cp-*"}, "patch": {"machine": {"type": "control-plane"}}}]);
    })?;
    let arguments = unnamed(&machine)?;
    let named = |name: &str| inside(&["--uts"], &format!("hostname {name}"), &arguments);
    let mut check = named("localhost.localdomain")?;
    let err = machine.assert_refused(check.arg("--check"))?;
    ensure!(err.contains("host name") && err.contains("--name"), "{err}");
    let waits = ["cannot start yet", "localhost"];
    let node =
        RunningNode::start_with(&machine, named("localhost")?, || has_logged(&machine, &waits))?;
    ensure!(!machine.state().exists(), "a state directory was made");
    let renamed = ["-t", &node.pid().to_string(), "-u", "hostname", "cp-1"].map(str::to_owned);
    output_of(Command::new("nsenter").args(renamed))?.success()?;
    becomes_healthy(&machine)?;
    node.stop()?;
    for other in ["localhost", "box"] {
        let node = RunningNode::start_with(&machine, named(other)?, || {
            machine.ctl(&["health"])?.success().map(drop)
        })?;
        has_logged(&machine, &["a member keeps its name", "cp-1", other])?;
        let members = machine.ctl(&["members"])?.success()?;
        ensure!(members.contains("cp-1") && !members.contains(other), "{members}");
        node.stop()?;
    }
    Ok(())
}

/// Slow DHCP, or a switch that boots last: the start was refused with code 78, also that of a member.
#[test]
fn a_machine_without_an_address_waits_for_one() -> Result<()> {
    let machine = LoopbackMachine::new()?;
    let mut arguments = machine.arguments();
    arguments.truncate(arguments.len() - 2);
    let offline = || inside(&["--net"], "ip link set lo up", &arguments);
    let words = ["an address that other nodes can reach", "--address"];
    let waits = ["cannot start yet", words[0]];
    let membership = machine.state().join("membership.json");
    // Each start has a new network namespace.
    for is_member in [false, true] {
        ensure!(membership.exists() == is_member, "expected a member: {is_member}");
        machine.assert_refused_with(offline()?.arg("--check"), &words)?;
        let node = RunningNode::start_with(&machine, offline()?, || has_logged(&machine, &waits))?;
        if !is_member {
            // The line was repeated after five seconds.
            always("one report", Duration::from_secs(7), || {
                let log = fs::read_to_string(machine.log()).map_err(|e| e.to_string())?;
                if log.matches(waits[0]).count() == 1 { Ok(()) } else { Err(log) }
            })?;
        }
        let pid = node.pid().to_string();
        let veth = "link add eth0 type veth peer name eth1";
        for step in [veth, "addr add 192.0.2.1/24 dev eth0", "link set eth0 up", "link set eth1 up"]
        {
            let mut ip = Command::new("nsenter");
            ip.args(["-t", &pid, "-n", "ip"]).args(step.split(' '));
            output_of(&mut ip)?.success()?;
        }
        eventually("the node to start", || {
            ensure!(membership.exists(), "no membership yet");
            has_logged(&machine, &["this node belongs to a cluster"])
        })?;
        node.stop()?;
    }
    Ok(())
}

/// A machine without a battery for its clock begins in 1970. It founded a cluster whose authorities
/// had expired once the clock was right. A new machine starts and reports it, a member waits.
#[test]
fn a_machine_waits_until_its_clock_is_set() -> Result<()> {
    let machine = LoopbackMachine::new()?;
    let clock = machine.path("clock");
    fs::write(&clock, "-20y\n")?;
    let wrong = || -> Result<Command> {
        let mut command = Command::new("env");
        command.args(fake_clock(&clock)?).arg(binary("musterd")?).args(machine.arguments());
        Ok(command)
    };
    let words = ["the right time", "clock"];
    machine.assert_refused_with(wrong()?.arg("--check"), &words)?;
    for waits in ["not a member yet", "cannot start yet"] {
        fs::write(&clock, "-20y\n")?;
        let waits = [waits, words[0]];
        let node = RunningNode::start_with(&machine, wrong()?, || has_logged(&machine, &waits))?;
        fs::write(&clock, "+0s\n")?;
        becomes_healthy(&machine)?;
        node.stop()?;
    }
    Ok(())
}

/// Also of a kernel that is too old. The limit is often 1,024 open files: too few for many sessions.
#[test]
fn a_low_limit_is_raised_and_a_system_call_that_a_sandbox_refuses_is_named() -> Result<()> {
    let machine = LoopbackMachine::new()?;
    let mut musterd = Command::new("sh");
    musterd.args(["-c", "ulimit -Sn 200 && exec \"$0\" \"$@\"", "strace", "-D", "-f", "-qq"]);
    musterd.args([
        "-o",
        "/dev/null",
        "-e",
        "trace=pidfd_open",
        "-e",
        "inject=pidfd_open:error=ENOSYS",
    ]);
    musterd.arg(binary("musterd")?).args(machine.arguments());
    let node = RunningNode::start_with(&machine, musterd, || {
        let status = machine.ctl(&["status"])?.success()?;
        ensure!(
            status.contains("pidfd_open") && status.contains("a sandbox must allow"),
            "{status}"
        );
        Ok(())
    })?;
    let limits = fs::read_to_string(format!("/proc/{}/limits", node.pid()))?;
    let files = limits.lines().find(|line| line.starts_with("Max open files"));
    let files: Vec<_> = files.context("no such limit")?.split_whitespace().skip(3).collect();
    ensure!(files[0] == files[1] && files[0] != "200", "{files:?}");
    node.stop()
}

/// SIGTERM ends a node that waits.
#[test]
fn an_address_that_the_machine_does_not_have_yet_is_waited_for() -> Result<()> {
    let machine = LoopbackMachine::new()?;
    let mut arguments = machine.arguments();
    *arguments.last_mut().context("no arguments")? = "192.0.2.77".to_owned();
    let mut musterd = Command::new(binary("musterd")?);
    musterd.args(arguments);
    let waits = ["cannot start yet", "does not have the address 192.0.2.77"];
    RunningNode::start_with(&machine, musterd, || has_logged(&machine, &waits))?.stop()
}

/// A package manager removes the old program before it moves the new one there. A member exited with
/// code 78 meanwhile, and a text file that is busy did the same to a new machine.
#[test]
fn an_etcd_that_is_being_replaced_is_waited_for() -> Result<()> {
    let machine = LoopbackMachine::new()?;
    let path = machine.path("etcd");
    fs::copy(etcd_on_path()?, &path)?;
    fs::set_permissions(&path, fs::Permissions::from_mode(0o755))?;
    machine.change(|document| document["machine"]["etcd"] = json!({"binary": path}))?;

    let writer = fs::OpenOptions::new().append(true).open(&path)?;
    let mut check = machine.musterd()?;
    within(check.arg("--check"), HEALTHY)?.failure(78)?;
    let waits = ["cannot start yet", "etcd"];
    let node = RunningNode::start(&machine, || has_logged(&machine, &waits))?;
    drop(writer);
    becomes_healthy(&machine)?;
    node.stop()?;

    let away = machine.path("etcd.old");
    fs::rename(&path, &away)?;
    let node = RunningNode::start(&machine, || has_logged(&machine, &waits))?;
    fs::rename(&away, &path)?;
    becomes_healthy(&machine)?;
    node.stop()
}

/// The machine started as a new node below the mount point, or exited with code 78 for its mode.
#[test]
fn a_state_directory_that_is_not_mounted_is_waited_for() -> Result<()> {
    let machine = LoopbackMachine::new()?;
    let (state, fstab) = (machine.state(), machine.path("fstab"));
    fs::create_dir(&state)?;
    fs::set_permissions(&state, fs::Permissions::from_mode(0o755))?;
    fs::write(&fstab, format!("tmpfs {} tmpfs mode=0700 0 0\n", state.display()))?;
    let musterd = || -> Result<Command> {
        let mut command = Command::new("unshare");
        command.args(["--mount", "sh", "-c", "mount --bind \"$0\" /etc/fstab && exec \"$@\""]);
        command.arg(&fstab).arg(binary("musterd")?).args(machine.arguments());
        Ok(command)
    };
    machine.assert_refused_with(musterd()?.arg("--check"), &["would wait for the mount of"])?;
    let waits = ["cannot start yet", "the mount of"];
    let node = RunningNode::start_with(&machine, musterd()?, || has_logged(&machine, &waits))?;
    let mut mount = Command::new("nsenter");
    mount.args(["--mount", "--target", &node.pid().to_string(), "mount"]).arg(&state);
    output_of(&mut mount)?.success()?;
    becomes_healthy(&machine)?;
    has_logged(&machine, &["musterd starts again"])?;
    ensure!(fs::read_dir(&state)?.next().is_none(), "it wrote below the mount point");
    node.stop()
}

fn etcd_on_path() -> Result<PathBuf> {
    let paths = std::env::var_os("PATH").context("no PATH")?;
    let found =
        std::env::split_paths(&paths).map(|dir| dir.join("etcd")).find(|path| path.exists());
    found.context("no etcd on PATH")
}

/// The bug: exit code 78, because the state directory was not empty.
#[test]
fn a_new_machine_may_have_empty_disks_for_raft_and_etcd() -> Result<()> {
    let machine = LoopbackMachine::new()?;
    for name in ["raft/lost+found", "etcd/lost+found", "etcd/member"] {
        fs::create_dir_all(machine.state().join(name))?;
    }
    fs::set_permissions(machine.state(), fs::Permissions::from_mode(0o700))?;
    machine.assert_refused_with(&mut machine.musterd()?, &["not a state directory"])?;
    fs::remove_dir(machine.state().join("etcd/member"))?;
    output_of(machine.musterd()?.arg("--check"))?.success()?;
    running(&machine)?.stop()
}
