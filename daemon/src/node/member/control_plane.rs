//! Tasks of a control-plane member: Raft and its controllers, etcd, the operator API.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use muster_gossip::Gossip;
use muster_pki::identity::IdentityKey;
use muster_sources::DiscoverySources;
use muster_units::units::etcd::dir::EtcdDir;
use muster_units::units::etcd::{self, EtcdUnit, InstalledEtcdProgram, policy};
use openraft::rt::WatchReceiver as _;
use tokio::sync::{mpsc, watch};
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use tracing::warn;

use super::{JoinedAs, MemberRuntime, MemberTasks, controllers};
use crate::api::hello::HelloService;
use crate::api::hello::neighbours::NeighbourGreeter;
use crate::api::operator::{self, OperatorContext};
use crate::audit::file as audit_file;
use crate::config::source;
use crate::config::unit_turn::UnitTurn;
use crate::controller::{Controller as _, Runtime};
use crate::disruption::participant::Participant;
use crate::etcd::comparison::EtcdDataComparison;
use crate::etcd::live_restore::{EtcdRestoreController, start_after_restore};
use crate::etcd::outlier::OutlierController;
use crate::etcd::peers;
use crate::etcd::restore::EtcdRestoreSource;
use crate::etcd::unit::EtcdUnitController;
use crate::history::guard::HistoryGuard;
use crate::history::marker::WentBack;
use crate::machine::state_dir::StateDir;
use crate::membership::{directory, founding, report};
use crate::operations::Operations;
use crate::pki::operator_reset;
use crate::pki::renewal::CertificateController;
use crate::process::fatal::FatalError;
use crate::raft::controllers::{checkpoint, cluster_time, feature_level, voters};
use crate::raft::{self, RaftGroup, StartError};
use crate::rollout::controller as rollout;
use crate::rollout::observer::RolloutObserver;
use crate::rollout::scrub;
use crate::self_management::giving_way::{GivingWay, GivingWayController};
use crate::startup::prepare::PreparedNode;
use crate::status::LocalNode;
use crate::status::StatusWriter;
use muster_state::feature_level::SUPPORTED;
use muster_storage::{OpenError, StoreError};
use muster_types::error::chain;
use muster_types::{ClusterId, NodeId};

/// Time limit for a promoted node to get the log. Without a majority it must still serve operators, for a recovery.
const REPLAY_TIMEOUT: Duration = Duration::from_secs(30);

impl MemberRuntime {
    /// Starts Raft. A node that has been a member before votes only once it has compared its history. `None` if
    /// `musterd` restarts instead.
    async fn start_raft(
        &self,
        member_tasks: &mut MemberTasks,
        cluster: ClusterId,
        founders: Option<BTreeSet<NodeId>>,
        marker: Option<WentBack>,
        gossip: &Gossip,
    ) -> Result<Option<RaftGroup>, FatalError> {
        let PreparedNode { identity, state, membership, .. } = &self.prepared;
        let start = raft::RaftStartOptions {
            dir: state.raft(),
            me: identity.node_id(),
            cluster,
            founders,
            snapshot_every: raft::timing::SNAPSHOT_EVERY,
        };
        let running =
            raft::start(start, self.endpoint.clone()).await.map_err(|e| raft_start_error(&e))?;
        let group = running.group.clone();
        let stored = group.state_with_whole_log().await;
        let stored = stored.map_err(|error| FatalError::Store(chain(&error)))?;
        if stored.own_divergence(&group.me()).is_some() {
            return self.give_up_state(member_tasks).await.map(|()| None);
        }
        drop(stored);
        let promoted = membership.as_ref().and_then(|own| own.role_since).unwrap_or_default();
        let guard = HistoryGuard {
            own: Arc::clone(&self.node),
            group: group.clone(),
            liveness: gossip.liveness(),
            marker,
            stored_roles: membership.as_ref().map_or_default(|own| own.roles_version),
            promoted,
        };
        self.node.history.lock().identity = Some(Arc::clone(identity));
        if membership.is_some() {
            guard.hold();
        }
        let MemberTasks { tasks, stop, .. } = member_tasks;
        tasks.spawn("history", guard_history(guard, Arc::clone(&self.participant), stop.clone()));
        tasks.spawn("raft-watch", running.run(stop.clone()));
        self.participant.executor.set_first_index(group.state().index());
        self.status.set_group(Some(group.clone()));
        compare_with_others(member_tasks, &group, state);
        member_tasks.stop.run_until_cancelled(replay(&group, promoted)).await;
        Ok(Some(group))
    }

