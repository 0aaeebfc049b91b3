//! All members change their addresses, in the worst ways, while clients write.

use std::net::Ipv4Addr;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use muster_tests::address_change::AddressChange;
use muster_tests::checker::access::{ClusterAccess, NodeAddresses};
use muster_tests::checker::clients::WorkloadClients;
use muster_tests::checker::invariants;
use muster_tests::cluster::HEALTHY;
use muster_tests::dns::TestDnsServer;
use muster_tests::lab::LabDisk;
use muster_tests::{
    ClusterPlan, DiscoveryMethod, LabCluster, eventually, report, scenario, state_disks,
};
use serde_json::json;

const NAMES: [&str; 3] = ["cp-1", "cp-2", "cp-3"];

/// Number of new writes that show that etcd has a leader.
const SOME: usize = 10;

/// Limit from a swap to a healthy cluster. It usually takes about ten seconds.
const SWAP_RECOVERY: Duration = Duration::from_mins(1);

fn change_addresses(
    cluster: &mut LabCluster,
    known: &NodeAddresses,
    to: &[(&'static str, Ipv4Addr)],
) -> Result<()> {
    for (name, address) in to {
        cluster.node_mut(name).host.change_address(*address)?;
        known.set(name, *address);
    }
    Ok(())
}

/// Cuts the power of these machines, which lose what is not on their disks yet.
fn cut_power(cluster: &mut LabCluster, disks: &[LabDisk], names: &[&str]) -> Result<()> {
    let disks = || NAMES.iter().zip(disks).filter(|(name, _)| names.contains(name));
    disks().try_for_each(|(_, disk)| disk.cut_power())?;
    names.iter().try_for_each(|name| cluster.kill(name))?;
    disks().try_for_each(|(_, disk)| disk.check_and_mount())
}

/// Peer URLs were addresses, and changing one needs etcd's quorum. Members that had all moved never
/// found each other again. Of two that had swapped their addresses, each blocked the other's new URL,
/// and the end of the third was the end of etcd.
#[test]
fn etcd_survives_a_swap_of_addresses_a_move_of_all_members_and_a_power_cut_in_its_middle() {
    move_members("etcd-moves", &ClusterPlan::of(3), DiscoveryMethod::Mdns);
}

/// Each version of etcd connects its members by itself.
#[test]
fn members_with_different_versions_of_etcd_survive_the_same() {
    move_members(
        "etcd-mixed-moves",
        &ClusterPlan::of(3).newer_etcd(&["cp-1", "cp-3"]),
        DiscoveryMethod::Static,
    );
}

#[test]
fn members_that_have_all_moved_find_each_other_by_dns_alone() {
    move_members("etcd-dns-moves", &ClusterPlan::of(3), DiscoveryMethod::Dns);
}

/// `after_cut`: the only source of the addresses that all have after the power cut.
fn move_members(name: &str, plan: &ClusterPlan, after_cut: DiscoveryMethod) {
    scenario(name, |lab| {
        let mut cluster = LabCluster::plan(lab, &plan.clone().discovery(DiscoveryMethod::Mdns))?;
        let disks = state_disks::mount(&mut cluster)?;
        cluster.start_all()?;
        cluster.until_healthy()?;
        let known = NodeAddresses::default();
        let [first, second, third] = NAMES.map(|name| cluster.node(name).host.address());
        NAMES
            .iter()
            .zip([first, second, third])
            .for_each(|(name, address)| known.set(name, address));
        let members = NAMES.map(|name| AddressChange::before(&cluster, name));
        let members = members.into_iter().collect::<Result<Vec<_>>>()?;
        let access = ClusterAccess::of(&cluster, known.clone())?;
        let names = NAMES.map(str::to_owned).to_vec();
        let clients = WorkloadClients::start(&cluster.operator, access, names, Instant::now());
        clients.until_more_writes(SOME)?;

        change_addresses(&mut cluster, &known, &[("cp-1", second), ("cp-2", first)])?;
        let swapped = Instant::now();
        let left = || SWAP_RECOVERY.saturating_sub(swapped.elapsed());
        members[0].assert_followed(&cluster, second, left())?;
        members[1].assert_followed(&cluster, first, left())?;
        cluster.until_healthy_within(left())?;
        report(format_args!("healthy {:.1?} after a swap of addresses", swapped.elapsed()));
        disks[2].write_back_some()?;
        cut_power(&mut cluster, &disks, &["cp-3"])?;
        clients.until_more_writes(SOME)?;

        let new = [201, 202, 203].map(|last| Ipv4Addr::new(10, 78, 0, last));
        change_addresses(&mut cluster, &known, &[("cp-3", new[2])])?;
        if matches!(after_cut, DiscoveryMethod::Mdns) {
            change_addresses(&mut cluster, &known, &[("cp-1", third)])?;
            members[0].assert_followed(&cluster, third, HEALTHY)?;
            a_member_does_not_answer_for_the_former_owner_of_its_address(&cluster)?;
        }
        disks[..2].iter().try_for_each(LabDisk::write_back_some)?;
        change_addresses(&mut cluster, &known, &[("cp-1", new[0])])?;
        cut_power(&mut cluster, &disks, &["cp-1", "cp-2"])?;
        change_addresses(&mut cluster, &known, &[("cp-2", new[1])])?;
        let records = NAMES.map(str::to_owned).into_iter().zip(new).collect();
        let dns = TestDnsServer::serve(&lab.host("dns")?, "lab.example", &records)?;
        let mut document = cluster.document()?;
        document["machine"]["discovery"] = match after_cut {
            DiscoveryMethod::Mdns => json!({"mdns": true}),
            DiscoveryMethod::Off => json!({"mdns": false}),
            DiscoveryMethod::Static => json!({"mdns": false, "static": new}),
            DiscoveryMethod::Dns => {
                json!({"mdns": false, "dns": {"domain": "lab.example", "servers": [dns.address()]}})
            }
        };
        cluster.write_config(&cluster.config, &document)?;
        cluster.start_all()?;
        for (member, address) in members.iter().zip(new) {
            member.assert_followed(&cluster, address, HEALTHY)?;
        }
        let log = std::fs::read_to_string(cluster.node("cp-3").host.dir().join("musterd.log"))?;
        ensure!(
            log.contains(&format!("before={third} now={}", new[2])),
            "the change is not logged"
        );
        cluster.until_healthy()?;
        clients.until_more_writes(SOME)?;
        let violations = invariants::check(&clients.finish()?);
        ensure!(violations.is_empty(), "{violations:?}");
        Ok(())
    });
}

/// The bug: the dead cp-3 counted as a voter that answers, so the stop of cp-2 was said to leave a majority.
fn a_member_does_not_answer_for_the_former_owner_of_its_address(
    cluster: &LabCluster,
) -> Result<()> {
    eventually("cp-1 to answer at the address of cp-3", || {
        let status = cluster.run("etcd status")?;
        ensure!(status.out.contains("the etcd of cp-1 answers at"), "{status:?}");
        let refused = cluster.run("service stop etcd -n cp-2")?.failure(2)?;
        ensure!(refused.contains("no majority (1 of 3 members)"), "{refused}");
        for call in ["defrag", "snapshot -"] {
            let refused = cluster.run(&format!("etcd {call} -n cp-3"))?.err;
            ensure!(refused.contains("the last address of cp-3"), "{call}: {refused}");
        }
        Ok(())
    })
}
