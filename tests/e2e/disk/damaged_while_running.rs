//! A file of the store is damaged under one running node of five. The others lose nothing and accept
//! nothing bad from it. At its next start at the latest it stops, and the documented steps bring it back.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, ensure};
use muster_tests::checker::clients::Clients;
use muster_tests::checker::{invariants, run};
use muster_tests::documented_steps::commands_under;
use muster_tests::{Cluster, Plan, scenario};

use super::damaged_files::{flip_bit, newest_byte, truncate_half};
use super::disk_faults::leader;

/// Timeout of the node's end on a loaded machine.
const TIMEOUT: Duration = Duration::from_mins(2);

/// Number of new writes to etcd after the damage.
const WRITES: usize = 20;

/// Damages a file under a running node, lets the others continue, and restarts the node, which must not
/// serve. Then brings it back.
fn damage(
    cluster: &mut Cluster,
    clients: &Clients,
    victim: &str,
    apply: impl Fn(&Path) -> Result<()>,
) -> Result<()> {
    let state = cluster.node(victim).host.dir().join("state");
    apply(&state.join("raft/data/db"))?;
    clients.until_more_writes(WRITES)?;
    let has_stopped = {
        let process = cluster.node_mut(victim).process.as_mut().context("a process")?;
        !process.is_running()
    };
    if !has_stopped {
        cluster.stop(victim)?;
        cluster.start(victim)?;
    }
    let mut process = cluster.node_mut(victim).process.take().context("a process")?;
    let status = process.wait_exit(TIMEOUT)?;
    let log = std::fs::read_to_string(process.log())?;
    ensure!(status.code() == Some(74), "{victim} ended with {status}: {log}");
    for step in commands_under("A node's files are damaged.")? {
        cluster.run_documented_step(&step, victim).context(step)?;
    }
    cluster.until_complete()
}

#[test]
fn a_store_that_is_damaged_under_a_running_node_harms_no_other() {
    scenario("damaged-while-running", |lab| {
        let mut cluster = Cluster::plan(lab, &Plan::of(5))?;
        cluster.start_all()?;
        cluster.until_healthy()?;
        let clients = Clients::of(&cluster)?;
        let first = leader(&cluster)?;
        damage(&mut cluster, &clients, &first, |store| {
            let at = newest_byte(store)?;
            flip_bit(store, |_| at)
        })?;
        let leader = leader(&cluster)?;
        let follower = cluster.names().into_iter().find(|name| *name != leader && *name != first);
        damage(&mut cluster, &clients, &follower.context("a follower")?, truncate_half)?;
        let history = clients.finish()?;
        run::has_enough(&history).map_err(|few| anyhow!("too few operations to check: {few}"))?;
        let violations = invariants::check(&history);
        ensure!(violations.is_empty(), "{violations:?}");
        Ok(())
    });
}
