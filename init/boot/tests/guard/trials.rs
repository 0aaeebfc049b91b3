//! Switches to other releases: confirmed ones, and ones that fail in each way.

use std::fs;
use std::time::Duration;

use muster_boot::{
    BootPhase, BootSlot, InstallError, InstalledRelease, ReleaseProgram, SwitchError, TrialLimits,
};
use muster_types::FeatureLevel;
use muster_types::error::chain;

use crate::machine::{GOOD, TestMachine, until};

const LONG: Duration = Duration::from_mins(5);

#[test]
fn a_release_that_is_confirmed_runs_from_then_on() {
    let machine = TestMachine::with_installed(GOOD);
    machine.switch_to(&format!(": two; {GOOD}"), LONG);
    let status = machine.slots(BootSlot::Installed).status().unwrap();
    assert!(matches!(status.phase, BootPhase::WaitsForRestart { .. }), "{status:?}");
    let init = machine.start();
    machine.until_starts(&["a"]);
    let slots = machine.slots(BootSlot::A);
    assert_eq!(slots.status().unwrap().phase, BootPhase::OnTrial { attempts_left: 2 });
    slots.confirm().unwrap();
    assert_eq!(slots.status().unwrap().phase, BootPhase::Good);
    init.stop();
    // The next release goes into the other slot.
    let third = machine.install(BootSlot::A, &format!(": three; {GOOD}"));
    slots.switch(&third, TrialLimits::default()).unwrap();
    let init = machine.start();
    machine.until_starts(&["a", "b"]);
    // Not confirmed: the attempts of three starts are used up.
    init.stop();
    machine.start().stop_after(&machine, &["a", "b", "b"]);
    machine.start().stop_after(&machine, &["a", "b", "b", "b"]);
    machine.start().stop_after(&machine, &["a", "b", "b", "b", "a"]);
    let status = slots.status().unwrap();
    assert_eq!((status.phase, status.fallback.unwrap().release.digest), (BootPhase::Good, third));
}

impl crate::machine::InitProcess {
    /// Stops it once programs were started in these slots.
    fn stop_after(self, machine: &TestMachine, starts: &[&str]) {
        machine.until_starts(starts);
        self.stop();
    }
}

/// The bug: a trial fell back while another voter was down, which cost the quorum.
#[test]
fn a_trial_outlasts_its_time_only_while_it_asks_for_reprieves() {
    let machine = TestMachine::with_installed(GOOD);
    let outlasted = machine.path("outlasted");
    let asks = "for _ in $(seq 50); do kill -WINCH $PPID; sleep 0.2; done";
    machine.switch_to(
        &format!("{asks}; touch {}; {GOOD}", outlasted.display()),
        Duration::from_secs(5),
    );
    let init = machine.start();
    machine.until_starts(&["a", "installed"]);
    assert!(outlasted.exists());
    init.stop();
}

#[test]
fn a_release_that_ends_by_itself_is_given_up_after_three_starts() {
    let machine = TestMachine::with_installed(GOOD);
    machine.switch_to("sleep 0.2; exit 70", LONG);
    let init = machine.start();
    machine.until_starts(&["a", "a", "a", "installed"]);
    let fallback = machine.until_fallback();
    assert_eq!(fallback.reason, "it ended with exit code 70 after 0 s");
    let slots = machine.slots(BootSlot::Installed);
    let again = slots.switch(&fallback.release.digest, TrialLimits::default()).unwrap_err();
    assert!(again.to_string().contains("exit code 70"), "{again}");
    slots.clear_denied().unwrap();
    slots.switch(&fallback.release.digest, TrialLimits::default()).unwrap();
    slots.cancel_switch().unwrap();
    assert_eq!(slots.status().unwrap().phase, BootPhase::Good);
    init.stop();
}

/// The service manager does not start `muster-init` again after code 78.
#[test]
fn a_release_that_refuses_to_start_is_given_up_at_once() {
    let machine = TestMachine::with_installed(GOOD);
    machine.switch_to("exit 78", LONG);
    let init = machine.start();
    machine.until_starts(&["a", "installed"]);
    init.stop();
}

#[test]
fn a_file_that_cannot_be_executed_is_given_up_at_once() {
    let machine = TestMachine::with_installed(GOOD);
    let file = machine.path("no-program");
    fs::write(&file, "#!/the/library/is/missing\n").unwrap();
    let release = machine.install_file(BootSlot::Installed, file);
    machine.slots(BootSlot::Installed).switch(&release, TrialLimits::default()).unwrap();
    let init = machine.start();
    machine.until_starts(&["installed"]);
    assert!(machine.until_fallback().reason.contains("cannot start"));
    init.stop();
}

#[test]
fn a_release_that_hangs_is_killed_at_the_deadline() {
    let machine = TestMachine::with_installed(GOOD);
    // It does not even react to SIGTERM.
    machine.switch_to("trap '' TERM; while :; do sleep 0.05; done", Duration::from_secs(1));
    let init = machine.start();
    machine.until_starts(&["a", "installed"]);
    assert_eq!(machine.until_fallback().reason, "the cluster did not confirm it in time");
    init.stop();
}

/// The C library passed the file to a shell, which ended with code 127 at every start.
#[test]
fn a_good_release_that_the_disk_has_damaged_is_replaced() {
    let machine = TestMachine::with_installed(GOOD);
    machine.switch_to(GOOD, LONG);
    let init = machine.start();
    machine.until_starts(&["a"]);
    machine.slots(BootSlot::A).confirm().unwrap();
    init.stop();
    fs::write(machine.path("state/slots/a/musterd"), "\u{7f}ELF").unwrap();
    machine.start().stop_after(&machine, &["a", "installed"]);
    assert!(machine.until_fallback().reason.contains("is damaged"));
}

