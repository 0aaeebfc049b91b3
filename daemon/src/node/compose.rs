//! Builds a node from its parts and runs it. The only place that knows all of them.
//!
//! Starts the tasks that run as long as the process: endpoint, hello service, candidates,
//! formation. [`crate::node::member`] starts a member's other tasks once this node belongs to a cluster.

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use muster_boot::keeper;
use muster_formation::FormationError;
use muster_formation::birth::failpoint::FailPointHook;
use muster_formation::planner::JoinOnlyReason;
use muster_services::node::node_server::NodeServer;
use muster_sources::{self, DiscoverySources, mdns};
use muster_transport::endpoint::{Endpoint, EndpointOptions, service};
use muster_transport::hello::{self, HelloHandler, PeerRejection};
use muster_types::limits::{MAX_MESSAGE, MAX_VIEW};
use muster_units::logs::ProcessLog;
use muster_units::units::UnitName;
use tokio::sync::mpsc;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tracing::{error, info, warn};

use crate::api::hello::{HelloService, JoinLimiter, TokenValidityCache, audit, rejection_queue};
use crate::api::local::NodeCalls;
use crate::api::node::NodeService;
use crate::audit::stop_notice;
use crate::disruption::cluster_shutdown;
use crate::disruption::participant::Participant;
use crate::etcd::leadership;
use crate::fencing;
use crate::health::node_status;
use crate::kubernetes::shutdown;
use crate::machine::home::HomeMachine;
use crate::machine::state_dir::StateDir;
use crate::membership::own_addresses::AddressWatcher;
use crate::membership::{new_identity, node_reset};
use crate::metrics::api_calls::ApiCallMetrics;
use crate::node::member::MemberRuntime;
use crate::pki::trust_store::{self, TrustStore};
use crate::process::clock;
use crate::process::fatal::FatalError;
use crate::process::restart::{RestartOrder, RestartScope};
use crate::process::tasks::CriticalTasks;
use crate::startup::ports::{self, OperatorPort};
use crate::startup::prepare::PreparedNode;
use crate::status::{LocalNode, MUSTERD};
use crate::status::{StatusReader, StatusWriter};

/// Time limit for the tasks to stop, and then for the endpoint. `TimeoutStopSec` of
/// `deploy/musterd.service` is longer.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(20);

/// A composed node. It starts when [`Daemon::run`] is polled.
#[derive(Debug)]
pub struct Daemon {
    tasks: CriticalTasks,
    stop: CancellationToken,
    /// Endpoint and its dependencies. They stop last, because gossip sends its goodbye over it.
    endpoint_tasks: CriticalTasks,
    stop_endpoint: CancellationToken,
    /// Fatal errors that stop the node.
    fatal: mpsc::Receiver<FatalError>,
    restart: RestartOrder,
    participant: Arc<Participant>,
    /// Keeps the state directory locked until all tasks of this node have ended.
    _lock: Arc<StateDir>,
}

/// The reason for an orderly stop.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ShutdownReason {
    /// By a signal.
    Requested,
    /// `musterd` is to start again.
    Restart,
}

