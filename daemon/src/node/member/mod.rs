//! The member runtime: waits until this node is a member, then runs a member's tasks until it stops
//! or is removed.

mod control_plane;
mod controllers;
mod gossip;
mod logged_reasons;
mod worker;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use muster_formation::planner::without_address_count;
use muster_formation::{self, FormationOutcome};
use muster_os::paths::is_muster_os;
use muster_sources::DiscoverySources;
use muster_state::feature_level::SUPPORTED;
use muster_transport::endpoint::Endpoint;
use muster_types::error::chain;
use muster_types::{ClusterId, NodeId, Role};
use openraft::rt::WatchReceiver as _;
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tracing::{debug, error, info};

use crate::api::hello::HelloService;
use crate::api::local::NodeCalls;
use crate::audit::events;
use crate::config::host::HostSettings;
use crate::config::settings::SettingsController;
use crate::config::source::{CurrentConfig, WorkerConfigSource};
use crate::config::worker_file::WorkerFile;
use crate::disruption::participant::Participant;
use crate::disruption::reprieve;
use crate::history::marker::WentBack;
use crate::kubernetes::KubernetesController;
use crate::kubernetes::warm_up::WarmUp;
use crate::log_forwarding::LogForwarder;
use crate::machine::membership_file::NodeMembership;
use crate::machine::state_dir::StateDir;
use crate::membership::check::MembershipCheck;
use crate::membership::clock_follower::ClockFollower;
use crate::membership::former_cluster;
use crate::membership::founding::FoundingInputs;
use crate::membership::instance;
use crate::membership::role_change;
use crate::metrics::api_calls::ApiCallMetrics;
use crate::metrics::server::MetricsServer;
use crate::pki::trust_store::TrustStore;
use crate::process::allocator;
use crate::process::fatal::FatalError;
use crate::process::tasks::{CriticalTasks, keep_running};
use crate::raft;
use crate::releases::controller::ReleaseController;
use crate::rollout::fleet_lock::FleetLock;
use crate::rollout::maintenance;
use crate::startup::ports::OperatorPort;
use crate::startup::prepare::PreparedNode;
use crate::status::LocalNode;
use crate::status::{BuiltinKubernetesService, NodeLifecycleStage, StatusReader, StatusWriter};

/// Inputs of the member runtime.
#[derive(Debug)]
pub struct MemberRuntime {
    /// The checked node.
    pub prepared: PreparedNode,
    /// QUIC endpoint.
    pub endpoint: Endpoint,
    /// TCP port for operators.
    pub operator_port: OperatorPort,
    /// Handle to the trust store.
    pub trust_store: TrustStore,
    /// Discovery sources.
    pub sources: DiscoverySources,
    /// Handle to formation. `None` on a node that joined in an earlier run.
    pub formation: Option<muster_formation::Formation>,
    /// Publishes the status of this node.
    pub status: StatusWriter,
    pub node: Arc<LocalNode>,
    pub participant: Arc<Participant>,
    /// Answers operators' calls about this node.
    pub node_calls: Arc<NodeCalls>,
    /// Counts the calls that the operator API answers.
    pub(crate) api_calls: ApiCallMetrics,
    /// The hello service.
    pub hello: Arc<HelloService>,
    /// Has the task that prepares Kubernetes during the search.
    pub warm_up: TaskTracker,
}

/// Delay before the next accept if the machine is out of file descriptors.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(200);

/// Time limit for Raft to report its error after another task has ended.
const CAUSE_TIMEOUT: Duration = Duration::from_millis(500);

/// The way in which this node became a member.
enum JoinedAs {
    Founder(Box<Founder>),
    Joiner,
}

/// Data that only a founder has: the initial commands and the first voters.
struct Founder {
    founding: FoundingInputs,
    voters: BTreeSet<NodeId>,
}

