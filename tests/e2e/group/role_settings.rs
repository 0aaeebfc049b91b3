//! A change of role is a change of settings: the consent to it, what healing leaves alone, and what a demotion erases.

use std::fs;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use muster_tests::cluster::HEALTHY;
use muster_tests::ctl::output_of;
use muster_tests::wait::always;
use muster_tests::{ClusterPlan, LabCluster, eventually, scenario};
use serde_json::{Value, json};

fn patch(selector: &Value, machine: &Value) -> Value {
    json!({"match": selector, "patch": {"machine": machine}})
}

fn disk(name: &str) -> Value {
    let partitions = [json!({"mountpoint": format!("/var/mnt/{name}")})];
    json!({"disks": [{"device": format!("/dev/{name}"), "partitions": partitions}]})
}

fn add_to_node_file(cluster: &LabCluster, patch: Value) -> Result<()> {
    let mut document = cluster.document()?;
    document["patches"].as_array_mut().context("no patches")?.push(patch);
    cluster.write_config(&cluster.config, &document)
}

/// Replaces the cluster's configuration.
fn apply(cluster: &LabCluster, patches: &[Value]) -> Result<()> {
    let file = cluster.operator.dir().join("cluster.yaml");
    let document = json!({"cluster": {"healing": {"gracePeriod": "5s"}}, "patches": patches});
    fs::write(&file, document.to_string())?;
    let line = format!("config apply -f {} --yes --no-preview", file.display());
    eventually("the new version", || cluster.run(&line)?.success().map(drop))
}

fn role_of(cluster: &LabCluster, name: &str) -> Result<String> {
    let members = eventually("the members", || cluster.members())?;
    let mut all = members["members"].as_array().into_iter().flatten();
    let member = all.find(|one| one["name"] == name).context("no such member")?;
    let role = member["role"].as_str().context("no role")?;
    Ok(if member["standby"] == true { "standby" } else { role }.to_owned())
}

#[test]
fn no_role_changes_without_consent_to_the_settings_that_the_node_loses() {
    scenario("role-consent", |lab| {
        let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(3).workers(1))?;
        let (worker, control_plane) = (json!({"role": "worker"}), json!({"role": "control-plane"}));
        add_to_node_file(&cluster, patch(&worker, &json!({"fleetLock": {"port": 3333}})))?;
        cluster.start_all()?;
        cluster.until_complete()?;
        let path = cluster.operator.dir().join("credentials.yaml");
        let flags = json!({"kubelet": {"extraArgs": {"image-credential-provider-config": path}}});
        let file = json!({"files": [{"path": path, "content": "{}"}]});
        apply(&cluster, &[patch(&json!({"name": "worker-1"}), &flags), patch(&worker, &file)])?;
        cluster.until_shown("node promote worker-1 --yes", "kubelet would lose")?;
        ensure!(role_of(&cluster, "worker-1")? == "worker");

        let patches = [
            patch(&worker, &json!({"nodeLabels": {"disk": "data", "tier": "a"}})),
            patch(&control_plane, &json!({"nodeLabels": {"api": "here", "tier": "b"}})),
        ];
        apply(&cluster, &patches)?;

        for command in ["standby", "promote"] {
            let line = format!("node {command} worker-1");
            let plan =
                eventually("a plan", || cluster.run(&format!("{line} --dry-run -o json"))?.json())?;
            let lost = ["machine.fleetLock.port of node.yaml", "machine.nodeLabels.disk"];
            ensure!(plan["removals"] == json!(lost), "{plan}");
            ensure!(plan["gains"] == json!(["machine.nodeLabels.api"]), "{plan}");
            ensure!(plan["changes"] == json!(["machine.nodeLabels.tier"]), "{plan}");
            let refusal = cluster.run(&line)?.failure(2)?;
            ensure!(lost.iter().all(|path| refusal.contains(path)), "{refusal}");
            ensure!(role_of(&cluster, "worker-1")? == "worker");
        }
        cluster.run("node promote worker-1 --yes")?.success()?;
        let settings = cluster.run("config get -n worker-1")?.success()?;
        ensure!(settings.contains("here") && !settings.contains("data"), "{settings}");
        cluster.until_healthy()?;

        // Three control-plane nodes would remain, so only the label needs consent.
        let refusal = cluster.run("node demote worker-1")?.failure(2)?;
        ensure!(refusal.contains("machine.nodeLabels.api"), "{refusal}");
        ensure!(role_of(&cluster, "worker-1")? == "control-plane");
        apply(&cluster, &patches[..1])?;
        cluster.run("node demote worker-1")?.success()?;
        ensure!(role_of(&cluster, "worker-1")? == "worker");
        Ok(())
    });
}

/// Waits until `health` and the events name this loss, and checks that healing then leaves the roles alone.
fn holds_back(cluster: &LabCluster, loss: &str) -> Result<()> {
    cluster.until_shown("events -o json", &format!("not replaced, because {loss}"))?;
    cluster.until_shown("health", loss)?;
    always("no healing", Duration::from_secs(3), || match role_of(cluster, "worker-1") {
        Ok(role) if role == "standby" => Ok(()),
        other => Err(format!("{other:?}")),
    })
}

