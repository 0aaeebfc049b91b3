//! The time that the leader stamps commands with. It collects the clocks of the voters from their
//! acknowledgements; [`muster_state::ClusterState::agreed_time`] decides.

use muster_types::UnixMillis;
use tokio::time::{Instant, timeout};

use super::acknowledgements::{Acknowledgements, ClockReading};
use super::error::LocalRaftError;
use super::group::RaftGroup;
use super::retry::ATTEMPT_TIMEOUT;
use crate::process::clock;

impl RaftGroup {
    /// On the leader: returns the time that the voters agree on. In a new term it waits for the first
    /// heartbeats' replies, which bring their clocks.
    pub(super) async fn agreed_time(&self) -> Result<UnixMillis, LocalRaftError> {
        let mut acknowledgements = self.channels.acknowledgements.subscribe();
        let mut agreed = None;
        let known = acknowledgements.wait_for(|known| {
            agreed = self.agreed_time_by(known);
            agreed.is_some()
        });
        // Without a majority nothing could be committed either.
        timeout(ATTEMPT_TIMEOUT, known).await.ok();
        agreed.ok_or(LocalRaftError::NotLeader)
    }

    /// On the leader: returns true if the cluster's time is wrong and a command would correct it.
    pub(crate) fn has_wrong_time(&self) -> bool {
        self.agreed_time_as_leader().is_some_and(|agreed| self.state().is_ahead_of(agreed))
    }

    /// Returns the time that the voters agree on, if this node leads and knows the clocks of a majority.
    pub(super) fn agreed_time_as_leader(&self) -> Option<UnixMillis> {
        self.is_leader().then(|| self.agreed_time_by(&self.channels.acknowledgements.borrow()))?
    }

    /// Notes the time in an append. It is 0 from a leader that is older, or does not know the time yet.
    pub(super) fn on_leaders_time(&self, clock_ms: i64) {
        if clock_ms != 0 {
            self.leaders_time
                .send_replace(Some(ClockReading::new(UnixMillis::from_millis(clock_ms))));
        }
    }

    /// Returns the time for deadlines that commands have started. On the leader, that is the time of its next command.
    /// Another node has it from the leader's appends, and uses its own clock without them.
    pub(crate) fn deadline_time(&self) -> UnixMillis {
        let state = self.state();
        if !self.is_leader() {
            let told = self.leaders_time.borrow().and_then(|time| time.at(Instant::now()));
            // The leader samples it at each heartbeat, so a command may already have a later stamp.
            return told.map_or_else(|| clock::cluster_now(&state), |told| told.max(state.now()));
        }
        self.agreed_time_by(&self.channels.acknowledgements.borrow()).unwrap_or(state.now())
    }

    fn agreed_time_by(&self, known: &Acknowledgements) -> Option<UnixMillis> {
        let voters = self.voters();
        let own = voters.contains(&self.me).then(clock::now_millis);
        let others = known.clocks(Instant::now()).filter(|(peer, _)| voters.contains(peer));
        let clocks = own.into_iter().chain(others.map(|(_, clock)| clock)).collect();
        self.state().agreed_time(clocks, voters.len())
    }
}
