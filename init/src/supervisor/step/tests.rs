use proptest::prelude::*;

use super::*;

const ONE: CommandRevision = CommandRevision(1);
const TWO: CommandRevision = CommandRevision(2);
const SECOND: Duration = Duration::from_secs(1);

fn running(policy: SupervisionPolicy, t0: Instant) -> ProcessStateMachine {
    let mut machine = ProcessStateMachine::new(policy);
    assert_eq!(machine.step(t0, ProcessEvent::SetDesired(Some(ONE))), [ProcessEffect::Spawn(ONE)]);
    assert_eq!(machine.step(t0, ProcessEvent::Spawned { pid: 7 }), []);
    machine
}

fn crash(machine: &mut ProcessStateMachine, now: Instant) -> Duration {
    assert_eq!(
        machine.step(now, ProcessEvent::Exited { exit: ProcessExit::Signal(9), jitter: 0.0 }),
        []
    );
    machine.deadline().expect("backs off") - now
}

#[test]
fn pauses_between_crashes_double_up_to_the_cap_and_start_over_once_settled() {
    let policy = SupervisionPolicy::default();
    let mut now = Instant::now();
    let mut machine = running(policy, now);
    let mut pauses = Vec::new();
    for _ in 0..9 {
        let pause = crash(&mut machine, now);
        pauses.push(pause.as_millis());
        now += pause;
        assert_eq!(machine.step(now, ProcessEvent::Tick), [ProcessEffect::Spawn(ONE)]);
        machine.step(now, ProcessEvent::Spawned { pid: 8 });
    }
    assert_eq!(pauses, [250, 500, 1000, 2000, 4000, 8000, 16000, 30000, 30000]);
    assert_eq!(machine.restarts(), 9);
    now += policy.stable_after;
    assert_eq!(crash(&mut machine, now), policy.initial_backoff);
}

#[test]
fn jitter_shortens_a_pause_by_at_most_half() {
    let t0 = Instant::now();
    let mut machine = running(SupervisionPolicy::default(), t0);
    machine.step(t0, ProcessEvent::Exited { exit: ProcessExit::Code(1), jitter: 1.0 });
    assert_eq!(machine.deadline(), Some(t0 + SupervisionPolicy::default().initial_backoff / 2));
}

#[test]
fn a_process_that_ignores_sigterm_is_killed_at_the_deadline() {
    let policy = SupervisionPolicy::default();
    let t0 = Instant::now();
    let mut machine = running(policy, t0);
    assert_eq!(machine.step(t0, ProcessEvent::SetDesired(None)), [ProcessEffect::Terminate]);
    assert_eq!(machine.step(t0 + policy.stop_timeout / 2, ProcessEvent::Tick), []);
    assert_eq!(machine.step(t0 + policy.stop_timeout, ProcessEvent::Tick), [ProcessEffect::Kill]);
    let exit = ProcessExit::Signal(9);
    assert_eq!(
        machine.step(t0 + policy.stop_timeout, ProcessEvent::Exited { exit, jitter: 0.0 }),
        []
    );
    assert_eq!(machine.state(), ProcessState::Stopped);
    assert_eq!(machine.last_exit(), Some(exit));
}

#[test]
fn a_requested_restart_is_told_from_a_crash() {
    let t0 = Instant::now();
    let mut machine = running(SupervisionPolicy::default(), t0);
    machine.step(t0, ProcessEvent::SetDesired(Some(TWO)));
    machine.step(t0, ProcessEvent::Exited { exit: ProcessExit::Signal(15), jitter: 0.0 });
    machine.step(t0, ProcessEvent::Spawned { pid: 8 });
    assert_eq!((machine.unplanned_restarts(), machine.is_exit_planned()), (0, true));
    let pause = crash(&mut machine, t0);
    machine.step(t0 + pause, ProcessEvent::Tick);
    assert_eq!((machine.unplanned_restarts(), machine.is_exit_planned()), (1, false));
}

#[test]
fn another_command_ends_the_old_process_before_it_starts() {
    let t0 = Instant::now();
    let mut machine = running(SupervisionPolicy::default(), t0);
    assert_eq!(machine.step(t0, ProcessEvent::SetDesired(Some(TWO))), [ProcessEffect::Terminate]);
    let ended = ProcessEvent::Exited { exit: ProcessExit::Code(0), jitter: 0.0 };
    assert_eq!(machine.step(t0, ended), [ProcessEffect::Spawn(TWO)]);
}

#[test]
fn a_process_that_stops_answering_is_killed_and_restarted_after_the_limit() {
    let policy = SupervisionPolicy::default();
    let mut now = Instant::now();
    let mut machine = running(policy, now);
    machine.step(now, ProcessEvent::Probed { answered: true });
    let silent_since = now;
    let mut effects = machine.step(now, ProcessEvent::Probed { answered: false });
    while effects.is_empty() {
        now += SECOND;
        effects = machine.step(now, ProcessEvent::Probed { answered: false });
    }
    assert_eq!(effects, [ProcessEffect::Kill]);
    assert_eq!(now - silent_since, policy.hang_timeout);
    machine.step(now, ProcessEvent::Exited { exit: ProcessExit::Signal(9), jitter: 0.0 });
    assert!(matches!(machine.state(), ProcessState::BackingOff { .. }));
}

