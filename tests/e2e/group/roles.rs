//! Roles by need: machines from one file, promotion and demotion, and a control plane that heals.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use muster_tests::ctl_checks::time_after;
use muster_tests::healing::{set_grace_period, until_replaced};
use muster_tests::lab::Lab;
use muster_tests::wait::always;
use muster_tests::{ClusterPlan, LabCluster, eventually, scenario};
use muster_types::DEFAULT_PORT;
use serde_json::Value;

/// Starts machines that have `machine.type: auto`, for a control plane of three.
fn identical(lab: &Lab, machines: u8) -> Result<LabCluster> {
    let plan = ClusterPlan { takes_any_role: true, ..ClusterPlan::of(machines).expect(3) };
    let mut cluster = LabCluster::plan(lab, &plan)?;
    cluster.admits = false;
    cluster.start_all()?;
    cluster.until_complete()?;
    Ok(cluster)
}

fn names(members: &Value, fits: impl Fn(&Value) -> bool) -> Vec<String> {
    let all = members["members"].as_array().into_iter().flatten();
    all.filter(|one| fits(one)).filter_map(|one| Some(one["name"].as_str()?.to_owned())).collect()
}

fn voters(members: &Value) -> Vec<String> {
    names(members, |one| one["raft"]["voter"] == true && one["etcd"] == "voter")
}

fn workers(members: &Value) -> Vec<String> {
    names(members, |one| one["role"] == "worker")
}

fn leader(members: &Value) -> Result<String> {
    names(members, |one| one["raft"]["role"] == "leader").pop().context("no leader")
}

/// Waits until the node runs as a worker, without the data and the keys of the control plane.
fn until_erased(cluster: &LabCluster, name: &str) -> Result<()> {
    let state = cluster.node(name).host.dir().join("state");
    eventually("the demoted node to erase its data", || {
        for directory in ["raft", "etcd"] {
            ensure!(
                std::fs::read_dir(state.join(directory))?.next().is_none(),
                "{directory} has files"
            );
        }
        let health = cluster.run("health -o json")?.json()?;
        let mut checks = health["checks"].as_array().into_iter().flatten();
        let keys =
            checks.find(|check| check["id"] == "removed-node-keys").context("no such check")?;
        ensure!(keys["detail"].as_str().is_none_or(str::is_empty), "{keys}");
        Ok(())
    })
}

#[test]
fn twenty_machines_from_one_file_get_their_roles() {
    scenario("twenty-roles", |lab| {
        let cluster = identical(lab, 20)?;
        let members = cluster.members()?;
        ensure!((voters(&members).len(), workers(&members).len()) == (3, 17), "{members}");
        for worker in workers(&members) {
            ensure!(
                !cluster.node(&worker).host.dir().join("state/raft").exists(),
                "{worker} has a log"
            );
        }
        let clusters: BTreeSet<_> =
            cluster.cluster_ids_on_disk()?.into_values().flatten().collect();
        ensure!(clusters.len() == 1);
        Ok(())
    });
}

#[test]
fn the_leader_is_demoted_and_promoted_again_while_another_voter_misses_changes() {
    scenario("promote-demote", |lab| {
        let mut cluster = identical(lab, 4)?;
        cluster.etcd_put("kept", "yes")?;
        let members = cluster.members()?;
        let (first, spare) = (leader(&members)?, workers(&members).remove(0));
        cluster.run(&format!("node promote {spare}"))?.success()?;
        cluster.run(&format!("node demote {first}"))?.success()?;
        until_erased(&cluster, &first)?;
        // Its file says nothing about its role.
        cluster.kill(&first)?;
        cluster.start(&first)?;
        cluster.until_healthy()?;
        cluster.run(&format!("node promote {first}"))?.success()?;
        cluster.until_healthy()?;
        ensure!(voters(&cluster.members()?).len() == 4);

        let away =
            voters(&members).into_iter().find(|name| *name != first).context("no other founder")?;
        cluster.kill(&away)?;
        eventually("a demotion without the node", || {
            cluster.run(&format!("node demote {spare}"))?.success()
        })?;
        let refused = cluster.run(&format!("node promote {spare} --timeout 5s"))?;
        ensure!(refused.code != Some(0) && refused.err.contains(&away), "{}", refused.err);
        cluster.start(&away)?;
        cluster.until_healthy()?;
        until_erased(&cluster, &spare)?;
        ensure!(workers(&cluster.members()?) == [spare]);
        ensure!(cluster.etcd_get("kept")? == "yes");
        Ok(())
    });
}

