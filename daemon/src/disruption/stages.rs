//! The later stages of an upgrade of Kubernetes on a control-plane node. It runs the release already, and restarts the
//! units of the stage with its programs. They return to their former programs unless the leader accepts them in time.
//! The earlier stages of a rollback are the same steps backwards.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Instant;

use anyhow::{Result, anyhow};
use muster_kubernetes::release;
use muster_types::kubernetes::UpgradeStage;
use muster_units::units::UnitName;
use tokio::task::spawn_blocking;
use tokio::time::sleep;
use tracing::{info, warn};

use super::former_programs;
use super::job::{Attempt, DisruptionProgress, Job};
use super::kubernetes::PreviousPrograms;
use super::order::TrialVerdict;
use super::upgrade::UpgradeOrder;
use crate::machine::node_paths::NodePaths;
use crate::status::StatusReader;
use crate::status::unit_orders::UnitOrders;

/// The process of each unit.
type Processes = BTreeMap<UnitName, Option<u32>>;

/// Carries out the stages. Cheap to clone.
#[derive(Debug, Clone)]
pub(super) struct Stages {
    paths: Arc<NodePaths>,
    trial: Arc<Mutex<Option<StageTrial>>>,
    /// Ends a trial whose orders no longer arrive.
    timer: Arc<Job>,
    /// Sets the programs for the next start of each unit. Tests replace it, because it writes to `/run`.
    select: fn(UpgradeStage) -> io::Result<()>,
}

/// The last attempt at a stage. A new `musterd` starts the units as they were before it, and begins it again.
#[derive(Debug)]
struct StageTrial {
    attempt: Attempt,
    begun: Instant,
    /// The processes before it.
    before: Processes,
    failure: Option<String>,
}

/// The next action for an order.
#[derive(Debug, PartialEq, Eq)]
enum StageAction {
    Begin,
    Confirm,
    /// Undo the stage, for this reason.
    FallBack(String),
    Report(DisruptionProgress),
}

/// Returns the stages whose units must change their programs for an order. Those up to `reached` run the release.
fn due_stages(order: &UpgradeOrder, reached: UpgradeStage) -> Vec<UpgradeStage> {
    let (after, last) =
        if order.is_rollback { (order.stage, reached) } else { (reached, order.stage) };
    UpgradeStage::ALL.into_iter().filter(|stage| after < *stage && *stage <= last).collect()
}

/// Decides the next action. `processes`: those of the stage's units.
fn next(
    order: &UpgradeOrder,
    trial: Option<&StageTrial>,
    processes: &Processes,
    now: Instant,
) -> StageAction {
    let Some(trial) = trial.filter(|trial| trial.attempt == order.attempt) else {
        return match &order.drain {
            DisruptionProgress::Done => StageAction::Begin,
            drain => StageAction::Report(drain.clone()),
        };
    };
    if let Some(failure) = &trial.failure {
        return StageAction::Report(DisruptionProgress::Failed(failure.clone()));
    }
    let is_new =
        |(unit, pid): (_, &Option<u32>)| pid.is_some() && trial.before.get(unit) != Some(pid);
    let has_restarted = processes.iter().all(is_new);
    match &order.verdict {
        TrialVerdict::Rejected(reason) => StageAction::FallBack(reason.clone()),
        TrialVerdict::Accepted if has_restarted => StageAction::Confirm,
        _ if now - trial.begun > order.deadline => {
            StageAction::FallBack("the node did not become ready in time".to_owned())
        }
        _ if has_restarted => StageAction::Report(DisruptionProgress::Done),
        _ => StageAction::Report(DisruptionProgress::Working),
    }
}

impl Stages {
    pub(super) fn new(paths: Arc<NodePaths>) -> Self {
        Self { paths, trial: Arc::default(), timer: Arc::default(), select: release::set_stage }
    }

    /// Carries out an order for the running release, as far as it is not yet.
    pub(super) async fn proceed(
        &self,
        order: UpgradeOrder,
        status: &StatusReader,
        orders: &UnitOrders,
    ) -> DisruptionProgress {
        let (this, status, orders) = (self.clone(), status.clone(), orders.clone());
        let stepped = spawn_blocking(move || this.step(&order, &status, &orders)).await;
        stepped.map_or(DisruptionProgress::Working, |progress| {
            progress.unwrap_or_else(DisruptionProgress::from)
        })
    }

