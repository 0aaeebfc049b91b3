//! State directories that are copied to other machines: clones, templates, and disks that move.

use std::fs;
use std::net::Ipv4Addr;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use muster_os::maintenance::messages::MaintenanceAction;
use muster_tests::ctl::{CommandOutput, binary, output_of};
use muster_tests::wait::always;
use muster_tests::{ClusterPlan, Lab, LabCluster, eventually, os_machine, report, scenario};
use serde_json::Value;

/// Longer than a held machine needs to see that its original is gone, if it looked.
const WATCH: Duration = Duration::from_secs(6);

/// Starts these machines of a plan, and waits until all are members.
fn start(lab: &Lab, plan: &ClusterPlan, names: &[&str]) -> Result<LabCluster> {
    let mut cluster = LabCluster::plan(lab, plan)?;
    names.iter().try_for_each(|name| cluster.start(name))?;
    until_count(&cluster, names.len())?;
    Ok(cluster)
}

/// One control-plane node and `worker-1` run. `worker-2` is off, and has a copy of the worker's disk.
fn with_cloned_worker(lab: &Lab, has_uuids: bool) -> Result<LabCluster> {
    let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(1).workers(2))?;
    for node in cluster.nodes.values().filter(|_| has_uuids) {
        node.host.replace_mainboard()?;
    }
    ["cp-1", "worker-1"].iter().try_for_each(|name| cluster.start(name))?;
    until_count(&cluster, 2)?;
    cluster.clone_image(&cluster.take_image("worker-1")?, "worker-2")?;
    Ok(cluster)
}

fn until_count(cluster: &LabCluster, count: usize) -> Result<()> {
    let has_all = |all: &Value| all["members"].as_array().is_some_and(|list| list.len() == count);
    cluster.until_members("the members", has_all)?;
    cluster.until_healthy()
}

fn address(cluster: &LabCluster, machine: &str) -> String {
    format!("{}:50000", cluster.node(machine).host.address())
}

/// Returns the member that the cluster has at the address of a machine.
fn member_at(cluster: &LabCluster, machine: &str) -> Result<Value> {
    let (all, address) = (cluster.members()?, address(cluster, machine));
    let found =
        all["members"].as_array().into_iter().flatten().find(|it| it["address"] == *address);
    found.cloned().with_context(|| format!("no member is at {machine}: {all}"))
}

fn until_at(cluster: &LabCluster, member: &str, machine: &str) -> Result<()> {
    eventually(&format!("{member} at the address of {machine}"), || {
        let found = member_at(cluster, machine)?;
        ensure!(found["name"] == member, "{found}");
        Ok(())
    })
}

/// Waits until `health` fails, and it and `status` name a machine and its command.
fn until_named(cluster: &LabCluster, machine: &str, command: &str) -> Result<()> {
    let ip = cluster.node(machine).host.address();
    eventually("the report of a held machine", || {
        let health = cluster.run("health")?;
        ensure!(health.code != Some(0), "{health:?}");
        for shown in [health.out, cluster.run("status")?.err] {
            let words = shown.split_whitespace().collect::<Vec<_>>().join(" ");
            let is_named = words.contains(&format!("{ip} --code")) && words.contains(command);
            ensure!(is_named, "{shown}");
        }
        Ok(())
    })
}

/// Checks for a while that a machine has nothing but a waiting `musterd`, and that the cluster has no member there.
fn stays_held(cluster: &LabCluster, machine: &str) -> Result<()> {
    let host = &cluster.node(machine).host;
    let check = || {
        let ports = host.script("ss -Hltun")?;
        ensure!(!ports.contains(":50000") && !ports.contains("tcp"), "it listens: {ports}");
        ensure!(!host.pids()?.is_empty(), "musterd has ended");
        Ok(())
    };
    always("the machine is held", WATCH, || check().map_err(|error| format!("{error:#}")))
}

fn identity(
    cluster: &LabCluster,
    machine: &str,
    file: &Path,
    words: &[&str],
) -> Result<CommandOutput> {
    let host = &cluster.node(machine).host;
    let mut command = host.command(binary("musterd")?);
    command.arg("identity").args(words).arg("--config").arg(file);
    output_of(command.arg("--state-dir").arg(host.dir().join("state")))
}

fn key(cluster: &LabCluster, machine: &str) -> Result<Vec<u8>> {
    Ok(fs::read(cluster.node(machine).host.dir().join("state/identity.key"))?)
}

