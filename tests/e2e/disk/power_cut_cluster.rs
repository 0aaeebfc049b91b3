//! All machines of a cluster lose power at once, under load, and each loses another part of what it had not
//! synced. `MUSTER_POWER_CUTS=20 cargo test --workspace --test disk power_cut_cluster` makes that many cuts.

use anyhow::{Context as _, Result, anyhow, ensure};
use muster_tests::checker::clients::WorkloadClients;
use muster_tests::checker::{invariants, run};
use muster_tests::lab::LabDisk;
use muster_tests::scenario;

use super::disk_faults::three_nodes_with_disks;

/// Number of cuts without `MUSTER_POWER_CUTS`.
const DEFAULT_CUTS: usize = 2;

/// Number of new writes to etcd between two cuts.
const WRITES: usize = 20;

fn cuts() -> Result<usize> {
    let Some(cuts) = std::env::var_os("MUSTER_POWER_CUTS") else { return Ok(DEFAULT_CUTS) };
    cuts.to_str().and_then(|text| text.parse().ok()).context("MUSTER_POWER_CUTS is no number")
}

fn at_once(disks: &[LabDisk], action: fn(&LabDisk) -> Result<()>) -> Result<()> {
    std::thread::scope(|scope| {
        let all: Vec<_> = disks.iter().map(|disk| scope.spawn(move || action(disk))).collect();
        all.into_iter().try_for_each(|one| one.join().map_err(|_| anyhow!("a panic"))?)
    })
}

#[test]
fn nothing_acknowledged_is_lost_if_all_machines_lose_power() {
    scenario("power-cut", |lab| {
        let (mut cluster, disks) = three_nodes_with_disks(lab)?;
        let clients = WorkloadClients::of(&cluster)?;
        clients.keep_write_rate();
        let mut losses = 0;
        for _ in 0..cuts()? {
            clients.until_more_writes(WRITES)?;
            clients.until_more_tokens(1)?;
            at_once(&disks, |disk| disk.write_back_some().and_then(|()| disk.write_unsynced()))?;
            at_once(&disks, LabDisk::cut_power)?;
            for name in cluster.names() {
                cluster.kill(&name)?;
            }
            disks.iter().try_for_each(LabDisk::check_and_mount)?;
            losses += disks.iter().filter(|disk| disk.check_unsynced_is_lost().is_ok()).count();
            cluster.start_all()?;
            cluster.until_healthy()?;
        }
        ensure!(losses > 0, "no cut has lost a write without a sync");
        let history = clients.finish()?;
        run::has_enough(&history).map_err(|few| anyhow!("too few operations to check: {few}"))?;
        let violations = invariants::check(&history);
        ensure!(violations.is_empty(), "{violations:?}");
        cluster.ensure_nothing_was_repaired()
    });
}
