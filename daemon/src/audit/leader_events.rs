//! Records the leader's observations as events: its election, and the members that gossip misses or finds again.

use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use muster_gossip::{LivenessState, LivenessView};
use muster_state::command::RecordEvent;
use muster_state::feature_level::EVENTS;
use muster_state::{Command, ObservedEvent};
use muster_transport::limits::RateLimiter;
use openraft::rt::WatchReceiver as _;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::controller::Controller;
use crate::raft::RaftGroup;

/// Interval of the comparison with gossip.
const INTERVAL: Duration = Duration::from_secs(1);

/// Maximum burst of members that are recorded as down. One more follows in each [`INTERVAL`].
const DOWN_BURST: u32 = 256;

/// Turns liveness into events at a limited rate. Any member can claim again and again that others are down.
struct LivenessEvents(RateLimiter<()>);

impl LivenessEvents {
    fn new() -> Self {
        Self(RateLimiter::new(DOWN_BURST, INTERVAL, 1))
    }

    fn next(
        &mut self,
        seen: LivenessState,
        is_recorded_as_down: bool,
        now: Instant,
    ) -> Option<ObservedEvent> {
        match (seen, is_recorded_as_down) {
            (LivenessState::Down, false) => {
                self.0.try_acquire((), now.into_std()).then_some(ObservedEvent::NodeDown)
            }
            (LivenessState::Alive, true) => Some(ObservedEvent::NodeUp),
            _ => None,
        }
    }
}

pub(crate) struct LeaderEventController {
    group: RaftGroup,
    liveness: watch::Receiver<LivenessView>,
    events: LivenessEvents,
    is_election_recorded: bool,
}

impl LeaderEventController {
    pub(crate) fn new(group: RaftGroup, liveness: watch::Receiver<LivenessView>) -> Self {
        Self { group, liveness, events: LivenessEvents::new(), is_election_recorded: false }
    }
}

impl Controller for LeaderEventController {
    const NAME: &'static str = "events";

    async fn round(&mut self) -> anyhow::Result<Duration> {
        let state = self.group.state();
        if state.feature_level() < EVENTS {
            return Ok(INTERVAL);
        }
        let me = self.group.me();
        let mut records = Vec::new();
        if !self.is_election_recorded {
            // The state records each nonce once, so a leader that resumes its term is not elected twice.
            let nonce = self.group.metrics().borrow_watched().current_term;
            records.push(RecordEvent { node: me, event: ObservedEvent::LeaderElected, nonce });
        }
        let view = Arc::clone(&self.liveness.borrow());
        for node in state.members().map(|member| member.id) {
            let own = (node == me).then_some(LivenessState::Alive);
            let Some(seen) = own.or(view.get(&node).map(|seen| seen.state)) else { continue };
            let event = self.events.next(seen, state.is_recorded_as_down(&node), Instant::now());
            records.extend(event.map(|event| RecordEvent { node, event, nonce: rand::random() }));
        }
        drop(state);
        if !records.is_empty() {
            // A leader that is cut off misses all others.
            self.group.catch_up_within(INTERVAL).await?;
        }
        for record in records {
            let proposal = self.group.propose(Command::RecordEvent(record));
            proposal.await.context("cannot record an event")?;
            self.is_election_recorded = true;
        }
        Ok(INTERVAL)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn claims_that_all_members_are_down_do_not_flood_the_log() {
        let (mut events, start) = (LivenessEvents::new(), Instant::now());
        let recorded = [0, 1, 2].map(|round| {
            let now = start + INTERVAL * round;
            (0..1_000).filter_map(|_| events.next(LivenessState::Down, false, now)).count()
        });
        assert_eq!(recorded, [256, 1, 1]);
    }
}