#[test]
fn the_clone_of_a_running_worker_is_named_and_stays_out_also_once_the_original_is_off() {
    scenario("cloned-worker", |lab| {
        let mut cluster = with_cloned_worker(lab, false)?;
        cluster.start("worker-2")?;
        until_named(&cluster, "worker-2", "musterd identity new")?;
        stays_held(&cluster, "worker-2")?;
        let events = cluster.run("events")?.success()?;
        ensure!(!events.contains(&address(&cluster, "worker-2")), "it had the address: {events}");

        cluster.kill("worker-1")?;
        cluster.reboot("worker-2")?;
        stays_held(&cluster, "worker-2")?;
        cluster.start("worker-1")?;
        cluster.kill("worker-2")?;
        cluster.until_healthy_within(Duration::from_mins(1))?;
        until_at(&cluster, "worker-1", "worker-1")
    });
}

#[test]
fn one_command_makes_a_new_worker_of_a_clone_with_the_same_name_and_no_token() {
    scenario("cloned-worker-new", |lab| {
        let mut cluster = with_cloned_worker(lab, false)?;
        let (dir, mut document) =
            (cluster.node("worker-2").host.dir().to_owned(), cluster.document()?);
        let (file, token_file) = (dir.join("node.yaml"), dir.join("token"));
        document["machine"].as_object_mut().context("machine")?.remove("token");
        cluster.write_config(&file, &document)?;
        cluster.start_with("worker-2", &file, &["--name", "worker-1"])?;
        until_named(&cluster, "worker-2", "musterd identity new")?;

        let original = key(&cluster, "worker-1")?;
        identity(&cluster, "worker-1", &cluster.config, &["new", "--yes"])?.failure(78)?;
        let advice = identity(&cluster, "worker-2", &file, &["new"])?.failure(78)?;
        ensure!(advice.contains("musterctl token create"), "{advice}");
        let with_token = ["new", "--token-file", token_file.to_str().context("a path")?];
        fs::write(&token_file, "no token")?;
        identity(&cluster, "worker-2", &file, &with_token)?.failure(78)?;
        ensure!(key(&cluster, "worker-2")? == original, "a refused command has changed the key");

        fs::write(&token_file, cluster.run("token create --role worker")?.success()?)?;
        identity(&cluster, "worker-2", &file, &with_token)?.success()?;
        until_count(&cluster, 3)?;
        let name = member_at(&cluster, "worker-2")?["name"].clone();
        ensure!(name.as_str().is_some_and(|name| name.starts_with("worker-1-")), "{name}");
        ensure!(key(&cluster, "worker-1")? == original);
        until_at(&cluster, "worker-1", "worker-1")
    });
}

fn check_control_plane_clone(voters: u8) {
    scenario(&format!("cloned-control-plane-{voters}"), |lab| {
        let names: Vec<_> = (1..=voters).map(|number| format!("cp-{number}")).collect();
        let names: Vec<_> = names.iter().map(String::as_str).collect();
        let mut cluster = start(lab, &ClusterPlan::of(voters).workers(1), &names)?;
        cluster.clone_image(&cluster.take_image("cp-1")?, "worker-1")?;
        cluster.etcd_put("after-the-copy", "1")?;
        muster_tests::disk_images::outlast_unnoticed_span();
        let etcd_members = |cluster: &LabCluster| cluster.etcdctl(&["member", "list"])?.success();
        let before = etcd_members(&cluster)?;
        cluster.start("worker-1")?;
        until_named(&cluster, "worker-1", "musterd identity new")?;
        stays_held(&cluster, "worker-1")?;

        // Beside a running original, the wrong command does no harm.
        identity(&cluster, "worker-1", &cluster.config, &["keep"])?.success()?;
        stays_held(&cluster, "worker-1")?;
        eventually("a new machine", || {
            identity(&cluster, "worker-1", &cluster.config, &["new", "--yes"])?.success()
        })?;
        until_count(&cluster, names.len() + 1)?;
        until_at(&cluster, "worker-1", "worker-1")?;
        let left = cluster
            .in_state("worker-1", "find . -type f -path './raft/*' -o -type f -path './etcd/*'")?;
        ensure!(left.is_empty(), "it has kept the cluster's keys: {left}");
        ensure!(etcd_members(&cluster)? == before && cluster.etcd_get("after-the-copy")? == "1");
        cluster.ensure_nothing_was_repaired()
    });
}

#[test]
fn the_clone_of_a_control_plane_node_leaves_etcd_alone_and_loses_its_keys() {
    check_control_plane_clone(3);
}

#[test]
fn the_clone_of_the_only_control_plane_node_starts_no_second_cluster() {
    check_control_plane_clone(1);
}

