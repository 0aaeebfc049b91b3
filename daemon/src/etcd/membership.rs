//! Reconciles etcd's membership with the plan, on the leader, one step at a time. [`next_step`]
//! decides. This module observes etcd, performs the step and records it.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use anyhow::Context as _;
use futures::future::join_all;
use muster_types::backoff::Backoff;
use muster_units::units::etcd::client::{CallErrorKind, EtcdCallError, EtcdClient};
use tracing::{debug, info};

use super::learner::LearnerWatch;
use crate::controller::Controller;
use crate::pki::etcd_clients::EtcdClients;
use crate::process::clock;
use crate::raft::RaftGroup;
use crate::status::StatusWriter;
use muster_state::etcd::{EtcdMemberPhase, EtcdMembershipStep, EtcdObservation, next_step};
use muster_state::{ClusterState, Command, EtcdChange};
use muster_types::NodeId;
use muster_types::error::chain;
use muster_types::etcd::{EtcdMember, EtcdMemberId};

/// Polling interval while etcd differs from the plan.
const CONVERGING_INTERVAL: Duration = Duration::from_millis(250);

/// Longest delay after an error. A member that is starting must not wait long for its promotion.
const MAX_RETRY_DELAY: Duration = Duration::from_secs(1);

/// Polling interval while etcd matches the plan.
const CONVERGED_INTERVAL: Duration = Duration::from_secs(5);

pub(crate) struct EtcdMembershipController {
    group: RaftGroup,
    status: StatusWriter,
    clients: EtcdClients,
    learner: LearnerWatch,
}

impl EtcdMembershipController {
    pub(crate) fn new(group: RaftGroup, status: StatusWriter) -> Self {
        Self { group, status, clients: EtcdClients::default(), learner: LearnerWatch::default() }
    }
}

impl Controller for EtcdMembershipController {
    const NAME: &'static str = "etcd-membership";
    const RETRY: Backoff = Backoff::new(CONVERGING_INTERVAL, MAX_RETRY_DELAY);

    async fn round(&mut self) -> anyhow::Result<Duration> {
        if self.group.state().authorities().is_none() {
            return Ok(CONVERGING_INTERVAL);
        }
        let reconciled =
            Box::pin(reconcile(&self.group, &mut self.clients, &mut self.learner)).await;
        let rejection = reconciled.inspect_err(|_| {
            self.learner.restart_turn();
            self.status.set_etcd_rejection(None);
        })?;
        self.status.set_etcd_rejection(rejection.as_ref().map(ToString::to_string));
        if let Some(error) = rejection {
            return Err(error).context("etcd has rejected a change of its members");
        }
        Ok(if is_converged(&self.group.state()) { CONVERGED_INTERVAL } else { CONVERGING_INTERVAL })
    }

    fn inputs(state: &ClusterState) -> impl PartialEq + Send + Sync + use<> {
        is_converged(state)
    }
}

impl Drop for EtcdMembershipController {
    fn drop(&mut self) {
        self.status.set_etcd_rejection(None);
    }
}

/// Returns true if every control-plane node votes in etcd.
fn is_converged(state: &ClusterState) -> bool {
    let plan = state.etcd();
    plan.leftover_members().len() == 0
        && plan.nodes().all(|(_, record)| matches!(record.phase, EtcdMemberPhase::Voter { .. }))
}

/// Performs the next step. Returns etcd's error if it rejects the step for a reason that does not
/// pass by itself.
async fn reconcile(
    group: &RaftGroup,
    clients: &mut EtcdClients,
    learner: &mut LearnerWatch,
) -> anyhow::Result<Option<EtcdCallError>> {
    let state = group.catch_up().await?;
    let client = clients.client(&state, &group.me(), clock::now())?;
    let (members, healthy) = observe(&client).await.context("cannot read etcd's members")?;
    let is_learner_stalled = learner.is_stalled(state.etcd(), &healthy, Instant::now());
    let answering = group.recent_evidence().answering();
    let observed = EtcdObservation { members, healthy, answering, is_learner_stalled };
    let Some(step) = next_step(&state, &observed) else { return Ok(None) };
    // The observation is valid only if the plan was the same before and after it. Another leader
    // may have performed and recorded steps while this one was not running.
    let since = group.catch_up().await?;
    if since.etcd() != state.etcd() {
        return Ok(None);
    }
    info!(step = describe(&state, &step), "changing etcd's membership");
    let change = match perform(&client, step).await {
        Ok(change) => change,
        Err(error) if error.is_transient() || error.kind == CallErrorKind::LearnerNotReady => {
            debug!(error = chain(&error), "etcd is not ready for the change");
            return Ok(None);
        }
        Err(error) => return Ok(Some(error)),
    };
    if let Some(change) = change {
        let outcome = group.propose(Command::Etcd(change)).await?;
        debug!(?outcome, "recorded the change of etcd's membership");
    }
    Ok(None)
}

