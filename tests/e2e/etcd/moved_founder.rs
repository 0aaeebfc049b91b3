//! Founders whose addresses change after the birth and before their etcd has started.

use anyhow::Result;
use muster_tests::{ClusterPlan, DiscoveryMethod, Lab, LabCluster, PausedEtcd, PausedStep};

/// etcd's initial cluster had the old addresses and the units the new ones. One founder that had
/// moved refused to start, and several that had moved never found each other.
fn move_all(lab: &Lab, founders: u8) -> Result<()> {
    let mut cluster =
        LabCluster::plan(lab, &ClusterPlan::of(founders).discovery(DiscoveryMethod::Mdns))?;
    let mut paused = Vec::new();
    for name in cluster.names() {
        let etcd = PausedEtcd::on(&cluster, &name, PausedStep::Start)?;
        cluster.start_with(&name, &etcd.config, &[])?;
        paused.push(etcd);
    }
    paused.iter().try_for_each(PausedEtcd::until_reached)?;
    for (name, last) in cluster.names().iter().zip(201..) {
        cluster.node_mut(name).host.change_address([10, 77, 0, last].into())?;
    }
    cluster.until_members("every founder at its new address", |members| {
        let list = members["members"].as_array().cloned().unwrap_or_default();
        let has_moved = |address: &str| address.starts_with("10.77.0.20");
        list.iter().all(|m| m["address"].as_str().is_some_and(has_moved))
    })?;
    paused.iter().try_for_each(PausedEtcd::resume)?;
    cluster.until_healthy()
}

#[test]
fn the_only_founder_moves_before_its_etcd_has_begun() {
    muster_tests::scenario("moved-alone", |lab| move_all(lab, 1));
}

#[test]
fn all_founders_move_before_their_etcd_has_begun() {
    muster_tests::scenario("moved-all", |lab| move_all(lab, 3));
}
