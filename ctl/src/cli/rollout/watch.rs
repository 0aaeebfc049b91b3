//! Following a rollout until it needs no more time, or a person.

use std::time::Duration;

use muster_messages::operator::disruption::Kind;
use muster_messages::operator::rollout::{Phase, Progress};
use muster_messages::operator::{Disruption, ListRolloutsReply, ListRolloutsRequest, Rollout};
use tokio::time::{Instant, sleep};

use super::changes::RolloutChangeFilter;
use super::view::RolloutView;
use crate::cli::failure::{CommandError, CommandFailure, ExitCode, summary};
use crate::client::{ApiClient, CallError};
use crate::output::Printer;

/// Interval between two looks.
const INTERVAL: Duration = Duration::from_secs(1);

/// Looks in a row after which a machine that does not answer counts as off.
const SILENT_LOOKS: u32 = 3;

/// Time for which the cluster may not answer, unless a node has a longer deadline.
const OUTAGE_TIMEOUT: Duration = Duration::from_mins(5);

/// The state in which a command has succeeded.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Goal {
    AllNodes,
    /// Also the pause after the canaries.
    Canaries,
}

/// Error of a rollout that has not done what it should.
#[derive(Debug, thiserror::Error)]
pub(super) enum RolloutError {
    #[error("the rollout is paused: {reason}{advice}")]
    Paused { reason: String, advice: String },
    #[error("the rollout has ended without {}", .nodes.join(", "))]
    Incomplete { nodes: Vec<String> },
    #[error("rollout {id} was aborted\ntry: musterctl audit")]
    Aborted { id: u64 },
    #[error("the cluster no longer has rollout {id}\ntry: musterctl audit")]
    Unlisted { id: u64 },
}

impl CommandError for RolloutError {
    fn exit_code(&self) -> ExitCode {
        ExitCode::Failed
    }
}

pub(crate) async fn list_rollouts(api: &mut ApiClient) -> Result<ListRolloutsReply, CallError> {
    let what = "list the rollouts";
    api.list_rollouts(what, ListRolloutsRequest {}).await
}

fn outage_timeout(rollout: Option<&Rollout>) -> Duration {
    let options = rollout.and_then(|rollout| rollout.options.as_ref());
    OUTAGE_TIMEOUT.max(Duration::from_millis(options.map_or(0, |options| options.deadline_ms)))
}

/// Shows the rollout that was `started`, or else the last one, until it is over or paused. No node may answer for a
/// while: during an election, or while the only one restarts.
pub(super) async fn follow(
    started: Option<Rollout>,
    goal: Goal,
    api: &mut ApiClient,
    out: &mut Printer<'_>,
) -> Result<(), CommandFailure> {
    let (mut failing_since, mut silent_looks) = (None, 0);
    let (mut filter, mut first) = (RolloutChangeFilter::default(), started.clone());
    loop {
        let reply = match list_rollouts(api).await {
            Err(error)
                if error.is_transient()
                    && failing_since.is_none_or(|since: Instant| {
                        since.elapsed() < outage_timeout(first.as_ref())
                    }) =>
            {
                out.begin_repetition();
                let text = format!("{}; trying again", summary(&error));
                Printer::ignore_closed_pipe(out.report_failure(&text, failing_since.is_none()))?;
                failing_since.get_or_insert_with(Instant::now);
                sleep(INTERVAL).await;
                continue;
            }
            reply => reply?,
        };
        let ListRolloutsReply { rollouts, switched_off, .. } = &reply;
        failing_since = None;
        first = first.or_else(|| rollouts.last().cloned());
        let last = first.as_ref().and_then(|first| find(rollouts, first)).cloned();
        // Without `started`, it may be the automatic restart of a kubelet. That is listed after its end only
        // if it was aborted.
        if let (None, Some(started)) = (&last, &started) {
            return Err(RolloutError::Unlisted { id: started.id }.into());
        }
        let is_off = last.as_ref().is_some_and(|rollout| is_switched_off(rollout, switched_off));
        silent_looks = if is_off { silent_looks + 1 } else { 0 };
        let watched = last.as_ref().filter(|_| silent_looks < SILENT_LOOKS);
        let mut end = watched.map_or(Some(Ok(())), |rollout| end(rollout, goal));
        out.begin_repetition();
        let mut view = RolloutView::of_reply(last, &reply);
        if let Some(Err(RolloutError::Paused { advice, .. })) = &mut end
            && let Some(specific) = view.leave_pause_to_error()
        {
            *advice = specific;
        }
        if out.can_replace() {
            out.show_before_verdict(&view)?;
        } else if let Some(changes) = filter.changes(&view) {
            out.show_before_verdict(&changes)?;
        }
        if let Some(end) = end {
            return Ok(end?);
        }
        sleep(INTERVAL).await;
    }
}

