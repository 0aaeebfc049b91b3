//! This node's steps in a shutdown of the whole cluster. The first order is enough: further ones only let a step begin
//! before its time. Needs neither a leader nor the API of Kubernetes.

mod record;

use std::io::ErrorKind;
use std::sync::Arc;
use std::time::Duration;

use muster_kubernetes::shutdown::{NodePods, VolumeKind};
use muster_messages::operator::{NodeShutdown, ShutDownClusterRequest, ShutdownStep};
use muster_state::PowerAction;
use muster_types::error::chain;
use muster_types::kubernetes::{CONTROLLER_MANAGER, KUBELET, SCHEDULER};
use muster_types::text::sanitize;
use muster_units::units::UnitName;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

use crate::machine::hooks::HookProgram;
use crate::membership::node_reset::driver_action;
use crate::process::clock::since_boot;
use crate::status::shutdown::{ClusterShutdown, SWITCH_ON_TIME, Schedule, ShutdownState};
use crate::status::{LocalNode, NodeStatus};

/// kubelet would start the pods again. Once it is silent, the controller manager would take them out of their Services, and
/// with them the storage. Later it would evict them.
const FIRST_UNITS: [&str; 3] = [KUBELET, CONTROLLER_MANAGER, SCHEDULER];

/// Longest wait for those units, and for the API.
const MAX_WAIT: Duration = Duration::from_secs(10);

/// Longest wait for Kubernetes' parts after a start of `musterd`. A worker without a control plane needs more than 10 s.
const START_WAIT: Duration = Duration::from_secs(45);

/// Time limit for the record. The shutdown goes on without it.
const RECORD_TIMEOUT: Duration = Duration::from_secs(1);

const DRIVER_TIMEOUT: Duration = Duration::from_mins(2);

/// Problems that a node reports. Its log has all.
const MAX_PROBLEMS: usize = 5;

/// Takes an order, unless it is a dry run. Returns this node's progress.
pub(crate) fn answer(node: &LocalNode, request: &ShutDownClusterRequest) -> NodeShutdown {
    let shutdown = node.status.cluster_shutdown();
    if !request.dry_run {
        let [within, elapsed] = [request.within_ms, request.elapsed_ms].map(Duration::from_millis);
        let schedule = Schedule::new(since_boot(), within, elapsed);
        shutdown.0.send_modify(|state| state.order(schedule, request.step()));
    }
    let state =
        if request.dry_run { ShutdownState::default() } else { shutdown.0.borrow().clone() };
    let driver_error =
        state.driver_error.or_else(|| HookProgram::driver(&node.paths.config_dir).err());
    NodeShutdown {
        is_reached: true,
        completed: state.completed.into(),
        driver_error: driver_error.unwrap_or_default(),
        problems: state.problems,
        ..NodeShutdown::default()
    }
}

/// Reads the record at once, so that no unit starts in a shutdown. The returned task runs until `stop`.
pub(crate) fn start(node: Arc<LocalNode>, stop: CancellationToken) -> impl Future<Output = ()> {
    let shutdown = node.status.cluster_shutdown();
    match std::fs::read_to_string(record::path(&node.paths.state_dir)) {
        Ok(text) => {
            let boot = muster_files::boot_id().ok();
            let schedule = boot.and_then(|boot| record::unfinished(&text, &boot, since_boot()));
            shutdown.0.send_modify(|state| {
                (state.schedule, state.is_switching_on) = (schedule, schedule.is_none());
            });
        }
        Err(error) if error.kind() == ErrorKind::NotFound => {}
        Err(error) => warn!(error = chain(&error), "cannot read the record of a shutdown"),
    }
    if shutdown.has_begun() {
        stop_first_units(&node);
    }
    let steps = Steps { state: shutdown.0.subscribe(), shutdown, node };
    async move {
        stop.run_until_cancelled(Box::pin(steps.run())).await;
    }
}

struct Steps {
    node: Arc<LocalNode>,
    shutdown: ClusterShutdown,
    state: watch::Receiver<ShutdownState>,
}

impl Steps {
    async fn run(mut self) {
        if self.shutdown.is_switching_on() {
            self.await_late_machines().await;
        }
        loop {
            self.until(|state| state.schedule.is_some() && state.completed < ShutdownStep::Pods)
                .await;
            info!("the cluster shuts down");
            stop_first_units(&self.node);
            self.record(Some(self.schedule())).await;
            let pods = Box::pin(self.find_pods()).await;
            let steps = [ShutdownStep::FileVolumes, ShutdownStep::BlockVolumes, ShutdownStep::Pods];
            for (number, step) in steps.into_iter().enumerate() {
                if let Some(pods) = &pods {
                    Box::pin(self.make(pods, number, step)).await;
                }
                info!(step = step.as_str_name(), "a step of the shutdown is over");
                self.shutdown.0.send_modify(|state| state.completed = step);
                self.await_others(number, step).await;
            }
            self.record(None).await;
            self.power_off().await;
        }
    }

