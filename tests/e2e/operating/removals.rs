//! No change of the configuration removes anything without consent. None of these commands has a terminal.

use std::fs;

use anyhow::{Context as _, Result, ensure};
use muster_tests::ctl::{CommandOutput, binary, output_of};
use muster_tests::old_states::{self, RELEASE_0_1};
use muster_tests::{ClusterPlan, LabCluster, eventually, scenario};
use serde_json::{Value, json};

/// Runs a line of the shell in the operator's directory, in which `m` is `musterctl`.
fn shell(cluster: &LabCluster, line: &str) -> Result<CommandOutput> {
    let (directory, endpoint) = (cluster.operator.dir(), cluster.node("cp-1").host.ip());
    let mut command = cluster.operator.client("sh");
    command.args(["-c", &format!("m() {{ \"$0\" \"$@\" -e {endpoint}; }}; {line}")]);
    command.arg(binary("musterctl")?).current_dir(directory).env("HOME", directory);
    output_of(command.env("MUSTER_CONFIG", directory.join("contexts")).env_remove("VISUAL"))
}

fn write(cluster: &LabCluster, name: &str, text: &str) -> Result<()> {
    let path = cluster.operator.dir().join(name);
    fs::create_dir_all(path.parent().context("it is in no directory")?)?;
    Ok(fs::write(path, text)?)
}

fn current(cluster: &LabCluster) -> Result<Value> {
    cluster.run("config get --show-secrets -o json")?.json()
}

/// Checks that the line fails with this code, names what would be lost, and makes no version.
fn is_refused(cluster: &LabCluster, line: &str, code: i32, lost: &str) -> Result<()> {
    let (before, output) = (current(cluster)?, shell(cluster, line)?);
    ensure!(current(cluster)? == before, "`{line}` has changed the configuration: {output:?}");
    ensure!(output.code == Some(code) && output.err.contains(lost), "{line}: {output:?}");
    Ok(())
}

fn disk(name: &str) -> Value {
    json!({"device": format!("/dev/{name}"), "partitions": [{"mountpoint": format!("/var/mnt/{name}")}]})
}

fn config_maps(names: &[&str]) -> String {
    let one = |name| format!("{{apiVersion: v1, kind: ConfigMap, metadata: {{name: {name}}}}}\n");
    names.iter().map(one).collect::<Vec<_>>().join("---\n")
}

#[test]
fn nothing_is_removed_without_consent() {
    scenario("removals", |lab| {
        let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(1).workers(1))?;
        let mut document = cluster.document()?;
        document["machine"]["time"] = json!({"servers": ["10.0.0.1"]});
        let own =
            json!({"match": {"name": "worker-1"}, "patch": {"machine": {"disks": [disk("old")]}}});
        document["patches"].as_array_mut().context("no patches")?.push(own);
        cluster.write_config(&cluster.config, &document)?;
        cluster.start_all()?;
        cluster.until_complete()?;
        settings_and_snapshots_stay(&cluster)?;
        objects_stay(&cluster)?;
        changed_contents_are_a_difference(&cluster)?;
        the_lists_of_the_node_file_stay(&mut cluster)
    });
}

