//! A machine with an installed program, and releases made of shell scripts.

use std::ffi::OsStr;
use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::PathBuf;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::Mutex;
use std::thread::sleep;
use std::time::{Duration, Instant};

use muster_boot::{
    BootSlot, BootSlots, Digest, FailedRelease, InitEnvironment, InstalledRelease, MUSTERD,
    ReleaseProgram, TrialLimits,
};
use muster_types::FeatureLevel;
use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;

/// Limit for each wait, on a busy machine.
const TIMEOUT: Duration = Duration::from_mins(3);

/// Runs until it is stopped.
pub(crate) const GOOD: &str = "trap 'exit 0' TERM; while :; do sleep 0.05; done";

/// Held while a program is written, and while one is started. A new process has the open files of all
/// threads for a moment, and Linux executes no file that is open for writing.
static WRITE_OR_START: Mutex<()> = Mutex::new(());

pub(crate) struct TestMachine {
    directory: TempDir,
}

impl TestMachine {
    /// Makes a machine whose installed program has this body.
    pub(crate) fn with_installed(body: &str) -> Self {
        let machine = Self { directory: tempfile::tempdir().unwrap() };
        machine.install_by_hand(body);
        machine
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    /// Replaces the installed program, as an administrator does.
    pub(crate) fn install_by_hand(&self, body: &str) {
        self.write_program(MUSTERD, body);
    }

    /// Writes a script that first notes its slot, and then does what `body` says.
    fn write_program(&self, name: &str, body: &str) -> PathBuf {
        let _lock = WRITE_OR_START.lock().unwrap();
        let (path, log) = (self.path(name), self.path("starts"));
        let note = format!("echo \"$MUSTER_INIT_SLOT\" >>{}", log.display());
        fs::write(&path, format!("#!/bin/sh\n{note}\n{body}\n")).unwrap();
        fs::set_permissions(&path, fs::Permissions::from_mode(0o755)).unwrap();
        path
    }

    /// The slots as the `musterd` in this slot uses them.
    pub(crate) fn slots(&self, slot: BootSlot) -> BootSlots {
        let (state_dir, installed) = (self.path("state"), self.path(MUSTERD));
        let environment = InitEnvironment { state_dir: state_dir.clone(), slot, installed };
        BootSlots::open(environment, &state_dir, "0.1.0", FeatureLevel::FIRST).unwrap()
    }

    /// Installs a release whose program has this body, and returns its digest.
    pub(crate) fn install(&self, running: BootSlot, body: &str) -> Digest {
        let path = self.write_program("release", body);
        self.install_file(running, path)
    }

    pub(crate) fn install_file(&self, running: BootSlot, path: PathBuf) -> Digest {
        let _lock = WRITE_OR_START.lock().unwrap();
        let digest = Digest::of_file(&path).unwrap();
        let (version, feature_level) = ("0.2.0".into(), FeatureLevel::FIRST);
        let release = InstalledRelease { version, digest, feature_level };
        let program = ReleaseProgram { name: MUSTERD.to_owned(), path, digest };
        self.slots(running).install(&release, &[program], None).unwrap();
        digest
    }

    /// Installs a release and asks the installed program's slots for a switch to it.
    pub(crate) fn switch_to(&self, body: &str, deadline: Duration) {
        let release = self.install(BootSlot::Installed, body);
        let limits = TrialLimits { deadline, ..TrialLimits::default() };
        self.slots(BootSlot::Installed).switch(&release, limits).unwrap();
    }

    /// Starts `muster-init`.
    pub(crate) fn start(&self) -> InitProcess {
        self.start_with_stderr(Stdio::inherit())
    }

    pub(crate) fn start_with_stderr(&self, stderr: Stdio) -> InitProcess {
        let _lock = WRITE_OR_START.lock().unwrap();
        let mut command = Command::new(env!("CARGO_BIN_EXE_muster-init"));
        command.arg("--state-dir").arg(self.path("state")).arg("--").arg(self.path(MUSTERD));
        command.arg("an argument").stderr(stderr);
        InitProcess(command.spawn().unwrap())
    }

    /// Slots of all starts until now.
    pub(crate) fn starts(&self) -> Vec<String> {
        let text = fs::read_to_string(self.path("starts")).unwrap_or_default();
        text.lines().map(str::to_owned).collect()
    }

    /// Waits until programs were started in exactly these slots.
    pub(crate) fn until_starts(&self, expected: &[&str]) {
        until(&format!("starts in {expected:?}"), || {
            let starts = self.starts();
            assert!(starts.len() <= expected.len(), "{starts:?}, expected {expected:?}");
            starts == expected
        });
    }

    /// Waits for the end of the switch, and returns the release that was given up.
    pub(crate) fn until_fallback(&self) -> FailedRelease {
        let fallback = || self.slots(BootSlot::Installed).status().unwrap().fallback;
        until("a fallback", || fallback().is_some());
        fallback().unwrap()
    }
}

/// A running `muster-init`. Drop kills it, and so the program.
pub(crate) struct InitProcess(Child);

impl InitProcess {
    pub(crate) fn signal(&self, signal: Signal) {
        kill_process(Pid::from_child(&self.0), signal).unwrap();
    }

    /// Waits for the end.
    pub(crate) fn wait(&mut self) -> ExitStatus {
        until("the end of muster-init", || self.0.try_wait().unwrap().is_some());
        self.0.wait().unwrap()
    }

    /// Stops it as a service manager does.
    pub(crate) fn stop(mut self) {
        self.signal(Signal::TERM);
        assert_eq!(self.wait().code(), Some(0));
    }
}

impl Drop for InitProcess {
    fn drop(&mut self) {
        self.0.kill().ok();
        self.0.wait().ok();
    }
}

pub(crate) fn until(what: &str, mut is_reached: impl FnMut() -> bool) {
    let end = Instant::now() + TIMEOUT;
    while !is_reached() {
        assert!(Instant::now() < end, "timed out waiting for {what}");
        sleep(Duration::from_millis(10));
    }
}

/// Returns true if a process with this id runs.
pub(crate) fn is_running(pid: impl AsRef<OsStr>) -> bool {
    let stat = PathBuf::from("/proc").join(pid.as_ref()).join("stat");
    fs::read_to_string(stat).is_ok_and(|stat| !stat.contains(") Z "))
}
