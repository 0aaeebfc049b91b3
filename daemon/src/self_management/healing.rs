//! Replaces a silent control-plane node by a standby. `muster_state::healing_obstacles` decides.
//! No admin is there to consent, so neither node may lose a disk or an interface with its role.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, bail, ensure};
use muster_state::command::{ChangeRoles, RecordEvent};
use muster_state::{
    AuditActor, ClusterState, Command, Member, ObservedEvent, healing_obstacles, silent_voters,
};
use muster_types::NodeId;
use muster_types::backoff::Backoff;
use tokio::time::Instant;
use tracing::{info, warn};

use crate::config::role_settings::{NodeFileSummary, healing_obstacle};
use crate::config::{agreed, voters};
use crate::controller::Controller;
use crate::operations::Operations;
use crate::operations::roles::CHECK_TIMEOUT;
use crate::status::shutdown::SWITCH_ON_TIME;

const INTERVAL: Duration = Duration::from_secs(1);

/// It lives for one term, so every leader waits for a whole grace period.
pub(crate) struct HealingController {
    operations: Arc<Operations>,
    silences: BTreeMap<NodeId, Silence>,
    /// All control-plane nodes have answered at once in this term.
    has_seen_all: bool,
}

/// What this leader has seen of a silent node.
struct Silence {
    since: Instant,
    /// The last event about it.
    reported: Option<String>,
}

impl Controller for HealingController {
    const NAME: &'static str = "healing";
    // A longer delay could miss that a node has answered in between.
    const RETRY: Backoff = Backoff::new(INTERVAL, INTERVAL);

    async fn round(&mut self) -> Result<Duration> {
        // A silence goes on only if this round observes it too.
        let mut earlier = std::mem::take(&mut self.silences);
        let group = &self.operations.group;
        let state = group.state();
        let config = agreed::of_state(&state).map_err(anyhow::Error::msg)?;
        let Some(configured) = config.healing_grace_period() else { return Ok(INTERVAL) };
        if group.recent_evidence().answering().is_superset(&state.control_plane_ids()) {
            self.has_seen_all = true;
            return Ok(INTERVAL);
        }
        // After a shutdown of the cluster, a silent machine may just not be switched on yet.
        let may_be_late =
            !self.has_seen_all && self.operations.node.status.cluster_shutdown().is_switching_on();
        let grace_period = if may_be_late { configured.max(SWITCH_ON_TIME) } else { configured };
        let evidence = voters::observe(group).await.context("cannot probe the voters")?;
        let mut result = Ok(INTERVAL);
        for node in silent_voters(&state, &evidence) {
            let new = Silence { since: Instant::now(), reported: None };
            let mut silence = earlier.remove(&node).unwrap_or(new);
            let report = if silence.since.elapsed() < grace_period {
                format!("it is silent, and is replaced after {} s", grace_period.as_secs())
            } else if let Err(obstacle) = Box::pin(self.replace(node)).await {
                let name = state.name_or_id(&node);
                result = Err(anyhow!("{name} is not replaced, because {obstacle}"));
                format!("it is not replaced, because {obstacle}")
            } else {
                self.silences.clear();
                return Ok(INTERVAL);
            };
            if silence.reported.as_ref() != Some(&report) {
                match self.record(node, report.clone()).await {
                    Ok(()) => silence.reported = Some(report),
                    Err(error) => result = Err(error),
                }
            }
            self.silences.insert(node, silence);
        }
        result
    }
}

impl HealingController {
    pub(crate) fn new(operations: Arc<Operations>) -> Self {
        Self { operations, silences: BTreeMap::new(), has_seen_all: false }
    }

    async fn record(&self, node: NodeId, report: String) -> Result<()> {
        warn!(node = self.operations.name(&node), report, "a control-plane node is silent");
        let event = ObservedEvent::Healing { report };
        let record = Command::RecordEvent(RecordEvent { node, event, nonce: rand::random() });
        self.operations.propose(record).await.context("cannot record an event")?;
        Ok(())
    }

    /// Promotes the first standby that is fit. The error has the reasons against each.
    async fn replace(&self, silent: NodeId) -> Result<()> {
        let state = self.state_for_replacing(silent).await?;
        let mut reasons = Vec::new();
        for standby in standbys_in_order(&state) {
            // The check below runs programs on the standby, so it is not repeated every second in vain.
            if let Some(file) = NodeFileSummary::recorded(&state, &standby.id)
                && let Some(obstacle) = healing_obstacle(&state, standby, Some(&file))
            {
                reasons.push(obstacle);
                continue;
            }
            let worker = match self.operations.check_promotion(&state, standby, CHECK_TIMEOUT).await
            {
                Ok(worker) => worker,
                Err(error) => {
                    reasons.push(error.reason);
                    continue;
                }
            };
            // A busy standby takes long, and an admin may have changed anything meanwhile.
            let now = self.state_for_replacing(silent).await?;
            let heals = agreed::of_state(&now).is_ok_and(|it| it.healing_grace_period().is_some());
            if !heals || !now.is_standby(&standby.id) {
                bail!("an admin has just withdrawn the standby or the setting");
            }
            if let Some(obstacle) = healing_obstacle(&now, standby, worker.file.as_ref()) {
                reasons.push(obstacle);
                continue;
            }
            info!(silent = state.name_or_id(&silent), standby = %standby.name, "replacing a control-plane node");
            let change = ChangeRoles {
                demote: Some(silent),
                promote: Some(worker.promotion),
                by: AuditActor::Cluster,
                decided_index: state.index(),
            };
            self.operations.propose(Command::ChangeRoles(change)).await?;
            return Ok(());
        }
        bail!(reasons.join("; "))
    }

    /// Returns the current state, if it allows the demotion of the silent node.
    async fn state_for_replacing(&self, silent: NodeId) -> Result<Arc<ClusterState>> {
        let state = self.operations.current().await?;
        let file = NodeFileSummary::recorded(&state, &silent);
        if let Some(member) = state.member(&silent)
            && let Some(obstacle) = healing_obstacle(&state, member, file.as_ref())
        {
            bail!(obstacle);
        }
        let is_apart = self.operations.group.standing().borrow().apart.contains(&silent);
        ensure!(!is_apart, "it has another history, which a demotion would erase");
        let observed = self.operations.observe(&state, None, Vec::new()).await?;
        let obstacles = healing_obstacles(&state, &observed, silent);
        ensure!(obstacles.is_empty(), obstacles.join("; "));
        Ok(state)
    }
}

/// Returns the standbys, those that are up first.
fn standbys_in_order(state: &ClusterState) -> Vec<&Member> {
    let mut standbys: Vec<_> = state.standbys().collect();
    standbys.sort_by_key(|one| (state.is_recorded_as_down(&one.id), &one.name));
    standbys
}