/// The bug: one failed read of its program or of the record replaced the good release by an older one.
#[test]
fn a_read_error_that_passes_is_no_damage() {
    for name in ["slots/a/musterd", "slots/boot.json", "format"] {
        let machine = TestMachine::with_installed(GOOD);
        machine.switch_to(GOOD, LONG);
        machine.slots(BootSlot::A).confirm().unwrap();
        fs::write(machine.path("state/format"), "1\n").unwrap();
        let (path, log) = (machine.path("state").join(name), machine.path("log"));
        // A loop of links stands for an I/O error.
        fs::rename(&path, machine.path("aside")).unwrap();
        std::os::unix::fs::symlink(&path, &path).unwrap();
        let init = machine.start_with_stderr(fs::File::create(&log).unwrap().into());
        let is_reported = || fs::read_to_string(&log).unwrap().contains(name);
        until("a failed read", || is_reported() || !machine.starts().is_empty());
        assert!(is_reported(), "{name}");
        fs::rename(machine.path("aside"), &path).unwrap();
        init.stop_after(&machine, &["a"]);
    }
}

/// The deadline had been taken from the clock of the start.
#[test]
fn a_release_that_is_confirmed_in_time_outlives_its_deadline() {
    let machine = TestMachine::with_installed(GOOD);
    machine.switch_to(GOOD, Duration::from_secs(2));
    let init = machine.start();
    machine.until_starts(&["a"]);
    machine.slots(BootSlot::A).confirm().unwrap();
    std::thread::sleep(Duration::from_secs(3));
    machine.until_starts(&["a"]);
    init.stop();
    assert_eq!(machine.slots(BootSlot::A).status().unwrap().fallback, None);
}

#[test]
fn an_attempt_that_cannot_be_recorded_is_not_made() {
    let machine = TestMachine::with_installed(GOOD);
    machine.switch_to(": two", LONG);
    // Stands for a full disk: the new record cannot be written.
    let obstacle = machine.path("state/slots/.boot.json.new");
    fs::create_dir(&obstacle).unwrap();
    machine.start().stop_after(&machine, &["installed"]);
    fs::remove_dir(&obstacle).unwrap();
    let init = machine.start();
    until("a start in slot a", || machine.starts().contains(&"a".to_owned()));
    init.stop();
}

#[test]
fn a_damaged_record_leaves_the_installed_program() {
    let machine = TestMachine::with_installed(GOOD);
    machine.switch_to(GOOD, LONG);
    fs::write(machine.path("state/slots/boot.json"), "{}").unwrap();
    machine.start().stop_after(&machine, &["installed"]);
    let error = chain(&machine.slots(BootSlot::Installed).status().unwrap_err());
    assert!(error.contains("remove the file"), "{error}");
}

#[test]
fn a_program_that_an_administrator_installs_runs_at_the_next_start() {
    let machine = TestMachine::with_installed(GOOD);
    machine.switch_to(&format!(": two; {GOOD}"), LONG);
    let init = machine.start();
    machine.until_starts(&["a"]);
    machine.slots(BootSlot::A).confirm().unwrap();
    init.stop();
    machine.start().stop_after(&machine, &["a", "a"]);
    machine.install_by_hand(&format!(": three; {GOOD}"));
    machine.start().stop_after(&machine, &["a", "a", "installed"]);
    machine.start().stop_after(&machine, &["a", "a", "installed", "installed"]);
}

#[test]
fn a_copy_that_differs_or_is_older_than_the_data_is_refused() {
    let machine = TestMachine::with_installed(GOOD);
    let good = machine.install(BootSlot::Installed, GOOD);
    let slots = machine.slots(BootSlot::Installed);
    let release = InstalledRelease {
        version: "0.3.0".into(),
        digest: muster_boot::Digest::of(b"three"),
        feature_level: FeatureLevel::FIRST,
    };
    let program = ReleaseProgram {
        name: "musterd".to_owned(),
        path: machine.path("release"),
        digest: muster_boot::Digest::of(b"another program"),
    };
    let refused = slots.install(&release, std::slice::from_ref(&program), None).unwrap_err();
    assert!(matches!(refused, InstallError::Digest { .. }), "{refused}");
    let outside = ReleaseProgram { name: "../musterd".to_owned(), ..program };
    assert!(matches!(slots.install(&release, &[outside], None), Err(InstallError::Invalid(_))));
    let missing = slots.switch(&release.digest, TrialLimits::default()).unwrap_err();
    assert!(missing.to_string().contains("is not installed"), "{missing}");
    // The other release is untouched, unless its file is.
    fs::write(machine.path("state/format"), "1\nfeature-level 2\n").unwrap();
    let too_old = slots.switch(&good, TrialLimits::default()).unwrap_err();
    assert!(too_old.to_string().contains("this node's data needs 2"), "{too_old}");
    fs::remove_file(machine.path("state/format")).unwrap();
    fs::write(machine.path("state/slots/a/musterd"), "a flipped bit").unwrap();
    let damaged = slots.switch(&good, TrialLimits::default()).unwrap_err();
    assert!(matches!(damaged, SwitchError::Program(_)), "{damaged}");
}