impl MemberRuntime {
    /// Waits until this node is a member, then runs the member's tasks until `stop`.
    pub async fn run(self, fatal_sender: mpsc::Sender<FatalError>, stop: CancellationToken) {
        let searching = stop.child_token();
        let warm_up = self.warm_up.clone();
        self.warm_up_kubernetes(searching.clone());
        let formed = stop.run_until_cancelled(self.wait_for_membership()).await;
        searching.cancel();
        match formed {
            None => {}
            Some(Err(fatal)) => fail(&fatal_sender, fatal, &stop).await,
            Some(Ok((joined_as, membership))) => {
                Box::pin(self.run_member(joined_as, membership, fatal_sender, stop)).await;
            }
        }
        warm_up.wait().await;
    }

    /// Waits until this node belongs to a cluster. Returns how it got in, and its membership.
    async fn wait_for_membership(&self) -> Result<(JoinedAs, NodeMembership), FatalError> {
        let Some(formation) = &self.formation else {
            let membership = self.prepared.membership.clone();
            let membership = membership.ok_or(FatalError::TaskExited("formation"))?;
            return Ok((JoinedAs::Joiner, membership));
        };
        let formed = self.wait_until_formed(formation).await;
        let prepared = &self.prepared;
        match formed {
            None => Err(FatalError::TaskExited("formation")),
            Some(FormationOutcome::Born(certificate)) => {
                let founders = certificate.founders().iter();
                let voters = founders.map(muster_formation::birth::Founder::id).collect();
                let founding = FoundingInputs::new(
                    &certificate,
                    &prepared.config,
                    &prepared.token.token,
                    prepared.digest,
                )
                .restored(prepared.restore_etcd.is_some());
                let born =
                    || NodeMembership::from_birth(&certificate, &prepared.config.cluster.name);
                let known = prepared.membership.clone();
                let membership = known
                    .filter(|known| known.cluster_id == certificate.cluster_id())
                    .unwrap_or_else(born);
                Ok((JoinedAs::Founder(Box::new(Founder { founding, voters })), membership))
            }
            Some(FormationOutcome::Joined(answer)) => {
                let mut membership = NodeMembership::from_admission(&answer, prepared.config.role)
                    .map_err(|error| FatalError::start("accept the admission", error))?;
                membership.token_id = Some(prepared.token.id.clone());
                membership.role = membership.role_of(&self.me()).unwrap_or(membership.role);
                Ok((JoinedAs::Joiner, membership))
            }
        }
    }

    /// Waits for the end of formation and publishes what it waits for. Meanwhile, closes operators'
    /// connections: only the hello protocol is served yet.
    async fn wait_until_formed(
        &self,
        formation: &muster_formation::Formation,
    ) -> Option<FormationOutcome> {
        let mut candidate = formation.candidate();
        let mut is_rejected = formation.is_rejected();
        let (formed, closing) = (formation.formed(), self.close_operators());
        tokio::pin!(formed, closing);
        let mut logged = logged_reasons::LoggedReasons::new();
        loop {
            let words = candidate.borrow_and_update().waiting_for.clone();
            let sources = self.failing_sources();
            let reason = format!("{}{sources}", without_address_count(&words));
            let is_news = logged.insert(reason, Instant::now());
            let waiting_for = Some(words).filter(|words| !words.is_empty());
            let waiting_for = waiting_for.map(|words| words + &sources);
            self.status.set_waiting_for(waiting_for.clone());
            self.status.set_rejected(*is_rejected.borrow_and_update());
            if let Some(waiting_for) = waiting_for.filter(|_| is_news) {
                info!(waiting_for, "not a member yet");
            }
            tokio::select! {
                biased;
                formed = &mut formed => return formed,
                Ok(()) = candidate.changed() => {}
                Ok(()) = is_rejected.changed() => {}
                () = &mut closing => {}
            }
        }
    }

