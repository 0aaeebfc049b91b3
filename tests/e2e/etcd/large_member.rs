//! The replacement of a member whose database is large. Needs 10 GiB in the temporary directory.

use std::fs;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use muster_tests::{ClusterPlan, LabCluster, eventually, exclusive_scenario, until};

use crate::differing_data::{self, set_aside};
use crate::restore::kept_on;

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
        cluster.start_with(
            "cp-1",
            &cluster.config.clone(),
            &["--restore-etcd", &backup, "--allow-no-checksum"],
        )?;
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

/// Returns the number of hashes that a member was asked for, and the number that it has paused for.
fn hash_counts(cluster: &LabCluster, node: &str) -> Result<(u64, u64)> {
    let address = cluster.node(node).host.address();
    let line = format!(
        "curl -fsS --noproxy '*' --cacert $ETCDCTL_CACERT --cert $ETCDCTL_CERT --key $ETCDCTL_KEY \
         https://{address}:2379/metrics"
    );
    let metrics = cluster.etcdctl_shell(&line)?.success()?;
    let count = |name: &str| -> Result<u64> {
        let line = metrics.lines().find(|line| line.starts_with(name));
        Ok(line.and_then(|line| line.rsplit(' ').next()).unwrap_or_default().parse()?)
    };
    let asked = count("grpc_server_handled_total{grpc_code=\"OK\",grpc_method=\"HashKV\"")?;
    Ok((asked, count("etcd_mvcc_hash_rev_duration_seconds_count")?))
}

/// The bug: above 256 MiB, only etcd's hourly check compared the members.
#[test]
fn a_wrong_member_of_a_large_etcd_is_replaced_and_compactions_spare_the_pauses() {
    exclusive_scenario("etcd-large-differs", |lab| {
        let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(3).newer_etcd(&["cp-*"]))?;
        cluster.start_all()?;
        cluster.until_complete()?;
        let fill = "for key in $(seq 190); do head -c 1450000 /dev/zero | tr '\\0' x | \
                    etcdctl --command-timeout 60s put large/$key >/dev/null || exit 1; done";
        cluster.etcdctl_shell(fill)?.success()?;
        cluster.etcd_put("kept", differing_data::VALUE)?;
        cluster.flip_a_bit_in_etcd("cp-2", differing_data::VALUE)?;
        until("the replacement", REPLACEMENT, || {
            set_aside(&cluster, "cp-2").exists().then_some(()).ok_or("it serves".to_owned())
        })?;
        cluster.until_complete()?;
        cluster.until_healthy_within(REPLACEMENT)?;
        ensure!(kept_on(&cluster, "cp-2")? == differing_data::VALUE);

        let compare_at_compaction = || -> Result<()> {
            let put = cluster.etcdctl(&["put", "other", "value", "-w", "json"])?.json()?;
            let revision = put["header"]["revision"].to_string();
            cluster.etcdctl(&["compact", "--physical", &revision])?.success()?;
            let before = hash_counts(&cluster, "cp-1")?;
            let pauses = eventually("a comparison", || {
                let (asked, pauses) = hash_counts(&cluster, "cp-1")?;
                ensure!(asked > before.0);
                Ok(pauses)
            })?;
            ensure!(pauses == before.1, "cp-1 has paused");
            Ok(())
        };
        until("a comparison without a pause", REPLACEMENT, || {
            compare_at_compaction().map_err(|error| format!("{error:#}"))
        })
    });
}