/// Describes a step for the log, with member ids as etcd prints them.
fn describe(state: &ClusterState, step: &EtcdMembershipStep) -> String {
    let name = |node: &NodeId| state.name_or_id(node);
    match step {
        EtcdMembershipStep::Record(change) => {
            format!("record the change of {}", name(&change.node()))
        }
        EtcdMembershipStep::Update { member_id, .. } => {
            format!("correct the peer URL of member {member_id}")
        }
        EtcdMembershipStep::Remove { member_id, of: None } => {
            format!("remove the unknown member {member_id}")
        }
        EtcdMembershipStep::Remove { member_id, of: Some((node, _)) } => {
            format!("remove member {member_id} of {}", name(node))
        }
        EtcdMembershipStep::Promote { node, member_id, .. } => {
            format!("promote member {member_id} of {}", name(node))
        }
        EtcdMembershipStep::Add { node, .. } => format!("add {} as a learner", name(node)),
    }
}

/// Reads etcd's member list from an up-to-date member, and probes which members answer.
async fn observe(
    client: &EtcdClient,
) -> Result<(Vec<EtcdMember>, BTreeSet<EtcdMemberId>), EtcdCallError> {
    let listed = client.current_members().await?;
    let healths = client.member_clients().iter().map(async |member| {
        member.health().await.ok()?;
        // The address of a member that is down may be that of another one by now.
        Some(member.status().await.ok()?.id)
    });
    let answered: BTreeSet<_> = join_all(healths).await.into_iter().flatten().collect();
    let ids = listed.iter().map(|member| member.id).filter(|id| answered.contains(id)).collect();
    Ok((listed, ids))
}

/// Performs a step and returns the change to record. A step that etcd has already done succeeds.
async fn perform(
    client: &EtcdClient,
    step: EtcdMembershipStep,
) -> Result<Option<EtcdChange>, EtcdCallError> {
    Ok(match step {
        EtcdMembershipStep::Record(change) => Some(change),
        EtcdMembershipStep::Update { member_id, peer_url } => {
            client.update(member_id, &peer_url).await?;
            None
        }
        EtcdMembershipStep::Remove { member_id, of } => {
            match client.remove(member_id).await {
                Ok(_) => {}
                Err(error) if error.kind == CallErrorKind::MemberNotFound => {}
                Err(error) => return Err(error),
            }
            of.map(|(node, generation)| EtcdChange::Removed { node, generation })
        }
        EtcdMembershipStep::Promote { node, generation, member_id } => {
            match client.promote(member_id).await {
                Ok(_) => {}
                Err(error) if error.kind == CallErrorKind::NotLearner => {}
                Err(error) => return Err(error),
            }
            Some(EtcdChange::Promoted { node, generation, member_id })
        }
        EtcdMembershipStep::Add { node, generation, peer_url } => {
            let (added, _) = client.add_learner(&peer_url).await?;
            Some(EtcdChange::Added { node, generation, member_id: added.id })
        }
    })
}

#[cfg(test)]
mod tests {
    use muster_state::fixtures::{TestReplica, etcd_id, id};
    use muster_types::etcd::EtcdGeneration;

    use super::*;

    /// The log had the step as Rust prints it, with the member id in decimal.
    #[test]
    fn a_step_is_logged_in_words() {
        let (member_id, generation) = (etcd_id(255), EtcdGeneration::FIRST);
        let step = EtcdMembershipStep::Promote { node: id(1), generation, member_id };
        assert_eq!(describe(&TestReplica::founded(1).state, &step), "promote member ff of node-1");
    }
}
