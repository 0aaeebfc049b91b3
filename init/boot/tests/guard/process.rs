//! One program under `muster-init`: signals, exit codes, restarts.

use std::fs;

use rustix::process::Signal;

use crate::machine::{GOOD, TestMachine, is_running, until};

#[test]
fn the_exit_code_and_the_arguments_are_passed_on() {
    for (body, code) in [
        ("exit 78", 78),
        ("test \"$*\" = 'an argument' && exit 70", 70),
        // As shells have it: 128 and the signal.
        ("kill -9 $$", 137),
    ] {
        let machine = TestMachine::with_installed(body);
        assert_eq!(machine.start().wait().code(), Some(code), "{body}");
        assert_eq!(machine.starts(), ["installed"]);
        assert!(!machine.path("state").exists(), "the state directory is musterd's");
    }
}

#[test]
fn a_request_to_stop_stops_the_program_first() {
    for signal in [Signal::TERM, Signal::INT] {
        let machine = TestMachine::with_installed(
            "trap 'echo >\"$0.end\"; exit 3' TERM INT; echo >\"$0.ready\"; while :; do sleep 0.05; done",
        );
        let mut init = machine.start();
        until("the trap", || machine.path("musterd.ready").exists());
        init.signal(signal);
        assert_eq!(init.wait().code(), Some(3));
        assert!(machine.path("musterd.end").exists(), "{signal:?}");
    }
}

/// A left-over `musterd` would hold the state directory, and the next one would refuse to start.
#[test]
fn the_program_does_not_outlive_muster_init() {
    let machine = TestMachine::with_installed(&format!("echo $$ >\"$0.pid\"; {GOOD}"));
    let mut init = machine.start();
    let pid = || fs::read_to_string(machine.path("musterd.pid")).unwrap_or_default();
    until("the program's id", || pid().ends_with('\n'));
    assert!(is_running(pid().trim()));
    init.signal(Signal::KILL);
    init.wait();
    until("the end of the program", || !is_running(pid().trim()));
}

#[test]
fn a_planned_restart_follows_at_once() {
    let machine = TestMachine::with_installed(&format!("mkdir \"$0.first\" && exit 85; {GOOD}"));
    let init = machine.start();
    machine.until_starts(&["installed", "installed"]);
    init.stop();
}

#[test]
fn a_missing_program_may_appear_later() {
    let machine = TestMachine::with_installed(GOOD);
    fs::remove_file(machine.path("musterd")).unwrap();
    assert_eq!(machine.start().wait().code(), Some(75));
}

/// `sleep` stands for a `musterd` whose threads are all blocked.
#[test]
fn a_program_whose_heartbeats_end_is_killed_and_one_that_never_sends_any_is_not() {
    let (silent, hung) = (
        TestMachine::with_installed(GOOD),
        TestMachine::with_installed("kill -URG $PPID; exec sleep 600"),
    );
    let (kept, mut init) = (silent.start(), hung.start());
    assert_eq!(init.wait().code(), Some(137));
    kept.stop();
}