fn runs_etcd(cluster: &LabCluster, machine: &str) -> Result<()> {
    let ports = cluster.node(machine).host.script("ss -Hltn")?;
    ensure!(ports.contains(":2379"), "{machine} runs no etcd: {ports}");
    Ok(())
}

/// Switches `cp-1` off, and starts a copy of it on another machine.
fn replace_control_plane(cluster: &mut LabCluster, machine: &str) -> Result<()> {
    cluster.clone_image(&cluster.take_image("cp-1")?, machine)?;
    cluster.kill("cp-1")?;
    cluster.start(machine)?;
    eventually("the replacement's etcd", || runs_etcd(cluster, machine))
}

/// The bug: the only control-plane node has no witness, and a restart made the copy forget its former address. So both
/// machines served.
#[test]
fn the_former_machine_of_the_only_control_plane_node_gives_way_to_its_replacement() {
    scenario("replaced-control-plane", |lab| {
        let mut cluster = start(lab, &ClusterPlan::of(1).workers(1), &["cp-1"])?;
        replace_control_plane(&mut cluster, "worker-1")?;
        let former = address(&cluster, "cp-1");
        eventually("the new address on the disk", || {
            let known = cluster.in_state("worker-1", "cat membership.json")?;
            ensure!(!known.contains(&former), "{known}");
            Ok(())
        })?;
        cluster.reboot("worker-1")?;
        eventually("the replacement's etcd", || runs_etcd(&cluster, "worker-1"))?;
        cluster.start("cp-1")?;
        eventually("the former machine to wait", || stays_held(&cluster, "cp-1"))?;
        runs_etcd(&cluster, "worker-1")
    });
}

/// The bug: it served its old data until the replacement had dialled it.
#[test]
fn a_worker_keeps_the_former_machine_of_the_only_control_plane_node_from_starting() {
    scenario("replaced-with-worker", |lab| {
        let mut cluster = start(lab, &ClusterPlan::of(1).workers(2), &["cp-1", "worker-1"])?;
        replace_control_plane(&mut cluster, "worker-2")?;
        let replacement = address(&cluster, "worker-2");
        eventually("the worker to find the replacement", || {
            let known = cluster.in_state("worker-1", "cat membership.json")?;
            ensure!(known.contains(&replacement), "{known}");
            Ok(())
        })?;
        cluster.start("cp-1")?;
        eventually("the verdict", || {
            let ports = cluster.node("cp-1").host.script("ss -Hltun")?;
            let is_held = cluster.in_state("cp-1", "cat machine.json")?.contains(&replacement);
            ensure!(is_held || ports.contains(":50000"), "it has not decided");
            Ok(())
        })?;
        stays_held(&cluster, "cp-1")
    });
}

#[test]
fn a_clone_on_other_hardware_waits_while_the_original_is_off() {
    scenario("cloned-other-hardware", |lab| {
        let mut cluster = with_cloned_worker(lab, true)?;
        cluster.kill("worker-1")?;
        cluster.start("worker-2")?;
        until_named(&cluster, "worker-2", "musterd identity keep")?;
        stays_held(&cluster, "worker-2")?;
        until_at(&cluster, "worker-1", "worker-1")?;
        cluster.start("worker-1")?;
        until_named(&cluster, "worker-2", "is a copy")?;
        // It takes its own host name.
        identity(&cluster, "worker-2", &cluster.config, &["new"])?.success()?;
        until_count(&cluster, 3)?;
        until_at(&cluster, "worker-2", "worker-2")
    });
}

#[test]
fn a_new_mainboard_needs_one_command_and_a_new_card_or_address_none() {
    scenario("new-mainboard", |lab| {
        let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(1).workers(1))?;
        cluster.nodes.values().try_for_each(|node| node.host.replace_mainboard())?;
        cluster.start_all()?;
        cluster.until_complete()?;
        cluster.etcd_put("kept", "1")?;
        cluster.kill("cp-1")?;
        cluster.node("cp-1").host.replace_mainboard()?;
        cluster.start("cp-1")?;
        stays_held(&cluster, "cp-1")?;
        // This disk is the only one with the cluster's data.
        identity(&cluster, "cp-1", &cluster.config, &["new"])?.failure(78)?;
        identity(&cluster, "cp-1", &cluster.config, &["keep"])?.success()?;
        cluster.until_complete()?;
        ensure!(cluster.etcd_get("kept")? == "1");

        cluster.kill("worker-1")?;
        let host = &mut cluster.node_mut("worker-1").host;
        host.script("ip link set eth0 address 02:00:00:00:00:99")?;
        host.change_address(Ipv4Addr::new(10, 77, 0, 99))?;
        cluster.start("worker-1")?;
        until_at(&cluster, "worker-1", "worker-1")?;
        cluster.until_complete()
    });
}

