//! Waits for machines that boot and for a cluster that is starting, so that kubectl works right after `kubeconfig`.

use std::cell::RefCell;
use std::convert::Infallible;
use std::io::{self, IsTerminal as _};
use std::time::Duration;

use muster_messages::operator::{KubeconfigReply, NodeStatusReply, NodeStatusRequest};
use muster_pki::leaf::KeyPair;
use muster_poll::Poller;
use muster_types::kubernetes::API_SERVER;
use tokio::time::{Instant, sleep, timeout};

use super::api::KubernetesApi;
use super::board::{MachineStates, find_machines};
use crate::cli::config::{give_first_settings, has_first_settings};
use crate::cli::failure::{CommandError, CommandFailure, ExitCode, summary};
use crate::client::search::is_for_muster_os;
use crate::client::{ApiClient, CALL_TIMEOUT, CallError, UnformedNode};
use crate::output::{ProgressDisplay, print_notice};

/// Default limit: several times what a bootstrap takes on slow machines.
const WAIT_TIMEOUT: Duration = Duration::from_mins(2);

/// Default limit while somebody watches machines of Muster OS. They may still have to get their medium.
const INSTALL_TIMEOUT: Duration = Duration::from_hours(1);

const CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// Pause between two rounds of questions to all machines.
const ROUND_INTERVAL: Duration = Duration::from_secs(1);

/// Error of a wait. No file is written.
#[derive(Debug, thiserror::Error)]
enum WaitError {
    #[error(
        "{why}\n{found}\n\
         try: `musterctl discover` shows the machines, and --timeout 30m waits for them; from another network, \
         `musterctl context endpoints ADDRESS…`"
    )]
    NoNode { why: String, found: String },
    #[error(
        "Kubernetes' API does not run yet: {node} waits for {waiting_for}\n\
         try: `musterctl status`, a longer --timeout, or --no-wait to write the kubeconfig anyway"
    )]
    NotReady { node: String, waiting_for: String },
    #[error(
        "kubectl could not use {server} from this machine: {why}\n\
         try: a longer --timeout, --server with another URL, or --no-wait to write the kubeconfig anyway"
    )]
    Unusable { server: String, why: String },
}

impl CommandError for WaitError {
    fn exit_code(&self) -> ExitCode {
        match self {
            Self::NoNode { .. } => ExitCode::Unreachable,
            Self::NotReady { .. } | Self::Unusable { .. } => ExitCode::NotReady,
        }
    }
}

/// The limits of one wait.
#[derive(Debug, Clone, Copy)]
pub(super) struct Patience {
    pub(super) deadline: Instant,
    /// It goes on although no node has answered yet.
    awaits_machines: bool,
    /// It ends once a backup can be restored, and does not wait for Kubernetes.
    is_for_restore: bool,
}

impl Patience {
    pub(super) fn new(api: &ApiClient, timeout: Option<Duration>) -> Self {
        let (limit, awaits_machines) =
            limits(timeout, is_for_muster_os(api.context()), io::stderr().is_terminal());
        Self { deadline: Instant::now() + limit, awaits_machines, is_for_restore: false }
    }
}

/// Returns the time limit, and whether it also holds before the first answer of a node.
fn limits(timeout: Option<Duration>, is_muster_os: bool, is_watched: bool) -> (Duration, bool) {
    let default = if is_muster_os && is_watched { INSTALL_TIMEOUT } else { WAIT_TIMEOUT };
    (timeout.unwrap_or(default), is_muster_os && (is_watched || timeout.is_some()))
}

/// The states, and their display.
struct Board(RefCell<(MachineStates, ProgressDisplay)>);

impl Board {
    fn change(&self, change: impl FnOnce(&mut MachineStates)) {
        let (states, progress) = &mut *self.0.borrow_mut();
        change(states);
        states.show(progress);
    }

    async fn follow_machines(&self) -> Infallible {
        loop {
            let machines = find_machines().await;
            self.change(|states| states.machines = machines);
            sleep(ROUND_INTERVAL).await;
        }
    }
}

/// Waits until the machines have founded the cluster, and its etcd serves.
pub(crate) async fn wait_until_restorable(
    api: &mut ApiClient,
    timeout: Option<Duration>,
) -> Result<(), CommandFailure> {
    let deadline = Patience::new(api, timeout).deadline;
    until_ready(api, Patience { deadline, awaits_machines: true, is_for_restore: true }).await
}

/// Waits until the node that answers is ready. One that stays unready is no error if its API server runs: kubectl may
/// be needed to repair it.
pub(super) async fn until_ready(
    api: &mut ApiClient,
    patience: Patience,
) -> Result<(), CommandFailure> {
    let cluster = api.context().description.cluster_name.clone();
    let states = || MachineStates { cluster: cluster.clone(), ..MachineStates::default() };
    let board = Board(RefCell::new((states(), ProgressDisplay::new())));
    let (call_timeout, may_search) = (api.timeout(), api.may_search());
    api.set_timeout(call_timeout.min(CALL_TIMEOUT));
    if patience.awaits_machines {
        board.change(|states| states.summary = format!("waits for the nodes of {cluster}"));
    }
    let outcome = tokio::select! {
        outcome = ask_until_ready(api, patience, &board) => outcome,
        never = board.follow_machines(), if may_search && patience.awaits_machines => match never {},
    };
    board.0.into_inner().1.finish();
    api.set_timeout(call_timeout);
    match outcome {
        Ok(_) if patience.is_for_restore => Ok(()),
        // They may bring the pod network.
        Ok(_) if has_first_settings(api) => {
            Box::pin(give_first_settings(api)).await?;
            Box::pin(until_ready(api, patience)).await
        }
        Ok(node) if node.ready => Ok(()),
        Ok(node) if runs_api(&node) => {
            print_notice(&format!("{} still waits for {}", node.name, node.waiting_for));
            Ok(())
        }
        Ok(NodeStatusReply { name, waiting_for, .. }) => {
            Err(WaitError::NotReady { node: name, waiting_for }.into())
        }
        Err(error) if may_search && error.has_reached_no_member() => {
            let lines = MachineStates { machines: find_machines().await, ..states() }.lines();
            let lines: Vec<_> = lines.iter().map(|(at, state)| format!("{at}: {state}")).collect();
            let none = || "no machine with Muster OS answers the broadcast".to_owned();
            let found = if lines.is_empty() { none() } else { lines.join("\n") };
            Err(WaitError::NoNode { why: summary(&error), found }.into())
        }
        Err(error) if error.is_transient() => Err(error.into()),
        // The request for the certificate reports a refusal in its own words.
        Err(_) => Ok(()),
    }
}

