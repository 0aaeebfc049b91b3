//! One token, one cluster: new machines next to a living cluster, and two clusters that meet.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use muster_tests::cluster::HEALTHY;
use muster_tests::ctl::{CommandOutput, binary, output_of};
use muster_tests::{
    ClusterPlan, DiscoveryMethod, LabCluster, LabHost, eventually, scenario, until,
};
use muster_types::ClusterId;

/// Time for two clusters to meet, or to be forgotten: each greets strangers twice a minute.
const MEETING: Duration = Duration::from_mins(3);

/// Waits until all of these nodes have a cluster on their disks, and returns the clusters.
fn clusters(cluster: &LabCluster, names: &[&str]) -> Result<BTreeSet<ClusterId>> {
    until(&format!("{names:?} to belong to a cluster"), HEALTHY, || {
        let found = cluster.cluster_ids_on_disk().map_err(|error| format!("{error:#}"))?;
        let found: BTreeMap<_, _> =
            found.into_iter().filter(|(name, _)| names.contains(&name.as_str())).collect();
        if found.values().all(|clusters| !clusters.is_empty()) {
            Ok(found.into_values().flatten().collect())
        } else {
            Err(format!("{found:?}"))
        }
    })
}

/// Runs a command of `musterctl` with these contexts, and this node as its endpoint.
fn call(cluster: &LabCluster, contexts: &Path, name: &str, command: &str) -> Result<CommandOutput> {
    let mut call = cluster.operator.command(binary("musterctl")?);
    let endpoint = cluster.node(name).host.address().to_string();
    output_of(call.args([command, "--endpoint", &endpoint]).env("MUSTER_CONFIG", contexts))
}

/// Waits until one of these nodes has warned of the cluster `met` in its log.
fn until_warned(cluster: &LabCluster, names: [&str; 3], met: ClusterId) -> Result<()> {
    let words = ["WARN", "another cluster was founded with this token", &met.to_string()];
    let has_warned = |name: &str| {
        let log = std::fs::read_to_string(cluster.node(name).host.dir().join("musterd.log"));
        log.is_ok_and(|log| log.lines().any(|line| words.iter().all(|word| line.contains(word))))
    };
    until(&format!("one of {names:?} to log the other cluster"), HEALTHY, || {
        if names.into_iter().any(has_warned) { Ok(()) } else { Err(words) }
    })
}

/// The bug: in one of three rounds, three machines that started 0.8 s after some worker had restarted
/// founded a second cluster next to the healthy one. The members had just answered the worker's mDNS query
/// and did not repeat the answer.
#[test]
fn machines_that_start_next_to_a_living_cluster_join_it_and_found_none() {
    scenario("next-to-living", |lab| {
        let plan = ClusterPlan::of(6).expect(3).workers(1).discovery(DiscoveryMethod::Mdns);
        let mut cluster = LabCluster::plan(lab, &plan)?;
        for name in ["cp-1", "cp-2", "cp-3", "worker-1"] {
            cluster.start(name)?;
        }
        cluster.until_healthy()?;
        cluster.kill("worker-1")?;
        cluster.start("worker-1")?;
        std::thread::sleep(Duration::from_millis(780));
        let new = ["cp-4", "cp-5", "cp-6"];
        new.iter().try_for_each(|name| cluster.start(name))?;
        let all: Vec<_> = cluster.names();
        let found = clusters(&cluster, &all.iter().map(String::as_str).collect::<Vec<_>>())?;
        ensure!(found.len() == 1, "two clusters for one token: {found:?}");
        cluster.until_healthy()
    });
}

#[test]
fn eight_machines_that_start_right_after_a_birth_found_no_second_cluster() {
    scenario("eight-after-birth", |lab| {
        let plan = ClusterPlan::of(11).expect(3).discovery(DiscoveryMethod::Mdns);
        let mut cluster = LabCluster::plan(lab, &plan)?;
        (1..=3).try_for_each(|number| cluster.start(&format!("cp-{number}")))?;
        cluster.until_healthy()?;
        (4..=11).try_for_each(|number| cluster.start(&format!("cp-{number}")))?;
        let all = cluster.names();
        let found = clusters(&cluster, &all.iter().map(String::as_str).collect::<Vec<_>>())?;
        ensure!(found.len() == 1, "two clusters for one token: {found:?}");
        Ok(())
    });
}

