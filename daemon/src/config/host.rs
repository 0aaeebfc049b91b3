//! Makes a machine of Muster OS what its configuration says. A change of the network is stored only once the node has
//! reached its cluster with it. So a power cut or a crash reverts it too.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use anyhow::{Result, anyhow, bail};
use muster_config::HostConfig;
use muster_os::host::{self, HostProblems};
use muster_os::run::{read_text, reason, remove_file};
use muster_os::status::{StateCode, Status};
use muster_os::stored::{self, MachineDefinition, REVERTED};
use muster_os::{guard, paths};
use muster_state::rollout::SlotOperation;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep};
use tracing::info;

use super::own_hold::OwnHold;
use super::source::WorkerConfigSource;
use crate::status::StatusReader;

/// Time for networkd to carry a change out. Until then, the old settings may still answer.
const SETTLE: Duration = Duration::from_secs(10);

/// Time after which a change that has not led to contact is reverted. LACP and STP may take half of it.
const TRIAL: Duration = Duration::from_mins(1);

/// Time limit of one attempt at contact, and the pause after it.
const PROBE: Duration = Duration::from_secs(2);

/// Time for which a node waits for the slot before it reports the obstacle. Four other nodes may try and revert in it.
const QUEUE_TIMEOUT: Duration = Duration::from_mins(5);

const NETWORK: &str = "machine.network";

const WAS_REVERTED: &str = "cut this node off, so it has the settings from before; correct them and apply them \
                            again. The only control-plane node must hear from `musterctl` within a minute: use --wait";

/// Number of calls that operators have made to this node.
static OPERATOR_CALLS: AtomicU64 = AtomicU64::new(0);

pub(crate) fn count_operator_call() {
    OPERATOR_CALLS.fetch_add(1, Ordering::Relaxed);
}

/// Returns the path of a `node.yaml` that is to replace the stored one.
pub(crate) fn pending_node_file() -> PathBuf {
    Path::new(paths::RUN).join("node.yaml.new")
}

/// Result of a pass.
#[derive(Debug, Default)]
pub(super) struct HostOutcome {
    pub(super) problems: HostProblems,
    pub(super) needs_reboot: bool,
}

/// The part of the settings controller for Muster OS.
#[derive(Debug)]
pub struct HostSettings {
    status: StatusReader,
    /// A worker's way to the control plane.
    source: WorkerConfigSource,
}

pub(crate) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T> + Send + 'static,
) -> Result<T, String> {
    spawn_blocking(work).await.map_err(|error| error.to_string())?.map_err(|error| reason(&error))
}

impl HostSettings {
    /// Returns `None` on another system.
    pub fn new(source: WorkerConfigSource) -> Option<Self> {
        let status = source.status.clone();
        paths::is_muster_os().then_some(Self { status, source })
    }

    /// Applies the settings of the cluster, if they are known, and a pending `node.yaml`. A trial takes up to a minute.
    pub(super) async fn converge(&self, cluster: Option<HostConfig>) -> HostOutcome {
        let changed = self.change(cluster).await;
        let mut outcome = blocking(apply_stored).await.unwrap_or_else(|why| HostOutcome {
            problems: [("machine".to_owned(), why)].into(),
            needs_reboot: false,
        });
        outcome.problems.extend(changed.err().map(|why| (NETWORK.to_owned(), why)));
        outcome
    }

    async fn change(&self, cluster: Option<HostConfig>) -> Result<(), String> {
        let Some((wanted, changes_network)) = blocking(move || plan(cluster)).await? else {
            return Ok(());
        };
        let hold = match self.status.group().filter(|_| changes_network) {
            Some(group) => {
                OwnHold::take(group, SlotOperation::ChangeNetwork, QUEUE_TIMEOUT, is_ready).await?
            }
            None => None,
        };
        OwnHold::during(hold, async {
            let result = self.try_out(wanted).await;
            if result.is_err() && changes_network {
                // The way back changes the network too. `converge` reports its failure.
                blocking(apply_stored).await.ok();
                sleep(SETTLE).await;
            }
            result
        })
        .await
    }

    async fn try_out(&self, wanted: MachineDefinition) -> Result<(), String> {
        let _lock = blocking(muster_os::network::lock).await?;
        let (was_ready, tried) = (is_ready(), wanted.clone());
        let is_kept = match blocking(move || host::apply_live(&tried.config()?.host)).await {
            Ok(is_risky) => Ok(!is_risky || self.survives_trial(was_ready).await),
            Err(why) => Err(why),
        };
        blocking(move || {
            let stored = is_kept.map_err(anyhow::Error::msg).and_then(|is_kept| {
                if is_kept {
                    return wanted.store();
                }
                stored::write(REVERTED, &wanted.digest())?;
                bail!(WAS_REVERTED)
            });
            forget_pending(&wanted).and(stored)
        })
        .await
    }

