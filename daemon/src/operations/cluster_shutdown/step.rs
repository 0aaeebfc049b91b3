//! Decides which step of a shutdown each node may begin, from their answers. Pure.

use std::collections::BTreeMap;
use std::time::Duration;

use muster_messages::operator::{NodeShutdown, ShutdownStep};
use muster_types::NodeId;

use crate::status::shutdown::STEPS;

/// Time for which a silent node holds the others back. Its `musterd` may be restarting.
const PATIENCE: Duration = Duration::from_secs(15);

/// A call to a node that has failed.
#[derive(Debug)]
pub(super) struct CallFailure {
    pub(super) message: String,
    /// It has refused, or gossip has lost it.
    pub(super) is_hopeless: bool,
}

/// The shutdown as the node that has taken the call sees it. Times count from that call.
#[derive(Debug)]
pub(super) struct Progress {
    me: NodeId,
    step: ShutdownStep,
    nodes: BTreeMap<NodeId, Follower>,
}

#[derive(Debug)]
struct Follower {
    report: NodeShutdown,
    last_heard: Duration,
    is_awaited: bool,
}

impl Progress {
    pub(super) fn new(me: NodeId, members: impl Iterator<Item = (NodeId, String)>) -> Self {
        let follower = |name| Follower {
            report: NodeShutdown { name, ..NodeShutdown::default() },
            last_heard: Duration::ZERO,
            is_awaited: true,
        };
        let nodes = members.map(|(node, name)| (node, follower(name))).collect();
        Self { me, step: ShutdownStep::FileVolumes, nodes }
    }

    /// Returns the nodes to call, each with its step. One that has gone off is left alone: it may be switched on again.
    pub(super) fn orders(&self) -> BTreeMap<NodeId, ShutdownStep> {
        let others_are_off = self.nodes.iter().all(|(node, it)| *node == self.me || it.is_over());
        let open = self.nodes.iter().filter(|(_, it)| !(it.is_over() && it.has_stopped_pods()));
        // This node reports the others' results before it goes.
        let own = if others_are_off { self.step } else { self.step.min(ShutdownStep::Pods) };
        open.map(|(node, _)| (*node, if *node == self.me { own } else { self.step })).collect()
    }

    pub(super) fn is_awaited(&self, node: &NodeId) -> bool {
        self.nodes.get(node).is_some_and(|it| it.is_awaited)
    }

    /// Takes the results of one round of calls.
    pub(super) fn observe(
        &mut self,
        results: impl IntoIterator<Item = (NodeId, Result<NodeShutdown, CallFailure>)>,
        now: Duration,
    ) {
        for (node, result) in results {
            let Some(it) = self.nodes.get_mut(&node) else { continue };
            match result {
                Ok(report) => {
                    it.report =
                        NodeShutdown { name: std::mem::take(&mut it.report.name), ..report };
                    (it.last_heard, it.is_awaited) = (now, true);
                }
                Err(failure) => {
                    let is_going = self.step == ShutdownStep::PowerOff && it.has_stopped_pods();
                    // A node that has the order goes on with its steps.
                    let is_lost = failure.is_hopeless && !it.report.is_reached;
                    it.is_awaited = !is_going && !is_lost && now < it.last_heard + PATIENCE;
                    it.report.call_error = failure.message;
                }
            }
        }
        let awaited = self.nodes.values().filter(|it| it.is_awaited);
        let slowest = awaited.map(|it| it.report.completed()).min().unwrap_or(self.step);
        let next = STEPS.iter().map(|(step, _)| *step).find(|step| *step > slowest);
        self.step = self.step.max(next.unwrap_or(ShutdownStep::PowerOff));
    }

    pub(super) fn is_over(&self) -> bool {
        self.nodes.values().all(Follower::is_over)
    }

    /// Returns the last answers, ordered by name.
    pub(super) fn reports(&self) -> Vec<NodeShutdown> {
        let mut reports: Vec<_> = self.nodes.values().map(|it| it.report.clone()).collect();
        reports.sort_by(|a, b| a.name.cmp(&b.name));
        reports
    }
}

impl Follower {
    fn has_stopped_pods(&self) -> bool {
        self.report.completed() >= ShutdownStep::Pods
    }

    fn is_over(&self) -> bool {
        !self.is_awaited || self.report.completed() == ShutdownStep::PowerOff
    }
}

#[cfg(test)]
mod tests {
    use ShutdownStep::{BlockVolumes, FileVolumes, Pods, PowerOff, Unspecified};
    use muster_state::fixtures::id;

    use super::*;

    type Answer = Result<ShutdownStep, bool>;

    const SILENT: Answer = Err(false);
    const LOST: Answer = Err(true);

    fn progress() -> Progress {
        Progress::new(id(1), (1..=3).map(|number| (id(number), number.to_string())))
    }

    /// Makes a round, and returns the next order of each node.
    fn round(progress: &mut Progress, second: u64, answers: [Answer; 3]) -> [ShutdownStep; 3] {
        let result = |answer: Answer| match answer {
            Ok(step) => {
                Ok(NodeShutdown { is_reached: true, completed: step.into(), ..Default::default() })
            }
            Err(is_hopeless) => Err(CallFailure { message: "silent".to_owned(), is_hopeless }),
        };
        progress.observe((1..).map(id).zip(answers.map(result)), Duration::from_secs(second));
        let orders = progress.orders();
        [1, 2, 3].map(|number| orders.get(&id(number)).copied().unwrap_or_default())
    }

    #[test]
    fn the_slowest_node_decides_and_this_one_goes_last() {
        let it = &mut progress();
        assert_eq!(round(it, 0, [FileVolumes, FileVolumes, Unspecified].map(Ok)), [FileVolumes; 3]);
        assert_eq!(round(it, 60, [Ok(FileVolumes); 3]), [BlockVolumes; 3]);
        assert_eq!(round(it, 61, [Ok(BlockVolumes); 3]), [Pods; 3]);
        assert_eq!(round(it, 62, [Ok(Pods); 3]), [Pods, PowerOff, PowerOff]);
        let last = round(it, 63, [Ok(Pods), Ok(PowerOff), SILENT]);
        assert_eq!((last, it.is_over()), ([PowerOff, Unspecified, Unspecified], false));
        round(it, 64, [Ok(PowerOff), Ok(PowerOff), SILENT]);
        assert!(it.is_over());
    }

    #[test]
    fn a_node_that_refuses_holds_nobody_back_and_gets_the_order_if_it_returns() {
        let it = &mut progress();
        assert_eq!(round(it, 0, [Ok(FileVolumes), Ok(FileVolumes), LOST]), [BlockVolumes; 3]);
        let late = [BlockVolumes, BlockVolumes, Unspecified].map(Ok);
        assert_eq!(round(it, 1, late), [BlockVolumes; 3]);
    }

    #[test]
    fn a_node_that_falls_silent_is_awaited_for_a_while() {
        let it = &mut progress();
        round(it, 10, [FileVolumes, FileVolumes, Unspecified].map(Ok));
        let answers = [Ok(FileVolumes), Ok(FileVolumes), LOST];
        assert_eq!(round(it, 24, answers), [FileVolumes; 3]);
        assert_eq!(round(it, 25, answers), [BlockVolumes; 3]);
    }
}
