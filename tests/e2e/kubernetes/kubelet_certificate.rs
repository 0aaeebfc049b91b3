//! The renewal of kubelet's server certificate, which lasts 40 days or more.
//!
//! A clock that goes back by four hours finds every certificate not valid yet, and renews it. The new ones are valid
//! by the real clock too, which the programs of Kubernetes keep.

use anyhow::{Result, ensure};
use muster_tests::{LabCluster, LabHost, eventually};

use super::kubectl::audited;
use super::machine::{minor, pid, shell};

const HOUR: i32 = 3600;

/// Needs a node that was started with a clock that can be set.
pub(super) fn is_served_after_its_renewal(cluster: &LabCluster) -> Result<()> {
    let host = &cluster.node("cp-1").host;
    let rollouts = || audited(cluster, "start-rollout", "restart of kubelet for its certificate");
    let reloads = minor()? >= 36;
    // While the clock stays behind, the served certificate cannot wait for a rollout.
    let has_restarted = renew(host, -4 * HOUR, -4 * HOUR)?;
    ensure!(has_restarted != reloads, "kubelet has restarted: {has_restarted}");
    // The node's next check comes 10 s after such a restart, and must find the right time. A slow machine may miss
    // that, and then has another restart without a rollout.
    for hours in [8, 12, 16] {
        let has_restarted = renew(host, -hours * HOUR, 0)?;
        ensure!(has_restarted != reloads, "kubelet has restarted: {has_restarted}");
        if reloads || !eventually("the audit log", rollouts)?.is_empty() {
            break;
        }
    }
    let outcomes = eventually("the audit log", rollouts)?;
    let expected: &[&str] = if reloads { &[] } else { &["ok"] };
    ensure!(outcomes == expected, "rollouts for the certificate: {outcomes:?}");
    cluster.until_healthy()
}

/// Sets the clock to `during` until the certificate is renewed, and then to `after`. Waits until kubelet serves the
/// new one. Returns true if kubelet is another process then.
fn renew(host: &LabHost, during: i32, after: i32) -> Result<bool> {
    let fingerprint = |source: &str| {
        shell(host, &format!("{source} | openssl x509 -noout -fingerprint"))?.success()
    };
    let file = "cat kubelet/kubelet-server.pem";
    let (process, old) = (pid(host, "kubelet")?, fingerprint(file)?);
    host.set_clock(during)?;
    let new = eventually("a new certificate for kubelet", || {
        let found = fingerprint(file)?;
        ensure!(found != old, "{found}");
        Ok(found)
    })?;
    host.set_clock(after)?;
    // By address, as the API server connects.
    let connect = format!("openssl s_client -connect {}:10250 </dev/null", host.address());
    eventually("kubelet to serve its new certificate", || {
        let served = fingerprint(&connect)?;
        ensure!(served == new, "{served}");
        Ok(())
    })?;
    Ok(pid(host, "kubelet")? != process)
}