impl Daemon {
    /// Runs until `signal`, an order to restart, a fatal error or an unexpected task exit. Then stops cleanly.
    pub async fn run(
        mut self,
        signal: impl Future<Output = ()>,
    ) -> Result<ShutdownReason, FatalError> {
        let outcome = tokio::select! {
            () = signal => Ok(ShutdownReason::Requested),
            () = self.restart.wait() => Ok(ShutdownReason::Restart),
            Some(fatal) = self.fatal.recv() => Err(fatal),
            Some(ended) = self.tasks.next_exit() => Err(unexpected_exit(ended)),
            Some(ended) = self.endpoint_tasks.next_exit() => Err(unexpected_exit(ended)),
        };
        info!("stopping");
        Box::pin(fencing::leave(&self.participant.node.status)).await;
        let is_alone = matches!(outcome, Ok(ShutdownReason::Restart))
            && self.restart.get() == Some(RestartScope::Musterd);
        if is_alone && keeper::get().is_some() {
            Box::pin(self.prepare_takeover()).await;
        } else if outcome.is_ok() {
            Box::pin(shutdown::stop_pods(&self.participant)).await;
            if let Some(group) = self.participant.node.status.group() {
                group.hand_over_before_stop().await;
            }
        }
        let node = &self.participant.node;
        let stop_reason = outcome.as_ref().err().and_then(FatalError::stop_reason);
        self.stop.cancel();
        if timeout(SHUTDOWN_TIMEOUT, self.tasks.drain()).await.is_err() {
            error!("tasks did not stop in time");
        }
        // Only now, so that the node serves nothing meanwhile, and no record of its start can follow.
        if let Some(reason) = stop_reason {
            let trust = Arc::clone(&node.trust.borrow());
            let known = (&node.name, &trust.directory);
            let sent = stop_notice::send(&node.endpoint, known, &reason, stop_notice::TIMEOUT);
            if let Err(reason) = Box::pin(sent).await {
                warn!(reason, "cannot tell the cluster why this node stops");
            }
        }
        self.stop_endpoint.cancel();
        if timeout(SHUTDOWN_TIMEOUT, self.endpoint_tasks.drain()).await.is_err() {
            error!("endpoint did not close in time");
        }
        outcome
    }

    /// Moves what would suffer from the moment without a `musterd`.
    async fn prepare_takeover(&self) {
        if let Some(group) = self.participant.node.status.group() {
            tokio::join!(leadership::hand_over_own(&group), group.hand_over_before_stop());
        }
        // An order to stop the units may have come meanwhile.
        if self.restart.get() == Some(RestartScope::Musterd) {
            info!("the units keep running");
            keeper::leave_units();
        }
    }
}