    /// Uses the time of a new node's search for Kubernetes, until `stop`.
    fn warm_up_kubernetes(&self, stop: CancellationToken) {
        let PreparedNode { config, state, membership, .. } = &self.prepared;
        if let Some(file) = config.kubernetes.clone().filter(|_| membership.is_none()) {
            let state_dir = StateDir::kubernetes_in(state.path());
            self.warm_up.spawn(
                WarmUp { name: config.name.clone(), role: config.role, file, state_dir }.run(stop),
            );
        }
        self.warm_up.close();
    }

    /// Closes operators' connections.
    async fn close_operators(&self) {
        let listener = self.operator_port.listener().await;
        loop {
            match listener.accept().await {
                Ok((connection, _)) => drop(connection),
                Err(error) => {
                    debug!(error = chain(&error), "cannot accept a connection");
                    sleep(ACCEPT_RETRY_DELAY).await;
                }
            }
        }
    }

    /// Formats the errors of failing discovery sources, in brackets; empty if there are none.
    fn failing_sources(&self) -> String {
        let states = self.sources.state();
        let failing: Vec<_> =
            states.values().filter(|state| state.failing).map(ToString::to_string).collect();
        if failing.is_empty() { String::new() } else { format!(" ({})", failing.join("; ")) }
    }

    async fn run_member(
        self,
        joined_as: JoinedAs,
        membership: NodeMembership,
        fatal_sender: mpsc::Sender<FatalError>,
        stop: CancellationToken,
    ) {
        let cluster = membership.cluster_id;
        info!(
            cluster = %cluster.short(),
            name = membership.cluster_name,
            founder = matches!(joined_as, JoinedAs::Founder(_)),
            "this node belongs to a cluster"
        );
        let role = membership.role;
        let went_back = match self.claim_store(cluster, role).await {
            Ok(went_back) => went_back,
            Err(fatal) => return fail(&fatal_sender, fatal, &stop).await,
        };
        self.status.set_cluster(cluster);
        self.trust_store.set_membership(membership).await;
        let mut trust = self.trust_store.trust();
        stop.run_until_cancelled(trust.wait_for(|trust| !trust.directory.is_empty())).await;
        if role != self.prepared.config.role {
            // A machine that takes any role has started as a possible founder.
            self.participant.executor.restart();
            return stop.cancelled().await;
        }
        self.announce_member();
        let clock_follower = self.set_clock(&stop).await;

        let stop_tasks = stop.child_token();
        let (status, state_dir) = (self.status.reader(), self.prepared.state.path().to_owned());
        let mut member_tasks = MemberTasks {
            tasks: CriticalTasks::default(),
            stop_etcd: stop_tasks.clone(),
            stop: stop_tasks,
            fatal_sender: fatal_sender.clone(),
            status: self.status.reader(),
            config: CurrentConfig::new(None),
        };
        if let Some(follower) = clock_follower {
            member_tasks.tasks.spawn("clock", follower.run(member_tasks.stop.clone()));
        }
        let gossip = self.gossip(&mut member_tasks);
        self.watch_membership(&mut member_tasks, &gossip);
        let outranked = self.watch_twins(&mut member_tasks);
        self.configure_machine(&mut member_tasks);
        self.export_telemetry(&mut member_tasks, &gossip);
        member_tasks.tasks.spawn("trim-heap", allocator::trim_heap(member_tasks.stop.clone()));
        self.keep_releases(&mut member_tasks);
        self.answer_updater(&mut member_tasks);
        self.run_kubernetes(&mut member_tasks, cluster, &gossip);
        let events = events::run(Arc::clone(&self.node), member_tasks.stop.clone());
        member_tasks.tasks.spawn("events", events);
        let participant = Arc::clone(&self.participant);
        let started = match self.prepared.config.role {
            Role::ControlPlane => {
                self.control_plane(&mut member_tasks, joined_as, (cluster, went_back), &gossip)
                    .await
            }
            Role::Worker => {
                self.worker(&mut member_tasks, &gossip);
                Ok(())
            }
        };
        if let Err(fatal) = started {
            fatal_sender.send(fatal).await.ok();
            member_tasks.stop.cancel();
        }
        member_tasks.run().await;
        if outranked.is_cancelled() {
            participant.executor.restart();
        } else if status.get(|node| node.stage == NodeLifecycleStage::Removed) {
            fatal_sender.send(FatalError::Removed(state_dir)).await.ok();
        }
        stop.cancelled().await;
    }

