//! A snapshot of a virtual machine with its memory. Its `musterd` goes back in time without a start.

use std::time::Instant;

use anyhow::ensure;
use muster_tests::disk_images::outlast_unnoticed_span;
use muster_tests::{ClusterPlan, LabCluster, eventually, report, scenario};

use super::guest::GuestMonitor;
use super::observed::{ObservedCluster, THREE};

#[test]
fn a_voter_that_resumes_from_a_snapshot_is_replaced_and_votes_again() {
    scenario("restored-memory", |lab| {
        let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(3))?;
        let mut monitor = GuestMonitor::boot(&mut cluster, "cp-3")?;
        ["cp-1", "cp-2"].into_iter().try_for_each(|name| cluster.start(name))?;
        let mut observed = ObservedCluster::once_complete(cluster)?;
        observed.put("cp-3", "before")?;
        let member = observed.member_id("cp-3")?;

        monitor.run("savevm earlier")?;
        observed.write_both("cp-3", "after")?;
        observed.until_agreed(&THREE, &["before", "after"])?;
        ensure!(observed.member_id("cp-3")? == member, "the pause was taken for a restore");
        outlast_unnoticed_span();

        monitor.run("loadvm earlier")?;
        let resumed = Instant::now();
        // Until the others notice the restore, they list it as a voter.
        eventually("a new member of etcd", || {
            let status = observed.ask_etcd("cp-3", async |etcd| etcd.status().await)?;
            ensure!(status.id.to_string() != member, "{status:?}");
            Ok(())
        })?;
        observed.until_agreed(&THREE, &["before", "after"])?;
        report(format_args!("cp-3 votes again {:.1?} after it has resumed", resumed.elapsed()));
        ensure!(observed.cluster.timeline("cp-1")? == 0, "the sound nodes needed no recovery");

        // Each majority now needs its vote.
        observed.cluster.kill("cp-1")?;
        observed.write_both("cp-3", "with its vote")?;
        ensure!(observed.tokens_on("cp-3")?.contains("after"));
        Ok(())
    });
}