fn settings_and_snapshots_stay(cluster: &LabCluster) -> Result<()> {
    let keep = "cluster: {etcd: {snapshots: {keep: 9}}}";
    write(cluster, "both.yaml", &format!("machine: {{nodeLabels: {{zone: a, rack: b}}}}\n{keep}"))?;
    write(cluster, "one.yaml", &format!("machine: {{nodeLabels: {{zone: a}}}}\n{keep}"))?;
    write(cluster, "empty.yaml", "\u{feff}# nothing\n---\n")?;
    shell(cluster, "m config apply -f both.yaml")?.success()?;
    for line in [
        "m config apply -f one.yaml",
        "m config apply -f one.yaml --no-preview",
        "m apply-config -f - <one.yaml",
        "m config patch -p 'machine: {nodeLabels: {rack: null}}'",
        "m patch mc -n worker-1 -p 'machine: {nodeLabels: {rack: {$patch: delete}}}'",
        "EDITOR='cp one.yaml' TMPDIR=. m config edit",
        "m config rollback 1",
    ] {
        is_refused(cluster, line, 2, "removes machine.nodeLabels.rack")?;
    }
    let blank = "patches: [{match: {role: worker, name: null}, patch: {machine: {}}}]";
    for (line, code, lost) in [
        ("m config patch -p 'cluster: {etcd: {snapshots: {keep: 8}}}'", 2, "the last 8 snapshots"),
        ("m config apply -f empty.yaml --yes", 1, "empty.yaml is empty"),
        ("echo 'cluster: {network: {mtu: }}' | m config apply --yes -f -", 78, "mtu: has no value"),
        ("echo 'machine: {env: }' | m apply-config -n cp-1 --yes -f -", 78, "env: has no value"),
        ("m config validate -f empty.yaml", 1, "empty.yaml is empty"),
        ("m config patch --yes -p 'machine: {nodeLabels: {rack: }}'", 78, "rack: has no value"),
        ("m patch mc --yes -p 'machine: {nodeLabels: {rack: }}'", 78, "rack: has no value"),
        (&format!("m config patch --yes -p '{blank}'"), 1, "match.name: is empty"),
        ("m config patch --yes -p 'machine: {sysctls: {net.ipv4.none: 1}}'", 1, "net/ipv4/none"),
    ] {
        is_refused(cluster, line, code, lost)?;
    }
    let applied = shell(cluster, "m config apply -f one.yaml --yes -o json")?.json()?;
    ensure!(applied["removals"] == json!(["machine.nodeLabels.rack"]), "{applied}");
    ensure!(!current(cluster)?.to_string().contains("rack"));
    Ok(())
}

fn objects_stay(cluster: &LabCluster) -> Result<()> {
    write(cluster, "first/install.yaml", &config_maps(&["a"]))?;
    write(cluster, "second/install.yaml", &config_maps(&["other"]))?;
    shell(cluster, "m config upload first/install.yaml")?.success()?;
    is_refused(cluster, "m config upload second/install.yaml --yes", 1, "ConfigMap a ")?;
    is_refused(cluster, "m config upload second/install.yaml --name install", 2, "ConfigMap a ")?;
    shell(cluster, "m config upload second/install.yaml --name second")?.success()?;
    write(cluster, "first/install.yaml", &config_maps(&["a", "b"]))?;
    shell(cluster, "m config upload first/install.yaml")?.success()?;
    write(cluster, "first/install.yaml", &config_maps(&["a"]))?;
    is_refused(cluster, "m config upload first/install.yaml", 2, "ConfigMap b ")?;
    shell(cluster, "m config upload first/install.yaml --yes")?.success()?;

    let inline = |names: &[&str]| {
        let manifest = json!({"name": "web", "contents": config_maps(names)});
        write(cluster, "web.yaml", &json!({"cluster": {"inlineManifests": [manifest]}}).to_string())
    };
    inline(&["c", "d"])?;
    shell(cluster, "m config patch -f web.yaml")?.success()?;
    inline(&["c"])?;
    is_refused(cluster, "m config patch -f web.yaml --no-preview", 2, "ConfigMap d ")?;
    inline(&["c", "d", "hunter2"])?;
    shell(cluster, "m config patch -f web.yaml")?.success().map(drop)
}

/// The last two versions differ only in the contents of a manifest.
fn changed_contents_are_a_difference(cluster: &LabCluster) -> Result<()> {
    let reader = "MUSTER_CONFIG=reader";
    let add = format!(
        "m operator add reader --role reader --out for-reader --key \"$(\"$0\" operator keygen reader.key)\" && \
         m config get --show-secrets >now.yaml && sed s/hunter2/hunter3/ now.yaml >next.yaml && \
         {reader} \"$0\" context add for-reader --key reader.key"
    );
    shell(cluster, &add)?.success()?;
    for (who, arguments, code) in [
        ("", "", 2),
        (reader, "", 2),
        ("", "-f now.yaml", 0),
        ("", "-f next.yaml", 2),
        // An answer would confirm a guess of the secret.
        (reader, "-f now.yaml", 1),
    ] {
        let diff = shell(cluster, &format!("{who} m config diff {arguments}"))?;
        let is_marked = diff.out.contains("REDACTED (changed)");
        ensure!(diff.code == Some(code) && is_marked == (code == 2), "{who} {arguments}: {diff:?}");
        ensure!(!format!("{diff:?}").contains("hunter"), "{diff:?}");
    }
    Ok(())
}

