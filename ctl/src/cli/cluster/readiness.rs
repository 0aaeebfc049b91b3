//! What the nodes of a local cluster wait for, from the answers of its API. No I/O.

use muster_messages::operator::member::State;
use muster_messages::operator::{KubernetesNode, Member, NodeStatusReply};
use muster_types::NodeName;
use muster_types::text::sanitize_within;

/// Bytes of a reason in a line of progress. The error at the time limit has all of it.
const MAX_PROGRESS: usize = 100;

/// One reason why the cluster is not healthy yet.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Problem {
    /// A node, or `cluster`.
    pub(super) subject: String,
    /// A step of a normal start, in a few words. A plain line of progress is printed when it changes.
    pub(super) step: String,
    /// The reason in the node's words, which is often an error that goes away. May be empty.
    pub(super) detail: String,
}

impl Problem {
    pub(super) fn new(subject: &str, step: impl Into<String>, detail: impl Into<String>) -> Self {
        Self { subject: subject.to_owned(), step: step.into(), detail: detail.into() }
    }

    /// Returns the line of progress. Only a step that takes long shows its reason.
    pub(super) fn line(&self, is_slow: bool) -> String {
        if !is_slow || self.detail.is_empty() {
            return self.step.clone();
        }
        let end = if self.detail.len() > MAX_PROGRESS { " …" } else { "" };
        format!("{} ({}{end})", self.step, sanitize_within(&self.detail, MAX_PROGRESS))
    }

    /// Returns the part of an error.
    pub(super) fn describe(&self) -> String {
        let Self { subject, step, detail } = self;
        format!("{subject}: {}", if detail.is_empty() { step } else { detail })
    }
}

/// What a cluster has said about its nodes.
#[derive(Default)]
pub(super) struct NodeReports {
    pub(super) members: Vec<Member>,
    /// Empty without Kubernetes.
    pub(super) kubernetes: Vec<KubernetesNode>,
    /// Empty unless something is wrong.
    pub(super) statuses: Vec<NodeStatusReply>,
}

impl NodeReports {
    /// Returns what this node waits for. One that has exited and is no member was removed, and is not awaited.
    pub(super) fn problem(&self, name: &NodeName, has_exited: bool) -> Option<Problem> {
        let name = name.as_str();
        let Some(member) = self.members.iter().find(|member| member.name == name) else {
            return (!has_exited)
                .then(|| Problem::new(name, "joining", "is not an alive member yet"));
        };
        if member.state() != State::Alive {
            let detail = format!(
                "is not an alive member yet; if it was wiped, run `musterctl node remove {name}`"
            );
            return Some(Problem::new(name, "joining", detail));
        }
        let status = self.statuses.iter().find(|status| status.name == name);
        let reason = status.map(|status| &status.waiting_for).filter(|reason| !reason.is_empty());
        let reason = reason.map(|reason| format!("waits for {reason}"));
        let Some(node) = self.kubernetes.iter().find(|node| node.name == name) else {
            return reason.map(|reason| Problem::new(name, "starting its services", reason));
        };
        let (step, detail) = match node.object.as_ref().map(|object| &object.problem) {
            None => ("starting Kubernetes", "has no Node in Kubernetes yet".to_owned()),
            Some(Some(why)) => ("waiting to be Ready", format!("its Node is not ready: {why}")),
            Some(None) => return reason.map(|why| Problem::new(name, "waiting to be Ready", why)),
        };
        Some(Problem::new(name, step, reason.unwrap_or(detail)))
    }
}

#[cfg(test)]
mod tests {
    use muster_messages::operator::NodeObject;

    use super::*;

    fn member(state: State) -> Member {
        Member { name: "worker-1".to_owned(), state: state.into(), ..Member::default() }
    }

    /// The bug: while Kubernetes started, `cluster create` printed a dozen errors of 2,000 characters.
    #[test]
    fn a_line_of_progress_is_short_and_has_an_error_only_after_a_while() {
        let problem = Problem::new("cp-1", "joining", "x".repeat(2000));
        assert_eq!(problem.line(false), "joining");
        assert_eq!(problem.line(true), format!("joining ({} …)", "x".repeat(MAX_PROGRESS)));
        assert!(problem.describe().ends_with(&problem.detail));
    }

    /// The bug: `cluster start` failed, because a removed node exits and never is a member again.
    #[test]
    fn a_start_does_not_wait_for_a_node_that_was_removed() {
        let (name, mut reports) = ("worker-1".parse().unwrap(), NodeReports::default());
        assert_eq!(reports.problem(&name, true), None);
        assert!(reports.problem(&name, false).is_some(), "it may still join");
        reports.members.push(member(State::default()));
        assert!(reports.problem(&name, true).is_some(), "it is a member");
    }

    #[test]
    fn a_node_of_kubernetes_is_awaited_until_it_is_ready() {
        let step = |object| {
            let node = KubernetesNode { name: "worker-1".to_owned(), object, ..<_>::default() };
            let (members, kubernetes) = (vec![member(State::Alive)], vec![node]);
            let reports = NodeReports { members, kubernetes, statuses: Vec::new() };
            reports.problem(&"worker-1".parse().unwrap(), false).map(|problem| problem.step)
        };
        let unready = NodeObject { problem: Some("no network".to_owned()), ..<_>::default() };
        assert_eq!(step(None).unwrap(), "starting Kubernetes");
        assert_eq!(step(Some(unready)).unwrap(), "waiting to be Ready");
        assert_eq!(step(Some(NodeObject::default())), None);
    }
}