    /// Ends the member's tasks and its pods, as a removal does, once it must give way to another machine with its key.
    /// The result is cancelled then.
    fn watch_twins(&self, member_tasks: &mut MemberTasks) -> CancellationToken {
        let watch = Box::pin(instance::until_outranked(Arc::clone(&self.node), self.me()));
        let (status, stop) = (self.status.clone(), member_tasks.stop.clone());
        let outranked = CancellationToken::new();
        let result = outranked.clone();
        member_tasks.tasks.spawn("instance", async move {
            if stop.run_until_cancelled(watch).await.is_some() {
                outranked.cancel();
                status.set_removed();
            }
            stop.cancelled().await;
        });
        result
    }

    fn announce_member(&self) {
        if self.prepared.config.kubernetes.is_some() {
            self.status.set_kubernetes_waiting(
                BuiltinKubernetesService::Start,
                Some("Kubernetes to start"),
            );
        }
        self.status.set_member();
    }

    /// On Muster OS: sets the clock before Raft and the units start, and returns what keeps it right.
    async fn set_clock(&self, stop: &CancellationToken) -> Option<ClockFollower> {
        let follower = is_muster_os().then(|| ClockFollower {
            me: self.me(),
            endpoint: self.endpoint.clone(),
            trust: self.trust_store.trust(),
        })?;
        stop.run_until_cancelled(Box::pin(follower.set_first(&self.status))).await?;
        Some(follower)
    }

    /// Starts the controller of this machine's settings.
    fn configure_machine(&self, member_tasks: &mut MemberTasks) {
        let controller = SettingsController {
            name: self.prepared.config.name.clone(),
            role: self.prepared.config.role,
            state_dir: self.prepared.state.path().to_owned(),
            has_kubernetes: self.prepared.config.kubernetes.is_some(),
            current: member_tasks.config.subscribe(),
            kept: self.participant.node.kept_settings.subscribe(),
            status: self.status.clone(),
            worker_file: (self.prepared.config.role == Role::Worker).then(|| WorkerFile {
                path: self.prepared.config_file.clone(),
                token: self.prepared.token.id.clone(),
            }),
            host: HostSettings::new(WorkerConfigSource {
                endpoint: self.endpoint.clone(),
                trust: self.trust_store.trust(),
                status: self.status.reader(),
                current: member_tasks.config.clone(),
            }),
        };
        member_tasks.tasks.spawn("settings", controller.run(member_tasks.stop.clone()));
        let own = Arc::clone(&self.participant);
        member_tasks
            .tasks
            .spawn("reprieve", reprieve::run(Arc::clone(&own), member_tasks.stop.clone()));
        member_tasks.tasks.spawn("maintenance", maintenance::run(own, member_tasks.stop.clone()));
    }

    /// Starts the tasks that serve metrics and send logs. Neither can stop the node.
    fn export_telemetry(&self, member_tasks: &mut MemberTasks, gossip: &muster_gossip::Gossip) {
        let MemberTasks { tasks, stop, .. } = member_tasks;
        let (node, status) = (Arc::clone(&self.node), self.status.clone());
        let server =
            Arc::new(MetricsServer::new(&node, &self.api_calls, gossip.liveness(), status.clone()));
        tasks.spawn("metrics", keep_running(move || Arc::clone(&server).run(), stop.clone()));
        let forwarder = LogForwarder { node, status };
        tasks.spawn("log-forwarding", keep_running(move || forwarder.clone().run(), stop.clone()));
    }