    /// Restarts `musterd` without its Raft store. It then copies the data of the others, as after a fork.
    async fn give_up_state(&self, member_tasks: &MemberTasks) -> Result<(), FatalError> {
        warn!("a majority has contradicted the state on this node's disk; giving it up");
        let state = Arc::clone(&self.prepared.state);
        let order = move || {
            WentBack::order_giving_up_log(state.path())
                .map_err(|error| FatalError::state(state.path(), chain(&*error), &*error))
        };
        let ordered = tokio::task::spawn_blocking(order).await;
        ordered.map_err(|_| FatalError::TaskPanicked("history"))??;
        self.participant.executor.restart();
        member_tasks.stop.cancelled().await;
        Ok(())
    }

    /// Starts a control-plane member's tasks.
    pub(super) async fn control_plane(
        self,
        member_tasks: &mut MemberTasks,
        joined_as: JoinedAs,
        (cluster, marker): (ClusterId, Option<WentBack>),
        gossip: &Gossip,
    ) -> Result<(), FatalError> {
        // A founder that has given up its log must not begin another one.
        let (founding, founders) = match joined_as {
            JoinedAs::Founder(it) if marker.is_none() => (Some(it.founding), Some(it.voters)),
            JoinedAs::Founder(_) | JoinedAs::Joiner => (None, None),
        };
        let started =
            Box::pin(self.start_raft(member_tasks, cluster, founders, marker, gossip)).await?;
        let Some(group) = started else { return Ok(()) };
        let PreparedNode { identity, state, etcd, restore_etcd, config, .. } = self.prepared;
        let MemberTasks { tasks, stop, config: agreed, .. } = member_tasks;
        tasks.spawn("config", source::run(group.clone(), agreed.clone(), stop.clone()));
        if let Some(founding) = founding {
            let (group, stop) = (group.clone(), stop.clone());
            tasks.spawn("founding", async move {
                founding::run(founding, group, stop.clone()).await;
                stop.cancelled().await;
            });
        }
        tasks.spawn("voters", voters::run(group.clone(), stop.clone()));
        let (operator_api, server_certificate) = watch::channel(None);
        let certificates = CertificateController {
            group: group.clone(),
            me: identity.public_key(),
            trust_store: self.trust_store.clone(),
            operator_api,
            status: self.status.clone(),
        };
        tasks.spawn("certificate", certificates.run(stop.clone()));
        let (liveness, trust) = (gossip.liveness(), self.trust_store.clone());
        tasks.spawn("directory", directory::run(group.clone(), liveness, trust, stop.clone()));
        let binary = etcd.ok_or(FatalError::TaskExited("etcd"))?;
        let unit =
            EtcdParts { binary, etcd_dir: EtcdDir::new(state.etcd()), restore: restore_etcd };
        let comparison = unit.start(member_tasks, &group, &self.status, &self.node)?;
        meet_others(member_tasks, &group, self.hello, &identity, &self.sources, gossip);
        let files = MachineFiles { state, identity, audit: config.audit.file };
        files.start(member_tasks, &group, &self.status);
        let MemberTasks { tasks, stop, .. } = member_tasks;
        tasks.spawn("report", report::run(group.clone(), self.status.reader(), stop.clone()));
        let operations = Operations::new(
            group,
            self.participant,
            self.node_calls,
            comparison,
            gossip.liveness(),
        );
        let operations = Arc::new(operations);
        let context = Arc::new(OperatorContext::new(Arc::clone(&operations), self.api_calls));
        let serve = operator::serve(self.operator_port, server_certificate, context, stop.clone());
        tasks.spawn("operators", serve);
        controllers::start(member_tasks, &operations, &self.status, gossip.liveness());
        guard_disruptions(member_tasks, &operations, &self.status);
        Ok(())
    }
}

