//! Releases the lease of a controller whose process has exited. Its successor would otherwise wait for 15 s.
//!
//! A controller calls itself `HOSTNAME_UUID` in its lease, and no flag changes that. Host names need not be unique, so
//! each process gets one of its own: `NODE.ID.RUN.START`. `RUN` is drawn by this `musterd`, or comes with the process
//! that it has taken over. `START` counts.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering::SeqCst};
use std::time::{Duration, SystemTime};

use muster_kubernetes_objects::Lease;
use muster_types::error::chain;
use muster_types::{NodeId, NodeName};
use muster_units::supervisor::{ProcessPhase, ProcessStatus, SupervisorTask, keeper};
use rustix::thread::{UnshareFlags, unshare_unsafe};
use serde_json::json;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use tracing::{debug, info};

use crate::api::{ApiError, KubernetesApiClient, WriteVerb};
use crate::spec::{KeyFile, SpecReceiver};

/// Time without a renewal after which the process of an earlier `musterd` counts as ended. No supervisor has it,
/// unless this machine is a copy of one that still runs. A holder renews every 2 s.
const UNRENEWED: Duration = Duration::from_secs(4);

/// Delay before the next attempt.
const RETRY_DELAY: Duration = Duration::from_millis(500);

/// Time limit of the release when `musterd` stops. The node's API server serves for 3 s more.
const STOP_TIMEOUT: Duration = Duration::from_secs(2);

/// The host names of the processes of one controller.
#[derive(Debug)]
pub(super) struct HolderNames {
    /// `NODE.ID.`
    node: String,
    run: u32,
    starts: AtomicU32,
}

/// What is known about the process that holds a lease.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Holder {
    MayRun,
    Exited,
    OfEarlierRun,
}

impl HolderNames {
    /// `running`: the run and the start of a process that an earlier `musterd` has left.
    pub(super) fn new(name: &NodeName, id: NodeId, running: Option<(u32, u32)>) -> Self {
        // A host name has at most 64 bytes.
        let node = format!("{:.32}.{}.", name.as_str(), id.short());
        let (run, starts) = running.unwrap_or_else(|| (rand::random(), 0));
        Self { node, run, starts: AtomicU32::new(starts) }
    }

    /// Returns the run and the start of the last process.
    pub(super) fn last(&self) -> (u32, u32) {
        (self.run, self.starts.load(SeqCst))
    }

    /// Gives this thread, and so its child, the next name. The former process must have exited.
    pub(super) fn name_thread(&self) -> io::Result<()> {
        let start = self.starts.fetch_add(1, SeqCst) + 1;
        #[expect(unsafe_code, reason = "rustix has no safe call for it")]
        // SAFETY: only `FILES` is unsafe, which takes file descriptors away from other threads.
        unsafe { unshare_unsafe(UnshareFlags::NEWUTS) }?;
        let name = format!("{}{:08x}.{start}", self.node, self.run);
        Ok(rustix::system::sethostname(name.as_bytes())?)
    }

    /// `phase` must be read after the lease: its holder has been started by then.
    fn judge(&self, holder: &str, phase: ProcessPhase) -> Holder {
        let own = holder.strip_prefix(&self.node).and_then(|rest| {
            let (run, start) = rest.split_once('_')?.0.split_once('.')?;
            Some((u32::from_str_radix(run, 16).ok()?, start.parse::<u32>().ok()?))
        });
        match own {
            Some((run, _)) if run != self.run => Holder::OfEarlierRun,
            Some((_, start)) if start < self.starts.load(SeqCst) || !may_run(phase) => {
                Holder::Exited
            }
            _ => Holder::MayRun,
        }
    }
}

fn may_run(phase: ProcessPhase) -> bool {
    !matches!(phase, ProcessPhase::Stopped | ProcessPhase::BackingOff | ProcessPhase::Refused)
}

/// Releases the leases of one controller's former processes.
#[derive(Debug)]
pub struct LeaseHandover {
    pub(super) unit: &'static str,
    pub(super) names: Arc<HolderNames>,
    pub(super) specs: SpecReceiver,
    pub(super) process: watch::Receiver<ProcessStatus>,
}

impl LeaseHandover {
    /// Runs the controller's supervisor until `stop`, and then releases the lease of its last process.
    pub async fn supervise(self, supervisor: SupervisorTask, stop: CancellationToken) {
        let mut client = KubernetesApiClient::local(&self.specs, KeyFile::AdminClient);
        tokio::select! {
            () = supervisor.run(stop) => {}
            () = Box::pin(self.follow(&mut client)) => {}
        }
        if keeper::is_leaving() {
            return;
        }
        timeout(STOP_TIMEOUT, Box::pin(self.release(&mut client))).await.ok(); // or the next start does it
    }

