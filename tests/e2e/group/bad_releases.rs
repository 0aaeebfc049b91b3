//! Releases that start and look healthy, and must not be kept; and a disk without space for a release.

use anyhow::{Context as _, ensure};
use muster_tests::cluster::HEALTHY;
use muster_tests::releases::{import_script, start_with_slots, trust_releases};
use muster_tests::{ClusterPlan, DaemonVersion, LabCluster, eventually, scenario};
use muster_types::VERSION;

#[test]
fn a_release_that_corrupts_its_state_does_not_reach_a_second_node() {
    scenario("corrupting-release", |lab| {
        // With two nodes no majority stops one that diverges: only the rollout can.
        let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(3).expect(1))?;
        cluster.nodes.values_mut().for_each(|node| node.is_under_init = true);
        let mut late = cluster.nodes.split_off("cp-3");
        cluster.start("cp-1")?;
        cluster.until_healthy()?;
        cluster.start("cp-2")?;
        cluster.until_complete()?;
        trust_releases(&cluster)?;
        // The next version applies this command wrongly.
        cluster.run("token create --role worker --description diverge")?.success()?;
        import_script(&cluster, "9.3.0", "", DaemonVersion::Next)?;
        let end = cluster.run("upgrade --release 9.3.0 --settle 1s --allow-outage --watch")?;
        ensure!(
            end.code == Some(1)
                && end
                    .out
                    .contains(&format!("it returned to {VERSION}: its replicated state differs")),
            "{end:?}"
        );
        let status = cluster.run("rollout status")?.success()?;
        ensure!(status.matches("waiting").count() == 1, "{status}");
        cluster.run("rollout abort")?.success()?;
        cluster.nodes.append(&mut late);
        cluster.start("cp-3")?;
        cluster.until_complete()?;

        // This one damages a file that only a start reads, whenever it stops.
        let musterd = DaemonVersion::Current.musterd()?;
        let script = format!(
            "{} \"$@\"; code=$?; truncate -s 9 ../../membership.json; exit $code",
            musterd.display()
        );
        import_script(&cluster, "9.4.0", &script, DaemonVersion::Current)?;
        cluster.run("upgrade --release 9.4.0 --settle 1s --deadline 2s")?.success()?;
        let (name, mut init) = eventually("a node to give up", || {
            let mut nodes = cluster.nodes.iter_mut();
            nodes
                .find_map(|(name, node)| {
                    Some((name.clone(), node.process.take_if(|init| !init.is_running())?))
                })
                .context("all run")
        })?;
        let log = std::fs::read_to_string(init.log())?;
        let after_fallback = log.rsplit_once("next is slot installed").context("no fallback")?.1;
        ensure!(
            init.wait_exit(HEALTHY)?.code() == Some(78)
                && after_fallback.matches("must be re-initialised").count() == 1,
            "{log}"
        );
        eventually("the pause", || {
            let status = cluster.run("rollout status -o json")?.json()?;
            ensure!(status["rollout"]["phase"] == "paused", "{status}");
            Ok(())
        })?;

        // The removal of the holder frees the slot.
        eventually("the removal", || cluster.run(&format!("node remove {name} --yes"))?.success())?;
        let status = cluster.run("rollout abort")?.success()?;
        ensure!(status.matches("waiting").count() == 2 && status.contains("skipped"), "{status}");
        cluster.run("restart --dry-run")?.success().map(drop)
    });
}

#[test]
fn a_full_disk_refuses_the_plan_and_an_abort_rolls_back_what_a_check_has_refused() {
    scenario("refused-release", |lab| {
        let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(1).workers(2))?;
        let small = &mut cluster.node_mut("worker-2").host;
        let _disk = small.disk(&small.dir().join("state"), 64)?;
        start_with_slots(&mut cluster)?;
        import_script(&cluster, "9.3.0", "", DaemonVersion::Current)?;
        import_script(&cluster, "0.2.0-rc.1", "", DaemonVersion::Current)?;
        let older = cluster.run("upgrade --release 0.2.0-rc.1")?.failure(1)?;
        ensure!(older.contains(&format!("is older than {VERSION}")), "{older}");
        let upgrade = "upgrade --release 9.3.0 --settle 1s";
        cluster.until_shown(
            &format!("{upgrade} --dry-run"),
            "worker-2 cannot take part: the disk has",
        )?;
        cluster.until_shown(
            &format!("{upgrade} --architecture aarch64"),
            "for aarch64; it has none",
        )?;

        cluster.write_hook("checks/errors", "echo too many errors >&2; [ $1 = before ]")?;
        let paused = cluster
            .run(&format!("{upgrade} -n worker-1 --check exec:errors --watch"))?
            .failure(1)?;
        ensure!(paused.contains("after worker-1 is disrupted"), "{paused}");
        cluster.until_shown("status", "worker-1 runs 9.3.0 (slot a) on trial; starts left: 2")?;
        cluster.run("rollout abort")?.success()?;
        let end = cluster.run("rollout status --watch")?;
        ensure!(
            end.out.contains(&format!("it returned to {VERSION}: the check exec:errors")),
            "{end:?}"
        );
        Ok(())
    });
}
