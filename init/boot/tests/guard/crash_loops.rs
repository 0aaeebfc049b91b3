//! Releases that fail after they were accepted. The tests start `muster-init` again, as a service manager does.

use std::fs;

use muster_boot::{BootSlot, Digest, EarlierRelease, ReleaseProgram, TrialLimits};

use crate::machine::{GOOD, TestMachine};

/// Upgrades from one slot to a release with this body, and confirms it in the other.
fn accept(machine: &TestMachine, (from, to): (BootSlot, BootSlot), body: &str) -> Digest {
    let release = machine.install(from, body);
    machine.slots(from).switch(&release, TrialLimits::default()).unwrap();
    machine.slots(to).confirm().unwrap();
    release
}

fn upgraded(installed: &str, release: &str) -> TestMachine {
    let machine = TestMachine::with_installed(installed);
    accept(&machine, (BootSlot::Installed, BootSlot::A), release);
    machine
}

fn assert_exits(machine: &TestMachine, code: i32, times: usize) {
    for _ in 0..times {
        assert_eq!(machine.start().wait().code(), Some(code));
    }
}

#[test]
fn an_accepted_release_is_given_up_at_its_third_crash() {
    for (body, code) in [("exit 70", 70), ("kill -KILL $$", 137), ("exit 0", 0)] {
        let machine = upgraded(GOOD, body);
        assert_exits(&machine, code, 2);
        let _init = machine.start();
        machine.until_starts(&["a", "a", "a", "installed"]);
        let failed = machine.until_fallback();
        assert!(failed.is_denied && failed.reason.contains("3 times in a row"), "{failed:?}");
    }
}

#[test]
fn a_refusal_to_start_is_a_fallback_unless_the_earlier_release_refuses_too() {
    let machine = upgraded(&format!("[ \"$2\" = --check ] && exit 0; {GOOD}"), "exit 78");
    let _init = machine.start();
    machine.until_starts(&["a", "installed", "installed"]);
    assert!(machine.until_fallback().reason.contains("exit code 78"));

    let machine = upgraded(": installed; exit 78", "exit 78");
    assert_exits(&machine, 78, 2);
    assert_eq!(machine.starts(), ["a", "installed", "a", "installed"]);
}

#[test]
fn a_fault_of_the_machine_downgrades_nothing() {
    let machine = upgraded(GOOD, "exit 75");
    assert_exits(&machine, 75, 4);

    let machine = upgraded("exit 78", "exit 74");
    assert_exits(&machine, 74, 4);
    assert_eq!(machine.starts(), ["a", "a", "a", "installed", "a"]);
    assert_eq!(machine.slots(BootSlot::A).status().unwrap().fallback, None);
}

#[test]
fn a_raised_feature_level_prevents_the_fallback() {
    let machine = upgraded(GOOD, "exit 70");
    fs::write(machine.path("state/format"), "1\nfeature-level 2\n").unwrap();
    assert_exits(&machine, 70, 4);
    assert_eq!(machine.starts(), ["a"; 4]);
}

#[test]
fn no_fallback_leads_to_a_release_that_was_rolled_back() {
    let machine = TestMachine::with_installed(GOOD);
    let first = accept(&machine, (BootSlot::Installed, BootSlot::A), "exit 70");
    accept(&machine, (BootSlot::A, BootSlot::B), ": second");
    machine.slots(BootSlot::B).switch_back(&first, TrialLimits::default()).unwrap();
    machine.slots(BootSlot::A).confirm().unwrap();
    assert_exits(&machine, 70, 2);
    let _init = machine.start();
    machine.until_starts(&["a", "a", "a", "installed"]);
}

#[test]
fn a_release_that_has_lost_its_slot_is_remembered_and_passed_by_a_fallback() {
    let machine = TestMachine::with_installed(GOOD);
    let first = accept(&machine, (BootSlot::Installed, BootSlot::A), ": first");
    let second = accept(&machine, (BootSlot::A, BootSlot::B), "exit 70");
    machine.install(BootSlot::B, ": third");
    let before = machine.slots(BootSlot::B).release_before(&[second]).unwrap();
    assert_eq!(before, Some(EarlierRelease::Evicted(first)));
    assert_exits(&machine, 70, 2);
    let _init = machine.start();
    machine.until_starts(&["b", "b", "b", "installed"]);
}

#[test]
fn a_damaged_lineage_leaves_one_step_back() {
    let machine = upgraded(GOOD, &format!(": first; {GOOD}"));
    accept(&machine, (BootSlot::A, BootSlot::B), "exit 70");
    fs::write(machine.path("state/slots/lineage.json"), "damaged").unwrap();
    assert_exits(&machine, 70, 2);
    let _init = machine.start();
    machine.until_starts(&["b", "b", "b", "a"]);
}

#[test]
fn an_unreadable_feature_level_prevents_the_fallback() {
    let machine = upgraded("exit 1", "exit 70");
    fs::write(machine.path("state/format"), [0xff]).unwrap();
    assert_exits(&machine, 70, 4);
    assert_eq!(machine.starts(), ["a"; 4]);
}

#[test]
fn a_slot_with_kubernetes_borrows_the_earlier_musterd_and_keeps_it_through_the_next_installation() {
    let machine = TestMachine::with_installed("exit 1");
    accept(&machine, (BootSlot::Installed, BootSlot::A), "exit 75");
    accept(&machine, (BootSlot::A, BootSlot::B), "exit 70");
    let path = machine.path("release");
    let digest = Digest::of_file(&path).unwrap();
    let kubelet = ReleaseProgram { name: "kubelet".to_owned(), path, digest };
    machine.slots(BootSlot::B).complete(&[(kubelet, 0..u64::MAX)]).unwrap();
    assert_exits(&machine, 70, 2);
    assert_exits(&machine, 75, 1);
    machine.install(BootSlot::B, ": third");
    assert_exits(&machine, 75, 1);
    machine.slots(BootSlot::B).reinstate().unwrap();
    assert_exits(&machine, 70, 1);
    assert_eq!(machine.starts(), ["b"; 6]);
}

#[test]
fn no_crash_undoes_a_fallback_that_a_rollback_has_confirmed() {
    let machine = upgraded("[ -e \"$0.crashes\" ] && exit 1; exit 75", "exit 70");
    assert_exits(&machine, 70, 2);
    assert_exits(&machine, 75, 1);
    machine.slots(BootSlot::Installed).keep_fallback().unwrap();
    fs::write(machine.path("musterd.crashes"), "").unwrap();
    assert_exits(&machine, 1, 2);
    assert_eq!(machine.starts()[3..], ["installed"; 3]);
}
