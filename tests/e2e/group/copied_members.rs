//! State directories that are copied after the birth: two machines are one member.

use muster_tests::cluster::HEALTHY;
use muster_tests::lab::run;
use muster_tests::{ClusterPlan, LabCluster, scenario, until};

/// Starts three control-plane nodes and a worker, copies the state directory of `member` to the machine `copy`,
/// and expects that `health` names the member with the addresses of both machines.
fn check_copy(member: &str, copy: &str) {
    scenario(&format!("copied-{member}"), |lab| {
        let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(4).expect(3).workers(2))?;
        ["cp-1", "cp-2", "cp-3"].iter().try_for_each(|name| cluster.start(name))?;
        cluster.until_healthy()?;
        cluster.start("worker-1")?;
        cluster.until_members("four members", |members| {
            members["members"].as_array().is_some_and(|list| list.len() == 4)
        })?;
        // The worker is listed before it has stored its membership, and is ready only afterwards.
        cluster.until_healthy()?;
        cluster.stop(member)?;
        let state = |name: &str| cluster.node(name).host.dir().join("state").display().to_string();
        run("cp", &["-aT", &state(member), &state(copy)])?;
        cluster.start(member)?;
        // A restart is no copy.
        cluster.until_healthy()?;
        cluster.start(copy)?;
        let address = |name: &str| format!("{}:50000", cluster.node(name).host.address());
        let (one, other) = (address(member), address(copy));
        let expected = format!("two machines have the identity of {member}: {one} and {other}");
        until(&format!("health to report: {expected}"), HEALTHY, || {
            let health = cluster.ctl(&["health", "-o", "json"]);
            let health = health.map_err(|error| format!("{error:#}"))?;
            if health.out.contains(&expected) { Ok(()) } else { Err(format!("{health:?}")) }
        })
    });
}

#[test]
fn a_worker_that_runs_on_two_machines_is_named_with_both_addresses() {
    check_copy("worker-1", "worker-2");
}

#[test]
fn a_control_plane_node_that_runs_on_two_machines_is_named_with_both_addresses() {
    check_copy("cp-3", "cp-4");
}
