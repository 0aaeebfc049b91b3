//! The member that `etcd snapshot` takes, and the commands that fail for a partial result.

use std::fs;

use anyhow::{Result, ensure};
use muster_tests::{ClusterPlan, LabCluster, eventually, scenario};
use serde_json::Value;

const VALUE: &str = "written during the cut";

/// The bug: the data of a member that was cut off were saved with exit code 0.
#[test]
fn a_snapshot_has_every_acknowledged_write_or_fails_and_is_kept() {
    scenario("snapshot-source", |lab| {
        let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(3))?;
        cluster.start_all()?;
        cluster.until_healthy()?;
        cluster.etcd_credentials()?;
        let file = lab.dir().join("backup.db").display().to_string();
        // Returns the exit code, the report, and whether the file has the value.
        let snapshot = |endpoints: &[&str], more: &[&str]| -> Result<(Option<i32>, Value, bool)> {
            let others: Vec<_> = endpoints[1..]
                .iter()
                .map(|name| format!("--endpoints={}", cluster.node(name).host.address()))
                .collect();
            let mut line = [&["etcd", "snapshot", &file, "-o", "json"], more].concat();
            line.extend(others.iter().map(String::as_str));
            let output = cluster.ctl_at(endpoints[0], &line)?;
            let Ok(bytes) = fs::read(&file) else { anyhow::bail!("no file: {output:?}") };
            fs::remove_file(&file)?;
            let has_value = bytes.windows(VALUE.len()).any(|part| part == VALUE.as_bytes());
            Ok((output.code, serde_json::from_str(&output.out)?, has_value))
        };

        let [one, two, three] = ["cp-1", "cp-2", "cp-3"].map(|name| &cluster.node(name).host);
        lab.partition(&[one], &[two, three])?;
        let put =
            format!("ETCDCTL_ENDPOINTS=https://{}:2379 etcdctl put key '{VALUE}'", two.address());
        eventually("the write", || cluster.etcdctl_shell(&put)?.success())?;
        let (code, current, has_value) = snapshot(&["cp-1", "cp-2", "cp-3"], &[])?;
        ensure!(code == Some(0) && has_value && current["node"] != "cp-1", "{code:?}: {current}");
        let (code, stale, has_value) = snapshot(&["cp-1"], &[])?;
        ensure!(code == Some(3) && !has_value, "{code:?}: {stale}");
        let revisions = stale["revision"].as_i64().zip(current["revision"].as_i64());
        ensure!(revisions.is_some_and(|(old, new)| old < new), "{stale} and {current}");

        let partial = cluster.ctl_at("cp-2", &["pki", "show"])?;
        ensure!(partial.code == Some(4) && partial.out.contains("cp-3"), "{partial:?}");

        lab.heal()?;
        cluster.until_healthy()?;
        cluster.raise_etcd_alarm("cp-1", "NOSPACE")?;
        let (code, other, has_value) = snapshot(&["cp-1"], &[])?;
        ensure!(code == Some(0) && has_value && other["node"] != "cp-1", "{code:?}: {other}");
        let (code, full, has_value) = snapshot(&["cp-1"], &["-n", "cp-1"])?;
        ensure!(code == Some(3) && has_value, "{code:?}: {full}");
        Ok(())
    });
}
