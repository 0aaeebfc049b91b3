//! Check before each connection: the member's node must not have another history, as after the restore of disks.
//! etcd compares only terms and indices, and would mix both. The relay requests checks; the unit's owner answers them.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use muster_types::{NodeId, NodeName};
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};
use tracing::warn;

use super::request::Refusal;

/// Wait for the check of a member that accepts connections. Members that have been in touch since their last
/// check must stay so while either `musterd` hangs.
const CHECK_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
enum LastAnswer {
    /// There is none, or the member has been away since and may have another disk.
    #[default]
    Unknown,
    Agrees,
    Conflicts,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
struct Check {
    is_requested: bool,
    /// End of the wait. `None` until the member accepts a connection.
    deadline: Option<Instant>,
    /// Number of answers.
    answers: u64,
    last: LastAnswer,
    /// True if an overdue check is logged.
    is_logged: bool,
}

/// The checks of histories that the relay has requested, by node. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub struct HistoryChecks(watch::Sender<BTreeMap<NodeId, Check>>);

impl HistoryChecks {
    /// Waits for a request about a node that is not in `running`. It lasts until its answer. Cancel-safe.
    pub async fn next_request(&self, running: &BTreeSet<NodeId>) -> NodeId {
        let mut checks = self.0.subscribe();
        loop {
            let requested = checks.borrow_and_update().iter().find_map(|(node, check)| {
                (check.is_requested && !running.contains(node)).then_some(*node)
            });
            match requested {
                Some(node) => return node,
                None => checks.changed().await.expect("this is a sender"),
            }
        }
    }

    /// Answers a request; `None` repeats the last answer. Returns whether that is a new conflict.
    pub fn answer(&self, node: NodeId, conflicts: Option<bool>) -> bool {
        let before = self.update(node, |check| {
            let conflicts = conflicts.unwrap_or(check.last == LastAnswer::Conflicts);
            let last = if conflicts { LastAnswer::Conflicts } else { LastAnswer::Agrees };
            *check = Check { last, answers: check.answers + 1, ..Check::default() };
        });
        conflicts == Some(true) && before.last != LastAnswer::Conflicts
    }

    /// Requests a check, and fails unless etcd may connect. Without an answer in time, the last one holds for a member that
    /// has not been away since. Further connections do not wait for that request again.
    pub(super) async fn allow(&self, node: NodeId, name: &NodeName) -> Result<(), Refusal> {
        let mut deadline = Instant::now() + CHECK_TIMEOUT;
        let before = self.update(node, |check| {
            check.is_requested = true;
            deadline = *check.deadline.get_or_insert(deadline);
        });
        let mut checks = self.0.subscribe();
        let answered = checks.wait_for(|checks| checks[&node].answers > before.answers);
        let is_overdue = timeout_at(deadline, answered).await.is_err();
        let check = self.update(node, |check| check.is_logged |= is_overdue);
        match check.last {
            LastAnswer::Agrees => Ok(()),
            LastAnswer::Conflicts => Err(Refusal::OtherHistory(name.clone())),
            LastAnswer::Unknown => {
                if !check.is_logged {
                    warn!(peer = %name, "etcd waits for a comparison of histories; run `musterctl health`");
                }
                Err(Refusal::NotCompared(name.clone()))
            }
        }
    }

    /// Notes that the member accepts no connection. It may return with another disk, so it needs a new check.
    pub(super) fn on_unreachable(&self, node: NodeId) {
        self.update(node, |check| {
            (check.deadline, check.is_logged) = (None, false);
            if check.last == LastAnswer::Agrees {
                check.last = LastAnswer::Unknown;
            }
        });
    }

    /// Waits until the last answer about a node is a conflict.
    pub(super) async fn wait_for_conflict(&self, node: Option<NodeId>) {
        let conflicts = |checks: &BTreeMap<NodeId, Check>| {
            node.and_then(|node| checks.get(&node))
                .is_some_and(|check| check.last == LastAnswer::Conflicts)
        };
        self.0.subscribe().wait_for(conflicts).await.ok();
    }

    /// Returns the former value.
    fn update(&self, node: NodeId, change: impl FnOnce(&mut Check)) -> Check {
        let mut before = Check::default();
        self.0.send_if_modified(|checks| {
            let check = checks.entry(node).or_default();
            before = *check;
            change(check);
            *check != before
        });
        before
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NODE: NodeId = NodeId::from_bytes([2; 32]);

    /// Returns whether a connection is allowed, and after what time.
    async fn connect(checks: &HistoryChecks, answer: Option<bool>) -> (bool, Duration) {
        let (start, name) = (Instant::now(), "cp-2".parse().unwrap());
        let owner = async {
            let node = checks.next_request(&BTreeSet::new()).await;
            answer.map(|conflicts| checks.answer(node, Some(conflicts)))
        };
        (tokio::join!(checks.allow(NODE, &name), owner).0.is_ok(), start.elapsed())
    }

    #[tokio::test(start_paused = true)]
    async fn a_conflict_holds_until_another_answer() {
        let checks = HistoryChecks::default();
        assert_eq!(connect(&checks, Some(false)).await, (true, Duration::ZERO));
        assert_eq!(connect(&checks, Some(true)).await, (false, Duration::ZERO));
        checks.answer(NODE, None);
        assert_eq!(connect(&checks, None).await, (false, CHECK_TIMEOUT));
        checks.answer(NODE, Some(false));
        assert_eq!(connect(&checks, Some(false)).await, (true, Duration::ZERO));
    }

    #[tokio::test(start_paused = true)]
    async fn a_member_that_returns_gets_no_connection_until_its_node_has_answered() {
        let checks = HistoryChecks::default();
        assert_eq!(connect(&checks, None).await, (false, CHECK_TIMEOUT));
        checks.answer(NODE, Some(false));
        assert_eq!(connect(&checks, None).await, (true, CHECK_TIMEOUT));
        assert_eq!(connect(&checks, None).await, (true, Duration::ZERO));
        checks.on_unreachable(NODE);
        assert_eq!(connect(&checks, None).await, (false, CHECK_TIMEOUT));
        checks.answer(NODE, Some(false));
        assert_eq!(connect(&checks, Some(false)).await, (true, Duration::ZERO));
    }
}
