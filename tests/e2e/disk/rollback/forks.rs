//! Two sides that each have writes which the other lacks. Neither is discarded until an operator chooses.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use muster_tests::ctl::{binary, output_of};
use muster_tests::disk_images::outlast_unnoticed_span;
use muster_tests::healing::set_grace_period;
use muster_tests::wait::always;
use muster_tests::{ClusterPlan, Lab, eventually, scenario};

use super::observed::{ClusterData, ObservedCluster, PREFIX, THREE};

/// Parts of the failed condition.
const FORK: [&str; 2] = ["newer data", "musterctl recover --keep cp-2"];

const GRACE_PERIOD: Duration = Duration::from_secs(5);

/// Writes a name through a node.
type WriteName = fn(&ObservedCluster, &str, &str) -> Result<()>;

fn only_etcd(observed: &ObservedCluster, node: &str, name: &str) -> Result<()> {
    observed.put(node, name).map(drop)
}

/// Leaves cp-2 with the only copy of the write `newer`, and lets cp-1 and cp-3 accept the write `restored`.
/// `silence` keeps those away that know better.
fn fork(
    observed: &mut ObservedCluster,
    write: WriteName,
    silence: impl FnOnce(&mut ObservedCluster) -> Result<()>,
) -> Result<()> {
    observed.put("cp-3", "common")?;
    observed.cluster.power_off("cp-3")?;
    let image = observed.cluster.take_image("cp-1")?;
    write(observed, "cp-2", "newer")?;
    outlast_unnoticed_span();
    silence(observed)?;
    observed.cluster.restore_image(&image)?;
    observed.start_nodes(&["cp-1", "cp-3"])?;
    write(observed, "cp-1", "restored")
}

/// Waits until each node reports the fork. The restored side must go on serving, and the other must not serve.
fn until_reported(observed: &mut ObservedCluster) -> Result<()> {
    for asked in THREE {
        observed.until_history_fails(asked, &FORK)?;
    }
    let detail = observed.failed_history("cp-1")?.context("it has passed")?.detail;
    let has_both = ["--keep cp-1", "--keep cp-3"].iter().any(|command| detail.contains(command));
    ensure!(has_both, "no command keeps the restored side: {detail}");
    // The bug: `status` advised to remove the node with the only copy.
    let status = observed.cluster.ctl_at("cp-1", &["status"])?;
    ensure!(!format!("{}{}", status.out, status.err).contains("node remove"), "{status:?}");

    observed.put("cp-3", "meanwhile")?;
    let served = observed.keys_on("cp-2");
    ensure!(served.is_err(), "cp-2 serves {served:?}");
    observed.cluster.in_state("cp-2", "test ! -e newer-data")?;
    observed.ensure_all_run()
}

/// Continues with the side of `kept`, through the node `asked`.
fn keep(observed: &ObservedCluster, kept: &str, asked: &str) -> Result<()> {
    observed.cluster.ctl_at(asked, &["recover", "--keep", kept, "--yes"])?.success().map(drop)
}

fn ensure_tokens(data: &ClusterData, expected: &[&str]) -> Result<()> {
    ensure!(data.tokens.iter().eq(expected), "{data:?}");
    Ok(())
}

/// Checks that a node has kept the data of its side, with this key.
fn ensure_kept(observed: &ObservedCluster, node: &str, key: &str) -> Result<()> {
    observed.ensure_set_aside(node, "etcd", &format!("{PREFIX}{key}"))?;
    observed.cluster.in_state(node, "find raft/set-aside-* -type f | grep -q .").map(drop)
}