/// Finds a rollout again. Each phase of a rotation has an id of its own.
fn find<'a>(rollouts: &'a [Rollout], first: &Rollout) -> Option<&'a Rollout> {
    let rotates = |rollout: &Rollout| {
        matches!(rollout.disruption, Some(Disruption { kind: Some(Kind::Rotate(_)) }))
    };
    let is_later_phase = |one: &Rollout| rotates(first) && rotates(one) && one.id > first.id;
    rollouts.iter().rfind(|one| one.id == first.id || is_later_phase(one))
}

/// Returns true if a shutdown waits only for a person who switches its machines on.
fn is_switched_off(rollout: &Rollout, switched_off: &[String]) -> bool {
    let mut left = rollout.nodes.iter().filter(|node| node.progress() != Progress::Done).peekable();
    rollout.phase() == Phase::Running
        && left.peek().is_some()
        && left.all(|node| switched_off.contains(&node.name))
}

/// Returns the result of a rollout that is over or paused.
pub(super) fn end(rollout: &Rollout, goal: Goal) -> Option<Result<(), RolloutError>> {
    let is_away = rollout.nodes.iter().any(|node| node.progress() == Progress::Disrupted);
    match rollout.phase() {
        Phase::Unspecified | Phase::Running => return None,
        Phase::Paused if goal == Goal::Canaries && rollout.is_paused_after_canaries => {
            return Some(Ok(()));
        }
        Phase::Paused => {
            let advice = "\ntry: musterctl rollout resume, or musterctl rollout abort".to_owned();
            return Some(Err(RolloutError::Paused { reason: rollout.reason.clone(), advice }));
        }
        Phase::Aborted if is_away => return None,
        Phase::Aborted | Phase::Finished => {}
    }
    let left = rollout.nodes.iter().filter(|node| node.progress() != Progress::Done);
    let nodes: Vec<_> = left.map(|node| node.name.clone()).collect();
    Some(if !nodes.is_empty() {
        Err(RolloutError::Incomplete { nodes })
    } else if rollout.phase() == Phase::Aborted {
        // Further stages or phases may have been due.
        Err(RolloutError::Aborted { id: rollout.id })
    } else {
        Ok(())
    })
}

#[cfg(test)]
mod tests {
    use muster_messages::operator::rollout::Node;

    use super::*;

    /// The bug: it compared the text of a reason, which another version may word differently.
    #[test]
    fn a_shutdown_is_over_once_the_cluster_names_its_machines_as_off() {
        let node = |name: &str| Node {
            name: name.to_owned(),
            progress: Progress::Disrupted.into(),
            ..Node::default()
        };
        let rollout = Rollout {
            phase: Phase::Running.into(),
            nodes: vec![node("a"), node("b")],
            ..Rollout::default()
        };
        assert!(!is_switched_off(&rollout, &["a".to_owned()]));
        assert!(is_switched_off(&rollout, &["a".to_owned(), "b".to_owned()]));
    }

    /// The bug: `--canary 1 --watch` ended with 1 whether the canary worked or not.
    #[test]
    fn the_pause_after_the_canaries_is_a_success_for_the_command_that_asked_for_it() {
        let result = |is_paused_after_canaries, goal| {
            let phase = Phase::Paused.into();
            end(&Rollout { phase, is_paused_after_canaries, ..Rollout::default() }, goal).unwrap()
        };
        assert!(result(true, Goal::Canaries).is_ok());
        assert!(result(false, Goal::Canaries).is_err());
        assert!(result(true, Goal::AllNodes).is_err());
    }

    /// The bug: an aborted `upgrade --watch` ended with 0 once an updater's reboot had followed it.
    #[test]
    fn a_later_rollout_is_followed_only_as_the_next_phase_of_a_rotation() {
        let all = |kind: Option<Kind>| {
            let disruption = Some(Disruption { kind });
            [5, 9].map(|id| Rollout { id, disruption: disruption.clone(), ..Rollout::default() })
        };
        let rotation = Kind::Rotate(muster_messages::operator::disruption::Rotate::default());
        for (rollouts, id) in [(all(None), 5), (all(Some(rotation)), 9)] {
            assert_eq!(find(&rollouts, &rollouts[0]).unwrap().id, id);
        }
    }
}