#[test]
fn a_standby_replaces_a_leader_that_is_cut_off_and_that_returns_as_a_worker() {
    scenario("healing", |lab| {
        let cluster = identical(lab, 4)?;
        let members = cluster.members()?;
        let (lost, standby) = (leader(&members)?, workers(&members).remove(0));
        cluster.run(&format!("node standby {standby}"))?.success()?;
        cluster.etcd_credentials()?;
        let hosts =
            cluster.nodes.iter().filter(|(name, _)| **name != lost).map(|(_, node)| &node.host);
        let others: Vec<_> = hosts.chain([&cluster.operator]).collect();

        let is_over = AtomicBool::new(false);
        let written = std::thread::scope(|scope| {
            let writer = scope.spawn(|| {
                let keys = (0..).map(|number| format!("load/{number}"));
                let keys = keys.take_while(|_| !is_over.load(Ordering::Relaxed));
                let put =
                    |key: &String| cluster.etcdctl(&["--command-timeout=1s", "put", key, "x"]);
                keys.filter(|key| put(key).is_ok_and(|put| put.code == Some(0))).collect::<Vec<_>>()
            });
            let healed = (|| {
                lab.partition(&[&cluster.node(&lost).host], &others)?;
                always("no change without the setting", Duration::from_secs(8), || match cluster
                    .members()
                {
                    Ok(members) if workers(&members) != [standby.clone()] => {
                        Err(members.to_string())
                    }
                    _ => Ok(()),
                })?;
                let patch = ["config", "patch", "-p", "{cluster: {healing: {gracePeriod: 5s}}}"];
                eventually("the setting", || cluster.ctl(&patch)?.success())?;
                cluster.until_members("three voters again", |members| {
                    voters(members).len() == 3 && voters(members).contains(&standby)
                })
            })();
            is_over.store(true, Ordering::Relaxed);
            healed.map(|_| writer.join().unwrap_or_default())
        })?;

        lab.heal()?;
        until_erased(&cluster, &lost)?;
        cluster.until_healthy()?;
        ensure!(workers(&cluster.members()?) == [lost]);
        let kept = eventually("a read", || {
            cluster.etcdctl(&["get", "--prefix", "load/", "--keys-only"])?.success()
        })?;
        let kept: BTreeSet<_> = kept.lines().collect();
        ensure!(
            !written.is_empty() && written.iter().all(|key| kept.contains(key.as_str())),
            "a write is lost"
        );
        let events = cluster.run("events -o json")?.success()?;
        for action in ["healing", "replace-node", "etcd-removed", "etcd-promoted"] {
            ensure!(events.contains(&format!("\"{action}\"")), "no event {action}: {events}");
        }
        ensure!(cluster.run("health")?.success()?.contains("no standby is left"));
        Ok(())
    });
}

/// Lets the other voters reach only this one, so that no other can have a majority. etcd is not disturbed.
fn force_leader(lab: &Lab, cluster: &LabCluster, voters: &[String], name: &str) -> Result<()> {
    lab.heal()?;
    let others: Vec<_> = voters.iter().filter(|voter| *voter != name).collect();
    let port = format!("udp dport {DEFAULT_PORT}");
    for from in &others {
        for to in others.iter().filter(|to| *to != from) {
            lab.block_port(&cluster.node(from).host, &cluster.node(to).host, &port)?;
        }
    }
    eventually(&format!("{name} to lead"), || {
        let members = cluster.ctl_at(name, &["members", "-o", "json"])?.json()?;
        ensure!(members["leader"] == name, "{members}");
        Ok(())
    })
}

/// The bug: a leader that lost the lead during its probe kept its timers. In its next term it demoted the silent node
/// at once.
#[test]
fn a_standby_waits_for_a_new_grace_period_when_a_former_leader_leads_again() {
    const GRACE_PERIOD: Duration = Duration::from_secs(30);
    scenario("healing-terms", |lab| {
        // With five voters, the lead can move without the leader and the silent node.
        let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(5).workers(1))?;
        cluster.start_all()?;
        cluster.until_complete()?;
        eventually("the standby", || cluster.run("node standby worker-1")?.success())?;
        // No leader may replace the node before the last term, however slow this machine is.
        set_grace_period(&cluster, Duration::from_hours(1))?;
        let first = eventually("a leader", || leader(&cluster.members()?))?;
        let mut living = cluster.names();
        living.retain(|name| name.starts_with("cp-") && *name != first);
        let silent = living.pop().context("no follower")?;
        let second = living[0].clone();
        living.push(first.clone());

        // A frozen etcd lets each probe of the leader last until its time limit.
        cluster.node(&silent).host.freeze()?;
        cluster.until_event("healing")?;
        force_leader(lab, &cluster, &living, &second)?;
        // After this, a timer of the first term would have run out.
        std::thread::sleep(GRACE_PERIOD);

        let earliest = time_after(GRACE_PERIOD);
        force_leader(lab, &cluster, &living, &first)?;
        lab.heal()?;
        set_grace_period(&cluster, GRACE_PERIOD)?;
        until_replaced(&cluster, &silent, "worker-1", &earliest)
    });
}
