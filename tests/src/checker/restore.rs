//! A restore of etcd that faults interrupt. Afterwards all members have the backup's data. If the cluster has given the
//! restore up, they all have the data from before it.

use std::collections::BTreeSet;

use anyhow::{Result, ensure};

use crate::cluster::{LabCluster, eventually};

const KEY: &str = "/checker/restored";

/// Saves a backup, changes the data, and starts the restore.
pub(super) fn begin(cluster: &LabCluster) -> Result<()> {
    let file = cluster.operator.dir().join("checker.db").display().to_string();
    cluster.etcd_put(KEY, "backup")?;
    cluster.ctl(&["etcd", "snapshot", &file])?.success()?;
    cluster.etcd_put(KEY, "later")?;
    cluster
        .ctl(&["etcd", "restore", &file, "--yes", "--no-wait", "--timeout", "2m"])?
        .success()
        .map(drop)
}

/// Waits for the end of the restore, and checks the data of each member. Returns its last phase.
pub(super) fn check(cluster: &LabCluster) -> Result<String> {
    let phase = eventually("the end of the restore", || {
        let status = cluster.run("etcd restore --status -o json")?.json()?;
        let phase = status["phase"].as_str().unwrap_or_default().to_owned();
        ensure!(["done", "failed"].contains(&phase.as_str()), "{status}");
        Ok(phase)
    })?;
    let expected = if phase == "done" { "backup" } else { "later" };
    let read = |name: &String| {
        let endpoint = format!("https://{}:2379", cluster.node(name).host.address());
        let get = format!("ETCDCTL_ENDPOINTS={endpoint} etcdctl get {KEY} --print-value-only");
        eventually("a read", || Ok(cluster.etcdctl_shell(&get)?.success()?.trim().to_owned()))
    };
    let found: BTreeSet<_> = cluster.names().iter().map(read).collect::<Result<_>>()?;
    ensure!(
        found == [expected.to_owned()].into(),
        "after the phase {phase}, members have {found:?}"
    );
    Ok(phase)
}
