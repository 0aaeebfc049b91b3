//! Power cuts, restarts and dead peers. No node may take them for a restore.

use std::time::Instant;

use anyhow::{Result, ensure};
use muster_tests::checker::clients::WorkloadClients;
use muster_tests::checker::invariants;
use muster_tests::disk_images::outlast_unnoticed_span;
use muster_tests::lab::LabDisk;
use muster_tests::{ClusterPlan, LabCluster, report, scenario, state_disks};

use super::observed::{ObservedCluster, THREE};

/// Cuts the power of these machines, which lose what they have not synced, and starts them again.
fn cut(cluster: &mut LabCluster, machines: &[(&str, &LabDisk)]) -> Result<()> {
    for (_, disk) in machines {
        disk.write_back_some()?;
        disk.cut_power()?;
    }
    for (name, disk) in machines {
        cluster.power_off(name)?;
        disk.check_and_mount()?;
    }
    machines.iter().try_for_each(|(name, _)| cluster.start(name))
}

/// The worker keeps running, so it remembers all that the others have told it.
#[test]
fn power_cuts_and_restarts_under_load_are_no_restore() {
    scenario("no-false-alarm", |lab| {
        let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(3).workers(1))?;
        let disks = state_disks::mount(&mut cluster)?;
        let machines: Vec<_> = THREE.into_iter().zip(&disks).collect();
        cluster.start_all()?;
        cluster.until_complete()?;
        let clients = WorkloadClients::of(&cluster)?;
        clients.keep_write_rate();
        for victims in [&machines[..1], &machines[1..], &machines[..]] {
            outlast_unnoticed_span();
            clients.until_more_writes(10)?;
            cut(&mut cluster, victims)?;
            cluster.until_healthy()?;
            cluster.ensure_nothing_was_repaired()?;
        }
        for name in THREE {
            cluster.stop(name)?;
            clients.until_more_writes(10)?;
            cluster.start(name)?;
            cluster.until_healthy()?;
        }
        let violations = invariants::check(&clients.finish()?);
        ensure!(violations.is_empty(), "{violations:?}");
        cluster.ensure_nothing_was_repaired()
    });
}

#[test]
fn a_dead_peer_does_not_hold_up_a_start_and_returns_with_its_old_data() {
    scenario("dead-peer", |lab| {
        let mut observed = ObservedCluster::start(lab, &ClusterPlan::of(3))?;
        for started in [&THREE[..], &THREE[..2]] {
            THREE.iter().try_for_each(|name| observed.cluster.power_off(name))?;
            let since = Instant::now();
            observed.start_nodes(started)?;
            observed.put("cp-1", "key")?;
            report(format_args!("{started:?} serve {:.1?} after their start", since.elapsed()));
        }
        // A node that was off is behind too, but has lost nothing.
        observed.write_both("cp-1", "missed")?;
        outlast_unnoticed_span();
        observed.cluster.start("cp-3")?;
        observed.until_agreed(&THREE, &["key", "missed"])?;
        observed.cluster.ensure_nothing_was_repaired()
    });
}