    /// Starts the controller of the releases on this node's disk.
    fn keep_releases(&self, member_tasks: &mut MemberTasks) {
        let controller = ReleaseController {
            me: self.me(),
            endpoint: self.endpoint.clone(),
            trust: self.trust_store.trust(),
            releases: self.participant.releases.clone(),
            config: member_tasks.config.subscribe(),
            status: self.status.clone(),
        };
        member_tasks.tasks.spawn("releases", controller.run(member_tasks.stop.clone()));
    }

    /// Starts the server for the machine's updater, if the configuration has a port for it.
    fn answer_updater(&self, member_tasks: &mut MemberTasks) {
        let Some(port) = self.prepared.config.fleet_lock_port else { return };
        let server = FleetLock { participant: Arc::clone(&self.participant) };
        member_tasks.tasks.spawn("fleet-lock", server.run(port, member_tasks.stop.clone()));
    }

    /// Starts Kubernetes, if the configuration has its programs.
    fn run_kubernetes(
        &self,
        member_tasks: &mut MemberTasks,
        cluster: ClusterId,
        gossip: &muster_gossip::Gossip,
    ) {
        let Some(file) = self.prepared.config.kubernetes.clone() else { return };
        let controller = KubernetesController {
            me: self.me(),
            cluster,
            is_rebuilt: self.prepared.config.cluster.rebuild_of.is_some(),
            is_demoted: self.prepared.membership.as_ref().is_some_and(NodeMembership::is_demoted),
            file,
            state_dir: StateDir::kubernetes_in(self.prepared.state.path()),
            etcd_version: self.prepared.etcd.as_ref().map(|etcd| etcd.version),
            config: member_tasks.config.subscribe(),
            liveness: gossip.liveness(),
            node: Arc::clone(&self.node),
            participant: Arc::clone(&self.participant),
            status: self.status.clone(),
        };
        member_tasks.stop_etcd = CancellationToken::new();
        let (stop, stop_etcd) =
            (member_tasks.stop.clone(), member_tasks.stop_etcd.clone().drop_guard());
        let warm_up = self.warm_up.clone();
        member_tasks.tasks.spawn("kubernetes", async move {
            warm_up.wait().await;
            controller.run(stop).await;
            drop(stop_etcd);
        });
    }

    /// Creates Raft's store before the membership is on disk, so a membership without a store means
    /// that the store was lost. A voter with an empty store could vote twice in one term.
    ///
    /// Returns the repair of a restored disk that an earlier run has begun.
    async fn claim_store(
        &self,
        cluster: ClusterId,
        role: Role,
    ) -> Result<Option<WentBack>, FatalError> {
        if role == Role::Worker {
            return Ok(None);
        }
        let state = Arc::clone(&self.prepared.state);
        let store = muster_storage::StoreIdentity { node: self.me(), cluster };
        let resume = move || {
            let failed =
                |error: anyhow::Error| FatalError::state(state.path(), chain(&*error), &*error);
            WentBack::resume(&state, &store).map_err(failed)
        };
        let resumed = tokio::task::spawn_blocking(resume).await;
        let went_back = resumed.map_err(|_| FatalError::TaskPanicked("history"))??;
        let known = self.prepared.membership.is_some();
        let claimed =
            raft::prepare_store(self.prepared.state.raft(), self.me(), cluster, known).await;
        claimed.map_err(|error| control_plane::raft_start_error(&error))?;
        Ok(went_back)
    }

