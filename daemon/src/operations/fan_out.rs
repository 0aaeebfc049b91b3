//! Calls to many members. Most need a handshake, on the endpoint and the threads that Raft uses too.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::operations::context::{Caller, Operations};
use futures::{StreamExt as _, stream};
use muster_gossip::LivenessState;
use muster_state::{ClusterState, Member};
use muster_types::NodeId;
use muster_types::wire::NOT_ASKED;
use tokio::time::Instant;
use tonic::Status;

/// Members that are called at a time. The time limit of each call starts at its turn.
const MAX_CALLS: usize = 256;

impl Operations {
    /// Sorts the control plane to the front, and then the workers by their chance to answer. The sort is stable.
    pub(crate) fn sort_by_liveness<T>(
        &self,
        items: &mut [T],
        id_of: impl Fn(&T) -> Option<NodeId>,
    ) {
        let state = self.group.state();
        let liveness = self.liveness();
        items.sort_by_cached_key(|item| {
            let node = id_of(item);
            match node.and_then(|node| liveness.get(&node)).map(|seen| seen.state) {
                _ if node.is_some_and(|node| state.is_control_plane(&node)) => 0,
                Some(LivenessState::Alive) => 1,
                Some(LivenessState::Suspect) => 2,
                Some(LivenessState::Unknown) | None => 3,
                Some(LivenessState::Down) => 4,
            }
        });
    }

    /// Calls these nodes, and returns a result for each. `call` must end by itself.
    pub(crate) async fn call_nodes<A, F: Future<Output = Result<A, Status>>>(
        &self,
        caller: &Caller,
        mut nodes: Vec<NodeId>,
        call: impl Fn(NodeId) -> F,
    ) -> BTreeMap<NodeId, Result<A, Status>> {
        self.sort_by_liveness(&mut nodes, |node| Some(*node));
        call_in_order(nodes, caller.time_left(), call).await
    }

    /// Like [`Self::call_nodes`] for all members, ordered by name.
    pub(crate) async fn call_members<'a, A, F: Future<Output = Result<A, Status>>>(
        &self,
        caller: &Caller,
        state: &'a ClusterState,
        call: impl Fn(NodeId) -> F,
    ) -> Vec<(&'a Member, Result<A, Status>)> {
        let nodes = state.members().map(|member| member.id).collect();
        let results = self.call_nodes(caller, nodes, call).await;
        // Both are ordered by id.
        let mut results: Vec<_> = state.members().zip(results.into_values()).collect();
        results.sort_by_key(|(member, _)| &member.name);
        results
    }
}

/// Starts calls that had to wait only in the first quarter of the caller's time. The rest of that is for silent nodes,
/// and for the caller's other steps.
async fn call_in_order<A, F: Future<Output = Result<A, Status>>>(
    nodes: Vec<NodeId>,
    timeout: Option<Duration>,
    call: impl Fn(NodeId) -> F,
) -> BTreeMap<NodeId, Result<A, Status>> {
    let begun = Instant::now();
    let calls = stream::iter(nodes).enumerate().map(|(turn, node)| {
        let is_in_time = timeout.is_none_or(|timeout| begun.elapsed() < timeout / 4);
        let answer = (turn < MAX_CALLS || is_in_time).then(|| call(node));
        async move {
            let Some(answer) = answer else { return (node, Err(Status::unavailable(NOT_ASKED))) };
            (node, answer.await)
        }
    });
    calls.buffer_unordered(MAX_CALLS).collect().await
}

#[cfg(test)]
mod tests {
    use muster_types::limits::MAX_MEMBERS;

    use super::*;

    /// The bug: one `status` began thousands of handshakes at once.
    #[tokio::test(start_paused = true)]
    async fn ten_thousand_members_are_called_in_turns_that_end_before_the_callers_timeout() {
        let id = |number| NodeId::try_from(format!("{number:032}").as_bytes()).unwrap();
        // Milliseconds of one call and of the timeout; then the answers, and the milliseconds of all calls.
        for (one, timeout, expected) in [
            (50, Some(10_000), (MAX_MEMBERS, 2000)),
            (3000, Some(10_000), (256, 3000)),
            (3000, Some(60_000), (1280, 15_000)),
            (3000, None, (MAX_MEMBERS, 120_000)),
            (50, Some(0), (256, 50)),
        ] {
            let (nodes, begun) = ((0..MAX_MEMBERS).map(id).collect(), Instant::now());
            let call = async |_| {
                tokio::time::sleep(Duration::from_millis(one)).await;
                Ok(())
            };
            let results = call_in_order(nodes, timeout.map(Duration::from_millis), call).await;
            let answers = results.values().take_while(|result| result.is_ok()).count();
            assert_eq!((answers, begun.elapsed().as_millis()), expected);
            assert_eq!(results.len(), MAX_MEMBERS);
        }
    }
}