/// A defect of `musterd` is no reason to stop its units.
fn unexpected_exit((name, panicked): (&'static str, bool)) -> FatalError {
    keeper::leave_units();
    if panicked { FatalError::TaskPanicked(name) } else { FatalError::TaskExited(name) }
}

/// Composes the node. Waits while its UDP port is busy. Sends nothing before [`Daemon::run`].
pub async fn compose(prepared: PreparedNode, log: ProcessLog) -> Result<Daemon, FatalError> {
    let (stop, mut tasks) = (CancellationToken::new(), CriticalTasks::default());
    let (fatal_sender, fatal) = mpsc::channel(4);
    let PreparedNode { identity, state, addresses, membership, .. } = &prepared;
    log_start(&prepared);

    let (trust_store, trust_task) =
        trust_store::create(Arc::clone(identity), state.membership(), membership.clone());
    let (endpoint, quic) = ports::open_endpoint(|| EndpointOptions {
        address: addresses.bind,
        identity: Arc::clone(identity),
        trust: trust_store.trust(),
    })
    .await?;
    let (mut endpoint_tasks, stop_endpoint) = (CriticalTasks::default(), CancellationToken::new());
    // Open sessions need the trust store until the endpoint closes.
    endpoint_tasks.spawn("trust-store", trust_task.run(stop_endpoint.clone()));
    let status = status(&prepared);
    let operator_port = OperatorPort::open(addresses.bind, status.clone()).await?;
    let sources = sources(&mut tasks, &prepared, &status, &trust_store, &stop);

    let formation = match membership {
        // A founder's record shows the birth; formation still answers late birth messages.
        // After a demotion it must never initialise Raft again.
        Some(own) if prepared.promises.record.born().is_none() || own.role_since.is_some() => None,
        _ => {
            let (handle, task) = formation(&prepared, &endpoint, &sources, &status)?;
            let run = run_formation(task, Arc::clone(state), fatal_sender.clone(), stop.clone());
            tasks.spawn("formation", run);
            Some(handle)
        }
    };
    let (rejections, rejection_receiver) = rejection_queue();
    tasks.spawn("audit", audit(rejection_receiver, status.reader(), stop.clone()));
    let node = local_node(&prepared, &endpoint, &trust_store, &status, log);
    tasks.spawn("cluster-shutdown", cluster_shutdown::start(Arc::clone(&node), stop.clone()));
    let (participant, restart) = Participant::new(Arc::clone(&node));
    let participant = Arc::new(participant);
    tasks.spawn("fencing", fencing::start(Arc::clone(&participant), stop.clone()));
    let node_calls = Arc::new(NodeCalls::new(Arc::clone(&participant)));
    tasks.spawn("service-status", node_status::tell_systemd(Arc::clone(&node), stop.clone()));
    let hello_handler =
        hello_service(&prepared, &node, &status, formation.clone(), rejections.clone());
    let handler = Arc::clone(&hello_handler) as Arc<dyn HelloHandler>;
    let hellos = hello::AuthenticatingHelloServer::new(handler).service();
    let (quic, calls) = (quic.with_rejections(rejections), service(node_server(&node_calls)));
    endpoint_tasks.spawn("endpoint", quic.run(hellos, calls, stop_endpoint.clone()));

    let lock = Arc::clone(&prepared.state);
    let member = MemberRuntime {
        prepared,
        endpoint,
        operator_port,
        trust_store,
        sources,
        formation,
        status,
        node,
        participant: Arc::clone(&participant),
        node_calls,
        api_calls: ApiCallMetrics::default(),
        hello: hello_handler,
        warm_up: TaskTracker::new(),
    };
    tasks.spawn("member", member.run(fatal_sender, stop.clone()));
    Ok(Daemon {
        tasks,
        stop,
        endpoint_tasks,
        stop_endpoint,
        fatal,
        restart,
        participant,
        _lock: lock,
    })
}

fn log_start(prepared: &PreparedNode) {
    let PreparedNode { config, identity, membership, .. } = prepared;
    info!(name = %config.name, id = %identity.node_id(), role = %config.role, "starting");
    let is_given = membership.is_some() && config.declared_role != Some(config.role);
    let because = if is_given { "the cluster has given it" } else { &prepared.role_origin };
    info!(role = %config.role, because, "role of this node");
}

/// `log` is that of `musterd`.
fn local_node(
    prepared: &PreparedNode,
    endpoint: &Endpoint,
    trust_store: &TrustStore,
    status: &StatusWriter,
    log: ProcessLog,
) -> Arc<LocalNode> {
    let PreparedNode { config, paths, .. } = prepared;
    let (name, trust) = (config.name.clone(), trust_store.trust());
    let node =
        LocalNode::new(name, config.role, paths.clone(), endpoint.clone(), trust, status.reader());
    node.add_log(UnitName::new(MUSTERD), log);
    let is_at_home = HomeMachine::load(&paths.state_dir)
        .is_some_and(|home| home.is_at_home(prepared.addresses.first.local));
    Arc::new(LocalNode {
        presence: muster_messages::hello::Presence { is_at_home, ..node.presence },
        own_host: config.host.clone(),
        blanks: config.blanks.clone(),
        config_file: prepared.config_file.clone(),
        ..node
    })
}

fn hello_service(
    prepared: &PreparedNode,
    node: &Arc<LocalNode>,
    status: &StatusWriter,
    formation: Option<muster_formation::Formation>,
    rejections: mpsc::Sender<PeerRejection>,
) -> Arc<HelloService> {
    Arc::new(HelloService {
        node: Arc::clone(node),
        status: status.clone(),
        token: prepared.token.token.clone(),
        deleted_token: Some(prepared.token.id.clone()).filter(|id| id != prepared.token.token.id()),
        admins: muster_os::stored::admins(&prepared.config),
        formation,
        trust: node.trust.clone(),
        birth_fields: prepared.birth_fields(),
        rejections,
        joins: JoinLimiter::default(),
        token_validity: TokenValidityCache::default(),
    })
}

fn node_server(node_calls: &Arc<NodeCalls>) -> NodeServer<NodeService> {
    NodeServer::new(NodeService::new(Arc::clone(node_calls)))
        .max_decoding_message_size(MAX_MESSAGE)
        .max_encoding_message_size(MAX_VIEW)
}

/// Creates the status of this node, with its addresses.
fn status(prepared: &PreparedNode) -> StatusWriter {
    let cluster = prepared.membership.as_ref().map(|membership| membership.cluster_id);
    let status = StatusWriter::new(cluster, Vec::new());
    let own = prepared
        .membership
        .as_ref()
        .and_then(|known| known.directory().get(&prepared.identity.node_id()).cloned());
    let before = own.and_then(|own| own.addresses.first().copied());
    if let Some((before, now)) = before.zip(prepared.addresses.first.announced.first())
        && before != *now
    {
        info!(before = %before.ip(), now = %now.ip(), "this node's address has changed since its last start");
    }
    status.set_addresses(&prepared.addresses.first);
    status
}

/// Starts the discovery sources. They and this node's own addresses follow each other.
fn sources(
    tasks: &mut CriticalTasks,
    prepared: &PreparedNode,
    status: &StatusWriter,
    trust_store: &TrustStore,
    stop: &CancellationToken,
) -> DiscoverySources {
    let PreparedNode { config, identity, state, addresses, token, .. } = prepared;
    let discovery = &config.discovery;
    // mDNS on a loopback address would reach only other programs on this machine.
    let mdns = (discovery.mdns && !addresses.bind.ip().is_loopback()).then(|| {
        let (addresses, is_created) = (addresses.clone(), token.id.is_join_only());
        let node = status.reader();
        mdns::MdnsSettings {
            me: identity.node_id(),
            token_id: token.id.to_string(),
            founding_token_id: founding_token_id(prepared, status.reader()),
            // A control-plane member greets its hints for ever. A worker dials them only when it has lost touch.
            wants_any_token: Arc::new(move || is_created && node.group().is_none()),
            main_address: Some(addresses.first.local),
            interface_filter: Arc::new(move |name, ip| addresses.is_for_mdns(name, ip)),
        }
    });
    let settings = muster_sources::DiscoverySettings {
        port: config.network.port,
        own: addresses.first.announced.iter().copied().collect(),
        static_peers: discovery.static_peers.clone(),
        servers: discovery.dns.as_ref().map_or_default(|dns| dns.servers.clone()),
        domain: discovery.dns.as_ref().map(|dns| dns.domain.clone()),
        mdns,
        remembered: state.peers(),
    };
    let (sources, sources_task) = DiscoverySources::new(settings, stop.clone());
    tasks.spawn("sources", sources_task.run());
    let watcher = AddressWatcher {
        addresses: addresses.clone(),
        hints: sources.hints(),
        trust: trust_store.trust(),
        sources: sources.clone(),
        status: status.clone(),
    };
    tasks.spawn("addresses", watcher.run(stop.clone()));
    sources
}

/// A founder knows the founding token from its start, another control-plane member once it has the state.
fn founding_token_id(prepared: &PreparedNode, status: StatusReader) -> Arc<mdns::FoundingTokenId> {
    let of_birth = prepared.promises.record.born().map(|born| born.token_id().to_owned());
    Arc::new(move || {
        of_birth.clone().or_else(|| {
            let state = status.group()?.state();
            let (id, _) = state.tokens().find(|(_, token)| token.founding)?;
            Some(id.to_string())
        })
    })
}

/// Prepares formation. On a founder, it also answers late messages about the birth.
fn formation(
    prepared: &PreparedNode,
    endpoint: &Endpoint,
    sources: &DiscoverySources,
    status: &StatusWriter,
) -> Result<
    (muster_formation::Formation, muster_formation::FormationTask<muster_formation::QuicNetwork>),
    FatalError,
> {
    let config = &prepared.config;
    let hook = FailPointHook::from_environment()
        .map_err(|error| FatalError::start("arm a fail point", error))?;
    let settings = muster_formation::FormationSettings {
        identity: Arc::clone(&prepared.identity),
        name: config.name.clone(),
        role: config.role,
        takes_any_role: config.declared_role.is_none(),
        addresses: status.reader().addresses(),
        token_id: prepared.token.id.to_string(),
        expect: usize::from(config.cluster.expect),
        founders: config.cluster.founders.clone(),
        window: config.cluster.bootstrap_window.clone(),
        admins: muster_os::stored::admins(config),
        join_only: if prepared.token.id.is_join_only() {
            Some(JoinOnlyReason::CreatedToken)
        } else {
            node_reset::was_reset(prepared.state.path(), &prepared.token.id)
                .then_some(JoinOnlyReason::Reset)
        },
        birth_fields: prepared.birth_fields(),
        feature_level: muster_state::feature_level::SUPPORTED,
        wall_clock: clock::now_millis,
        hook,
    };
    let store = prepared.promises.store.clone();
    let (token, verifier) = (prepared.token.id.clone(), prepared.token.verifier.clone());
    let network = muster_formation::QuicNetwork::with_verifier(endpoint.clone(), token, verifier);
    let discovery = muster_formation::DiscoveryInputs {
        hints: sources.hints(),
        searches: sources.searches(),
        answered: sources.answered(),
        first_lookup: sources.first_lookup(),
    };
    let (handle, mut task) = muster_formation::prepare(settings, store, network, discovery)
        .map_err(|error| FatalError::start("read this node's promises", error))?;
    if muster_os::paths::is_muster_os() {
        task.follow_cluster_time();
    }
    Ok((handle, task))
}

/// Runs formation. Only an error stops the node.
async fn run_formation(
    task: muster_formation::FormationTask<muster_formation::QuicNetwork>,
    state: Arc<StateDir>,
    fatal_sender: mpsc::Sender<FatalError>,
    stop: CancellationToken,
) {
    if let Err(error) = task.run(stop.clone()).await {
        let why = muster_types::error::chain(&error);
        let fatal = match error {
            FormationError::Store(_) => FatalError::Store(why),
            FormationError::Outdated(_) => FatalError::Machine(why),
            FormationError::Copied => new_identity::order_for_template(state.path()),
        };
        fatal_sender.send(fatal).await.ok();
    }
    stop.cancelled().await;
}

#[cfg(test)]
mod tests {
    use super::*;

    /// systemd killed nodes that were stopping in an orderly way.
    #[test]
    fn systemd_waits_longer_than_an_orderly_stop_takes() {
        let unit = include_str!("../../../deploy/musterd.service");
        let seconds = unit.lines().find_map(|line| line.strip_prefix("TimeoutStopSec="));
        let timeout = Duration::from_secs(seconds.unwrap().parse().unwrap());
        assert!(timeout > 2 * SHUTDOWN_TIMEOUT + Duration::from_secs(10), "{timeout:?}");
    }

    #[test]
    fn systemd_waits_for_the_clock_and_keeps_the_node_when_a_unit_runs_out_of_memory() {
        let unit = include_str!("../../../deploy/musterd.service");
        assert!(
            unit.lines()
                .any(|line| line.starts_with("After=") && line.contains("time-sync.target"))
        );
        assert!(unit.lines().any(|line| line == "OOMPolicy=continue"));
    }

    #[test]
    fn systemd_gives_up_only_after_code_78() {
        let unit = include_str!("../../../deploy/musterd.service");
        for wanted in ["Restart=always", "StartLimitIntervalSec=0", "RestartPreventExitStatus=78"] {
            assert!(unit.lines().any(|line| line == wanted), "{wanted}");
        }
    }
}