    /// Starts the membership check. Restarts `musterd` once this node has another role, and stops the member's tasks once
    /// it is known to be removed.
    fn watch_membership(&self, member_tasks: &mut MemberTasks, gossip: &muster_gossip::Gossip) {
        let check = MembershipCheck {
            me: self.me(),
            role: self.prepared.config.role,
            endpoint: self.endpoint.clone(),
            trust: self.trust_store.trust(),
            status: self.status.clone(),
            trust_store: self.trust_store.clone(),
            hints: self.sources.hints(),
            liveness: gossip.liveness(),
            has_restarted: self.prepared.membership.is_some(),
            state_dir: self.prepared.state.path().to_owned(),
        };
        let (fatal_sender, stop) = (member_tasks.fatal_sender.clone(), member_tasks.stop.clone());
        member_tasks.tasks.spawn("membership-check", async move {
            check.run(fatal_sender, stop.clone()).await;
            stop.cancelled().await;
        });
        let (state_dir, stop) = (self.prepared.state.path().to_owned(), member_tasks.stop.clone());
        member_tasks.tasks.spawn("referral", former_cluster::delete_referral(state_dir, stop));
        let changed =
            role_change::wait(self.trust_store.trust(), self.me(), self.prepared.config.role);
        let (own, stop) = (Arc::clone(&self.participant), member_tasks.stop.clone());
        member_tasks.tasks.spawn("role", async move {
            if stop.run_until_cancelled(changed).await.is_some() {
                own.executor.restart();
            }
            stop.cancelled().await;
        });
        let (mut status, stop) = (self.status.reader(), member_tasks.stop.clone());
        member_tasks.tasks.spawn("removal", async move {
            if stop.run_until_cancelled(status.wait_for_removal()).await.is_some() {
                stop.cancel();
            }
        });
    }

    fn me(&self) -> NodeId {
        self.prepared.identity.node_id()
    }
}

/// Stops the node with an error.
async fn fail(
    fatal_sender: &mpsc::Sender<FatalError>,
    fatal: FatalError,
    stop: &CancellationToken,
) {
    fatal_sender.send(fatal).await.ok();
    stop.cancelled().await;
}

/// Tasks that must stop when the node is removed.
#[derive(Debug)]
struct MemberTasks {
    tasks: CriticalTasks,
    stop: CancellationToken,
    /// Follows `stop` once the API server, which needs etcd for its last requests, has ended.
    stop_etcd: CancellationToken,
    /// Receives errors that stop the whole node.
    fatal_sender: mpsc::Sender<FatalError>,
    status: StatusReader,
    /// The configuration in force, for this machine's settings.
    config: CurrentConfig,
}

impl MemberTasks {
    /// Runs until `stop`. An unexpected task exit stops the node.
    async fn run(mut self) {
        let ended = tokio::select! {
            biased;
            () = self.stop.cancelled() => None,
            ended = self.tasks.next_exit() => ended,
        };
        if let Some((name, panicked)) = ended
            && !self.stop.is_cancelled()
            && !self.is_too_old()
        {
            error!(name, panicked, "task exited");
            let fatal = match self.store_error().await {
                Some(why) => FatalError::Store(why),
                None if panicked => FatalError::TaskPanicked(name),
                None => FatalError::TaskExited(name),
            };
            // A defect of `musterd` is no reason to stop its units.
            if !matches!(fatal, FatalError::Store(_)) {
                muster_boot::keeper::leave_units();
            }
            self.fatal_sender.send(fatal).await.ok();
            self.stop.cancel();
        }
        self.tasks.drain().await;
    }

    /// Returns true if this version cannot follow the cluster. Raft and its tasks end then, and the controller of the
    /// feature level reports the cause.
    fn is_too_old(&self) -> bool {
        self.status.group().is_some_and(|group| group.state().feature_level() > SUPPORTED)
    }

    /// Returns the error that stopped Raft, if any. Tasks that depend on Raft end with it, and the
    /// first one that is noticed must not hide the cause.
    async fn store_error(&self) -> Option<String> {
        let group = self.status.group()?;
        let mut metrics = group.metrics();
        let failed = metrics.wait_until(|metrics| metrics.running_state.is_err());
        let metrics = timeout(CAUSE_TIMEOUT, failed).await.ok()?.ok()?;
        metrics.running_state.as_ref().err().map(ToString::to_string)
    }
}