    /// Looks at the lease after each change of the process. Never returns.
    async fn follow(&self, client: &mut KubernetesApiClient) {
        let mut process = self.process.clone();
        let stage = |status: &ProcessStatus| (status.phase, status.pid);
        loop {
            let seen = stage(&process.borrow_and_update());
            let is_done = self.release(client).await.unwrap_or_else(|error| {
                debug!(unit = self.unit, error = chain(&error), "cannot release a lease yet");
                false
            });
            tokio::select! {
                true = async { process.wait_for(|now| stage(now) != seen).await.is_ok() } => {}
                () = sleep(RETRY_DELAY), if !is_done => {}
                else => std::future::pending().await,
            }
        }
    }

    /// Returns false if the lease needs another look.
    async fn release(&self, client: &mut KubernetesApiClient) -> Result<bool, ApiError> {
        let path = self.path();
        let Some(lease) = client.find::<Lease>(&path).await? else { return Ok(true) };
        let holder = lease.spec.holder_identity.as_str();
        let phase = self.process.borrow().phase;
        #[expect(clippy::disallowed_methods, reason = "compared with a time that the unit wrote")]
        let now = SystemTime::now();
        match self.names.judge(holder, phase) {
            Holder::MayRun => return Ok(true),
            Holder::OfEarlierRun if !is_unrenewed(&lease.spec.renew_time, now) => {
                return Ok(false);
            }
            Holder::OfEarlierRun | Holder::Exited => {}
        }
        // As client-go releases one. The version keeps it from hitting a later holder.
        let released = json!({
            "metadata": {"resourceVersion": lease.metadata.resource_version},
            "spec": {"holderIdentity": "", "leaseDurationSeconds": 1},
        });
        client.change(WriteVerb::Merge, &path, &released).await?;
        info!(unit = self.unit, holder, "released the lease of a process that has exited");
        Ok(true)
    }

    fn path(&self) -> String {
        let spec = self.specs.borrow();
        let flag = |name: &str| spec.flags.get(self.unit)?.get(name).map(String::as_str);
        format!(
            "/apis/coordination.k8s.io/v1/namespaces/{}/leases/{}",
            flag("leader-elect-resource-namespace").unwrap_or("kube-system"),
            flag("leader-elect-resource-name").unwrap_or(self.unit),
        )
    }
}

fn is_unrenewed(renewed: &str, now: SystemTime) -> bool {
    let at = renewed.parse::<jiff::Timestamp>().and_then(SystemTime::try_from);
    at.is_ok_and(|at| at + UNRENEWED <= now)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_process_of_this_node_that_was_seen_to_exit_counts_as_exited() {
        use Holder::{Exited, MayRun, OfEarlierRun};
        use ProcessPhase::{BackingOff, Running, Starting, Stopped, Stopping};
        let names = HolderNames { node: "cp-1.abc.".to_owned(), run: 10, starts: 2.into() };
        for (holder, phase, expected) in [
            ("cp-1.abc.0000000a.2_uuid", Starting, MayRun),
            ("cp-1.abc.0000000a.2_uuid", Running, MayRun),
            ("cp-1.abc.0000000a.2_uuid", Stopping, MayRun),
            ("cp-1.abc.0000000a.2_uuid", BackingOff, Exited),
            ("cp-1.abc.0000000a.2_uuid", Stopped, Exited),
            ("cp-1.abc.0000000a.1_uuid", Running, Exited),
            ("cp-1.abc.0000000b.7_uuid", Running, OfEarlierRun),
            ("cp-1.xyz.0000000a.1_uuid", Stopped, MayRun),
            ("cp-1_uuid", Stopped, MayRun),
            ("", Stopped, MayRun),
        ] {
            assert_eq!(names.judge(holder, phase), expected, "{holder} {phase:?}");
        }
    }

    #[test]
    fn a_lease_that_a_copy_of_this_machine_renews_stays() {
        let now = SystemTime::UNIX_EPOCH + Duration::from_secs(10);
        let times = ["05", "08", "59"].map(|second| format!("1970-01-01T00:00:{second}.000000Z"));
        assert_eq!(times.map(|time| is_unrenewed(&time, now)), [true, false, false]);
        assert!(!is_unrenewed("", now));
    }
}
