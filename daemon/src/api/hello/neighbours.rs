//! Greets the nodes that the discovery sources find and that are no members of this cluster. A new
//! machine thus learns of the cluster also if it does not hear the members by itself. Two clusters for one
//! token learn of each other, and the group's audit log has an entry for it.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use muster_transport::endpoint::Endpoint;
use muster_transport::limits::RateLimiter;
use muster_types::error::chain;
use muster_types::{ClusterId, NodeName};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until, timeout};
use tokio_util::sync::CancellationToken;
use tracing::debug;

use crate::api::hello::HelloService;
use crate::process::clock;
use crate::raft::RaftGroup;
use crate::status::{OtherClusterContact, StatusReader};
use muster_state::command::RecordAudit;
use muster_state::{AuditAction, Command};

/// Interval between two greetings of one address.
const INTERVAL: Duration = Duration::from_secs(30);

/// The same for an address at which a member of this cluster answered.
const MEMBER_INTERVAL: Duration = Duration::from_mins(10);

/// Maximum number of greetings at a time.
const MAX_GREETINGS: usize = 4;

/// Time limit of one greeting.
const TIMEOUT: Duration = Duration::from_secs(5);

/// Time in which one cluster is recorded in the audit log once, by all nodes together.
const AUDIT_INTERVAL: Duration = Duration::from_hours(24);

/// Limits the audit entries of this node: a burst, then one for each interval.
const AUDIT_LIMIT: (u32, Duration) = (3, Duration::from_hours(1));

/// Inputs of the greetings.
#[derive(Debug)]
pub struct NeighbourGreeter {
    pub endpoint: Endpoint,
    /// Provides this node's greeting and evaluates the replies.
    pub hello: Arc<HelloService>,
    /// Addresses from the discovery sources.
    pub hints: watch::Receiver<Arc<BTreeSet<SocketAddr>>>,
    pub status: StatusReader,
    pub group: RaftGroup,
}

impl NeighbourGreeter {
    /// Runs until `stop`.
    pub async fn run(mut self, stop: CancellationToken) {
        let mut schedule = Schedule::default();
        let mut greetings = JoinSet::new();
        let mut audit = RateLimiter::new(AUDIT_LIMIT.0, AUDIT_LIMIT.1, 1);
        loop {
            let now = Instant::now();
            let hints = Arc::clone(&self.hints.borrow_and_update());
            let members = self.hello.member_addresses();
            let strangers = hints.iter().filter(|address| !members.contains(address));
            schedule.update(strangers, now);
            while greetings.len() < MAX_GREETINGS
                && let Some(address) = schedule.take_due(now)
            {
                let (hello, endpoint) = (Arc::clone(&self.hello), self.endpoint.clone());
                greetings.spawn(async move {
                    let greeting = timeout(TIMEOUT, hello.greet_stranger(&endpoint, address));
                    (address, greeting.await.unwrap_or(false))
                });
            }
            if stop.run_until_cancelled(self.record(&mut audit)).await.is_none() {
                return;
            }
            let next = schedule.next_due().filter(|_| greetings.len() < MAX_GREETINGS);
            tokio::select! {
                biased;
                () = stop.cancelled() => return,
                Some(Ok((address, is_member))) = greetings.join_next() => if is_member {
                    schedule.postpone(address, Instant::now() + MEMBER_INTERVAL);
                },
                Ok(()) = self.hints.changed() => {}
                Ok(()) = self.status.changed() => {}
                () = sleep_until(next.unwrap_or(now + INTERVAL)) => {}
            }
        }
    }

    /// Records the clusters met in the audit log.
    async fn record(&mut self, limiter: &mut RateLimiter<()>) {
        let now = Instant::now().into_std();
        let others = self.status.get_and_update(|node| node.other_clusters.clone());
        for (cluster, meeting) in others.recent(now) {
            let record = self.audit_entry(*cluster, meeting);
            if limiter.is_limited(&(), now) || self.is_recorded(&record) {
                continue;
            }
            match self.group.propose(Command::RecordAudit(record)).await {
                Ok(_) => limiter.record((), now),
                // Tried again at the next greeting.
                Err(error) => {
                    debug!(error = chain(&error), "cannot record another cluster in the audit log");
                }
            }
        }
    }

    fn audit_entry(
        &self,
        cluster: Option<ClusterId>,
        meeting: &OtherClusterContact,
    ) -> RecordAudit {
        RecordAudit {
            by: self.group.me(),
            operator: None,
            action: AuditAction::MeetCluster.to_string(),
            subject: cluster.map_or_else(
                || "a cluster that refuses the token".to_owned(),
                |cluster| format!("cluster {cluster}"),
            ),
            outcome: format!(
                "founded with this cluster's token; {} at {} is a member",
                meeting.node.as_ref().map_or("the node", NodeName::as_str),
                meeting.address
            ),
            address: None,
            is_denial: false,
        }
    }

    fn is_recorded(&self, record: &RecordAudit) -> bool {
        let (state, now) = (self.group.state(), clock::now_millis());
        let mut recent = state
            .audit()
            .rev()
            .take_while(|entry| now.saturating_duration_since(entry.time) < AUDIT_INTERVAL);
        recent.any(|entry| entry.action == record.action && entry.subject == record.subject)
    }
}

/// Time of the next greeting of each address.
#[derive(Debug, Default)]
struct Schedule(BTreeMap<SocketAddr, Instant>);

impl Schedule {
    /// Replaces the addresses. A new one is due at once.
    fn update<'a>(&mut self, addresses: impl Iterator<Item = &'a SocketAddr>, now: Instant) {
        let due = |address: &SocketAddr| (*address, self.0.get(address).copied().unwrap_or(now));
        self.0 = addresses.map(due).collect();
    }

    /// Returns the address that is due for longest.
    fn take_due(&mut self, now: Instant) -> Option<SocketAddr> {
        let (address, due) = self.0.iter_mut().min_by_key(|(_, due)| **due)?;
        (*due <= now).then(|| {
            *due = now + INTERVAL;
            *address
        })
    }

    fn postpone(&mut self, address: SocketAddr, until: Instant) {
        if let Some(due) = self.0.get_mut(&address) {
            *due = until;
        }
    }

    fn next_due(&self) -> Option<Instant> {
        self.0.values().min().copied()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn address(n: u8) -> SocketAddr {
        SocketAddr::from(([192, 0, 2, n], 50_000))
    }

    #[test]
    fn a_new_address_is_greeted_at_once_and_then_at_intervals() {
        let (mut schedule, start) = (Schedule::default(), Instant::now());
        schedule.update([address(1), address(2)].iter(), start);
        assert_eq!(schedule.take_due(start), Some(address(1)));
        assert_eq!(schedule.take_due(start), Some(address(2)));
        assert_eq!(schedule.take_due(start), None);
        schedule.postpone(address(2), start + MEMBER_INTERVAL);
        schedule.update([address(1), address(2), address(3)].iter(), start);
        assert_eq!(schedule.take_due(start), Some(address(3)));
        assert_eq!(schedule.next_due(), Some(start + INTERVAL));
        schedule.update([address(2)].iter(), start);
        assert_eq!(schedule.take_due(start + INTERVAL), None);
        assert_eq!(schedule.take_due(start + MEMBER_INTERVAL), Some(address(2)));
    }
}
