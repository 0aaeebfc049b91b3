//! A member of etcd whose data differ from the others', and the CORRUPT alarm.

use std::fs;
use std::path::PathBuf;

use anyhow::{Result, ensure};
use muster_tests::{ClusterPlan, LabCluster, eventually, scenario};

use crate::restore::kept_on;

pub(super) const VALUE: &str = "a value that occurs once";
const ALL: [&str; 3] = ["cp-1", "cp-2", "cp-3"];

pub(super) fn set_aside(cluster: &LabCluster, node: &str) -> PathBuf {
    cluster.node(node).host.dir().join("state/etcd/set-aside")
}

/// Waits until only this node's data are set aside, and all members have the right value. Asks no `health`, which
/// would compare them.
fn until_replaced(cluster: &LabCluster, wrong: &str) -> Result<()> {
    eventually("the replacement", || {
        ensure!(set_aside(cluster, wrong).join("member/snap/db").exists(), "nothing is set aside");
        for name in ALL {
            ensure!(kept_on(cluster, name)? == VALUE, "{name} has a wrong value");
        }
        cluster.etcd_put("served", "again")
    })?;
    ensure!(ALL.iter().all(|name| set_aside(cluster, name).exists() == (*name == wrong)));
    cluster.until_complete()?;
    cluster.until_healthy()
}

/// etcd's check at a start takes the members to ask from its last Raft snapshot. A restore makes one, as do 10,000 writes.
fn with_start_check(cluster: &mut LabCluster) -> Result<()> {
    cluster.start_all()?;
    cluster.until_healthy()?;
    let file = cluster.operator.dir().join("backup.db").display().to_string();
    cluster.ctl(&["etcd", "snapshot", &file])?.success()?;
    cluster.ctl(&["etcd", "restore", &file, "--yes"])?.success()?;
    cluster.until_complete()?;
    cluster.etcd_put("kept", VALUE)
}

/// The bug: the member served its wrong value for up to an hour, and then all API servers stopped.
#[test]
fn a_running_member_with_a_flipped_bit_is_replaced_once_and_then_stays_stopped() {
    scenario("etcd-differs", |lab| {
        let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(3).newer_etcd(&ALL))?;
        cluster.start_all()?;
        cluster.until_complete()?;
        // etcd 3.5 keeps the hash of a compaction until its restart, which once hid the difference.
        let put = cluster.etcdctl(&["put", "kept", VALUE, "-w", "json"])?.json()?;
        let revision = put["header"]["revision"].to_string();
        cluster.etcdctl(&["compact", "--physical", &revision])?.success()?;
        cluster.flip_a_bit_in_etcd("cp-2", VALUE)?;
        until_replaced(&cluster, "cp-2")?;
        cluster.until_shown("events", "etcd-differed")?;

        cluster.flip_a_bit_in_etcd("cp-2", VALUE)?;
        cluster.until_shown("health", "for the second time in a day")?;
        cluster.stop("cp-2")?;
        cluster.start("cp-2")?;
        cluster.until_shown("status -n cp-2 -o json", "differ from those of the other members")?;
        ensure!(kept_on(&cluster, "cp-2").is_err(), "cp-2 serves");
        cluster.etcd_put("served", "still")?;
        fs::remove_dir_all(set_aside(&cluster, "cp-2"))?;
        until_replaced(&cluster, "cp-2")
    });
}

/// The bug: one wrong member stopped all writes until an operator came.
#[test]
fn under_an_alarm_the_one_member_that_differs_is_set_aside_and_replaced() {
    scenario("etcd-outlier", |lab| {
        let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(3).newer_etcd(&ALL))?;
        cluster.start_all()?;
        cluster.until_complete()?;
        cluster.etcd_put("kept", VALUE)?;

        // An alarm without a difference is left to the operator.
        cluster.raise_etcd_alarm("cp-2", "CORRUPT")?;
        cluster.until_shown("logs musterd -n cp-2", "this node does not end it")?;
        let file = lab.dir().join("doubted.db");
        let doubted = cluster.ctl(&["etcd", "snapshot", &file.display().to_string()])?;
        ensure!(doubted.code == Some(3) && file.exists(), "{doubted:?}");
        cluster.run("etcd alarms --disarm-corrupt cp-2")?.success()?;

        // etcd names the member that differs from its leader, which may be a sound one.
        cluster.raise_etcd_alarm("cp-3", "CORRUPT")?;
        cluster.flip_a_bit_in_etcd("cp-2", VALUE)?;
        until_replaced(&cluster, "cp-2")
    });
}

#[test]
fn two_members_that_differ_take_no_write_and_neither_is_given_up() {
    scenario("etcd-undecided", |lab| {
        let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(3))?;
        cluster.start_all()?;
        cluster.until_complete()?;
        cluster.etcd_put("kept", VALUE)?;
        cluster.stop("cp-3")?;
        cluster.flip_a_bit_in_etcd("cp-2", VALUE)?;
        eventually("the alarm", || {
            let put = cluster.etcdctl(&["put", "served", "still"])?;
            ensure!(put.err.contains("corrupt cluster"), "{put:?}");
            Ok(())
        })?;
        ensure!(ALL.iter().all(|name| !set_aside(&cluster, name).exists()));
        cluster.start("cp-3")?;
        until_replaced(&cluster, "cp-2")
    });
}

/// The bug: it failed its check again and again, and nothing replaced it.
#[test]
fn a_member_that_starts_with_other_data_serves_nothing_and_is_replaced() {
    scenario("etcd-start-check", |lab| {
        let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(3))?;
        with_start_check(&mut cluster)?;
        eventually("the value on cp-2", || {
            ensure!(kept_on(&cluster, "cp-2")? == VALUE);
            Ok(())
        })?;
        cluster.stop("cp-2")?;
        cluster.flip_a_bit_in_etcd("cp-2", VALUE)?;
        cluster.start("cp-2")?;
        let first_answer = eventually("an answer of cp-2", || kept_on(&cluster, "cp-2"))?;
        ensure!(first_answer == VALUE, "cp-2 has served {first_answer:?}");
        until_replaced(&cluster, "cp-2")
    });
}

/// The bug: the sound member could not start, and the wrong one served.
#[test]
fn a_sound_member_starts_beside_a_wrong_one() {
    scenario("etcd-start-sound", |lab| {
        let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(3))?;
        with_start_check(&mut cluster)?;
        eventually("the value on cp-2", || {
            ensure!(kept_on(&cluster, "cp-2")? == VALUE);
            Ok(())
        })?;
        cluster.stop("cp-2")?;
        cluster.flip_a_bit_in_etcd("cp-1", VALUE)?;
        cluster.start("cp-2")?;
        until_replaced(&cluster, "cp-1")?;
        cluster.until_shown("logs etcd -n cp-2 --tail 5000", "found data inconsistency with peers")
    });
}
