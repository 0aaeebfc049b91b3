//! The page for users of Talos, line by line, and the guards against surprises in a change of the configuration.

use std::fs;

use anyhow::{Context as _, Result, ensure};
use muster_tests::ctl::{CommandOutput, binary, output_of};
use muster_tests::{ClusterPlan, LabCluster, scenario};
use serde_json::json;

const PAGE: &str = include_str!("../../../docs/guide/talos.md");

/// The files that the page names. The editor adds a label.
const FILES: [(&str, &str); 5] = [
    (
        "worker.yaml",
        "version: v1alpha1\nmachine:\n  type: worker\n  nodeLabels: {rack: r1}\n  udev: {rules: [a]}\n---\n\
         apiVersion: v1alpha1\nkind: SysctlConfig\nparams: {net.ipv4.ip_default_ttl: '70'}\n---\n",
    ),
    ("controlplane.yaml", "machine: {type: controlplane}\ncluster: {clusterName: orchard}\n"),
    ("nodes/cp-1.yaml", "{apiVersion: v1alpha1, kind: HostnameConfig, hostname: cp-1}\n"),
    ("sysctls.yaml", "machine: {sysctls: {net.core.somaxconn: '3000'}}\n"),
    ("editor", "sed -i 's/^\\( *\\)rack: r1/&\\n\\1edited: here/' \"$1\"\n"),
];

/// Lines that need what this cluster lacks, with the words of the refusal. Other tests run them where it exists.
const REFUSED: [(&str, &str); 8] = [
    ("kubeconfig", "Kubernetes"),
    ("image list", "no containerd"),
    ("debug worker-1", "no containerd"),
    ("upgrade-k8s", "Kubernetes"),
    ("upgrade --image", "muster.release"),
    ("reboot", "driver"),
    ("shutdown", "driver"),
    ("reset", "driver"),
];

/// Words that lines must print.
const SHOWN: [(&str, &str); 6] = [
    ("get machineconfig", "hostname: worker-1"),
    ("apply-config", "not applied: worker.yaml:5: machine.udev.rules"),
    ("edit machineconfig", "+ machine.nodeLabels.edited: here"),
    ("patch mc -n 10.0.0.21 -p 'machine", "is reverted in"),
    ("rotate-ca", "--dry-run=false"),
    ("config import controlplane.yaml nodes", "for the node cp-1"),
];

/// Returns the lines of the page's examples and tables, without the program's name.
fn lines_of_the_page() -> Vec<&'static str> {
    let of_line = |line: &'static str| match line.strip_prefix("    musterctl ") {
        Some(example) => vec![example],
        None if line.starts_with("| `") => {
            line.split('`').filter_map(|code| code.strip_prefix("musterctl ")).collect()
        }
        None => Vec::new(),
    };
    PAGE.lines().flat_map(of_line).collect()
}

/// Runs a line of the shell in the operator's directory.
fn shell(cluster: &LabCluster, line: &str) -> Result<CommandOutput> {
    let (directory, program) = (cluster.operator.dir(), binary("musterctl")?);
    let programs = program.parent().context("musterctl is in no directory")?;
    let mut command = cluster.operator.client("sh");
    command.args(["-c", line]).current_dir(directory).env("HOME", directory);
    command.env("PATH", format!("{}:/usr/bin:/bin", programs.display()));
    command.env("MUSTER_CONFIG", directory.join("contexts"));
    output_of(command.env_remove("VISUAL").env("EDITOR", "sh editor"))
}

fn start(cluster: &mut LabCluster) -> Result<()> {
    cluster.start_all()?;
    cluster.until_complete()?;
    let endpoint = cluster.node("cp-1").host.ip();
    shell(cluster, &format!("musterctl context endpoints {endpoint}"))?.success().map(drop)
}

fn write(cluster: &LabCluster, name: &str, text: &str) -> Result<()> {
    let path = cluster.operator.dir().join(name);
    fs::create_dir_all(path.parent().context("it is in no directory")?)?;
    Ok(fs::write(path, text)?)
}

