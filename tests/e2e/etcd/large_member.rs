//! The replacement of a member whose database has 2 GiB. Needs 10 GiB in the temporary directory.

use std::fs;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use muster_tests::{ClusterPlan, LabCluster, eventually, exclusive_scenario, until};

const SIZE: u64 = 2 << 30;

/// Bytes of one value; etcd takes 1.5 MiB.
const VALUE: u64 = 1_400_000;

/// Time limit for the copy.
const REPLACEMENT: Duration = Duration::from_mins(20);

#[test]
fn a_member_of_a_large_etcd_is_replaced_while_the_others_serve() {
    exclusive_scenario("etcd-large", |lab| {
        let mut cluster =
            LabCluster::plan(lab, &ClusterPlan::of(3).expect(1).newer_etcd(&["cp-*"]))?;
        let backup = large_database(&cluster)?;
        // One founder: a restore needs space for two copies.
        cluster.start_with("cp-1", &cluster.config.clone(), &["--restore-etcd", &backup])?;
        cluster.until_healthy_within(REPLACEMENT)?;
        fs::remove_dir_all(backup)?;
        ["cp-2", "cp-3"].into_iter().try_for_each(|name| cluster.start(name))?;
        cluster.until_members("all nodes", |all| all["members"][2].is_object())?;
        cluster.until_healthy_within(REPLACEMENT)?;

        cluster.kill("cp-3")?;
        let etcd = cluster.node("cp-3").host.dir().join("state/etcd");
        // A slow learner may have lost its turn, and begun again.
        let data = |generation: u32| etcd.join(format!("g{generation}"));
        let generation =
            (0..9).rfind(|generation| data(*generation).exists()).context("no data")?;
        fs::remove_dir_all(data(generation))?;
        cluster.start("cp-3")?;
        let database = data(generation + 1).join("member/snap/db");
        let votes = || cluster.members().is_ok_and(|all| all["members"][2]["etcd"] == "voter");
        until("the new member to vote", REPLACEMENT, || {
            match cluster.etcd_put("kept", "served") {
                Ok(()) if !(database.exists() && votes()) => Err("it does not"),
                written => Ok(written),
            }
        })??;
        cluster.until_healthy()?;
        ensure!(fs::metadata(database)?.len() >= SIZE);
        eventually("equal hashes", || {
            let line = ["endpoint", "hashkv", "--cluster", "--command-timeout=2m", "-w", "json"];
            let hashes = cluster.etcdctl(&line)?.json()?;
            let hash = |at: usize| hashes[at]["HashKV"]["hash"].as_u64().context("no hash");
            ensure!(hash(0)? == hash(1)? && hash(1)? == hash(2)?, "{hashes}");
            Ok(())
        })
    });
}

/// Fills a single etcd on the operator's machine, and returns its data directory. Three members would each keep all
/// these writes in memory and in their logs.
fn large_database(cluster: &LabCluster) -> Result<String> {
    let data = cluster.operator.dir().join("large").display().to_string();
    let mut etcd = cluster.operator.command("etcd");
    etcd.args(["--data-dir", &data, "--quota-backend-bytes", &(2 * SIZE).to_string()]);
    let mut etcd = cluster.operator.spawn(etcd, "etcd")?;
    for number in 0..SIZE.div_ceil(VALUE) {
        let put = format!("head -c {VALUE} /dev/zero | etcdctl put key-{number}");
        eventually("a write", || {
            muster_tests::ctl::output_of(cluster.operator.client("sh").args(["-c", &put]))?
                .success()
        })?;
    }
    etcd.stop(REPLACEMENT)?;
    fs::remove_dir_all(format!("{data}/member/wal"))?;
    Ok(data)
}
