//! Safeguards right before a node gets the disruption slot, and before the node gives it back: a copy of etcd's
//! data, a look at the pods, a comparison of states, and the operator's own checks. Also the re-encryption of Secrets before their old key
//! is dropped. Each may pause the rollout.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use muster_kubernetes::api::{KubernetesApiClient, secrets};
use muster_kubernetes::spec::KeyFile;
use muster_state::command::RolloutStep;
use muster_state::rollout::{Disruption, NodeProgress, Rollout, RolloutObservation, RolloutPhase};
use muster_state::{ClusterState, Command};
use muster_types::error::chain;
use muster_types::{LogIndex, NodeId, UnixMillis};
use tokio::time::{Instant, timeout};
use tracing::{debug, info, warn};

use crate::etcd::snapshot::{self as etcd_snapshot, ROLLOUT_RESERVE, SnapshotError};
use crate::etcd::snapshot_source;
use crate::machine::node_paths::NodePaths;
use crate::machine::state_dir::ETCD_BEFORE_ROLLOUT;
use crate::pki::etcd_clients;
use crate::pki::etcd_clients::EtcdClients;
use crate::process::clock;
use crate::raft::RaftGroup;
use crate::rollout::gates;
use crate::rollout::pods::PodGuard;
use crate::rollout::user_check::{self, UserCheckPhase};
use crate::status::LocalNode;
use crate::status::StatusReader;

/// Time for which the leader tries to copy etcd's data, or to write Secrets, before it pauses the rollout. etcd may
/// elect a leader.
const RETRY_TIMEOUT: Duration = Duration::from_secs(30);

/// Age at which a copy is made again, if the first node still waits.
const MAX_COPY_AGE: Duration = Duration::from_mins(1);

/// Age at which the look at the pods of the next node is repeated before its grant.
const MAX_LOOK_AGE: Duration = Duration::from_secs(1);

/// Time limit for a node to report the digest of its state.
const DIGEST_TIMEOUT: Duration = Duration::from_secs(10);

/// The rollout in which a safeguard fails, and the time of its first failure.
#[derive(Debug, Default)]
struct Failures(Option<(LogIndex, Instant)>);

impl Failures {
    /// Returns the reason of a failure once it has lasted for long enough.
    fn give_up<'a>(&mut self, rollout: LogIndex, why: &'a str) -> Option<&'a str> {
        self.0.take_if(|(earlier, _)| *earlier != rollout);
        if self.0.get_or_insert_with(|| (rollout, Instant::now())).1.elapsed() < RETRY_TIMEOUT {
            debug!(why, "a safeguard has failed; retrying");
            return None;
        }
        self.0 = None;
        Some(why)
    }
}

/// The safeguards of one leader.
#[derive(Debug)]
pub(super) struct Safeguards {
    paths: Arc<NodePaths>,
    group: RaftGroup,
    status: StatusReader,
    etcd: EtcdClients,
    pods: PodGuard,
    /// The rollout before which this node has copied etcd's data, and the time of the copy.
    copied_for: Option<(LogIndex, Instant)>,
    /// Failures of the copy, or of the re-encryption.
    failures: Failures,
    /// Nodes that a check has refused after their disruption, with the time of the grant.
    refused: BTreeSet<(NodeId, UnixMillis)>,
}

impl Safeguards {
    pub(super) fn new(node: &LocalNode, group: RaftGroup) -> Self {
        Self {
            paths: Arc::clone(&node.paths),
            pods: PodGuard::new(&group, &node.status),
            group,
            status: node.status.clone(),
            etcd: EtcdClients::default(),
            copied_for: None,
            failures: Failures::default(),
            refused: BTreeSet::new(),
        }
    }

    /// Notes that a check has refused a node after its disruption.
    pub(super) fn refuse(&mut self, node: NodeId, granted_at: UnixMillis) {
        self.refused.insert((node, granted_at));
    }

    /// Holds back the nodes that a check has refused, until an operator resumes the rollout. Others return
    /// meanwhile.
    pub(super) fn hold_refused(&mut self, rollout: &Rollout, observed: &mut RolloutObservation) {
        if !matches!(rollout.phase, RolloutPhase::Paused(_)) {
            self.refused.clear();
        }
        for node in
            rollout.disrupted().filter(|node| self.refused.contains(&(node.node, node.since)))
        {
            if let Some(health) = observed.nodes.get_mut(&node.node) {
                health.waiting_for = Some("a check of the operator".to_owned());
            }
        }
    }

    /// Returns the step to propose in place of this one. `None`: nothing now.
    pub(super) async fn confirm(
        &mut self,
        state: &ClusterState,
        rollout: &Rollout,
        step: RolloutStep,
    ) -> Option<RolloutStep> {
        let checks = &rollout.options.checks;
        let (is_upgrade, is_aborted) = (
            matches!(rollout.disruption, Disruption::Upgrade { .. }),
            rollout.phase == RolloutPhase::Aborted,
        );
        let result = match &step {
            RolloutStep::Grant { node, .. } => {
                Box::pin(self.before_grant(state, rollout, *node)).await?
            }
            &RolloutStep::FreeSlot { node, granted_at, failure: None }
                if is_upgrade || !is_aborted =>
            {
                let reject = |reason| {
                    Some(RolloutStep::FreeSlot { node, granted_at, failure: Some(reason) })
                };
                if is_upgrade
                    && state.control_plane_ids().contains(&node)
                    && !self.has_same_state(node).await?
                {
                    return reject("its replicated state differs from the leader's".to_owned());
                }
                match user_check::run(
                    checks,
                    &self.paths.config_dir,
                    &state.name_or_id(&node),
                    UserCheckPhase::After,
                )
                .await
                {
                    // Nobody can resume it, so the refusal is final.
                    Err(reason) if is_aborted => return reject(reason),
                    result => result,
                }
            }
            RolloutStep::Reencrypt => match self.reencrypt().await {
                Ok(()) => Ok(()),
                Err(why) => Err(format!(
                    "Secrets still need the old key: {}",
                    self.failures.give_up(rollout.id, &why)?
                )),
            },
            RolloutStep::FreeSlot { .. } | RolloutStep::Halt { .. } | RolloutStep::Pods(_) => {
                Ok(())
            }
        };
        Some(result.map_or_else(|reason| RolloutStep::Halt { reason }, |()| step))
    }

