//! Starts the controllers that every control-plane node has, with or without Kubernetes.

use std::sync::Arc;

use muster_gossip::LivenessView;
use tokio::sync::watch;

use super::MemberTasks;
use crate::audit::leader_events::LeaderEventController;
use crate::backup::snapshots::SnapshotController;
use crate::config::trial::TrialController;
use crate::controller::{Controller, Runtime};
use crate::etcd::membership::EtcdMembershipController;
use crate::history::progress::ProgressController;
use crate::operations::Operations;
use crate::releases::first_keys::FirstKeysController;
use crate::self_management::gitops::GitOpsController;
use crate::self_management::healing::HealingController;
use crate::self_management::node_files::NodeFileController;
use crate::self_management::survey::SurveyController;
use crate::status::StatusWriter;

pub(super) fn start(
    member_tasks: &mut MemberTasks,
    operations: &Arc<Operations>,
    status: &StatusWriter,
    liveness: watch::Receiver<LivenessView>,
) {
    let MemberTasks { tasks, stop, .. } = member_tasks;
    let runtime = Runtime::new(operations.group.clone(), &status.reader(), stop.clone());
    let mut leader = LeaderTasks { runtime: &runtime, tasks, operations };
    leader.add(|operations| TrialController(operations.group.clone()));
    leader.add(|operations| FirstKeysController(operations.group.clone()));
    leader.add(|operations| ProgressController::new(operations.group.clone()));
    leader.add(move |operations| {
        LeaderEventController::new(operations.group.clone(), liveness.clone())
    });
    let writer = status.clone();
    leader.add(move |operations| {
        EtcdMembershipController::new(operations.group.clone(), writer.clone())
    });
    leader.add(NodeFileController);
    leader.add(HealingController::new);
    leader.add(GitOpsController::new);
    let survey = SurveyController::new(Arc::clone(operations), status.clone());
    tasks.spawn(SurveyController::NAME, runtime.always(survey));
    let snapshots = SnapshotController::new(operations.backup_taker(), status.clone());
    tasks.spawn("etcd-snapshots", snapshots.run(stop.clone()));
}

struct LeaderTasks<'a> {
    runtime: &'a Runtime,
    tasks: &'a mut crate::process::tasks::CriticalTasks,
    operations: &'a Arc<Operations>,
}

impl LeaderTasks<'_> {
    fn add<C: Controller + 'static>(
        &mut self,
        build: impl Fn(Arc<Operations>) -> C + Send + Sync + 'static,
    ) {
        let operations = Arc::clone(self.operations);
        self.runtime.spawn_for_leader(self.tasks, move || build(Arc::clone(&operations)));
    }
}
