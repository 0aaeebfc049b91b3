//! `musterctl` and a worker's medium find a cluster that has only mDNS and changing addresses, as with DHCP.

use std::fs;
use std::net::Ipv4Addr;

use anyhow::{Context as _, Result, ensure};
use muster_tests::os_machine::{Announcer, adopt, write_medium};
use muster_tests::{ClusterPlan, DiscoveryMethod, LabCluster, eventually, scenario};
use serde_json::Value;

/// Gives a stopped node another address.
fn renumber(cluster: &mut LabCluster, node: &str, number: u8) -> Result<()> {
    cluster.node_mut(node).host.change_address(Ipv4Addr::new(10, 77, 0, number))
}

fn learned(cluster: &LabCluster) -> Result<String> {
    let text = fs::read_to_string(cluster.context().join("context.yaml"))?;
    Ok(serde_saphyr::from_str::<Value>(&text)?["learned"].to_string())
}

/// Starts cp-2 as another cluster of the same name.
fn start_namesake(cluster: &mut LabCluster) -> Result<()> {
    let out = cluster.node("cp-2").host.dir().join("namesake");
    let init = format!("init lab --control-planes 1 --no-context --out {}", out.display());
    cluster.ctl_bare(&init.split(' ').collect::<Vec<_>>())?.success()?;
    cluster.start_with("cp-2", &out.join("node.yaml"), &[])
}

fn until_healthy_with(cluster: &LabCluster, members: &str) -> Result<()> {
    let health = ["health", "--members", members];
    eventually("health without an endpoint", || cluster.ctl_bare(&health)?.success().map(drop))
}

#[test]
fn musterctl_and_the_medium_of_workers_find_their_own_cluster_at_any_address() {
    scenario("os-search", |lab| {
        let plan = ClusterPlan::of(2).expect(1).workers(1).discovery(DiscoveryMethod::Mdns);
        let mut cluster = LabCluster::plan(lab, &plan)?;
        write_medium(&cluster, &[])?;
        start_namesake(&mut cluster)?;
        let _namesake = Announcer::start(&cluster.node("cp-2").host, "lab")?;

        let error = cluster.ctl_bare(&["kubeconfig"])?.failure(4)?;
        let found = format!("{} cp-2", cluster.node("cp-2").host.address());
        ensure!(error.contains(&found) && error.contains("musterctl discover"), "{error}");
        ensure!(learned(&cluster)? == "[]", "an address was kept without a proof");

        let _own = Announcer::start(&cluster.node("cp-1").host, "lab")?;
        cluster.start("cp-1")?;
        until_healthy_with(&cluster, "1")?;
        let (medium, document) = (write_medium(&cluster, &["--worker"])?, cluster.document()?);
        ensure!(!medium.contains(document["machine"]["token"].as_str().context("no token")?));
        ensure!(medium.contains(&cluster.node("cp-1").host.address().to_string()), "{medium}");
        let file = cluster.node("worker-1").host.dir().join("node.yaml");
        cluster.write_config(&file, &serde_saphyr::from_str(&medium)?)?;

        cluster.stop("cp-1")?;
        renumber(&mut cluster, "cp-1", 101)?;
        let before = learned(&cluster)?;
        cluster.ctl_bare(&["members"])?.failure(4)?;
        ensure!(learned(&cluster)? == before, "an address was kept without a proof");
        cluster.start("cp-1")?;
        cluster.start_with("worker-1", &file, &[])?;
        until_healthy_with(&cluster, "2")?;
        ensure!(learned(&cluster)? == r#"["10.77.0.101:50000"]"#, "{}", learned(&cluster)?);

        // Now neither node knows the address of the other.
        for (node, number) in [("worker-1", 112), ("cp-1", 111)] {
            cluster.stop(node)?;
            renumber(&mut cluster, node, number)?;
        }
        cluster.start("cp-1")?;
        cluster.start_with("worker-1", &file, &[])?;
        eventually("the worker at its new address", || {
            let shown = cluster.ctl_bare(&["interfaces", "-n", "worker-1"])?.success()?;
            ensure!(shown.contains("10.77.0.112"), "{shown}");
            Ok(())
        })
    });
}

#[test]
fn adoption_sends_the_secrets_of_founders_only_while_there_is_no_cluster() {
    scenario("adopt-late", |lab| {
        let plan = ClusterPlan { takes_any_role: true, ..ClusterPlan::of(2).expect(1) };
        let mut cluster = LabCluster::plan(lab, &plan)?;
        let document = cluster.document()?;
        let token = document["machine"]["token"].as_str().context("no token")?;
        let adopt =
            |cluster: &LabCluster, options| adopt(cluster, &cluster.node("cp-2").host, options);
        let sent = |cluster: &LabCluster, options| {
            let (output, file) = adopt(cluster, options)?;
            output.success()?;
            file.context("no file was sent")
        };
        ensure!(sent(&cluster, &[])?.contains(token));

        // The machine founds the cluster in its window, and the context has not met the cluster.
        let _founder = Announcer::start(&cluster.node("cp-1").host, "lab")?;
        cluster.start("cp-1")?;
        let etcd = cluster.node("cp-1").host.dir().join("state/etcd/g0/member");
        eventually("the cluster", || Ok(fs::metadata(&etcd)?))?;
        let file = sent(&cluster, &[])?;
        ensure!(!file.contains(token), "a worker got the founding token");
        let path = cluster.node("cp-2").host.dir().join("node.yaml");
        cluster.write_config(&path, &serde_saphyr::from_str(&file)?)?;
        cluster.start_with("cp-2", &path, &[])?;
        cluster.until_complete()?;
        cluster.run("node promote cp-2 --dry-run")?.success()?;
        cluster.stop("cp-2")?;

        let (output, file) = adopt(&cluster, &["--founder"])?;
        ensure!(output.code != Some(0) && file.is_none(), "{output:?}");
        cluster.stop("cp-1")?;
        let (output, file) = adopt(&cluster, &[])?;
        ensure!(output.code == Some(4) && file.is_none(), "{output:?}");
        ensure!(sent(&cluster, &["--founder"])?.contains(token));
        Ok(())
    });
}
