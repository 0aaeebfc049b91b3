//! A machine whose cluster gives way runs the pods of the surviving one, without a reboot.

use anyhow::ensure;
use muster_tests::{ClusterPlan, LabCluster, eventually, exclusive_scenario};

use super::kubectl::until_ready;
use super::machine::shell;

#[test]
fn a_former_control_plane_node_becomes_a_worker_with_another_subnet() {
    exclusive_scenario("kubernetes-giving-way", |lab| {
        let plan =
            ClusterPlan { takes_any_role: true, ..ClusterPlan::of(2).expect(1).kubernetes() };
        let mut cluster = LabCluster::plan(lab, &plan)?;
        cluster.split(lab, &[&["cp-1"], &["cp-2"]])?;
        cluster.start_all()?;
        let staying = cluster.until_founded(&["cp-1"])?;
        eventually("a read", || cluster.ctl_at("cp-1", &["members"])?.success())?;
        // Both nodes have the first subnet of their clusters now.
        let host = cluster.node("cp-2").host.clone();
        eventually("the pod network", || {
            shell(&host, "grep -r 10.244.0. /etc/cni/net.d")?.success()
        })?;
        lab.heal()?;

        ensure!(cluster.until_one_cluster(&["cp-1", "cp-2"])? == staying);
        let kubectl = until_ready(&cluster)?;
        let [one, other] = kubectl.deploy()?;
        for (from, to) in [(&one, &other), (&other, &one)] {
            kubectl.until(&from.get(&format!("{}:8080", to.address)), &to.name)?;
        }
        kubectl.until_served()?;
        shell(&host, "[ ! -e kube-apiserver ] || [ -z \"$(ls kube-apiserver)\" ]")?
            .success()
            .map(drop)
    });
}
