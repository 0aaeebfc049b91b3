//! Rotation of the authorities of machines and of etcd: under load, through an abort, a power cut and a join.

use std::fs;

use anyhow::{Result, anyhow, ensure};
use muster_tests::ctl::{CommandOutput, output_of};
use muster_tests::{ClusterPlan, LabCluster, scenario};

const ROTATE: &str = "pki rotate machine etcd --pause --settle 1s";

/// Writes to etcd and reads from Muster until the rollout is over or paused. No request may fail.
fn watch_under_load(cluster: &LabCluster) -> Result<CommandOutput> {
    std::thread::scope(|scope| {
        let watch = scope.spawn(|| cluster.run("rollout status --watch"));
        while !watch.is_finished() {
            cluster.etcd_put("written", "yes")?;
            cluster.members()?;
            std::thread::sleep(std::time::Duration::from_millis(200));
        }
        watch.join().map_err(|_| anyhow!("musterctl panicked"))?
    })
}

/// Does what a pause asks for. The files of etcd's client so far are kept under this name.
fn renew_client(cluster: &LabCluster, kept: &str) -> Result<()> {
    let paused = watch_under_load(cluster)?.failure(1)?;
    ensure!(paused.contains("first renew the files"), "{paused}");
    let files = cluster.etcd_credentials()?.display().to_string();
    muster_tests::lab::run(
        "cp",
        &["-aT", &files, &cluster.operator.dir().join(kept).to_string_lossy()],
    )?;
    cluster.ctl(&["etcd", "client-config", "--out", &files])?.success()?;
    cluster.run("rollout resume")?.success().map(drop)
}

#[test]
fn clients_see_no_error_and_the_old_authorities_are_refused_afterwards() {
    scenario("rotation", |lab| {
        let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(3).workers(1))?;
        ["cp-1", "cp-2", "cp-3"].into_iter().try_for_each(|name| cluster.start(name))?;
        cluster.until_healthy()?;
        cluster.etcd_put("before", "yes")?;
        let pinned = cluster.context().join("authorities.pem");
        let old = fs::read_to_string(&pinned)?;

        cluster.run(ROTATE)?.success()?;
        cluster.start("worker-1")?;
        cluster.until_members("the worker", |members| members["members"][3].is_object())?;
        renew_client(&cluster, "first")?;

        cluster.run("rollout abort --force")?.success()?;
        cluster.names().iter().try_for_each(|name| cluster.kill(name))?;
        cluster.start_all()?;
        cluster.until_healthy()?;
        let other = cluster.run("pki rotate kubernetes")?.failure(1)?;
        ensure!(other.contains("pki rotate machine etcd"), "{other}");
        cluster.run(&ROTATE.replace(" --pause", ""))?.success()?;
        renew_client(&cluster, "second")?;
        watch_under_load(&cluster)?.success()?;
        cluster.until_healthy()?;
        ensure!(cluster.etcd_get("before")? == "yes");

        // An operator who has missed all of it.
        fs::write(&pinned, &old)?;
        cluster.ctl_at("worker-1", &["members"])?.success()?;
        let new = fs::read_to_string(&pinned)?;
        ensure!(new != old && new.matches("BEGIN").count() == 1, "{new}");

        for name in ["cp-1", "cp-2", "cp-3"] {
            for (files, is_accepted) in [("etcd-client", true), ("second", false)] {
                let mut curl = cluster.operator.command("curl");
                curl.current_dir(cluster.operator.dir().join(files));
                curl.args(
                    "-sSf --noproxy * --cacert ca.crt --cert client.crt --key client.key"
                        .split(' '),
                );
                let answer = output_of(
                    curl.arg(format!("https://{}:2379/version", cluster.node(name).host.address())),
                )?;
                ensure!((answer.code == Some(0)) == is_accepted, "{name}, {files}: {answer:?}");
            }
        }
        Ok(())
    });
}