/// Waits until the log is replayed up to this node's promotion. Before that, the log has this node as a worker, or as a former
/// member of etcd.
async fn replay(group: &RaftGroup, promoted: muster_state::RolesVersion) {
    let mut states = group.watch_state();
    let replayed =
        async { states.wait_for(|state| state.roles_version() >= promoted).await.is_ok() };
    timeout(REPLAY_TIMEOUT, replayed).await.ok();
}

/// Starts the tasks that greet the nodes outside of this cluster, and give way to another cluster.
fn meet_others(
    member_tasks: &mut MemberTasks,
    group: &RaftGroup,
    hello: Arc<HelloService>,
    identity: &Arc<IdentityKey>,
    sources: &DiscoverySources,
    gossip: &Gossip,
) {
    let MemberTasks { tasks, stop, status, .. } = member_tasks;
    let neighbours = NeighbourGreeter {
        endpoint: hello.node.endpoint.clone(),
        hello: Arc::clone(&hello),
        hints: sources.hints(),
        status: status.clone(),
        group: group.clone(),
    };
    tasks.spawn("neighbours", neighbours.run(stop.clone()));
    let giving_way = GivingWayController::new(GivingWay {
        node: Arc::clone(&hello.node),
        status: hello.status.clone(),
        envoy: hello,
        group: group.clone(),
        identity: Arc::clone(identity),
        hints: sources.hints(),
        liveness: gossip.liveness(),
    });
    let runtime = Runtime::new(group.clone(), status, stop.clone());
    tasks.spawn(GivingWayController::<HelloService>::NAME, runtime.always(giving_way));
}

/// Starts the tasks that decide when a node may go down.
fn guard_disruptions(
    member_tasks: &mut MemberTasks,
    operations: &Arc<Operations>,
    status: &StatusWriter,
) {
    let MemberTasks { tasks, stop, fatal_sender, .. } = member_tasks;
    let group = &operations.group;
    let own = &operations.participant;
    let observe = || RolloutObserver::new(group, own);
    tasks.spawn("rollout", rollout::run(Arc::clone(operations), observe(), stop.clone()));
    tasks.spawn("scrub", scrub::run(observe(), status.clone(), fatal_sender.clone(), stop.clone()));
}

/// Starts the tasks that compare this node's log, its version, its clock and its replicated state with the others'.
fn compare_with_others(member_tasks: &mut MemberTasks, group: &RaftGroup, state: &Arc<StateDir>) {
    let MemberTasks { tasks, stop, fatal_sender, .. } = member_tasks;
    let watch = watch_raft(group.clone(), fatal_sender.clone(), stop.clone());
    tasks.spawn("raft-errors", watch);
    let (state, fatal) = (Arc::clone(state), fatal_sender.clone());
    tasks.spawn("feature-level", feature_level::run(group.clone(), state, fatal, stop.clone()));
    tasks.spawn("cluster-time", cluster_time::run(group.clone(), stop.clone()));
    tasks.spawn("checkpoints", checkpoint::propose(group.clone(), stop.clone()));
    let fatal = fatal_sender.clone();
    tasks.spawn("divergence", checkpoint::watch(group.clone(), fatal, stop.clone()));
    tasks.spawn("agreement", checkpoint::log_agreement(group.clone(), stop.clone()));
}

/// Files by which the people at this machine and the node work together.
struct MachineFiles {
    state: Arc<StateDir>,
    identity: Arc<IdentityKey>,
    /// The file of the audit log.
    audit: Option<PathBuf>,
}

impl MachineFiles {
    fn start(self, member_tasks: &mut MemberTasks, group: &RaftGroup, status: &StatusWriter) {
        let MemberTasks { tasks, stop, .. } = member_tasks;
        let state_dir = self.state.path().to_owned();
        let resets = operator_reset::answer(state_dir, self.identity, group.clone(), stop.clone());
        tasks.spawn("operator-reset", resets);
        if let Some(path) = self.audit {
            let source = audit_file::AuditSource::Replica(Box::new(group.clone()));
            let run = audit_file::run(path, source, status.clone(), stop.clone());
            tasks.spawn("audit-file", run);
        }
    }
}

/// Inputs of this node's etcd.
struct EtcdParts {
    binary: InstalledEtcdProgram,
    etcd_dir: EtcdDir,
    restore: Option<EtcdRestoreSource>,
}