fn the_lists_of_the_node_file_stay(cluster: &mut LabCluster) -> Result<()> {
    let machine = |cluster: &LabCluster| -> Result<Value> {
        let shown = cluster.run("get mc -n worker-1 -o json")?.json()?;
        Ok(shown["nodes"][0]["spec"]["machine"].clone())
    };
    let lost = "removes machine.disks[/dev/old] of node.yaml on worker-1";
    let replacing = json!({"machine": {"disks": [{"$patch": "replace"}, disk("new")]}});
    let deleting = json!({"machine": {"disks": [{"device": "/dev/old", "$patch": "delete"}]}});
    for disks in [&replacing, &deleting] {
        is_refused(cluster, &format!("m config patch -p '{disks}'"), 2, lost)?;
        is_refused(cluster, &format!("m patch mc -n worker-1 -p '{disks}'"), 2, lost)?;
        is_refused(cluster, &format!("echo '{disks}' | m apply-config -n worker-1 -f -"), 2, lost)?;
    }
    let servers = "machine: {time: {servers: [10.0.0.2]}}";
    is_refused(
        cluster,
        &format!("m config patch -p '{servers}'"),
        2,
        "servers[10.0.0.1] of node.yaml",
    )?;
    let disks = json!({"machine": {"disks": [disk("new")]}});
    shell(cluster, &format!("m patch mc -p '{disks}' && m patch mc -p '{servers}'"))?.success()?;
    let found = machine(cluster)?;
    ensure!(found["disks"] == json!([disk("new")]), "{found}");
    ensure!(found["time"]["servers"] == json!(["10.0.0.1", "10.0.0.2"]), "{found}");

    shell(cluster, "m config patch --no-preview -p 'machine: {sysctls: {net.ipv4.nosuch: 1}}'")?
        .success()?;
    is_refused(
        cluster,
        "m config patch -p 'machine: {sysctls: {net.ipv4.other: 1}}'",
        1,
        "net/ipv4/other",
    )?;
    shell(cluster, "m config patch -p 'machine: {nodeLabels: {despite: nosuch}}'")?.success()?;

    cluster.stop("worker-1")?;
    let modules = |items: &str| {
        format!("m patch mc -n worker-1 -p 'machine: {{kernel: {{modules: [{items}]}}}}'")
    };
    let unknown = "any machine.kernel.modules of node.yaml on worker-1";
    is_refused(cluster, &modules("{$patch: replace}, {name: nbd}"), 2, unknown)?;
    shell(cluster, &modules("{name: nbd}"))?.success().map(drop)
}

#[test]
fn a_stored_blank_condition_is_named_and_keeps_no_member_from_starting() {
    scenario("stored-blanks", |lab| {
        // Its configuration has the same condition.
        let mut cluster = old_states::unpack(lab, &old_states::plan(), RELEASE_0_1)?;
        let blank = json!({"match": {"role": "worker", "name": null}, "patch": {"machine": {}}});
        let mut document = cluster.document()?;
        document["patches"].as_array_mut().context("no patches")?.push(blank);
        cluster.write_config(&cluster.config, &document)?;
        let mut check = cluster.node("cp-1").host.command(binary("musterd")?);
        check.arg("--check").arg("--config").arg(&cluster.config);
        let refused = output_of(check.arg("--state-dir").arg(cluster.operator.dir().join("none")))?;
        ensure!(refused.code == Some(78) && refused.err.contains("match.name"), "{refused:?}");

        cluster.start_all()?;
        cluster.until_complete()?;
        let removal = "m config patch -p 'machine: {nodeLabels: {a: null}}'";
        is_refused(&cluster, removal, 2, "removes machine.nodeLabels.a")?;
        eventually("the warning", || {
            let health = cluster.run("health -o json")?.json()?;
            let mut checks = health["checks"].as_array().into_iter().flatten();
            let check = checks.find(|check| check["id"] == "config-blanks").context("no check")?;
            let text = check.to_string();
            ensure!(text.contains("cluster.yaml:") && text.contains("cp-1: node.yaml"), "{text}");
            Ok(())
        })?;
        shell(&cluster, &format!("{removal} --yes"))?.success()?;
        shell(&cluster, "m config patch -p 'patches: null' && m config rollback 4")?
            .success()
            .map(drop)
    });
}