/// Lets the clone run as `worker-1`, while the original runs and is cut off from everything.
fn let_the_clone_in(lab: &Lab) -> Result<LabCluster> {
    let mut cluster = with_cloned_worker(lab, false)?;
    let host = |name: &str| &cluster.node(name).host;
    lab.partition(&[host("worker-1")], &[host("cp-1"), host("worker-2")])?;
    cluster.start("worker-2")?;
    until_at(&cluster, "worker-1", "worker-2")?;
    Ok(cluster)
}

#[test]
fn a_worker_corrects_the_address_that_a_clone_has_left() {
    scenario("cloned-address", |lab| {
        let mut cluster = let_the_clone_in(lab)?;
        cluster.kill("worker-2")?;
        lab.heal()?;
        let healed = Instant::now();
        until_at(&cluster, "worker-1", "worker-1")?;
        report(format_args!("the address was corrected after {:.1?}", healed.elapsed()));
        ensure!(healed.elapsed() < Duration::from_secs(30), "{:?}", healed.elapsed());
        Ok(())
    });
}

#[test]
fn a_clone_that_has_started_beside_a_partition_gives_way_when_that_heals() {
    scenario("cloned-partition", |lab| {
        let mut cluster = let_the_clone_in(lab)?;
        // The original now reaches the control plane, and still not its clone.
        lab.heal()?;
        lab.partition(&[&cluster.node("worker-1").host], &[&cluster.node("worker-2").host])?;
        until_named(&cluster, "worker-2", "is a copy")?;
        until_at(&cluster, "worker-1", "worker-1")?;
        // Only the control plane can show it the original.
        identity(&cluster, "worker-2", &cluster.config, &["keep"])?.success()?;
        stays_held(&cluster, "worker-2")?;
        cluster.kill("worker-2")?;
        cluster.until_healthy_within(Duration::from_mins(1))
    });
}

#[test]
fn a_worker_that_returns_takes_its_identity_back_from_a_clone_with_the_same_ids() {
    scenario("cloned-while-off", |lab| {
        let mut cluster = with_cloned_worker(lab, false)?;
        cluster.kill("worker-1")?;
        cluster.start("worker-2")?;
        until_at(&cluster, "worker-1", "worker-2")?;
        cluster.start("worker-1")?;
        until_named(&cluster, "worker-2", "is a copy")?;
        until_at(&cluster, "worker-1", "worker-1")?;
        stays_held(&cluster, "worker-2")
    });
}

#[test]
fn copies_of_a_machine_that_has_never_joined_become_new_machines() {
    scenario("template", |lab| {
        let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(1).workers(3))?;
        cluster.start("worker-1")?;
        eventually("the template's first start", || {
            cluster.in_state("worker-1", "ls machine.json")
        })?;
        cluster.stop("worker-1")?;
        let (template, original) = (cluster.take_image("worker-1")?, key(&cluster, "worker-1")?);
        cluster.start("cp-1")?;
        // One after the other, so that no two of them meet before their joins.
        for (name, count) in [("worker-2", 2), ("worker-3", 3)] {
            cluster.clone_image(&template, name)?;
            cluster.start(name)?;
            until_count(&cluster, count)?;
        }
        cluster.start("worker-1")?;
        cluster.until_complete()?;
        ensure!(key(&cluster, "worker-1")? == original, "a restart has changed the key");
        Ok(())
    });
}

#[test]
fn a_clone_of_muster_os_is_sent_a_token_that_makes_it_a_worker() {
    scenario("cloned-os", |lab| {
        let mut cluster = start(lab, &ClusterPlan::of(1).workers(1), &["cp-1"])?;
        let host = cluster.node("worker-1").host.clone();
        let [clone, endpoint] = [&host, &cluster.node("cp-1").host].map(|it| it.ip().to_string());
        let line = ["os", "identity", "new", &clone, "--insecure", "--endpoint", &endpoint];
        let (unasked, request) = os_machine::maintain(&cluster, &host, &line)?;
        ensure!(unasked.code != Some(0) && request.is_none(), "{unasked:?}");
        let (output, request) =
            os_machine::maintain(&cluster, &host, &[&line[..], &["--yes"]].concat())?;
        let Some(MaintenanceAction::NewIdentity { token, .. }) = request else {
            bail!("{output:?}")
        };
        let (file, mut document) = (host.dir().join("node.yaml"), cluster.document()?);
        document["machine"]["token"] = token.into();
        cluster.write_config(&file, &document)?;
        cluster.start_with("worker-1", &file, &[])?;
        cluster.until_complete()
    });
}
