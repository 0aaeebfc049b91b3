//! Carries fences out: releases the pods and volumes of a fenced Node, and gives it back after its next boot.
//!
//! A leader that was replaced may still be at work. So each step reads its objects, then confirms the fence with the
//! quorum, and then writes to those versions only.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::Context as _;
use muster_gossip::LivenessState;
use muster_kubernetes::api::KubernetesApiClient;
use muster_kubernetes::api::dead_pods::FencePlan;
use muster_kubernetes::api::dead_taints::{DeadTaints, mark_unready};
use muster_kubernetes::api::nodes::{self, KubernetesNode};
use muster_kubernetes::api::watch::WatchedObjects;
use muster_kubernetes::spec::KeyFile;
use muster_kubernetes_objects::Node;
use muster_state::command::FencingChange;
use muster_state::fencing::Fence;
use muster_state::{ClusterState, Command, Member};
use muster_types::backoff::Backoff;
use muster_types::{LogIndex, NodeId, NodeName};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::sleep;
use tracing::info;

use super::{Failover, INTERVAL};
use crate::controller::{Controller, UNTIL_CHANGED, next_result};
use crate::process::clock;

/// Interval at which a member without a follower may have got a record.
const RECORD_INTERVAL: Duration = Duration::from_secs(10);

pub(in crate::kubernetes) struct FenceController {
    failover: Failover,
    nodes: watch::Receiver<Option<WatchedObjects<KubernetesNode>>>,
    client: KubernetesApiClient,
    /// The fences whose pods this leader has released.
    released: BTreeSet<LogIndex>,
    followed: BTreeSet<NodeId>,
    followers: JoinSet<NodeId>,
}

/// The next step for a fenced Node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum FenceStep {
    Wait,
    Release,
    /// Its kubelet waits, so the last of its old pods can still be deleted.
    ReleaseAndLift,
    Lift,
}

/// `boot` is that of the Node's last status.
fn next_step(fence: &Fence, boot: &str, is_alive: bool, is_released: bool) -> FenceStep {
    if boot != fence.boot {
        // Its kubelet has not waited, unless etcd was restored. A pod that it still has is not replaced, and may run.
        if is_alive { FenceStep::Lift } else { FenceStep::Wait }
    } else if fence.has_returned {
        FenceStep::ReleaseAndLift
    } else if is_alive || is_released {
        FenceStep::Wait
    } else {
        FenceStep::Release
    }
}

impl FenceController {
    pub(in crate::kubernetes) fn new(failover: Failover) -> Self {
        Self {
            nodes: failover.nodes.subscribe(),
            client: KubernetesApiClient::local(&failover.specs, KeyFile::AdminClient),
            failover,
            released: BTreeSet::new(),
            followed: BTreeSet::new(),
            followers: JoinSet::new(),
        }
    }

    async fn follow_fence(&mut self, member: &Member, fence: &Fence) -> anyhow::Result<()> {
        let (is_alive, cached) = (self.is_alive(&member.id), self.failover.node(&member.name));
        // A restore of etcd takes the taints away, and brings the pods back.
        let is_released = self.released.contains(&fence.id)
            && cached.as_ref().is_none_or(|it| it.dead_taints.is_gone);
        let step = |boot: &str| next_step(fence, boot, is_alive, is_released);
        if cached.is_some_and(|it| step(&it.boot) == FenceStep::Wait) {
            return Ok(());
        }
        let plan = FencePlan::read(&mut self.client, &member.name).await?;
        let mut node = self.client.find::<Node>(&path(member)).await?;
        // Kubernetes deletes the pods of a deleted Node by itself.
        let step = step(node.as_ref().map_or(&fence.boot, |it| &it.status.node_info.boot_id));
        if self.failover.group.catch_up().await?.fences().get(&member.id) != Some(fence) {
            return Ok(());
        }
        if step == FenceStep::Release
            && let Some(node) = &mut node
        {
            DeadTaints { is_gone: true, is_fenced: true }.set(&mut self.client, node).await?;
        }
        if matches!(step, FenceStep::Release | FenceStep::ReleaseAndLift) {
            let pods = plan.released.len();
            plan.release(&mut self.client).await?;
            info!(node = %member.name, pods, "the pods of a fenced machine are released");
        }
        match (step, &mut node) {
            (FenceStep::Release, Some(node)) => {
                mark_unready(&mut self.client, node, clock::now_millis()).await?;
            }
            (FenceStep::ReleaseAndLift | FenceStep::Lift, Some(node)) => {
                DeadTaints::default().set(&mut self.client, node).await?;
            }
            _ => {}
        }
        if step == FenceStep::Release {
            self.released.insert(fence.id);
        } else if step != FenceStep::Wait {
            let lift = FencingChange::Lift { node: member.id, fence: fence.id };
            self.failover.group.propose(Command::Fencing(lift)).await?.into_result()?;
        }
        Ok(())
    }