fn runs_api(node: &NodeStatusReply) -> bool {
    runs(node, API_SERVER)
}

fn runs(node: &NodeStatusReply, name: &str) -> bool {
    node.units.iter().any(|unit| unit.name == name && unit.waiting_for.is_empty())
}

/// The first feature level ends once every founder has reported.
async fn is_restorable(api: &mut ApiClient, node: &NodeStatusReply) -> bool {
    if !runs(node, "etcd") {
        return false;
    }
    let version = api.fetch_version("ask whether all founders have started").await;
    version.is_ok_and(|version| version.feature_levels.is_some_and(|levels| levels.current > 1))
}

fn state_of(node: &NodeStatusReply) -> (String, String) {
    let state = match node {
        NodeStatusReply { ready: true, .. } => "is ready".to_owned(),
        _ if node.unreachable.is_empty() => format!("waits for {}", node.waiting_for),
        _ => "does not answer".to_owned(),
    };
    (node.name.clone(), state)
}

/// Returns the last answer.
async fn ask_until_ready(
    api: &mut ApiClient,
    Patience { mut deadline, mut awaits_machines, is_for_restore }: Patience,
    board: &Board,
) -> Result<NodeStatusReply, CallError> {
    let mut next_round = Instant::now();
    loop {
        let request = NodeStatusRequest::default();
        let outcome = api.node_status("ask whether Kubernetes is ready", request).await;
        let (whole, nodes) = match &outcome {
            Ok(node) if node.ready || has_first_settings(api) => return outcome,
            Ok(node) if is_for_restore && is_restorable(api, node).await => return outcome,
            Err(error) if !error.is_transient() => return outcome,
            Err(error) if error.has_reached_no_member() && !awaits_machines => return outcome,
            _ if Instant::now() >= deadline => return outcome,
            Ok(node) => {
                if runs_api(node) {
                    deadline = deadline.min(Instant::now() + WAIT_TIMEOUT);
                }
                if Instant::now() < next_round {
                    sleep(CHECK_INTERVAL).await;
                    continue;
                }
                let all =
                    api.status_of_all().await.map_or_else(|_| vec![node.clone()], |all| all.nodes);
                next_round = Instant::now() + ROUND_INTERVAL;
                ("is founded, and starts".to_owned(), all.iter().map(state_of).collect())
            }
            Err(CallError::NoCluster { nodes, .. }) => {
                let state = |node: &UnformedNode| {
                    (node.name.clone(), format!("waits for {}", node.waiting_for))
                };
                ("is not founded yet".to_owned(), nodes.iter().map(state).collect())
            }
            Err(error) if error.has_reached_no_member() => (
                "no node answers yet; boot the machines, or end this with Ctrl-C".to_owned(),
                Vec::new(),
            ),
            Err(error) => (error.change_key(), Vec::new()),
        };
        board.change(|states| (states.summary, states.nodes) = (whole, nodes));
        // A node that has answered may restart.
        awaits_machines = true;
        sleep(CHECK_INTERVAL).await;
    }
}

/// Waits until Kubernetes' API accepts this credential from this machine.
pub(super) async fn until_usable(
    server: &str,
    credential: &(KubeconfigReply, KeyPair),
    patience: Patience,
) -> Result<KubernetesApi, CommandFailure> {
    // The API server runs, so more time would not help against a wrong address.
    let deadline = patience.deadline.min(Instant::now() + WAIT_TIMEOUT);
    let poller = Poller::until(ROUND_INTERVAL, deadline);
    let mut progress = ProgressDisplay::new();
    let outcome = loop {
        let attempt = async {
            let api = KubernetesApi::new(server, credential)?;
            api.probe().await.map(|()| api)
        };
        let why = match timeout(CALL_TIMEOUT, attempt).await {
            Ok(Ok(api)) => break Ok(api),
            Ok(Err(error)) => summary(&*error),
            Err(_) => "no answer in time".to_owned(),
        };
        progress.update(server, &why);
        if !poller.next_attempt().await {
            break Err(WaitError::Unusable { server: server.to_owned(), why }.into());
        }
    };
    progress.finish();
    outcome
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_person_or_a_timeout_makes_it_wait_for_machines_of_muster_os() {
        let given = Duration::from_mins(7);
        for (timeout, is_muster_os, is_watched, expected) in [
            (None, true, true, (INSTALL_TIMEOUT, true)),
            (None, true, false, (WAIT_TIMEOUT, false)),
            (Some(given), true, false, (given, true)),
            (Some(given), true, true, (given, true)),
            (None, false, true, (WAIT_TIMEOUT, false)),
            (Some(given), false, true, (given, false)),
        ] {
            assert_eq!(limits(timeout, is_muster_os, is_watched), expected);
        }
    }
}