    /// Repeats an order after its deadline, without a verdict.
    fn start_timer(&self, order: &UpgradeOrder, status: &StatusReader, orders: &UnitOrders) {
        let (this, status, orders) = (self.clone(), status.clone(), orders.clone());
        let order = UpgradeOrder { verdict: TrialVerdict::Open, ..order.clone() };
        self.timer.poll(order.attempt, async move {
            sleep(order.deadline).await;
            this.proceed(order, &status, &orders).await
        });
    }

    /// Blocks.
    fn step(
        &self,
        order: &UpgradeOrder,
        status: &StatusReader,
        orders: &UnitOrders,
    ) -> Result<DisruptionProgress> {
        let mut trial = self.trial.lock().unwrap_or_else(PoisonError::into_inner);
        let reached =
            former_programs::stage(&self.paths.state_dir).unwrap_or(UpgradeStage::Kubelets);
        let due = due_stages(order, reached);
        let previous = if order.is_rollback {
            PreviousPrograms::find(&self.paths, &order.left)?
        } else {
            None
        };
        if due.is_empty() || order.is_rollback && previous.is_none() {
            return Ok(DisruptionProgress::Done);
        }
        let is_due = |unit: &UnitName| due.contains(&UpgradeStage::of_unit(unit.as_str()));
        let processes = status.get(|node| {
            let units = node.units.iter().filter(|(unit, _)| is_due(unit));
            let processes = units.map(|(unit, published)| (*unit, published.status.pid));
            node.kubernetes.specs.is_some().then(|| processes.collect::<Processes>())
        });
        let Some(processes) = processes else { return Ok(DisruptionProgress::Working) };
        let restart_with = |stage, restart: fn(&UnitOrders, UnitName)| {
            (self.select)(stage)?;
            for unit in processes.keys() {
                orders.give_turn(*unit);
                restart(orders, *unit);
            }
            anyhow::Ok(())
        };
        let now = Instant::now();
        match next(order, trial.as_ref(), &processes, now) {
            StageAction::Begin => {
                if let Some(previous) = previous {
                    previous.provide(&self.paths.state_dir)?;
                }
                restart_with(order.stage, UnitOrders::restart_or_start)?;
                info!(stage = order.stage.as_str(), "units restart with other programs");
                let (attempt, before) = (order.attempt, processes);
                *trial = Some(StageTrial { attempt, begun: now, before, failure: None });
                self.start_timer(order, status, orders);
                Ok(DisruptionProgress::Working)
            }
            StageAction::Confirm => {
                former_programs::set_stage(&self.paths.state_dir, order.stage)?;
                Ok(DisruptionProgress::Done)
            }
            StageAction::FallBack(reason) => {
                restart_with(reached, UnitOrders::restart)?;
                warn!(stage = order.stage.as_str(), reason, "units undo their stage");
                let units: Vec<_> = processes.keys().map(|unit| unit.as_str()).collect();
                let programs = if order.is_rollback { "release" } else { "former programs" };
                let failure =
                    format!("{} returned to the {programs}: {reason}", units.join(" and "));
                if let Some(trial) = trial.as_mut() {
                    trial.failure = Some(failure.clone());
                }
                Err(anyhow!(failure))
            }
            StageAction::Report(progress) => Ok(progress),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use muster_kubernetes::spec::NodeSpec;
    use muster_messages::node::disrupt_request::Drain;
    use muster_release::Digest;
    use muster_types::kubernetes::SCHEDULER;
    use muster_types::kubernetes::UpgradeStage::{ApiServers, Controllers, Kubelets};
    use muster_units::units::UnitStatus;
    use tokio::sync::watch;

    use super::DisruptionProgress::{Done, Failed, Working};
    use super::StageAction::{Begin, Confirm, FallBack, Report};
    use super::TrialVerdict::{Accepted, Open, Rejected};
    use super::*;
    use crate::status::{PublishedUnit, StatusWriter};

    fn order(stage: UpgradeStage, deadline: Duration) -> UpgradeOrder {
        UpgradeOrder {
            attempt: (1, 1),
            drain: Done,
            permission: Drain::Done,
            release: Digest::of(b""),
            is_rollback: false,
            left: Digest::of(b"").into(),
            verdict: Open,
            starts_twice: false,
            is_proven: false,
            deadline,
            stage,
        }
    }

    /// Returns the status of a control-plane node that has started its units.
    fn started_node() -> StatusWriter {
        let status = StatusWriter::new(None, Vec::new());
        status.set_kubernetes_specs(watch::channel(Arc::new(NodeSpec::example())).1);
        status
    }

    #[test]
    fn a_stage_stays_only_if_its_new_processes_are_accepted_in_time() {
        let kubelet = |pid| Processes::from([(UnitName::new("kubelet"), pid)]);
        let begun = Instant::now();
        let trial = StageTrial { attempt: (1, 1), begun, before: kubelet(Some(7)), failure: None };
        let decide = |trial, verdict, pid, seconds| {
            let order = UpgradeOrder { verdict, ..order(Kubelets, Duration::from_secs(10)) };
            next(&order, trial, &kubelet(pid), begun + Duration::from_secs(seconds))
        };
        assert_eq!(decide(None, Accepted, Some(8), 0), Begin, "musterd has restarted");
        let undrained = UpgradeOrder { drain: Working, ..order(Kubelets, Duration::ZERO) };
        assert_eq!(next(&undrained, None, &kubelet(Some(7)), begun), Report(Working));
        let earlier = StageTrial { attempt: (1, 0), before: kubelet(None), failure: None, begun };
        assert_eq!(decide(Some(&earlier), Open, Some(8), 0), Begin);
        for pid in [Some(7), None] {
            assert_eq!(decide(Some(&trial), Accepted, pid, 1), Report(Working));
        }
        assert_eq!(decide(Some(&trial), Open, Some(8), 10), Report(Done));
        assert_eq!(decide(Some(&trial), Accepted, Some(8), 11), Confirm);
        assert!(matches!(decide(Some(&trial), Open, Some(8), 11), FallBack(_)));
        assert_eq!(decide(Some(&trial), Rejected("no".into()), Some(8), 1), FallBack("no".into()));
        let failed = StageTrial {
            attempt: (1, 1),
            begun,
            before: kubelet(None),
            failure: Some("no".into()),
        };
        assert_eq!(decide(Some(&failed), Accepted, Some(9), 1), Report(Failed("no".into())));
    }

    #[test]
    fn an_upgrade_only_adds_stages_and_a_rollback_only_takes_them_back() {
        let due = |is_rollback, reached, stage| {
            due_stages(&UpgradeOrder { is_rollback, ..order(stage, Duration::ZERO) }, reached)
        };
        assert_eq!(due(false, ApiServers, Kubelets), [Controllers, Kubelets]);
        assert_eq!(due(true, Kubelets, Controllers), [Kubelets]);
        assert_eq!(due(true, Controllers, ApiServers), [Controllers]);
        assert_eq!(due(false, Kubelets, Controllers).len(), 0);
        assert_eq!(due(true, ApiServers, Controllers).len(), 0);
    }

    /// The runtime has one thread, so the timer cannot run between the two orders.
    #[tokio::test]
    async fn the_timer_undoes_a_stage_whose_orders_have_ended_unless_it_was_accepted() {
        static SELECTED: Mutex<Option<UpgradeStage>> = Mutex::new(None);
        for (verdict, kept, restarts) in [(Open, ApiServers, 2), (Accepted, Controllers, 1)] {
            let root = tempfile::tempdir().unwrap();
            former_programs::keep(root.path(), None, ApiServers).unwrap();
            let paths = NodePaths { state_dir: root.path().to_owned(), ..NodePaths::default() };
            let mut stages = Stages::new(Arc::new(paths));
            stages.select = |stage| {
                *SELECTED.lock().unwrap() = Some(stage);
                Ok(())
            };
            let (node, orders) = (started_node(), UnitOrders::default());
            let scheduler = node.register_unit(UnitName::new(SCHEDULER));
            let first = order(Controllers, Duration::from_millis(20));
            assert_eq!(stages.step(&first, &node.reader(), &orders).unwrap(), Working);
            let status = UnitStatus { pid: Some(8), ..UnitStatus::STOPPED };
            scheduler.publish(PublishedUnit { status, ..PublishedUnit::STOPPED });
            // A deadline that only the timer reaches.
            let last = UpgradeOrder { verdict, ..order(Controllers, Duration::from_hours(1)) };
            assert_eq!(stages.step(&last, &node.reader(), &orders).unwrap(), Done);

            assert!(stages.timer.has_begun(first.attempt));
            while stages.timer.poll(first.attempt, std::future::pending()) == Working {
                sleep(Duration::from_millis(5)).await;
            }
            assert_eq!(*SELECTED.lock().unwrap(), Some(kept));
            assert_eq!(former_programs::stage(root.path()), Some(kept));
            assert_eq!(orders.watch(UnitName::new(SCHEDULER)).get().restarts, restarts);
            let late = stages.step(&last, &node.reader(), &orders).unwrap();
            assert_eq!(matches!(late, Failed(why) if why.ends_with("in time")), kept == ApiServers);
        }
    }
}
