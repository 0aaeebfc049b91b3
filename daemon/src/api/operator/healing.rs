//! The leader's controller that replaces a silent control-plane node by a standby. `muster_state::healing_obstacles` decides.
//! No admin is there to consent, so neither node may lose a disk or an interface with its role.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use muster_state::command::{ChangeRoles, RecordEvent};
use muster_state::{
    AuditActor, ClusterState, Command, Member, ObservedEvent, healing_obstacles, silent_voters,
};
use muster_types::NodeId;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

use super::context::OperatorContext;
use super::roles::CHECK_TIMEOUT;
use crate::config::role_settings::{NodeFileSummary, healing_obstacle};
use crate::config::{agreed, voters};

const INTERVAL: Duration = Duration::from_secs(1);

/// What this leader has seen of a silent node. Another leader begins again.
#[derive(Debug)]
struct Silence {
    since: Instant,
    /// The last event about it.
    reported: Option<String>,
}

/// Runs until `stop`.
pub async fn run(context: Arc<OperatorContext>, stop: CancellationToken) {
    let mut silent = BTreeMap::new();
    let heal = async {
        loop {
            context.group.sleep_as_leader(INTERVAL).await;
            if context.watch_voters(&mut silent).await.is_none() {
                silent.clear();
                sleep(INTERVAL).await;
            }
        }
    };
    stop.run_until_cancelled(Box::pin(async { tokio::join!(heal, context.keep_node_files()) }))
        .await;
}

impl OperatorContext {
    /// Makes one observation, and acts on it. Returns `None` if no grace period runs.
    async fn watch_voters(&self, silent: &mut BTreeMap<NodeId, Silence>) -> Option<()> {
        let state = self.group.is_leader().then(|| self.group.state())?;
        let grace = agreed::of_state(&state).ok()?.healing_grace_period()?;
        if self.group.recent_evidence().answering().is_superset(&state.control_plane_ids()) {
            return None;
        }
        let now = silent_voters(&state, &voters::observe(&self.group).await.ok()?);
        silent.retain(|node, _| now.contains(node));
        for node in now {
            let silence =
                silent.entry(node).or_insert(Silence { since: Instant::now(), reported: None });
            let report = if silence.since.elapsed() < grace {
                format!("it is silent, and is replaced after {} s", grace.as_secs())
            } else if let Err(why) = self.replace(node).await {
                format!("it is not replaced, because {why}")
            } else {
                return None;
            };
            if silence.reported.as_ref() != Some(&report) {
                warn!(node = self.name(&node), report, "a control-plane node is silent");
                let event = ObservedEvent::Healing { report: report.clone() };
                let record = RecordEvent { node, event, nonce: rand::random() };
                self.propose(Command::RecordEvent(record)).await.ok();
                silence.reported = Some(report);
            }
        }
        Some(())
    }

    /// The error has the reasons against it.
    async fn replace(&self, silent: NodeId) -> Result<(), String> {
        let state = self.state_for_replacing(silent).await?;
        let mut reasons = Vec::new();
        for standby in in_order(&state) {
            // The check below runs programs on the standby, so it is not repeated every second in vain.
            let recorded = NodeFileSummary::recorded(&state, &standby.id);
            let obstacle = recorded.and_then(|file| healing_obstacle(&state, standby, Some(&file)));
            if let Some(obstacle) = obstacle {
                reasons.push(obstacle);
                continue;
            }
            let worker = match self.check_promotion(&state, standby, CHECK_TIMEOUT).await {
                Ok(worker) => worker,
                Err(status) => {
                    reasons.push(describe(status));
                    continue;
                }
            };
            // A busy standby takes long, and an admin may have changed anything meanwhile.
            let now = self.state_for_replacing(silent).await?;
            let heals = agreed::of_state(&now).is_ok_and(|it| it.healing_grace_period().is_some());
            if !heals || !now.is_standby(&standby.id) {
                return Err("an admin has just withdrawn the standby or the setting".to_owned());
            }
            if let Some(obstacle) = healing_obstacle(&now, standby, worker.file.as_ref()) {
                reasons.push(obstacle);
                continue;
            }
            info!(silent = self.name(&silent), standby = %standby.name, "replacing a control-plane node");
            let (demote, promote) = (Some(silent), Some(worker.promotion));
            let (by, decided_index) = (AuditActor::Cluster, state.index());
            let change = ChangeRoles { demote, promote, by, decided_index };
            return self.propose(Command::ChangeRoles(change)).await.map(drop).map_err(describe);
        }
        Err(reasons.join("; "))
    }

    /// Returns the current state, if it allows the demotion of the silent node.
    async fn state_for_replacing(&self, silent: NodeId) -> Result<Arc<ClusterState>, String> {
        let state = self.current().await.map_err(describe)?;
        let file = NodeFileSummary::recorded(&state, &silent);
        let own =
            state.member(&silent).and_then(|own| healing_obstacle(&state, own, file.as_ref()));
        own.map_or(Ok(()), Err)?;
        let observed = self.observe(&state, None, Vec::new()).await.map_err(describe)?;
        let reasons = healing_obstacles(&state, &observed, silent);
        if reasons.is_empty() { Ok(state) } else { Err(reasons.join("; ")) }
    }
}

#[expect(clippy::needless_pass_by_value, reason = "for `map_err`")]
fn describe(status: tonic::Status) -> String {
    status.message().to_owned()
}

/// Returns the standbys, those that are up first.
fn in_order(state: &ClusterState) -> Vec<&Member> {
    let mut standbys: Vec<_> = state.standbys().collect();
    standbys.sort_by_key(|one| (state.is_recorded_as_down(&one.id), &one.name));
    standbys
}
