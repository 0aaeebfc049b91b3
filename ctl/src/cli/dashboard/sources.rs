//! The calls of the dashboard. Each source is a loop of its own, so that a slow one delays no other.

use std::cell::RefCell;
use std::convert::Infallible;
use std::time::Duration;

use futures::future::pending;
use muster_messages::hello::NodeRole;
use muster_messages::operator::describe_machine_request::Subject;
use muster_messages::operator::{
    ConfigStatusRequest, DescribeMachineReply, DescribeMachineRequest, ListUnitsRequest,
    LogsRequest, MembersReply, WatchEventsRequest,
};
use muster_types::DEFAULT_PORT;
use tokio::sync::{mpsc, watch};
use tokio::time::sleep;

use super::log::{LogSource, LogUpdate};
use super::machine::MachineSample;
use super::model::{Focus, Unformed, Update};
use super::polled::Intervals;
use crate::cli::failure::{CommandError as _, ExitCode, summary};
use crate::cli::rollout::list_rollouts;
use crate::client::{ApiClient, CallError};

/// Lines that a log begins with.
const LOG_TAIL: u32 = 2000;

/// Pause after a piece of a log. It bounds the work for a unit that floods its log; the node then skips lines.
const LOG_PAUSE: Duration = Duration::from_millis(20);

/// Delay before a stream is opened again.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// Id of the condition that only a cluster with a MusterConfig object has.
const GITOPS: &str = "gitops";

pub(super) struct Sources {
    /// Each call uses a clone. So all share one connection, and the addresses that the cluster has reported.
    api: RefCell<ApiClient>,
    /// The control-plane nodes, while the node that answers has no leader.
    alternatives: RefCell<Vec<String>>,
    interval: Duration,
    /// The number of members; `None` until the cluster has answered.
    members: watch::Sender<Option<usize>>,
    has_object: watch::Sender<bool>,
    updates: mpsc::Sender<Update>,
}

impl Sources {
    pub(super) fn new(api: ApiClient, interval: Duration, updates: mpsc::Sender<Update>) -> Self {
        Self {
            api: RefCell::new(api),
            alternatives: RefCell::default(),
            interval,
            members: watch::Sender::new(None),
            has_object: watch::Sender::new(false),
            updates,
        }
    }

    /// Sends updates until a failure that cannot pass, such as a key that the cluster refuses.
    pub(super) async fn run(&self, focus: watch::Receiver<Focus>) -> CallError {
        let others = async {
            self.members.subscribe().wait_for(Option::is_some).await.ok();
            let node =
                follow_focus(focus.clone(), |focus| focus.node.clone(), |node| self.machine(node));
            let log =
                follow_focus(focus.clone(), |focus| focus.log.clone(), |source| self.log(source));
            tokio::select! {
                error = Box::pin(self.selection()) => error,
                never = Box::pin(self.status()) => match never {},
                never = Box::pin(self.seek_leader()) => match never {},
                never = Box::pin(self.rollouts()) => match never {},
                never = Box::pin(self.object()) => match never {},
                never = Box::pin(self.events()) => match never {},
                never = Box::pin(node) => match never {},
                never = Box::pin(log) => match never {},
            }
        };
        tokio::select! {
            error = Box::pin(self.members()) => error,
            error = others => error,
        }
    }

    async fn members(&self) -> CallError {
        let given = self.client().given_endpoints().to_vec();
        loop {
            let mut api = self.client();
            let endpoint = api.endpoint().to_owned();
            match api.list_members().await {
                Ok(reply) => {
                    let count = reply.members.len();
                    let others =
                        if reply.stale { with_control_plane(&[], &reply) } else { Vec::new() };
                    self.alternatives.replace(others);
                    if !given.is_empty() {
                        api.set_endpoints(with_control_plane(&given, &reply));
                    }
                    self.send(Update::Members(Ok((reply, api.endpoint().to_owned())))).await;
                    self.share(api, &endpoint);
                    self.members.send_replace(Some(count));
                }
                Err(CallError::NoCluster { nodes, attempts }) => {
                    self.send(Update::NoCluster(Unformed { nodes, attempts })).await;
                }
                Err(error) if matches!(error.exit_code(), ExitCode::Refused | ExitCode::Config) => {
                    return error;
                }
                Err(error) => self.send(Update::Members(Err(summary(&error)))).await,
            }
            sleep(self.intervals().lists).await;
        }
    }

    /// Resolves `--node` once. Returns only if it selects nothing.
    async fn selection(&self) -> CallError {
        loop {
            match self.client().selected_nodes("list the members").await {
                Ok(Some(names)) => break self.send(Update::Selection(names)).await,
                Ok(None) => break,
                Err(error) if error.is_transient() => sleep(RETRY_DELAY).await,
                Err(error) => return error,
            }
        }
        pending().await
    }

    async fn status(&self) -> Infallible {
        loop {
            let status = self.client().status_of_all().await;
            if let Ok(status) = &status {
                self.has_object.send_replace(status.conditions.iter().any(|it| it.id == GITOPS));
            }
            self.send(Update::Status(status.map_err(|error| summary(&error)))).await;
            sleep(self.intervals().status).await;
        }
    }

    /// Makes no call while the cluster has no object.
    async fn object(&self) -> Infallible {
        loop {
            if !*self.has_object.borrow() {
                self.send(Update::Object(Ok(None))).await;
                self.has_object.subscribe().wait_for(|has_object| *has_object).await.ok();
            }
            let what = "show the state of the object";
            let reply = self.client().config_status(what, ConfigStatusRequest {}).await;
            let object = reply.map(|reply| reply.object).map_err(|error| summary(&error));
            self.send(Update::Object(object)).await;
            sleep(self.intervals().object()).await;
        }
    }

