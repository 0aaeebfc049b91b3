//! DNS for pods next to the real `CoreDNS`, with real clients, with the operator's settings, and the move to `CoreDNS`.

mod clients;
mod comparison;
mod migration;
mod settings;
mod world;

use std::fs;

use anyhow::Result;
use muster_tests::ctl::{CommandOutput, output_of};
use muster_tests::{ClusterPlan, LabCluster, LabHost, exclusive_scenario};

use super::kubectl::until_ready;

#[test]
fn dns_answers_like_coredns_and_a_running_cluster_moves_to_it() {
    exclusive_scenario("kubernetes-dns", |lab| {
        let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(1).kubernetes())?;
        let host = cluster.node("cp-1").host.clone();
        let upstreams = world::Upstreams::serve(lab)?;
        fs::create_dir(host.dir().join("etc"))?;
        let resolv_conf = format!("nameserver {}\n", upstreams.main.ip());
        fs::write(host.dir().join("etc/resolv.conf"), resolv_conf)?;
        cluster.start_all()?;
        let kubectl = until_ready(&cluster)?;
        world::create_objects(&cluster, &kubectl)?;
        settings::kubelets_file_names_the_upstreams(&cluster, &host, &upstreams)?;
        comparison::every_answer_is_that_of_coredns(&cluster, &kubectl, &host, &upstreams)?;
        clients::nginx_resolves_through_kube_dns(&host)?;
        clients::haproxy_keeps_every_endpoint(&host)?;
        settings::a_loop_is_refused_or_else_survived(&cluster, &host, &upstreams)?;
        migration::pods_move_to_coredns(&cluster, &kubectl, &host)?;
        settings::a_restarted_node_has_them_at_once(&mut cluster, &host, &upstreams)
    });
}

/// Asks the node's server.
fn dig(host: &LabHost, line: &str) -> Result<CommandOutput> {
    output_of(
        host.client("dig").args(["+tries=1", "+timeout=8", "@169.254.20.10"]).args(line.split(' ')),
    )
}
