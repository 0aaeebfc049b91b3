//! Reports this machine's boot to the control plane. The reply lets kubelet start, and has the record for the beats.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result};
use muster_boot::{BootPhase, keeper};
use muster_files::{PRIVATE_MODE, boot_id, create_private_directory, replace};
use muster_messages::node::{ReportBootReply, ReportBootRequest};
use muster_services::node::node_client::NodeClient;
use muster_state::feature_level::FENCING;
use muster_types::LogIndex;
use muster_types::error::chain;
use muster_types::kubernetes::KUBELET;
use rand::seq::IteratorRandom as _;
use tokio::sync::{Notify, watch};
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep, timeout};
use tracing::{info, warn};

use super::guard_process::DIRECTORY;
use super::records;
use crate::disruption::participant::Participant;
use crate::machine::state_dir::FENCING_MARKER;
use crate::status::fencing::FencingStatus;

/// Exists in [`DIRECTORY`] once kubelet may run in this boot.
const ADMITTED: &str = "admitted";

/// Longest wait of kubelet on a node without a record. No fence comes about without an admin then, and kubelet may have to
/// free the disk for the control plane.
const PATIENCE: Duration = Duration::from_secs(15);

const CALL_TIMEOUT: Duration = Duration::from_secs(3);

/// Intervals of the reports: while kubelet waits, while the node cannot fence itself, and while it can.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
const WITNESS_INTERVAL: Duration = Duration::from_secs(5);
const INTERVAL: Duration = Duration::from_secs(30);

pub(super) struct BootReporter {
    own: Arc<Participant>,
    status: FencingStatus,
    /// The record that the next report names.
    record: LogIndex,
    /// The record that the beats use.
    used: LogIndex,
    /// The last reply. Its record is 0 unless this node may use it.
    replies: watch::Sender<Option<ReportBootReply>>,
    needs_record: Arc<Notify>,
    /// The time at which kubelet starts without a reply.
    gives_up_at: Option<Instant>,
    /// By the last reply, or before the first one by the marker.
    may_have_setting: bool,
    /// The last report has failed.
    has_failed: bool,
}

impl BootReporter {
    /// `record` is that of a guard which runs already.
    pub(super) fn new(
        own: Arc<Participant>,
        record: LogIndex,
        replies: watch::Sender<Option<ReportBootReply>>,
        needs_record: Arc<Notify>,
    ) -> Self {
        let status = own.node.status.fencing();
        let marker = own.node.paths.state_dir.join(FENCING_MARKER);
        let may_have_setting = marker.try_exists().unwrap_or(true);
        let mut reporter = Self {
            own,
            status,
            record,
            used: record,
            replies,
            needs_record,
            gives_up_at: None,
            may_have_setting,
            has_failed: false,
        };
        if !Path::new(DIRECTORY).join(ADMITTED).exists() {
            reporter.hold("the control plane's word that this node is not fenced");
            reporter.gives_up_at = (!may_have_setting).then(|| Instant::now() + PATIENCE);
        }
        if keeper::runs_inherited(KUBELET) {
            reporter.admit();
        }
        reporter
    }

    /// Never returns.
    pub(super) async fn run(mut self) {
        let (mut node, mut own) = (self.own.node.status.clone(), self.status.own.subscribe());
        loop {
            let version = node.get(|node| node.config.version);
            let pause = Box::pin(self.report()).await.unwrap_or_else(|error| {
                self.show_failure(&chain(&*error));
                RETRY_INTERVAL
            });
            if self.gives_up_at.is_some_and(|at| at <= Instant::now()) {
                self.admit();
            }
            let lacks_witnesses = async {
                sleep(WITNESS_INTERVAL).await;
                own.wait_for(|own| own.beat_problem.is_some()).await.is_ok()
            };
            tokio::select! {
                () = sleep(pause) => {}
                true = lacks_witnesses => {}
                () = node.wait_until(|node| node.config.version != version) => {}
                () = self.needs_record.notified() => self.record = LogIndex(0),
            }
        }
    }

    /// Logs the first failure in a row. A node that may have the setting also tells `health` why it is not armed.
    fn show_failure(&mut self, error: &str) {
        if !std::mem::replace(&mut self.has_failed, true) {
            info!(error, "cannot report this boot to the control plane; retrying");
        }
        self.status.own.send_modify(|own| {
            if self.may_have_setting && !own.is_armed {
                own.record_problem = Some(format!("it cannot report its boot: {error}"));
            }
        });
    }