/// Six machines with one file, in halves that meet after an operator has called each. The bug: two healthy clusters,
/// and no line in any log.
#[test]
fn two_claimed_clusters_report_each_other_and_one_can_join_the_other() {
    scenario("two-clusters", |lab| {
        let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(6).expect(3))?;
        let (left, right) = (["cp-1", "cp-2", "cp-3"], ["cp-4", "cp-5", "cp-6"]);
        let hosts = |names: [&str; 3]| names.map(|name| cluster.node(name).host.clone());
        let (here, there): ([LabHost; 3], [LabHost; 3]) = (hosts(left), hosts(right));
        lab.partition(&here.each_ref(), &there.each_ref())?;
        cluster.start_all()?;
        let kept = clusters(&cluster, &left)?.pop_first().context("a cluster")?;
        let other = clusters(&cluster, &right)?.pop_first().context("a cluster")?;
        ensure!(kept != other, "the halves could not reach each other");

        // A context belongs to one cluster.
        let contexts = cluster.operator.dir().join("contexts");
        let copy = contexts.with_extension("other");
        let copied = Command::new("cp").arg("-a").arg(&contexts).arg(&copy).status()?;
        ensure!(copied.success(), "cannot copy the contexts");
        let sides = [("cp-1", &contexts, other), ("cp-4", &copy, kept)];
        for (name, contexts, _) in sides {
            eventually("a read", || call(&cluster, contexts, name, "members")?.success())?;
        }
        lab.heal()?;
        for (name, contexts, met) in sides {
            let ctl = |command| call(&cluster, contexts, name, command);
            until(&format!("{name} to report the other cluster"), MEETING, || {
                let health = ctl("health").map_err(|error| format!("{error:#}"))?;
                let is_named = health.out.contains(&kept.short())
                    && health.out.contains(&other.short())
                    && health.out.contains("the token has one cluster");
                if is_named && health.code == Some(3) { Ok(()) } else { Err(health.out) }
            })?;
            until(&format!("{name} to record the other cluster"), HEALTHY, || {
                let audit = ctl("audit").map_err(|error| format!("{error:#}"))?;
                let entry = format!("cluster {met}");
                if audit.out.contains(&entry) { Ok(()) } else { Err(audit.out) }
            })?;
        }
        until_warned(&cluster, left, other)?;
        until_warned(&cluster, right, kept)?;
        ensure!(clusters(&cluster, &left)? == BTreeSet::from([kept]), "a claimed one gave way");
        ensure!(clusters(&cluster, &right)? == BTreeSet::from([other]), "a claimed one gave way");

        // The documented way out.
        for name in right {
            cluster.kill(name)?;
            let state = cluster.node(name).host.dir().join("state");
            std::fs::rename(&state, state.with_extension("other"))?;
        }
        right.iter().try_for_each(|name| cluster.start(name))?;
        ensure!(clusters(&cluster, &right)? == BTreeSet::from([kept]), "they join the one left");
        until("the check to pass again", MEETING, || {
            let health = cluster.ctl_at("cp-1", &["health"]).map_err(|e| format!("{e:#}"))?;
            if health.code == Some(0) { Ok(()) } else { Err(health.out) }
        })?;
        Ok(())
    });
}

/// The bug: mDNS names only nodes of the same token. So machines with a created token saw no member, and founded a
/// cluster of their own.
#[test]
fn a_created_token_founds_no_cluster() {
    scenario("created-token", |lab| {
        let plan = ClusterPlan::of(2).expect(1).discovery(DiscoveryMethod::Mdns);
        let mut cluster = LabCluster::plan(lab, &plan)?;
        cluster.start("cp-1")?;
        cluster.until_healthy()?;
        let token = cluster.run("token create --role control-plane")?.success()?;
        let mut document = cluster.document()?;
        document["machine"]["token"] = token.trim().into();
        let file = cluster.node("cp-2").host.dir().join("node.yaml");
        cluster.write_config(&file, &document)?;
        cluster.start_with("cp-2", &file, &[])?;
        eventually("cp-2 to decide", || {
            let log = std::fs::read_to_string(file.with_file_name("musterd.log"))?;
            ensure!(log.contains("founds none") || log.contains("belongs to a cluster"), "{log}");
            Ok(())
        })?;

        cluster.stop("cp-2")?;
        let member = cluster.node("cp-1").host.address();
        document["machine"]["discovery"] = serde_json::json!({"static": [member]});
        cluster.write_config(&file, &document)?;
        cluster.start_with("cp-2", &file, &[])?;
        let found = clusters(&cluster, &["cp-1", "cp-2"])?;
        ensure!(found.len() == 1, "two clusters: {found:?}");
        Ok(())
    });
}