/// So it is for an admin whom the newer side has removed since the image.
fn an_admin_of_one_side_cannot_discard_the_other(observed: &ObservedCluster) -> Result<()> {
    let cluster = &observed.cluster;
    let path = |name: &str| cluster.operator.dir().join(name).display().to_string();
    let as_bob = |args: &[&str]| {
        let mut command = cluster.operator.client(binary("musterctl")?);
        output_of(command.args(args).env("MUSTER_CONFIG", path("bobs-contexts")))
    };
    let (key_file, invitation) = (path("bob.key"), path("for-bob"));
    let key = as_bob(&["operator", "keygen", &key_file])?.success()?;
    let add =
        ["operator", "add", "bob", "--key", key.trim(), "--role", "admin", "--out", &invitation];
    cluster.ctl_at("cp-1", &add)?.success()?;
    as_bob(&["context", "add", &invitation, "--key", &key_file])?.success()?;
    let endpoint = cluster.node("cp-1").host.ip().to_string();
    let refused =
        as_bob(&["recover", "--keep", "cp-1", "--yes", "--endpoint", &endpoint])?.failure(1)?;
    ensure!(refused.contains("no admin in its history"), "{refused}");
    cluster.in_state("cp-2", "test ! -e went-back").map(drop)
}

#[test]
fn an_operator_keeps_the_newer_data_of_one_node() {
    scenario("fork-keep-newer", |lab| {
        let mut observed = ObservedCluster::start(lab, &ClusterPlan::of(3))?;
        fork(&mut observed, ObservedCluster::write_both, |it| it.cluster.power_off("cp-2"))?;
        observed.cluster.start("cp-2")?;
        until_reported(&mut observed)?;

        let unconfirmed = observed.cluster.ctl_at("cp-1", &["recover", "--keep", "cp-2"])?;
        unconfirmed.failure(2)?;
        let unknown = observed.cluster.ctl_at("cp-1", &["recover", "--keep", "cp-9", "--yes"])?;
        ensure!(unknown.code != Some(0) && unknown.err.contains("cp-9"), "{unknown:?}");
        an_admin_of_one_side_cannot_discard_the_other(&observed)?;
        observed.cluster.ensure_nothing_was_repaired()?;

        keep(&observed, "cp-2", "cp-1")?;
        ensure_tokens(&observed.until_agreed(&THREE, &["common", "newer"])?, &["newer"])?;
        ["cp-1", "cp-3"].into_iter().try_for_each(|node| ensure_kept(&observed, node, "restored"))
    });
}

/// Only etcd has written, as under Kubernetes.
#[test]
fn an_operator_keeps_the_restored_side_after_all_nodes_have_restarted() {
    scenario("fork-keep-restored", |lab| {
        let mut observed = ObservedCluster::start(lab, &ClusterPlan::of(3))?;
        fork(&mut observed, only_etcd, |it| it.cluster.power_off("cp-2"))?;
        observed.cluster.start("cp-2")?;
        until_reported(&mut observed)?;
        THREE.iter().try_for_each(|name| observed.cluster.power_off(name))?;
        observed.start_nodes(&THREE)?;
        until_reported(&mut observed)?;

        keep(&observed, "cp-1", "cp-2")?;
        observed.until_agreed(&THREE, &["common", "restored", "meanwhile"])?;
        ensure_kept(&observed, "cp-2", "newer")
    });
}

/// The bug: the order needed a session between the sides, and they had different CAs.
#[test]
fn an_operator_keeps_the_side_that_has_rotated_its_keys() {
    scenario("fork-rotated", |lab| {
        let mut observed = ObservedCluster::start(lab, &ClusterPlan::of(3))?;
        observed.put("cp-1", "common")?;
        THREE.iter().try_for_each(|name| observed.cluster.power_off(name))?;
        let images = [observed.cluster.take_image("cp-1")?, observed.cluster.take_image("cp-3")?];
        observed.start_nodes(&THREE)?;
        observed.cluster.until_healthy()?;
        observed.rotate()?;
        observed.follow_rotation()?;
        observed.put("cp-2", "newer")?;
        outlast_unnoticed_span();
        observed.cluster.power_off("cp-2")?;
        images.iter().try_for_each(|image| observed.cluster.restore_image(image))?;
        observed.start_nodes(&["cp-1", "cp-3"])?;
        observed.put("cp-1", "restored")?;
        observed.cluster.start("cp-2")?;
        observed.until_history_fails("cp-2", &FORK)?;
        eventually("the choice of both", || {
            let line = ["recover", "--keep", "cp-2", "--dry-run"];
            let plan = observed.cluster.ctl_at("cp-2", &line)?;
            ensure!(format!("{}{}", plan.out, plan.err).contains("only on cp-1, cp-3"), "{plan:?}");
            Ok(())
        })?;
        keep(&observed, "cp-2", "cp-2")?;
        observed.until_agreed(&THREE, &["common", "newer"]).map(drop)
    });
}