    /// Returns `None` while the node must wait. The error pauses the rollout.
    async fn before_grant(
        &mut self,
        state: &ClusterState,
        rollout: &Rollout,
        node: NodeId,
    ) -> Option<Result<(), String>> {
        if !Box::pin(gates::closed(state, rollout, &self.status)).await.is_empty()
            || !self.pods.lets_go(state, rollout, node).await
        {
            return None;
        }
        let (name, looked_at) = (state.name_or_id(&node), Instant::now());
        if let Err(error) = self.copy_etcd(state, rollout, &node).await {
            return Some(Err(format!(
                "etcd's data cannot be saved before {name} is disrupted: {}",
                self.failures.give_up(rollout.id, &chain(&error))?
            )));
        }
        let (checks, directory) = (&rollout.options.checks, &self.paths.config_dir);
        let checked = user_check::run(checks, directory, &name, UserCheckPhase::Before).await;
        let is_old = checked.is_ok() && looked_at.elapsed() > MAX_LOOK_AGE;
        (!is_old || self.pods.lets_go(state, rollout, node).await).then_some(checked)
    }

    async fn reencrypt(&mut self) -> Result<(), String> {
        let specs = self.status.get(|node| node.kubernetes.specs.clone());
        let specs = specs.ok_or("the leader runs no Kubernetes; see `musterctl status`")?;
        let secrets =
            secrets::reencrypt(&mut KubernetesApiClient::local(&specs, KeyFile::AdminClient))
                .await?;
        info!(secrets, "all Secrets are encrypted with the new key");
        self.failures = Failures::default();
        Ok(())
    }

    /// Compares the state that a node's release has computed with this node's. `None` if it reports none in time.
    async fn has_same_state(&self, node: NodeId) -> Option<bool> {
        if node == self.group.me() && self.group.state().control_plane_ids().len() > 1 {
            // It was elected during its trial, and cannot judge itself.
            self.group.hand_over().await;
            return None;
        }
        self.group.propose(Command::Checkpoint).await.ok()?;
        let mut states = self.group.watch_state();
        let reported = states.wait_for(|state| state.agrees_with(&node).is_some());
        timeout(DIGEST_TIMEOUT, reported).await.ok()?.ok()?.agrees_with(&node)
    }

    /// Copies etcd's data to this node's disk, before a rollout disrupts its first control-plane node.
    async fn copy_etcd(
        &mut self,
        state: &ClusterState,
        rollout: &Rollout,
        node: &NodeId,
    ) -> Result<(), SnapshotError> {
        let control_plane = state.control_plane_ids();
        let has_begun = rollout.is_past_first_stage()
            || rollout.nodes.iter().any(|other| {
                !matches!(other.progress, NodeProgress::Waiting | NodeProgress::Skipped)
                    && control_plane.contains(&other.node)
            });
        let is_fresh =
            self.copied_for.is_some_and(|(id, at)| id == rollout.id && at.elapsed() < MAX_COPY_AGE);
        // That copy would replace the one from before the last upgrade, and no operator would know.
        let is_routine = rollout.disruption.is_routine() || rollout.converges;
        if has_begun || is_fresh || is_routine || !control_plane.contains(node) {
            return Ok(());
        }
        let mut members = Vec::new();
        for (node, _) in etcd_clients::members(state) {
            members.push((node, self.etcd.member(state, &node, clock::now())?));
        }
        members.sort_by_key(|(node, _)| *node != self.group.me());
        let source = snapshot_source::choose(state, members).await;
        let source =
            source.map_err(|status| SnapshotError::NoSource(status.message().to_owned()))?;
        // The rollout may be the repair, so the best data must do.
        if let Some(problem) = &source.problem {
            warn!(reason = %problem, "no member of etcd is current and without an alarm");
        }
        let path = self.paths.state_dir.join(ETCD_BEFORE_ROLLOUT);
        let copy = etcd_snapshot::save(&source.member, &path, ROLLOUT_RESERVE).await?;
        info!(path = %path.display(), bytes = copy.size, "etcd's data are saved for the rollout");
        self.copied_for = Some((rollout.id, Instant::now()));
        self.failures = Failures::default();
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The bug: after a failure in an aborted rollout, the first one of the next paused it.
    #[tokio::test(start_paused = true)]
    async fn each_rollout_has_its_own_time_for_retries() {
        let mut failures = Failures::default();
        for (rollout, gives_up) in [(1, false), (2, false), (2, true), (2, false)] {
            assert_eq!(failures.give_up(LogIndex(rollout), "").is_some(), gives_up);
            tokio::time::advance(RETRY_TIMEOUT).await;
        }
    }
}
