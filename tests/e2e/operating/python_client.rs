//! docs/reference/api.md, followed to the letter: a stock gRPC client in Python, whose TLS library offers no
//! Ed25519.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, Result, ensure};
use muster_tests::ctl::{CommandOutput, output_of};
use muster_tests::loopback::{LoopbackMachine, RunningNode};
use serde_json::json;

const GUIDE: &str = include_str!("../../../docs/reference/api.md");

/// Returns the indented commands below a heading of the guide.
fn commands_below(heading: &str) -> Result<Vec<&'static str>> {
    let section = GUIDE.split("\n## ").find_map(|section| section.strip_prefix(heading));
    let section = section.with_context(|| format!("the guide has no section {heading:?}"))?;
    Ok(section.lines().filter_map(|line| line.strip_prefix("    ")).collect())
}

/// The programs in the guide, by the names of their files.
fn programs() -> Result<Vec<(&'static str, &'static str)>> {
    let blocks = GUIDE.split("```python\n").zip(GUIDE.split("```python\n").skip(1));
    let program = |(before, block): (&'static str, &'static str)| {
        let name = before.split('`').rfind(|word| word.strip_suffix(".py").is_some())?;
        Some((name, block.split_once("```")?.0))
    };
    let found: Vec<_> =
        blocks.map(program).collect::<Option<_>>().context("a program has no end")?;
    ensure!(found.len() == 3, "the guide has other programs: {found:?}");
    Ok(found)
}

/// Runs a shell command in a directory, with the Python of `tests/python-client.sh`.
fn run(directory: &Path, command: &str) -> Result<CommandOutput> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).parent().context("no workspace")?;
    let python = root.join("target/python-client/bin");
    ensure!(python.exists(), "{} is missing: run tests/python-client.sh", python.display());
    let contract = root.join("proto/messages/proto").display().to_string();
    let path = format!("{}:{}", python.display(), std::env::var("PATH")?);
    let mut shell = Command::new("bash");
    shell.args(["-euc", &command.replace("proto/messages/proto", &contract)]);
    output_of(shell.current_dir(directory).env("PATH", path))
}

/// Makes a key as the guide says. Returns its directory and the public key.
fn make_key(machine: &LoopbackMachine) -> Result<(PathBuf, String)> {
    let directory = machine.path("client");
    fs::create_dir(&directory)?;
    let mut commands = commands_below("A key for each client")?;
    // The machine's first start has the key in its configuration.
    commands.retain(|command| !command.starts_with("musterctl"));
    let key = run(&directory, &commands.join("\n"))?.success()?;
    Ok((directory, key.trim().to_owned()))
}

#[test]
fn a_client_in_python_connects_as_the_guide_says() -> Result<()> {
    let machine = LoopbackMachine::new()?;
    let (client, key) = make_key(&machine)?;
    machine.change(|document| {
        let reader = json!({"name": "client", "role": "reader", "publicKey": key});
        let operators = document["cluster"]["operators"].as_array_mut();
        operators.expect("init writes one").push(reader);
    })?;
    let _node = RunningNode::start(&machine, || machine.ctl(&["health"])?.success().map(drop))?;

    let commands = commands_below("Example")?;
    let compile = commands.iter().find(|command| command.contains("protoc")).context("no stubs")?;
    let directory = machine.path("python");
    fs::create_dir(&directory)?;
    run(&directory, compile)?.success()?;
    for (name, program) in programs()? {
        fs::write(directory.join(name), program)?;
    }
    let context = machine.path("contexts/contexts/loopback");
    let of_musterctl = fs::read(context.join("authorities.pem"))?;
    fs::write(client.join("authorities.pem"), of_musterctl)?;
    let members = commands.iter().find(|command| command.contains("members.py"));
    let members = members.context("the guide does not run the program")?;
    let explore = commands_below("Without the files")?;
    let explore = explore.iter().find(|command| command.starts_with("python explore.py"));
    let explore = explore.context("the guide does not run the second program")?;
    for files in [&context, &client] {
        let run = |call: &str| {
            let call = call.replace("~/.config/muster/contexts/prod", &files.display().to_string());
            let call = call.replace("10.0.0.11", &machine.address().to_string());
            run(&directory, &call)?.success()
        };
        let members = run(members)?;
        ensure!(members.starts_with("cp-1 ") && members.contains("musterd etcd"), "{members}");
        let explored = run(explore)?;
        let lines: Vec<_> = explored.lines().collect();
        ensure!(lines[0] == "SERVING" && lines[1].contains(" EtcdSnapshot "), "{explored}");
        ensure!(explored.contains("node: \"cp-1\""), "{explored}");
    }
    Ok(())
}