    /// Returns the time until the next report.
    async fn report(&mut self) -> Result<Duration> {
        let reply = timeout(CALL_TIMEOUT, Box::pin(self.call())).await;
        let reply = reply.context("no control plane with a majority has answered")??;
        self.has_failed = false;
        let Some(mut reply) = reply else {
            self.status.own.send_modify(|own| own.record_problem = None);
            self.admit();
            return Ok(Duration::MAX);
        };
        (self.record, self.may_have_setting) = (LogIndex(reply.record), reply.is_enabled);
        if !reply.is_fenced {
            self.admit();
        } else if self.holds_kubelet() {
            self.gives_up_at = None;
            self.hold(if reply.is_same_boot {
                "a reboot: the cluster has fenced this boot of the machine"
            } else {
                "the end of its fence: the leader first deletes its old pods"
            });
            // No pod runs, so the machine needs no reset.
            reply.is_same_boot = false;
        }
        // The guard of a record in use may stop only once the cluster has replaced that.
        let is_used = reply.record != 0 && self.record == self.used;
        let problem = if is_used { None } else { self.obstacle(&reply).await };
        let pause = match problem {
            Some(_) if reply.is_fenced => RETRY_INTERVAL,
            Some(_) => WITNESS_INTERVAL,
            None if reply.is_enabled => INTERVAL,
            None => Duration::MAX,
        };
        if problem.is_some() {
            reply.record = 0;
        }
        self.used = LogIndex(reply.record);
        let problem = problem.filter(|_| reply.is_enabled);
        self.status.own.send_modify(|own| own.record_problem = problem);
        self.replies.send_replace(Some(reply));
        Ok(pause)
    }

    /// Returns the reason why this node must not use the record of this reply.
    async fn obstacle(&self, reply: &ReportBootReply) -> Option<String> {
        if reply.is_fenced {
            return Some("it is fenced".to_owned());
        }
        if let Err(error) = self.keep_marker(reply.record != 0).await {
            return Some(chain(&*error));
        }
        if !reply.is_enabled {
            return None;
        }
        if reply.record == 0 {
            return Some(
                "it needs two other nodes that are up, with Muster 0.3.0 or newer".to_owned(),
            );
        }
        // A release that fails needs more time for its fallback than the watchdog gives.
        let slots = self.own.executor.upgrades.status().await?;
        matches!(slots.phase, BootPhase::OnTrial { .. })
            .then(|| "its release is on trial".to_owned())
    }

    /// Returns `None` if the cluster has no fences. An older control plane would take the call for an attack.
    async fn call(&self) -> Result<Option<ReportBootReply>> {
        let (node, mut status) = (&self.own.node, self.own.node.status.clone());
        status.wait_until(|node| node.group.is_some() || node.cluster_view.is_some()).await;
        let holds_kubelet = self.holds_kubelet();
        let request = ReportBootRequest { boot: boot_id()?, holds_kubelet, record: self.record.0 };
        if let Some(group) = status.group() {
            if group.catch_up().await?.feature_level() < FENCING {
                return Ok(None);
            }
            return Ok(Some(records::answer(&group, group.me(), request).await?));
        }
        if !status.is_worker_at(FENCING) {
            return Ok(None);
        }
        let peer = node.trust.borrow().control_plane().map(|(id, _)| *id).choose(&mut rand::rng());
        let mut client = NodeClient::new(node.endpoint.channel(peer.context("no control plane")?));
        Ok(Some(client.report_boot(request).await?.into_inner()))
    }

    async fn keep_marker(&self, is_wanted: bool) -> Result<()> {
        let path = self.own.node.paths.state_dir.join(FENCING_MARKER);
        let keep = move || match (is_wanted, path.try_exists()?) {
            (true, false) => Ok(replace(&path, &[], PRIVATE_MODE)?),
            (false, true) => Ok(std::fs::remove_file(&path)?),
            _ => Ok(()),
        };
        spawn_blocking(keep).await?
    }

    fn holds_kubelet(&self) -> bool {
        self.status.own.borrow().hold.is_some()
    }

    fn hold(&self, reason: &str) {
        self.status.own.send_modify(|own| own.hold = Some(reason.to_owned()));
    }

    fn admit(&mut self) {
        if !self.holds_kubelet() {
            return;
        }
        let directory = Path::new(DIRECTORY);
        let written = create_private_directory(directory)
            .and_then(|()| replace(&directory.join(ADMITTED), &[], PRIVATE_MODE));
        if let Err(error) = written {
            warn!(error = chain(&error), "kubelet will wait for the control plane at each start");
        }
        info!("kubelet may run in this boot");
        self.gives_up_at = None;
        self.status.own.send_modify(|own| own.hold = None);
    }
}