    /// Raft may find another way to its quorum where etcd finds none, so a node that was ready must be so again.
    async fn survives_trial(&self, was_ready: bool) -> bool {
        info!("the network has changed; it is reverted unless the node stays in contact");
        let end = Instant::now() + TRIAL;
        sleep(SETTLE).await;
        let calls = OPERATOR_CALLS.load(Ordering::Relaxed);
        while Instant::now() < end {
            sleep(PROBE).await;
            let has_contact = match self.status.group() {
                None => self.source.fetch(0, true).await.is_ok(),
                Some(group) if group.state().control_plane_ids().len() > 1 => {
                    group.catch_up_within(PROBE).await.is_ok()
                }
                // It has its quorum without a network.
                Some(_) => OPERATOR_CALLS.load(Ordering::Relaxed) != calls,
            };
            if has_contact && (is_ready() || !was_ready) {
                return true;
            }
        }
        false
    }
}

fn is_ready() -> bool {
    matches!(Status::of_daemon(), Ok(Some(Status { code: StateCode::Ready, .. })))
}

/// Returns the definition that is to replace the stored one, and whether its network differs.
fn plan(cluster: Option<HostConfig>) -> Result<Option<(MachineDefinition, bool)>> {
    let (stored, is_known) = (MachineDefinition::stored()?, cluster.is_some());
    let wanted = MachineDefinition {
        node_file: std::fs::read_to_string(pending_node_file())
            .unwrap_or_else(|_| stored.node_file.clone()),
        cluster: cluster.unwrap_or_else(|| stored.cluster.clone()),
    };
    if is_known && !wanted.cluster.list_rule().merges() {
        keep_own_disks(&stored, &wanted)?;
    }
    if wanted == stored {
        return remove_file(stored::path(REVERTED)).map(|()| None);
    }
    let checked = wanted.config().and_then(|config| {
        if read_text(stored::path(REVERTED)) == wanted.digest() {
            bail!(WAS_REVERTED);
        }
        host::network_problem(&config.host).map_or(Ok(config.host), |why| Err(anyhow!(why)))
    });
    if checked.is_err() {
        forget_pending(&wanted)?;
    }
    let changes_network = host::changes_network(&stored.config()?.host, &checked?);
    Ok(Some((wanted, changes_network)))
}

/// An operator consents to a removal only for the members of that moment. So while the cluster's lists replace, a
/// machine that joins later takes no settings that would unmount one of its disks.
fn keep_own_disks(stored: &MachineDefinition, wanted: &MachineDefinition) -> Result<()> {
    if stored::path(stored::CONVERGED).exists() {
        return Ok(());
    }
    // The checks of a pending file report an invalid one.
    let Ok(own) = wanted.without_cluster().config() else { return Ok(()) };
    match stored::dropped_disk(&own.host, &stored.cluster, &wanted.cluster) {
        None => stored::write(stored::CONVERGED, ""),
        Some(disk) => Err(anyhow!(
            "is not applied, because the cluster's machine.disks lacks {} of this machine's node.yaml; add the \
             disk with `musterctl patch machineconfig`, or remove it with `musterctl os config`",
            disk.device.display()
        )),
    }
}

/// Leaves a file that has arrived since.
fn forget_pending(done: &MachineDefinition) -> Result<()> {
    let is_done =
        std::fs::read_to_string(pending_node_file()).is_ok_and(|text| text == done.node_file);
    if is_done { remove_file(pending_node_file()) } else { Ok(()) }
}

/// Applies the stored settings, which also ends a trial that has failed.
fn apply_stored() -> Result<HostOutcome> {
    let config = MachineDefinition::stored()?.config()?.host;
    host::apply_live(&config)?;
    let (booted, mut problems) = host::booted();
    problems.extend(host::network_problem(&config).map(|why| (NETWORK.to_owned(), why)));
    let mut wanted = config.at_boot();
    if let Some(why) = guard::refusal(wanted.kernel_args.as_deref().unwrap_or_default()) {
        problems.insert("machine.install.extraKernelArgs".to_owned(), why.to_owned());
        wanted.kernel_args.clone_from(&booted.kernel_args);
    }
    Ok(HostOutcome { problems, needs_reboot: wanted != booted })
}
