//! The loss when etcd stops on some nodes: members that remain, and the majority.

use std::fmt;

use muster_messages::operator::{EtcdMemberStatus, EtcdStatusReply, EtcdStatusRequest};

use crate::client::{ApiClient, CallError};

/// The error in the status of a member without a leader (etcd's `ErrNoLeader`).
const NO_LEADER: &str = "etcdserver: no leader";

/// etcd without the members of some nodes.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct EtcdLoss {
    /// Nodes whose etcd stops.
    stopping: Vec<String>,
    voters: usize,
    /// Voters that work now and remain.
    remaining: usize,
    /// Nodes of the members that stop, if every member works.
    healthy: Option<Vec<String>>,
    /// etcd has no leader, and none of the members that stop answers.
    is_down_already: bool,
}

impl EtcdLoss {
    /// Asks etcd's members for their status. The selected nodes, or the one that answers, are those that
    /// stop. Later calls name the same nodes.
    pub(super) async fn ask(api: &mut ApiClient, what: &'static str) -> Result<Self, CallError> {
        let stopping = api.fix_selected_nodes(what).await?;
        Ok(Self::of(stopping, &api.etcd_status(what, EtcdStatusRequest {}).await?))
    }

    fn of(stopping: Vec<String>, status: &EtcdStatusReply) -> Self {
        let EtcdStatusReply { members, absent_voters } = status;
        let voters = members.iter().filter(|member| !member.learner);
        let remains =
            |member: &&EtcdMemberStatus| works(member, members) && !stopping.contains(&member.node);
        let remaining = voters.clone().filter(remains).count();
        let has_member = |node: &&String| members.iter().any(|member| member.node == **node);
        let is_healthy = members.iter().all(|member| works(member, members));
        let healthy = is_healthy.then(|| stopping.iter().filter(has_member).cloned().collect());
        let mut answering = members.iter().filter(|member| member.unreachable.is_empty());
        let is_down_already =
            answering.all(|member| has_no_leader(member) && !stopping.contains(&member.node));
        let voters = voters.count() + absent_voters.len();
        Self { stopping, voters, remaining, healthy, is_down_already }
    }

    /// Returns true if a restart of the members interrupts a majority, or a part of a future one.
    pub(super) fn is_outage(&self) -> bool {
        !self.leaves_majority() && !self.is_down_already
    }

    /// Returns the nodes of the members that stop, if they are several and every member answers.
    pub(super) fn several_of_a_healthy_etcd(&self) -> Option<&[String]> {
        self.healthy.as_deref().filter(|nodes| nodes.len() > 1)
    }

    /// Returns the nodes that stop if a majority remains without them, and otherwise none.
    pub(super) fn nodes_unless_outage(&self) -> Vec<String> {
        if self.leaves_majority() { self.stopping.clone() } else { Vec::new() }
    }

    pub(super) fn nodes(&self) -> String {
        self.stopping.join(", ")
    }

    /// Returns the number of further failures that end the majority.
    pub(super) fn margin(&self) -> usize {
        self.remaining.saturating_sub(self.voters / 2)
    }

    pub(super) fn leaves_majority(&self) -> bool {
        self.margin() > 0
    }
}

/// Returns true if a member answers, and is not cut off from a leader among `all`.
fn works(member: &EtcdMemberStatus, all: &[EtcdMemberStatus]) -> bool {
    let is_cut_off = has_no_leader(member) && all.iter().any(|other| other.leader);
    member.unreachable.is_empty() && !is_cut_off
}

fn has_no_leader(member: &EtcdMemberStatus) -> bool {
    member.errors.iter().any(|error| error == NO_LEADER)
}

impl fmt::Display for EtcdLoss {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { voters, remaining, .. } = self;
        if !self.leaves_majority() {
            return write!(
                f,
                "etcd will have no majority ({remaining} of {voters} members): it serves no reads and no \
                 writes until enough members run again"
            );
        }
        match self.margin() - 1 {
            0 => write!(
                f,
                "{remaining} of {voters} members of etcd remain: if one more fails, etcd serves nothing"
            ),
            more => {
                write!(f, "{remaining} of {voters} members of etcd remain: {more} more may fail")
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_loss_counts_what_remains_and_answers() {
        let member = |node: &str, unreachable: &str| EtcdMemberStatus {
            node: node.to_owned(),
            unreachable: unreachable.to_owned(),
            ..EtcdMemberStatus::default()
        };
        let learner = EtcdMemberStatus { learner: true, ..member("cp-4", "") };
        let mut members = vec![member("cp-1", ""), member("cp-2", ""), member("cp-3", ""), learner];
        let loss = |members: &[EtcdMemberStatus], nodes: &[&str]| {
            let status = EtcdStatusReply { members: members.to_vec(), absent_voters: Vec::new() };
            EtcdLoss::of(nodes.iter().map(ToString::to_string).collect(), &status)
        };
        let one = loss(&members, &["cp-1"]);
        assert!(one.leaves_majority() && one.to_string().contains("2 of 3"), "{one}");
        assert!(one.to_string().contains("if one more fails"), "{one}");
        let two = loss(&members, &["cp-1", "cp-2"]);
        assert!(!two.leaves_majority() && two.to_string().contains("(1 of 3 members)"), "{two}");
        let (running, absent_voters) = (members.clone(), vec!["cp-5".to_owned()]);
        let status = EtcdStatusReply { members: running, absent_voters };
        assert!(EtcdLoss::of(vec!["cp-1".to_owned()], &status).is_outage(), "cp-5 counts");
        members[2].unreachable = "no answer".to_owned();
        assert!(!loss(&members, &["cp-1"]).leaves_majority(), "cp-3 is down");
    }
}
