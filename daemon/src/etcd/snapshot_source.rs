//! Chooses the member of etcd that a snapshot is taken from.

use std::cmp::Reverse;

use futures::StreamExt as _;
use futures::stream::FuturesOrdered;
use muster_state::ClusterState;
use muster_types::NodeId;
use muster_types::etcd::EtcdMemberId;
use muster_units::units::etcd::client::{AlarmKind, MemberClient, RaisedEtcdAlarm};
use tonic::Status;

use super::member_status::own_status;

/// Reason not to rely on a member's data.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum SourceProblem {
    #[error("the member has a NOSPACE alarm, although its data are complete and current")]
    NoSpace,
    /// The member that finds a difference may be the wrong one, so this concerns every member.
    #[error("etcd has a {0} alarm for another member, so the data may be wrong")]
    AlarmOfOther(String),
    #[error(
        "no quorum confirms that the member is current and has no alarm, so it may lack writes ({0})"
    )]
    Unconfirmed(String),
    #[error("the member has a {0} alarm, so its data may be wrong")]
    Alarm(String),
}

/// A member that answers.
#[derive(Debug)]
pub(crate) struct SnapshotSource {
    pub(crate) node: NodeId,
    pub(crate) member: MemberClient,
    pub(crate) revision: i64,
    pub(crate) problem: Option<SourceProblem>,
    /// A learner of etcd 3.4 gives no snapshot.
    is_learner: bool,
}

/// Returns the first of these members that is current and has no alarm, else the best one that answers.
pub(crate) async fn choose(
    state: &ClusterState,
    members: Vec<(NodeId, MemberClient)>,
) -> Result<SnapshotSource, Status> {
    let mut examined = FuturesOrdered::new();
    for (node, member) in members {
        examined.push_back(examine(state, node, member));
    }
    let (mut doubtful, mut failure) = (Vec::new(), None);
    while let Some(result) = examined.next().await {
        match result {
            Ok(source) if source.problem.is_none() => return Ok(source),
            Ok(source) => doubtful.push(source),
            Err(status) => failure = failure.or(Some(status)),
        }
    }
    let rank = |source: &SnapshotSource| {
        (
            source.is_learner,
            source.problem.as_ref().map(SourceProblem::severity),
            Reverse(source.revision),
        )
    };
    let best = doubtful.into_iter().min_by_key(rank);
    best.ok_or_else(|| failure.unwrap_or_else(|| Status::unavailable("no node runs etcd yet")))
}

impl SourceProblem {
    const fn severity(&self) -> u8 {
        match self {
            Self::NoSpace => 0,
            Self::AlarmOfOther(_) => 1,
            Self::Unconfirmed(_) => 2,
            Self::Alarm(_) => 3,
        }
    }
}

async fn examine(
    state: &ClusterState,
    node: NodeId,
    member: MemberClient,
) -> Result<SnapshotSource, Status> {
    // A linearizable read ends only once the member has applied every acknowledged write.
    let (status, read, alarms) =
        tokio::join!(own_status(state, &node, &member), member.get(b"health"), member.alarms());
    let status = status?;
    let alarms = alarms.map_err(|error| error.to_string());
    let problem = problem_of(status.id, read.err().map(|error| error.to_string()), alarms);
    Ok(SnapshotSource {
        node,
        member,
        revision: status.revision,
        problem,
        is_learner: status.learner,
    })
}

/// Returns the most serious problem of a member.
fn problem_of(
    member: EtcdMemberId,
    failed_read: Option<String>,
    alarms: Result<Vec<RaisedEtcdAlarm>, String>,
) -> Option<SourceProblem> {
    let of_alarm = |alarm: &RaisedEtcdAlarm| match (alarm.kind, alarm.member == member) {
        (AlarmKind::NoSpace, is_own) => is_own.then_some(SourceProblem::NoSpace),
        (kind, true) => Some(SourceProblem::Alarm(kind.to_string())),
        (kind, false) => Some(SourceProblem::AlarmOfOther(kind.to_string())),
    };
    let (alarms, failure) = alarms.map_or_else(|why| (Vec::new(), Some(why)), |all| (all, None));
    let unconfirmed = failed_read.or(failure).map(SourceProblem::Unconfirmed);
    let problems = alarms.iter().filter_map(of_alarm).chain(unconfirmed);
    problems.max_by_key(SourceProblem::severity)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_current_member_with_known_alarms_has_no_problem() {
        let (own, other) = (EtcdMemberId(1), EtcdMemberId(2));
        let with = |member, kind| problem_of(own, None, Ok(vec![RaisedEtcdAlarm { member, kind }]));
        assert_eq!(problem_of(own, None, Ok(Vec::new())), None);
        assert_eq!(with(other, AlarmKind::NoSpace), None);
        assert_eq!(with(own, AlarmKind::NoSpace), Some(SourceProblem::NoSpace));
        assert!(matches!(with(other, AlarmKind::Corrupt), Some(SourceProblem::AlarmOfOther(_))));
        assert!(matches!(with(own, AlarmKind::Unknown(7)), Some(SourceProblem::Alarm(_))));
        let unconfirmed = Some(SourceProblem::Unconfirmed("late".to_owned()));
        assert_eq!(problem_of(own, Some("late".to_owned()), Ok(Vec::new())), unconfirmed);
        assert_eq!(problem_of(own, None, Err("late".to_owned())), unconfirmed);
    }
}