/// Each hang doubled the pause before the restart, even if weeks lay between them.
#[test]
fn pauses_after_hangs_start_over_once_the_process_has_answered_for_long() {
    let policy = SupervisionPolicy::default();
    let mut now = Instant::now();
    let mut machine = running(policy, now);
    let mut pauses = Vec::new();
    for answers_for in [Some(SECOND), Some(SECOND), None, Some(policy.stable_after)] {
        if let Some(time) = answers_for {
            now += time;
            machine.step(now, ProcessEvent::Probed { answered: true });
        }
        while machine.step(now, ProcessEvent::Probed { answered: false }).is_empty() {
            now += SECOND;
        }
        let pause = crash(&mut machine, now);
        pauses.push(pause.as_millis());
        now += pause;
        machine.step(now, ProcessEvent::Tick);
        machine.step(now, ProcessEvent::Spawned { pid: 8 });
    }
    assert_eq!(pauses, [250, 500, 1000, 250]);
}

#[test]
fn one_expired_question_after_a_long_gap_kills_nothing() {
    let t0 = Instant::now();
    let mut machine = running(SupervisionPolicy::default(), t0);
    machine.step(t0, ProcessEvent::Probed { answered: true });
    machine.step(t0 + SECOND, ProcessEvent::Probed { answered: false });
    let late = t0 + 1000 * SECOND;
    assert_eq!(machine.step(late, ProcessEvent::Probed { answered: false }), []);
    assert_eq!(machine.step(late, ProcessEvent::Probed { answered: true }), []);
}

#[test]
fn a_process_that_never_answered_has_the_longer_limit() {
    let policy = SupervisionPolicy::default();
    let t0 = Instant::now();
    let mut machine = running(policy, t0);
    for _ in 0..5 {
        assert_eq!(
            machine.step(t0 + policy.hang_timeout, ProcessEvent::Probed { answered: false }),
            []
        );
    }
    let late = t0 + policy.first_answer_timeout;
    assert_eq!(machine.step(late, ProcessEvent::Probed { answered: false }), [ProcessEffect::Kill]);
}

#[test]
fn a_refused_start_is_not_tried_again_until_something_else_is_wanted() {
    let t0 = Instant::now();
    let mut machine = ProcessStateMachine::new(SupervisionPolicy::default());
    machine.step(t0, ProcessEvent::SetDesired(Some(ONE)));
    assert_eq!(machine.step(t0, ProcessEvent::Refused), []);
    assert_eq!(machine.step(t0 + 1000 * SECOND, ProcessEvent::Tick), []);
    assert_eq!(machine.step(t0, ProcessEvent::SetDesired(Some(ONE))), []);
    assert_eq!(machine.step(t0, ProcessEvent::SetDesired(Some(TWO))), [ProcessEffect::Spawn(TWO)]);
}

fn events() -> impl Strategy<Value = ProcessEvent> {
    prop_oneof![
        proptest::option::of(1..4u64)
            .prop_map(|n| ProcessEvent::SetDesired(n.map(CommandRevision))),
        (1..9u32).prop_map(|pid| ProcessEvent::Spawned { pid }),
        (0.0..1.0).prop_map(|jitter| ProcessEvent::NotSpawned { jitter }),
        Just(ProcessEvent::Refused),
        Just(ProcessEvent::Found { pid: 9 }),
        (0.0..1.0).prop_map(|jitter| ProcessEvent::Exited { exit: ProcessExit::Code(1), jitter }),
        any::<bool>().prop_map(|answered| ProcessEvent::Probed { answered }),
        Just(ProcessEvent::Tick),
    ]
}

proptest! {
    /// For every sequence of events there is never a second process, and every state that only
    /// waits for time has a deadline.
    #[test]
    fn never_two_processes(steps in proptest::collection::vec((events(), 0..40_000u64), 1..80)) {
        let mut machine = ProcessStateMachine::new(SupervisionPolicy::default());
        let mut now = Instant::now();
        let mut alive = false;
        let mut asked_for = false;
        for (event, later) in steps {
            now += Duration::from_millis(later);
            // Only possible events: a spawn result after a request, an exit of a running process.
            let possible = match event {
                ProcessEvent::Spawned { .. } | ProcessEvent::NotSpawned { .. } | ProcessEvent::Refused => asked_for,
                ProcessEvent::Exited { .. } => alive,
                ProcessEvent::Found { .. } => machine.state() == ProcessState::Stopped,
                ProcessEvent::SetDesired(_) | ProcessEvent::Probed { .. } | ProcessEvent::Tick => true,
            };
            if !possible {
                continue;
            }
            match event {
                ProcessEvent::Spawned { .. } | ProcessEvent::Found { .. } => (alive, asked_for) = (true, false),
                ProcessEvent::NotSpawned { .. } | ProcessEvent::Refused => asked_for = false,
                ProcessEvent::Exited { .. } => alive = false,
                ProcessEvent::SetDesired(_) | ProcessEvent::Probed { .. } | ProcessEvent::Tick => {}
            }
            for effect in machine.step(now, event) {
                match effect {
                    ProcessEffect::Spawn(_) => {
                        prop_assert!(!alive && !asked_for);
                        asked_for = true;
                    }
                    ProcessEffect::Terminate | ProcessEffect::Kill => prop_assert!(alive),
                }
            }
            if matches!(machine.state(), ProcessState::BackingOff { .. } | ProcessState::Stopping { .. }) {
                prop_assert!(machine.deadline().is_some());
            }
        }
    }
}
