//! The operator call about members: the registry, with what this node sees of each.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use muster_gossip::{Liveness, LivenessState};
use muster_messages::operator as wire;
use muster_messages::operator::member::State;
use muster_types::NodeId;
use muster_types::limits::MAX_VERSION;
use muster_types::text::sanitize_within;
use openraft::rt::WatchReceiver as _;
use tokio::time::timeout;
use tonic::Status;

use super::OperatorContext;
use super::context::CallContext;
use muster_state::view::{self, LiveStatus, PeerLiveness};

/// Time limit for a member listing to wait for a leader. After that, the listing is returned as
/// stale.
const LEADER_TIMEOUT: Duration = Duration::from_millis(1500);

/// Time limit for a member to name its release.
const RELEASE_TIMEOUT: Duration = Duration::from_millis(1500);

/// Time limit for this node to read its own release. Every new session of a client waits for it.
const OWN_RELEASE_TIMEOUT: Duration = Duration::from_millis(250);

/// Members that one listing asks for their release. Later listings ask the others.
const MAX_RELEASE_CALLS: usize = 256;

impl OperatorContext {
    /// Lists the members. Without a leader, the reply states its maximum age instead of failing.
    pub(super) async fn members(
        &self,
        caller: &CallContext,
        request: wire::MembersRequest,
    ) -> Result<wire::MembersReply, Status> {
        let releases = async {
            if request.with_releases {
                Box::pin(self.releases_of_members(caller)).await
            } else {
                BTreeMap::new()
            }
        };
        let (current, mut releases) =
            tokio::join!(self.group.catch_up_within(LEADER_TIMEOUT), releases);
        let (state, stale_for) = match current {
            Ok(state) => (state, None),
            Err(_) => (self.group.state(), Some(self.group.leaderless_for())),
        };
        let mut reply = view::members(&state, &self.seen(stale_for));
        for member in &mut reply.members {
            member.release = releases.remove(&member.name).unwrap_or_default();
        }
        Ok(reply)
    }

    /// Returns the release that this node runs; empty without `muster-init`.
    pub(super) async fn own_release(&self) -> Option<String> {
        let (me, cache) = (self.group.me(), &self.running_releases);
        if cache.get(&me, 0).is_none() {
            let slots = self.participant.executor.upgrades.status();
            let slots = timeout(OWN_RELEASE_TIMEOUT, slots).await.ok()?;
            cache.insert(me, 0, slots.map_or_default(|slots| slots.version.to_string()));
        }
        cache.get(&me, 0)
    }

    /// Returns the known releases by the name of the member. Asks only members that are alive, once for each start.
    async fn releases_of_members(&self, caller: &CallContext) -> BTreeMap<String, String> {
        let (state, liveness, me) =
            (self.group.state(), self.operations.liveness(), self.group.me());
        let cache = &self.running_releases;
        cache.retain(|node| state.member(node).is_some());
        let run = |node: &NodeId| liveness.get(node).map_or(0, |seen| seen.run_number);
        let mut unknown: Vec<_> = state.members().map(|member| member.id).collect();
        unknown.retain(|node| {
            let is_alive =
                liveness.get(node).is_some_and(|seen| seen.state == LivenessState::Alive);
            *node != me && is_alive && cache.get(node, run(node)).is_none()
        });
        unknown.truncate(MAX_RELEASE_CALLS);
        let limit = caller.shorten(RELEASE_TIMEOUT);
        let ask = |node| self.operations.status_of(caller, node, limit);
        for (node, status) in self.operations.call_nodes(caller, unknown, ask).await {
            let Ok(status) = status else { continue };
            let release = status.boot.unwrap_or_default().release;
            cache.insert(node, run(&node), sanitize_within(&release, MAX_VERSION));
        }
        let own = self.own_release().await.map(|release| (self.operations.name(&me), release));
        let others = state.members().filter_map(|member| {
            Some((member.name.to_string(), cache.get(&member.id, run(&member.id))?))
        });
        others.chain(own).collect()
    }

    /// Returns this node's view of the other nodes that is not in the state.
    pub(super) fn seen(&self, stale_for: Option<Duration>) -> LiveStatus {
        let metrics = self.group.metrics();
        let voters = metrics.borrow_watched().membership_config.membership().voter_ids().collect();
        let now = tokio::time::Instant::now().into_std();
        let liveness = self.operations.liveness();
        LiveStatus {
            me: self.group.me(),
            leader: self.group.leader(),
            voters,
            stale_for,
            liveness: liveness.iter().map(|(id, seen)| (*id, peer_liveness(seen, now))).collect(),
        }
    }
}

/// Converts the liveness of a peer. A peer that was never heard has no time of silence.
fn peer_liveness(seen: &Liveness, now: Instant) -> PeerLiveness {
    let state = match seen.state {
        LivenessState::Alive => State::Alive,
        LivenessState::Suspect => State::Suspect,
        LivenessState::Down => State::Down,
        LivenessState::Unknown => State::Unknown,
    };
    let silent_for = seen.last_heard.map(|heard| now.saturating_duration_since(heard));
    PeerLiveness { state, silent_for }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// It was listed as heard just now.
    #[test]
    fn a_peer_that_was_never_heard_has_no_time_of_silence() {
        let now = tokio::time::Instant::now().into_std();
        let mut seen =
            Liveness { state: LivenessState::Unknown, last_heard: None, run_number: 0, meta: None };
        assert_eq!(
            peer_liveness(&seen, now),
            PeerLiveness { state: State::Unknown, silent_for: None }
        );
        seen = Liveness { state: LivenessState::Alive, last_heard: Some(now), ..seen };
        let later = now + Duration::from_secs(2);
        assert_eq!(
            peer_liveness(&seen, later),
            PeerLiveness { state: State::Alive, silent_for: Some(Duration::from_secs(2)) }
        );
    }
}