#[test]
fn healing_removes_no_disk_and_no_interface_from_either_node() {
    scenario("healing-devices", |lab| {
        let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(3).workers(1))?;
        let silent = json!({"name": "cp-3", "role": "control-plane"});
        add_to_node_file(&cluster, patch(&silent, &disk("own")))?;
        cluster.start_all()?;
        cluster.until_complete()?;
        cluster.run("node standby worker-1")?.success()?;
        // The leader may be this node, so the next one must know its file too.
        cluster.kill("cp-3")?;
        apply(&cluster, &[])?;
        holds_back(&cluster, "cp-3 would lose machine.disks[/dev/own]")?;

        let keeps_disk = patch(&json!({"name": "cp-3"}), &disk("own"));
        let link = json!({"network": {"interfaces": [{"interface": "lo", "mtu": 9000}]}});
        apply(&cluster, &[keeps_disk.clone(), patch(&json!({"role": "worker"}), &link)])?;
        holds_back(&cluster, "worker-1 would lose machine.network.interfaces[lo]")?;

        apply(&cluster, &[keeps_disk, patch(&json!({"name": "worker-1"}), &link)])?;
        eventually("the replacement", || {
            ensure!(role_of(&cluster, "worker-1")? == "control-plane");
            ensure!(role_of(&cluster, "cp-3")? == "worker");
            Ok(())
        })
    });
}

#[test]
fn a_worker_whose_programs_start_slowly_becomes_a_standby() {
    scenario("busy-standby", |lab| {
        let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(1).workers(1))?;
        cluster.write_hook("slow-etcd", "sleep 7 && exec etcd \"$@\"")?;
        let etcd = json!({"etcd": {"binary": cluster.config.with_file_name("slow-etcd")}});
        add_to_node_file(&cluster, patch(&json!({"name": "worker-1"}), &etcd))?;
        cluster.start_all()?;
        cluster.until_complete()?;
        cluster.run("node standby worker-1")?.success()?;
        ensure!(role_of(&cluster, "worker-1")? == "standby");
        Ok(())
    });
}

#[test]
fn a_disk_by_role_stops_a_machine_without_a_role_and_no_member() {
    scenario("auto-by-role", |lab| {
        let plan = ClusterPlan { takes_any_role: true, ..ClusterPlan::of(2).expect(1) };
        let mut cluster = LabCluster::plan(lab, &plan)?;
        cluster.start("cp-1")?;
        cluster.until_healthy()?;
        add_to_node_file(&cluster, patch(&json!({"role": "worker"}), &disk("data")))?;
        cluster.stop("cp-1")?;
        cluster.start("cp-1")?;
        cluster.until_healthy()?;

        cluster.start("cp-2")?;
        let mut process = cluster.node_mut("cp-2").process.take().context("no process")?;
        ensure!(process.wait_exit(HEALTHY)?.code() == Some(78));
        ensure!(fs::read_to_string(process.log())?.contains("machine.disks"));
        ensure!(!cluster.node("cp-2").host.dir().join("state").exists());
        let medium = muster_tests::os_machine::write_medium(&cluster, &[]);
        ensure!(medium.is_err_and(|error| error.to_string().contains("machine.disks")));
        Ok(())
    });
}

#[test]
fn a_demotion_erases_all_that_a_worker_does_not_need_and_nothing_beyond_a_mount_or_a_link() {
    scenario("demote-erases", |lab| {
        let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(3))?;
        let host = &mut cluster.node_mut("cp-3").host;
        let (state, backups) = (host.dir().join("state"), host.dir().join("backups"));
        let disk = host.disk(&state, 1024)?;
        cluster.start_all()?;
        cluster.until_complete()?;
        cluster.stop("cp-3")?;
        fs::create_dir(&backups)?;
        fs::write(backups.join("1.db"), "a backup")?;
        let in_state = |cluster: &LabCluster, script: &str| {
            let mut shell = cluster.node("cp-3").host.command("sh");
            shell.args(["-ec", &format!("cd {} && {script}", state.display())]);
            output_of(&mut shell)?.success()
        };
        in_state(
            &cluster,
            "mkdir before-migration share && mount --bind ../backups share && rm -rf snapshots && ln -s ../backups snapshots &&
             touch before-migration/keys etcd-before-recovery.snapshot copy.db && sync -f .",
        )?;
        cluster.start("cp-3")?;
        cluster.until_healthy()?;
        cluster.run("node demote cp-3 --yes")?.success()?;
        eventually("the node's start as a worker", || {
            in_state(&cluster, "grep -q roleSince membership.json").map(drop)
        })?;

        in_state(&cluster, "umount share")?;
        disk.cut_power()?;
        cluster.kill("cp-3")?;
        disk.check_and_mount()?;
        let left = in_state(&cluster, "find . -type f -o -type l")?;
        for name in ["./raft", "./etcd", "./before-migration", "./snapshots", "./copy.db"] {
            ensure!(!left.contains(name), "{left}");
        }
        ensure!(backups.join("1.db").exists());
        cluster.start("cp-3")?;
        cluster.until_complete()?;
        ensure!(role_of(&cluster, "cp-3")? == "worker");
        Ok(())
    });
}