    async fn await_late_machines(&self) {
        if timeout(SWITCH_ON_TIME, self.shutdown.begun()).await.is_err() {
            self.shutdown.0.send_modify(|state| state.is_switching_on = false);
            let removed = tokio::fs::remove_file(record::path(&self.node.paths.state_dir)).await;
            if let Err(error) = removed {
                warn!(error = chain(&error), "cannot delete the record of a shutdown");
            }
        }
    }

    /// Waits until kubelet has ended. `None` on a node without Kubernetes.
    async fn find_pods(&self) -> Option<NodePods> {
        self.node.paths.kubernetes.as_ref()?;
        let limit = || MAX_WAIT.min(self.schedule().time_for(0, since_boot()) / 5);
        let parts =
            |node: &NodeStatus| node.kubernetes.specs.clone().zip(node.kubernetes.runtime.clone());
        let patience = START_WAIT.min(time_left(self.schedule(), 2));
        self.until_status(patience, |it| parts(it).is_some()).await;
        let Some((specs, runtime)) = self.node.status.get(parts) else {
            let problem = "Kubernetes has not started on it, so it cannot stop any pod that runs";
            warn!(problem, "the shutdown is incomplete");
            self.shutdown.0.send_modify(|state| state.problems.push(problem.to_owned()));
            return None;
        };
        let has_ended = |node: &NodeStatus| {
            node.units.get(&UnitName::new(KUBELET)).is_none_or(|unit| unit.status.pid.is_none())
        };
        let (pods, ()) = tokio::join!(
            NodePods::list(&specs, &runtime, limit()),
            self.until_status(limit(), has_ended)
        );
        if !self.node.status.get(has_ended) {
            warn!("kubelet has not ended in time");
        }
        Some(pods)
    }

    async fn make(&mut self, pods: &NodePods, number: usize, step: ShutdownStep) {
        let problems = loop {
            let schedule = self.schedule();
            let time = schedule.time_for(number, since_boot());
            let work = async {
                match step {
                    ShutdownStep::FileVolumes => pods.release(VolumeKind::File, time).await,
                    ShutdownStep::BlockVolumes => pods.release(VolumeKind::Block, time).await,
                    _ => pods.stop_rest(time).await,
                }
            };
            tokio::select! {
                problems = Box::pin(work) => break problems,
                // The step begins again, with less time.
                () = self.until(|state| state.schedule != Some(schedule)) => {}
            }
            self.record(Some(self.schedule())).await;
        };
        for problem in &problems {
            warn!(problem, "a step of the shutdown is incomplete");
        }
        self.shutdown.0.send_modify(|state| {
            state.problems.extend(problems.iter().map(|problem| sanitize(problem)));
            state.problems.truncate(MAX_PROBLEMS);
        });
    }

    /// Waits until all nodes have completed a step, or its time is over.
    async fn await_others(&mut self, number: usize, step: ShutdownStep) {
        loop {
            let schedule = self.schedule();
            tokio::select! {
                () = sleep(time_left(schedule, number)) => return,
                () = self.until(|it| it.allowed > step || it.schedule != Some(schedule)) => {}
            }
            if self.schedule() == schedule {
                return;
            }
            self.record(Some(self.schedule())).await;
        }
    }

    async fn power_off(&self) {
        info!("the shutdown of the cluster calls the driver of this machine");
        let action = [driver_action(PowerAction::PowerOff)];
        let error = match HookProgram::driver(&self.node.paths.config_dir) {
            Ok(driver) => {
                let begun = Instant::now();
                let error = driver.run(&action, DRIVER_TIMEOUT).await.err();
                // The machine's shutdown may end the driver.
                let has_hung = begun.elapsed() >= DRIVER_TIMEOUT;
                error.filter(|error| has_hung || !error.is_interrupted).map(|it| it.to_string())
            }
            Err(missing) => Some(missing),
        };
        if let Some(error) = &error {
            warn!(error, "this machine stays on, with its pods stopped");
        }
        self.shutdown.0.send_modify(|state| {
            (state.completed, state.driver_error) = (ShutdownStep::PowerOff, error);
        });
    }

    async fn record(&self, schedule: Option<Schedule>) {
        let written = timeout(RECORD_TIMEOUT, record::write(&self.node.paths.state_dir, schedule));
        if let Err(error) = written.await.unwrap_or_else(|late| Err(late.into())) {
            warn!(error = chain(&*error), "cannot record the shutdown");
        }
    }

    fn schedule(&self) -> Schedule {
        self.state.borrow().schedule.expect("the steps begin with an order")
    }

    async fn until(&mut self, holds: impl FnMut(&ShutdownState) -> bool) {
        self.state.wait_for(holds).await.expect("`self` has the sender");
    }

    async fn until_status(&self, limit: Duration, holds: impl Fn(&NodeStatus) -> bool) {
        let mut status = self.node.status.clone();
        let held =
            async { while !status.get_and_update(&holds) && status.changed().await.is_ok() {} };
        timeout(limit, held).await.ok();
    }
}

fn stop_first_units(node: &LocalNode) {
    for unit in FIRST_UNITS {
        node.orders.stop_finally(UnitName::new(unit));
    }
}

fn time_left(Schedule(ends): Schedule, number: usize) -> Duration {
    ends[number].saturating_sub(since_boot())
}
