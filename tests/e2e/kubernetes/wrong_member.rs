//! A member of etcd with wrong data, under an API server.

use anyhow::ensure;
use muster_tests::{ClusterPlan, LabCluster, eventually, exclusive_scenario};

use super::kubectl::{until_ready, until_shown};
use super::machine::pid;

const VALUE: &str = "a-value-that-occurs-once";

#[test]
fn only_the_api_server_of_a_wrong_member_stops_and_it_forgets_the_wrong_object() {
    exclusive_scenario("kubernetes-wrong-member", |lab| {
        let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(3).kubernetes())?;
        cluster.start_all()?;
        cluster.until_complete()?;
        let kubectl = until_ready(&cluster)?;
        let server = |name: &str| pid(&cluster.node(name).host, "kube-apiserver");
        let sound = [server("cp-1")?, server("cp-3")?];
        kubectl.run(&format!("create configmap kept --from-literal=word={VALUE}"))?.success()?;
        cluster.flip_a_bit_in_etcd("cp-2", VALUE)?;
        // A start fills its cache from the wrong data.
        cluster.run("service restart kube-apiserver -n cp-2")?;
        eventually("the replacement", || cluster.in_state("cp-2", "ls etcd/set-aside"))?;

        let address = cluster.node("cp-2").host.address();
        let at_wrong_node = kubectl.with(&format!("--server=https://{address}:6443"));
        let cached = "get --raw /api/v1/namespaces/default/configmaps/kept?resourceVersion=0";
        until_shown(VALUE, || at_wrong_node.run(cached))?;
        cluster.until_healthy()?;
        ensure!([server("cp-1")?, server("cp-3")?] == sound, "a sound API server has restarted");
        Ok(())
    });
}