    /// Removes the taints of a Node without a fence whose machine is back. A restored etcd may have old ones.
    async fn clear_taints(&mut self, member: &Member) -> anyhow::Result<()> {
        let Some(mut node) = self.client.find::<Node>(&path(member)).await? else { return Ok(()) };
        if !self.failover.group.catch_up().await?.fences().contains_key(&member.id) {
            DeadTaints::default().set(&mut self.client, &mut node).await?;
        }
        Ok(())
    }

    fn is_alive(&self, node: &NodeId) -> bool {
        self.failover.liveness_of(node) == Some(LivenessState::Alive)
    }
}

fn tainted_nodes(nodes: Option<&WatchedObjects<KubernetesNode>>) -> Vec<NodeName> {
    let tainted =
        nodes.into_iter().flatten().filter(|(_, it)| it.dead_taints != DeadTaints::default());
    tainted.filter_map(|((_, name), _)| name.parse().ok()).collect()
}

fn path(member: &Member) -> String {
    format!("{}/{}", nodes::PATH, member.name)
}

impl Controller for FenceController {
    const NAME: &'static str = "fences";

    /// A conflict with another writer is usual, and a database waits.
    const RETRY: Backoff = Backoff::new(INTERVAL, Duration::from_secs(5));

    async fn round(&mut self) -> anyhow::Result<Duration> {
        self.failover.liveness.mark_unchanged();
        let tainted = tainted_nodes(self.nodes.borrow_and_update().as_ref());
        let state = self.failover.group.state();
        let missing = self.failover.missing();
        for (node, name) in &missing {
            if state.fencing_record(node).is_some() && self.followed.insert(*node) {
                self.followers.spawn(self.failover.clone().await_reset(*node, name.clone()));
            }
        }
        let mut result = Ok(if missing.is_empty() { UNTIL_CHANGED } else { RECORD_INTERVAL });
        for (member, fence) in
            state.fences().iter().filter_map(|(id, it)| Some((state.member(id)?, it)))
        {
            let followed = Box::pin(self.follow_fence(member, fence)).await;
            result = followed.with_context(|| format!("the fence of {}", member.name)).and(result);
        }
        for member in tainted.iter().filter_map(|name| state.member_by_name(name)) {
            if self.is_alive(&member.id) && !state.fences().contains_key(&member.id) {
                let cleared = Box::pin(self.clear_taints(member)).await;
                result =
                    cleared.with_context(|| format!("the taints of {}", member.name)).and(result);
            }
        }
        result
    }

    fn inputs(state: &ClusterState) -> impl PartialEq + Send + Sync + use<> {
        state.fences().clone()
    }

    async fn changed(&mut self) {
        // Each round looks at all members.
        sleep(INTERVAL).await;
        tokio::select! {
            Ok(()) = self.failover.liveness.changed() => {}
            Ok(()) = self.nodes.changed() => {}
            node = next_result(&mut self.followers) => {
                self.followed.remove(&node);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_pod_is_deleted_by_force_while_a_kubelet_may_run_it() {
        use FenceStep::{Lift, Release, ReleaseAndLift, Wait};
        for (has_returned, boot, is_alive, is_released, expected) in [
            (false, "old", false, false, Release),
            (false, "old", false, true, Wait),
            (false, "old", true, false, Wait),
            (true, "old", true, true, ReleaseAndLift),
            (true, "new", true, false, Lift),
            (false, "new", false, false, Wait),
        ] {
            let fence = Fence { id: LogIndex(1), boot: "old".to_owned(), has_returned };
            assert_eq!(
                next_step(&fence, boot, is_alive, is_released),
                expected,
                "{fence:?} {boot}"
            );
        }
    }
}