    /// Leaves a node without a leader if another one has one. The node may be cut off from the majority.
    async fn seek_leader(&self) -> Infallible {
        loop {
            sleep(self.intervals().lists).await;
            for address in self.alternatives.take() {
                let mut api = self.client();
                let given = api.given_endpoints().to_vec();
                api.use_endpoint(address);
                if api.list_members().await.is_ok_and(|reply| !reply.stale) {
                    api.set_endpoints(given);
                    self.api.replace(api);
                    break;
                }
            }
        }
    }

    async fn rollouts(&self) -> Infallible {
        loop {
            let rollouts = list_rollouts(&mut self.client()).await;
            self.send(Update::Rollouts(rollouts.map_err(|error| summary(&error)))).await;
            sleep(self.intervals().lists).await;
        }
    }

    async fn events(&self) -> Infallible {
        let mut after = 0;
        loop {
            let (mut api, request) = (self.client(), WatchEventsRequest { after, follow: true });
            let opened = api.watch_events("read the events", request).await;
            if let Ok(mut replies) = opened {
                self.send(Update::Events(Vec::new())).await;
                while let Ok(Some(reply)) = replies.message().await {
                    after = reply.index;
                    self.send(Update::Events(reply.entries)).await;
                }
            }
            self.send(Update::EventsLost).await;
            sleep(RETRY_DELAY).await;
        }
    }

    async fn machine(&self, node: String) -> Infallible {
        loop {
            let sample = self.sample(&node).await.map(Box::new).map_err(|error| summary(&error));
            self.send(Update::Machine(node.clone(), sample)).await;
            sleep(self.interval).await;
        }
    }

    async fn sample(&self, node: &str) -> Result<MachineSample, CallError> {
        let mut api = self.client().about(node)?;
        let units = api.list_units("ask the node", ListUnitsRequest {}).await?;
        let (processes, cpu, memory, disks, interfaces) = tokio::join!(
            Box::pin(describe(api.clone(), Subject::Processes)),
            Box::pin(describe(api.clone(), Subject::Cpu)),
            Box::pin(describe(api.clone(), Subject::Memory)),
            Box::pin(describe(api.clone(), Subject::Disks)),
            Box::pin(describe(api.clone(), Subject::Interfaces)),
        );
        Ok(MachineSample {
            units: units.units,
            processes: processes.processes,
            cpu: cpu.cpu,
            memory: memory.memory,
            disks: disks.disks,
            interfaces: interfaces.interfaces,
        })
    }

    async fn log(&self, source: LogSource) -> Infallible {
        loop {
            let Err(error) = self.read_log(&source).await;
            self.send(Update::Log(source.clone(), LogUpdate::Failed(summary(&error)))).await;
            sleep(RETRY_DELAY).await;
        }
    }

    async fn read_log(&self, source: &LogSource) -> Result<Infallible, CallError> {
        let (what, mut api) = ("read the log", self.client().about(&source.node)?);
        let (unit, tail) = (source.unit.clone(), Some(LOG_TAIL));
        let request = LogsRequest { unit, follow: true, tail, ..LogsRequest::default() };
        let mut replies = api.logs(what, request).await?;
        self.send(Update::Log(source.clone(), LogUpdate::Opened)).await;
        let broken = |status| CallError::of_stream(what, &source.node, &status);
        while let Some(reply) = replies.message().await.map_err(broken)? {
            self.send(Update::Log(source.clone(), LogUpdate::Text(reply))).await;
            sleep(LOG_PAUSE).await;
        }
        Err(CallError::Interrupted { what, message: "the node has stopped".to_owned() })
    }

    fn client(&self) -> ApiClient {
        self.api.borrow().clone()
    }

    /// Lets later calls use this client, unless they have left `endpoint` in the meantime.
    fn share(&self, api: ApiClient, endpoint: &str) {
        if self.api.borrow().endpoint() == endpoint {
            self.api.replace(api);
        }
    }

    fn intervals(&self) -> Intervals {
        Intervals::new(self.interval, self.members.borrow().unwrap_or(0))
    }

    async fn send(&self, update: Update) {
        // The receiver outlives the sources.
        self.updates.send(update).await.ok();
    }
}

/// Returns the endpoints of the command line, and then the other control-plane nodes.
fn with_control_plane(given: &[String], reply: &MembersReply) -> Vec<String> {
    let is_given = |address: &str| {
        given.iter().any(|one| address == one || address == format!("{one}:{DEFAULT_PORT}"))
    };
    let members = reply.members.iter().filter(|member| member.role() == NodeRole::ControlPlane);
    let others = members.map(|member| &member.address);
    let others = others.filter(|address| !address.is_empty() && !is_given(address));
    given.iter().chain(others).cloned().collect()
}

/// Returns an empty reply after a failure: the other subjects are still worth showing.
async fn describe(mut api: ApiClient, subject: Subject) -> DescribeMachineReply {
    let request = DescribeMachineRequest { subject: subject.into() };
    api.describe_machine("describe the machine", request).await.unwrap_or_default()
}

/// Runs `read` for a part of the focus, and starts it anew when that part changes.
async fn follow_focus<T: Clone + PartialEq, F: Future<Output = Infallible>>(
    mut focus: watch::Receiver<Focus>,
    part: impl Fn(&Focus) -> Option<T>,
    read: impl Fn(T) -> F,
) -> Infallible {
    loop {
        let current = part(&focus.borrow());
        let reading = async {
            match current.clone() {
                Some(target) => read(target).await,
                None => pending().await,
            }
        };
        tokio::select! {
            never = reading => match never {},
            Ok(_) = focus.wait_for(|focus| part(focus) != current) => {}
        }
    }
}