#[test]
fn every_line_of_the_page_for_users_of_talos_runs() {
    scenario("talos", |lab| {
        let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(3).workers(1))?;
        start(&mut cluster)?;
        FILES.iter().try_for_each(|(name, text)| write(&cluster, name, text))?;
        let etcd = cluster.run("etcd members -o json")?.json()?;
        let mut members = etcd["members"].as_array().into_iter().flatten();
        let third = members.find(|member| member["name"] == "cp-3").context("etcd lacks cp-3")?;
        let [first, worker] = ["cp-1", "worker-1"].map(|name| cluster.node(name).host.ip());
        let (lines, mut failures) = (lines_of_the_page(), Vec::new());
        ensure!(lines.len() > 40, "the page was not understood: {lines:?}");
        for line in lines {
            let typed = line
                .replace("10.0.0.11", &first.to_string())
                .replace("10.0.0.21", &worker.to_string())
                .replace("8e9e05c52164694d", third["id"].as_str().unwrap_or_default())
                .replace("PUBLIC", "ecdsa-p256:AgcHBwcHBwcHBwcHBwcHBwcHBwcHBwcHBwcHBwcHBwcH");
            let output = shell(&cluster, &format!("musterctl {typed}"))?;
            let find = |table: &[(&str, &'static str)]| {
                table.iter().find(|(start, _)| line.starts_with(start)).map(|(_, words)| *words)
            };
            let (code, words) = match find(&REFUSED) {
                Some(words) => (1, words),
                None => (0, find(&SHOWN).unwrap_or_default()),
            };
            let text = format!("{}{}", output.out, output.err);
            if output.code != Some(code) || !text.contains(words) {
                failures.push(format!("{line}: exit code {:?}\n{text}", output.code));
            }
        }
        ensure!(failures.is_empty(), "{}", failures.join("\n"));

        let shown = cluster.run("get mc -n worker-1,cp-1 -o json")?.json()?;
        let [first, worker] = [0, 1].map(|at| &shown["nodes"][at]["spec"]["machine"]);
        let sysctls = json!({"net.core.somaxconn": "3000", "net.ipv4.ip_default_ttl": "70"});
        ensure!(worker["sysctls"] == sysctls && first["sysctls"].is_null(), "{shown}");
        ensure!(worker["nodeLabels"] == json!({"edited": "here"}), "{shown}");
        let again =
            "musterctl get mc -n worker-1 --show-secrets | musterctl apply-config -n worker-1 -f -";
        let again = shell(&cluster, again)?;
        ensure!(again.err.starts_with("Nothing to do"), "{again:?}");
        ensure!(!cluster.run("members")?.success()?.contains("cp-3"), "cp-3 is still a member");
        cluster.run("etcd members -n 127.0.0.1")?.success()?;
        cluster.run("health -n cp-9")?.failure(1).map(drop)
    });
}

#[test]
fn no_change_of_the_configuration_surprises() {
    scenario("surprises", |lab| {
        let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(1).workers(1))?;
        start(&mut cluster)?;
        let text = "machine: {nodeLabels: &all {zone: a}}\ncluster: {etcd: {snapshots: {keep: '24'}}}\n\
                    patches: [{match: {role: worker}, patch: {machine: {nodeLabels: {<<: *all, rack: b}}}}]\n---\n";
        for name in ["all/a.yaml", "all/b.yaml.txt", "all/below/c.yaml"] {
            write(&cluster, name, text)?;
        }
        let applied = shell(&cluster, "musterctl config apply -f all --wait")?;
        for words in ["b.yaml.txt is skipped", "below is skipped", "Every node has applied"] {
            ensure!(applied.code == Some(0) && applied.err.contains(words), "{applied:?}");
        }
        removals_are_confirmed_on_a_terminal(&cluster)?;

        let staged = "musterctl patch mc -m staged -p 'machine: {nodeLabels: {a: b}}'";
        ensure!(shell(&cluster, staged)?.failure(1)?.contains("cannot be staged"));
        let joined = "musterctl patch mc -m=staged --dry-run -p 'machine: {nodeLabels: {a: b}}'";
        ensure!(shell(&cluster, joined)?.failure(1)?.contains("cannot be staged"));
        let idle = "musterctl patch mc --wait -p 'machine: {time: {servers: [127.0.0.1]}}'";
        let idle = shell(&cluster, idle)?;
        ensure!(idle.code == Some(0) && idle.err.contains("has no effect"), "{idle:?}");
        let reboot = "musterctl patch mc -n worker-1 -m reboot -p 'machine: {nodeLabels: {a: b}}'";
        let reboot = shell(&cluster, reboot)?.failure(1)?;
        ensure!(reboot.contains("to reboot has applied") && reboot.contains("driver"), "{reboot}");
        write(&cluster, "bad.yaml", "machine: {sysctls: {net.ipv4.none: 1}}")?;
        let stopped = shell(&cluster, "musterctl config apply -f bad.yaml --yes")?.failure(1)?;
        ensure!(stopped.contains("worker-1: net/ipv4/none"), "{stopped}");
        let forced = "musterctl config apply -f bad.yaml --yes --no-preview";
        let silent = shell(&cluster, forced)?.success()?;
        ensure!(
            silent.contains("+ machine.sysctls.net.ipv4.none") && !silent.contains('!'),
            "{silent}"
        );
        let failed = shell(&cluster, "musterctl config apply -f bad.yaml --no-preview --wait")?
            .failure(1)?;
        ensure!(failed.contains("not every node could apply it"), "{failed}");

        cluster.kill("worker-1")?;
        write(&cluster, "none.yaml", "{}")?;
        let late =
            shell(&cluster, "musterctl config apply -f none.yaml --yes --wait --timeout 3s")?;
        let late = late.failure(3)?;
        ensure!(late.contains("worker-1: "), "{late}");
        Ok(())
    });
}

fn removals_are_confirmed_on_a_terminal(cluster: &LabCluster) -> Result<()> {
    write(cluster, "fewer.yaml", "machine: {nodeLabels: {zone: a}}")?;
    for (answer, code, is_kept) in [("n", 1, true), ("y", 0, false)] {
        let line =
            format!("echo {answer} | script -qec 'musterctl config apply -f fewer.yaml' /dev/null");
        let asked = shell(cluster, &line)?;
        let (shown, _) = asked.out.split_once("[y/N]").with_context(|| format!("{asked:?}"))?;
        ensure!(
            asked.code == Some(code) && shown.contains("- machine.nodeLabels.rack: b"),
            "{asked:?}"
        );
        ensure!(
            cluster.run("config get")?.success()?.contains("rack") == is_kept,
            "after {answer}"
        );
    }
    Ok(())
}
