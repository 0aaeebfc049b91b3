//! Reboots, shutdowns and resets by a driver. It records its calls, and the test switches the machine off and on.

use std::fs;

use anyhow::{Result, ensure};
use muster_tests::{ClusterPlan, LabCluster, eventually, scenario};

const DRIVER: &str = r#"echo "$(hostname) $*" >>calls
case "$(hostname) $*" in
"cp-1 prepare missing") echo no such image >&2; exit 1 ;;
"cp-3 apply slow") until rm go; do sleep 0.1; done 2>/dev/null; echo applied >>calls ;;
"worker-1 status"*) echo it fell back >&2; exit 1 ;;
esac"#;

/// Waits until the driver had this call so many times. Returns all calls.
fn until_called(cluster: &LabCluster, call: &str, times: usize) -> Result<String> {
    eventually(call, || {
        let calls = fs::read_to_string(cluster.operator.dir().join("calls"))?;
        ensure!(calls.matches(call).count() == times, "{calls}");
        Ok(calls)
    })
}

#[test]
fn machines_prepare_first_reboot_in_order_and_only_another_boot_counts() {
    scenario("reboots", |lab| {
        let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(1).workers(2))?;
        cluster.start_all()?;
        cluster.until_complete()?;
        let fails = |line, reason| {
            let error = cluster.run(line)?.failure(1)?;
            ensure!(error.contains(reason), "{line}: {error}");
            Ok(())
        };
        fails("reboot -n all", "it has no driver")?;
        cluster.write_hook("driver", DRIVER)?;
        fails("upgrade --os a;b", "one word")?;
        fails("reboot -n all --check exec:../driver", "not the name of a file")?;
        fails("reboot -n all --group-by zone", "no node has the label")?;
        fails("upgrade --os missing --allow-outage --watch", "no such image")?;
        cluster.run("rollout abort")?.success()?;

        cluster.write_hook("checks/note", r#"echo "$2 $1" >>../calls"#)?;
        cluster
            .run("upgrade --os 13 -n role=worker --order worker-2 --settle 1s --check exec:note")?
            .success()?;
        let calls = until_called(&cluster, "worker-2 reboot", 1)?;
        let own: Vec<_> = calls.lines().filter_map(|line| line.strip_prefix("worker-2 ")).collect();
        ensure!(
            own.contains(&"prepare 13") && own.ends_with(&["before", "apply 13", "reboot"]),
            "{calls}"
        );
        until_called(&cluster, "worker-1 prepare 13", 1)?;
        cluster.stop("worker-2")?;
        cluster.start("worker-2")?;
        let calls = until_called(&cluster, "worker-2 reboot", 2)?;
        ensure!(!calls.contains("worker-1 apply"), "{calls}");
        cluster.reboot("worker-2")?;
        let calls = until_called(&cluster, "worker-1 reboot", 1)?;
        ensure!(calls.contains("worker-2 status 13\nworker-2 after"), "{calls}");
        cluster.reboot("worker-1")?;
        let end = cluster.run("rollout status --watch")?;
        ensure!(end.code == Some(1) && end.out.contains("it fell back"), "{end:?}");
        cluster.run("rollout abort")?.success()?;
        cluster.until_shown("reset cp-1 --yes", "the last control-plane node")?;
        a_machine_that_is_off_holds_the_slot(&mut cluster)
    });
}

fn a_machine_that_is_off_holds_the_slot(cluster: &mut LabCluster) -> Result<()> {
    cluster.run("shutdown worker-2 --settle 1s")?.success()?;
    until_called(cluster, "worker-2 poweroff", 1)?;
    cluster.stop("worker-2")?;
    let off = cluster.run("rollout status --watch")?.success()?;
    ensure!(off.contains("disrupted"), "{off}");
    ensure!(cluster.run("restart -n worker-1")?.failure(1)?.contains("is not over"));
    cluster.start("worker-2")?;
    until_called(cluster, "worker-2 poweroff", 2)?;
    cluster.reboot("worker-2")?;
    cluster.until_shown("rollout status", "is finished")
}

/// The bug: the gate was checked only before the drain and the update, so the reboot ended the majority.
fn a_reboot_waits_for_a_voter_that_fails_after_the_grant(cluster: &mut LabCluster) -> Result<()> {
    let go = cluster.operator.dir().join("go");
    for (round, is_aborted) in [(1, true), (2, false)] {
        cluster.until_complete()?;
        cluster.run("upgrade --os slow -n cp-3 --settle 1s")?.success()?;
        until_called(cluster, "cp-3 apply", round)?;
        cluster.kill("cp-2")?;
        cluster.until_shown("rollout status", "cp-2 does not answer")?;
        fs::write(&go, "")?;
        until_called(cluster, "applied", round)?;
        cluster.until_shown("rollout status", "cp-3 waits for its disruption")?;
        if is_aborted {
            eventually("the abort", || cluster.run("rollout abort")?.success())?;
            cluster.until_shown("rollout status", "it was not disrupted")?;
        }
        until_called(cluster, "cp-3 reboot", 0)?;
        cluster.start("cp-2")?;
    }
    until_called(cluster, "cp-3 reboot", 1)?;
    cluster.reboot("cp-3")?;
    cluster.until_shown("rollout status", "is finished")
}

#[test]
fn a_control_plane_node_is_reset_and_joins_as_a_new_one() {
    scenario("reset", |lab| {
        let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(3))?;
        cluster.start_all()?;
        cluster.until_complete()?;
        cluster.etcd_put("kept", "1")?;
        cluster.write_hook("driver", DRIVER)?;
        a_reboot_waits_for_a_voter_that_fails_after_the_grant(&mut cluster)?;
        let state = cluster.node("cp-2").host.dir().join("state");
        let key = fs::read(state.join("identity.key"))?;
        ensure!(cluster.run("reset cp-2")?.failure(2)?.contains("--yes"));
        cluster.run("reset cp-2 --power-off --yes --settle 1s --watch")?.success()?;
        until_called(&cluster, "cp-2 poweroff", 1)?;
        let left = ["identity.key", "raft", "etcd"].map(|name| state.join(name).exists());
        ensure!(left == [false; 3], "{left:?}");
        cluster.reboot("cp-2")?;
        cluster.until_complete()?;
        ensure!(state.join("join-only").exists());
        ensure!(fs::read(state.join("identity.key"))? != key && cluster.etcd_get("kept")? == "1");
        Ok(())
    });
}