impl EtcdParts {
    /// Starts the unit, and the tasks that look after it. Returns their comparison of the members, for `health`.
    fn start(
        self,
        member_tasks: &mut MemberTasks,
        group: &RaftGroup,
        status: &StatusWriter,
        node: &Arc<LocalNode>,
    ) -> Result<Arc<EtcdDataComparison>, FatalError> {
        let Self { binary, etcd_dir, restore } = self;
        let MemberTasks { tasks, stop, stop_etcd, .. } = member_tasks;
        let (handle, owner) = EtcdUnit::new(etcd_dir.clone(), policy())
            .map_err(|error| FatalError::start("open a port for etcd's connections", error))?;
        node.add_log(etcd::NAME, handle.log());
        let (run, last_handle) = (owner.run(stop_etcd.clone()), handle.clone());
        tasks.spawn("etcd", async move {
            // Without a handle it would stop with its controllers.
            let _handle = last_handle;
            Box::pin(run).await;
        });
        let follow = peers::run(group.clone(), handle.clone(), status.reader(), stop.clone());
        tasks.spawn("etcd-peers", follow);
        let check =
            peers::check_histories(group.clone(), handle.history_checks(), stop_etcd.clone());
        tasks.spawn("etcd-histories", check);
        let restores = EtcdRestoreController::new(group.clone(), binary.clone(), etcd_dir.clone());
        tasks.spawn("etcd-restore", restores.run(stop.clone()));
        let start = start_after_restore(group.clone(), node.orders.clone(), stop.clone());
        tasks.spawn("etcd-restore-start", start);
        let comparison = Arc::default();
        let outlier = OutlierController::new(
            group.clone(),
            Arc::clone(node),
            handle.clone(),
            Arc::clone(&comparison),
        );
        let runtime = Runtime::new(group.clone(), &status.reader(), stop.clone());
        tasks.spawn(OutlierController::NAME, runtime.always(outlier));
        let unit = EtcdUnitController {
            group: group.clone(),
            binary,
            etcd_dir,
            handle,
            restore,
            unit: status.register_unit(etcd::NAME),
            orders: node.orders.watch(etcd::NAME),
            turn: UnitTurn::new(etcd::NAME, node.kept_settings.clone(), status.reader()),
            status: status.clone(),
        };
        tasks.spawn("etcd-unit", unit.run(stop.clone()));
        Ok(comparison)
    }
}

/// Converts a start error of Raft. A rejected directory and data of a newer version are machine
/// errors; others are store errors.
pub(super) fn raft_start_error(error: &StartError) -> FatalError {
    match error {
        StartError::Open(
            OpenError::Directory(_)
            | OpenError::Store(StoreError::Newer { .. } | StoreError::SnapshotTooLarge { .. }),
        ) => FatalError::Machine(chain(error)),
        StartError::Open(OpenError::Store(_))
        | StartError::Config(_)
        | StartError::Core(_)
        | StartError::Panicked => FatalError::Store(chain(error)),
    }
}

/// Restarts `musterd` once this node has given up its history.
async fn guard_history(guard: HistoryGuard, own: Arc<Participant>, stop: CancellationToken) {
    if stop.run_until_cancelled(Box::pin(guard.run())).await.is_some() {
        own.executor.restart();
    }
    stop.cancelled().await;
}

/// Stops the node when Raft has failed: a node that cannot write must not serve. If the cause is a feature level that
/// this build does not support, the task `feature-level` does it.
async fn watch_raft(
    group: RaftGroup,
    fatal_sender: mpsc::Sender<FatalError>,
    stop: CancellationToken,
) {
    let mut metrics = group.metrics();
    let failed =
        stop.run_until_cancelled(metrics.wait_until(|now| now.running_state.is_err())).await;
    let why = failed.and_then(|failed| failed.ok()?.running_state.clone().err());
    let fatal = why.map(|why| FatalError::Store(why.to_string()));
    let is_supported = group.state().feature_level() <= SUPPORTED;
    if let Some(fatal) = fatal.filter(|_| !stop.is_cancelled() && is_supported) {
        fatal_sender.send(fatal).await.ok();
    }
    stop.cancelled().await;
}