/// The bug: its etcd met the restored ones before the node could stop it, and took their entries.
#[test]
fn a_node_that_kept_running_takes_nothing_from_the_other_side() {
    scenario("fork-while-running", |lab| {
        let mut observed = ObservedCluster::start(lab, &ClusterPlan::of(3))?;
        fork(&mut observed, ObservedCluster::write_both, |it| {
            let [first, second, third] = THREE.map(|name| &it.cluster.node(name).host);
            lab.partition(&[second], &[first, third])
        })?;
        // A restored leader may lead in the same term again, and its log may grow beyond the other.
        for number in 0..12 {
            observed.write_both("cp-1", &format!("restored {number}"))?;
        }
        lab.heal()?;
        until_reported(&mut observed)?;
        keep(&observed, "cp-2", "cp-2")?;
        ensure_tokens(&observed.until_agreed(&THREE, &["common", "newer"])?, &["newer"])
    });
}

/// Returns a forked cluster with a standby, in which cp-2 is off.
fn fork_with_a_standby(lab: &Lab) -> Result<ObservedCluster> {
    let mut observed = ObservedCluster::start(lab, &ClusterPlan::of(3).workers(1))?;
    eventually("the standby", || observed.cluster.run("node standby worker-1")?.success())?;
    // A worker that kept running would tell cp-1 of its restore.
    fork(&mut observed, ObservedCluster::write_both, |it| {
        it.cluster.power_off("cp-2")?;
        it.cluster.power_off("worker-1")
    })?;
    observed.cluster.start("worker-1")?;
    Ok(observed)
}

fn role_of_the_newer_node(observed: &ObservedCluster) -> Result<String> {
    let members = observed.cluster.ctl_at("cp-1", &["members", "-o", "json"])?.json()?;
    Ok(members["members"][1]["role"].as_str().unwrap_or_default().to_owned())
}

#[test]
fn healing_spares_the_node_with_the_newer_data() {
    scenario("fork-healing", |lab| {
        let mut observed = fork_with_a_standby(lab)?;
        observed.cluster.start("cp-2")?;
        until_reported(&mut observed)?;
        set_grace_period(&observed.cluster, GRACE_PERIOD)?;
        let stays = |observed: &ObservedCluster| {
            always("cp-2 keeps its role", GRACE_PERIOD * 4, || {
                match role_of_the_newer_node(observed) {
                    Ok(role) if role != "control-plane" => Err(role),
                    _ => Ok(()),
                }
            })
        };
        stays(&observed)?;
        // The cluster remembers why the node does not take part.
        observed.cluster.power_off("cp-2")?;
        stays(&observed)?;
        ensure!(role_of_the_newer_node(&observed)? == "control-plane");

        observed.cluster.start("cp-2")?;
        observed.until_history_fails("cp-2", &FORK)?;
        keep(&observed, "cp-2", "cp-2")?;
        observed.until_agreed(&THREE, &["common", "newer"]).map(drop)
    });
}

#[test]
fn a_node_that_was_demoted_while_it_was_off_does_not_erase_newer_data() {
    scenario("fork-demoted", |lab| {
        let mut observed = fork_with_a_standby(lab)?;
        set_grace_period(&observed.cluster, GRACE_PERIOD)?;
        let healed = ["cp-1", "cp-3", "worker-1"];
        observed.until("the standby to replace cp-2", |observed| {
            ensure!(role_of_the_newer_node(observed)? == "worker");
            healed.iter().try_for_each(|voter| observed.keys_on(voter).map(drop))
        })?;

        observed.cluster.start("cp-2")?;
        for asked in ["cp-1", "cp-2"] {
            observed.until_history_fails(asked, &FORK)?;
        }
        observed.cluster.in_state("cp-2", &format!("grep -rqF {PREFIX}newer etcd"))?;

        keep(&observed, "cp-2", "cp-1")?;
        ensure_tokens(&observed.until_agreed(&THREE, &["common", "newer"])?, &["newer"])
    });
}
