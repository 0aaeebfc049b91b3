//! The settings of components that need no Kubernetes: etcd's flags, and the spreading of an uploaded manifest.

use std::fs;

use anyhow::{Result, ensure};
use muster_tests::{ClusterPlan, LabCluster, eventually, scenario};

#[test]
fn etcd_gets_flags_by_a_rollout_and_an_upload_reaches_the_control_plane() {
    scenario("components", |lab| {
        let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(3).workers(1))?;
        cluster.start_all()?;
        cluster.until_complete()?;
        etcd_gets_flags(&cluster)?;
        an_upload_spreads(&mut cluster)
    });
}

fn etcd_gets_flags(cluster: &LabCluster) -> Result<()> {
    let patch = |flags: &str| {
        cluster.ctl(&[
            "config",
            "patch",
            "-p",
            &format!("cluster: {{etcd: {{extraArgs: {{{flags}}}}}}}"),
        ])
    };
    for (flags, cause) in
        [("unsafe-no-fsync: true", "acknowledged writes"), ("election-timeout: 100", "5 times")]
    {
        let refused = patch(flags)?;
        ensure!(refused.code != Some(0) && refused.err.contains(cause), "{refused:?}");
    }
    let applied =
        patch("listen-metrics-urls: 'http://0.0.0.0:2381', quota-backend-bytes: 100000000")?
            .success()?;
    ensure!(applied.contains("needs a restart of etcd"), "{applied}");
    let metrics = |name: &str| {
        let url = format!("http://{}:2381/metrics", cluster.node(name).host.address());
        let mut curl = cluster.operator.command("curl");
        muster_tests::ctl::output_of(curl.args([
            "-fsS",
            "--noproxy",
            "*",
            "--max-time",
            "5",
            &url,
        ]))?
        .success()
    };
    cluster.until_shown("config status", "config rollout")?;
    ensure!(metrics("cp-1").is_err(), "etcd has restarted without a rollout");
    cluster.run("config rollout --settle 1s")?.success()?;
    for name in ["cp-1", "cp-2", "cp-3"] {
        let served = eventually("etcd's metrics", || metrics(name))?;
        ensure!(served.contains("etcd_server_quota_backend_bytes 1e+08"), "{served}");
    }
    cluster.until_shown("config rollout --dry-run", "Nothing to do")?;
    cluster.until_healthy()
}

fn an_upload_spreads(cluster: &mut LabCluster) -> Result<()> {
    let unknown = format!("cluster: {{uploadedManifests: {{a: {}}}}}", "a".repeat(64));
    let refused = cluster.ctl(&["config", "patch", "-p", &unknown])?;
    ensure!(refused.code != Some(0) && refused.err.contains("config upload"), "{refused:?}");
    let file = cluster.operator.dir().join("large.yaml");
    let upload =
        ["config", "upload", &file.display().to_string(), "--no-preview"].map(str::to_owned);
    let upload = upload.each_ref().map(String::as_str);
    fs::write(&file, "# nothing\n")?;
    ensure!(cluster.ctl(&upload)?.err.contains("has no objects"));

    let text = format!(
        "{{apiVersion: v1, kind: Secret, metadata: {{name: a}}}} # {}\n",
        "x".repeat(3 << 19)
    );
    fs::write(&file, &text)?;
    cluster.stop("cp-3")?;
    eventually("the upload", || cluster.ctl_at("cp-1", &upload)?.success())?;
    let has_it = |cluster: &LabCluster, name: &str| {
        let kept = fs::read_dir(cluster.node(name).host.dir().join("state/releases"))?;
        let mut texts = kept
            .flatten()
            .filter_map(|entry| fs::read_to_string(entry.path().join("objects")).ok());
        ensure!(texts.any(|found| found == text), "{name} lacks it");
        Ok(())
    };
    eventually("a copy", || has_it(cluster, "cp-2"))?;
    // The node that was off gets it without the one that took the upload.
    cluster.stop("cp-1")?;
    cluster.start("cp-3")?;
    eventually("a copy", || has_it(cluster, "cp-3"))?;
    ensure!(has_it(cluster, "worker-1").is_err(), "a worker has it");
    Ok(())
}
