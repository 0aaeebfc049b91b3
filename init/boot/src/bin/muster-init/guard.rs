//! Runs `musterd` as the boot record says, until it ends without a successor.

use std::error::Error;
use std::io::{self, ErrorKind};
use std::process::{Command, Stdio};
use std::time::{Duration, SystemTime};

use muster_boot::keeper::wire::{PROBE, TAKES_OVER};
use muster_boot::{
    BootAction, BootEvent, BootFacts, BootRecord, BootSlot, Digest, IMAGE_SLOT, InitEnvironment,
    OTHER_IMAGE, SlotDirectory, SlotError, kill_with_parent, state_format, step,
};
use muster_types::error::chain;

use crate::args::GuardArgs;
use crate::child::{self, ChildExit, NOT_STARTED, UNFIT};
use crate::kept::KeptItems;
use crate::report::report;
use crate::signals::SignalHandlers;

/// Pause before the next start after a failed one: a port or a disk may need a moment.
const PAUSE: Duration = Duration::from_secs(1);

/// Attempts to read a file, [`PAUSE`] apart. After the last one the file counts as damaged.
const READ_ATTEMPTS: u32 = 10;

/// Time limit of a run that does not serve.
const CHECK_TIMEOUT: Duration = Duration::from_secs(10);

/// Crashes in a row at which the units are stopped: `musterd` does not come back to supervise them.
const MAX_CRASHES: u32 = 5;

/// Running time after which a crash does not continue the row.
const STABLE_AFTER: Duration = Duration::from_mins(1);

/// The purpose of a start.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum RunMode {
    Serve,
    /// `musterd --check`, which changes nothing.
    Check,
    /// Asks whether the program can take over units.
    Probe,
}

/// The guard of one `musterd`.
#[derive(Debug)]
pub(crate) struct BootGuard {
    args: GuardArgs,
    slots: SlotDirectory,
    signals: SignalHandlers,
    kept: KeptItems,
    /// Crashes in a row, in this process.
    crashes: u32,
    /// The slot that Muster OS has booted. Another one needs a reboot.
    image: Option<BootSlot>,
}

impl BootGuard {
    pub(crate) fn new(args: GuardArgs) -> io::Result<Self> {
        let slots = SlotDirectory::of(&args.state_dir);
        let image = std::env::var(IMAGE_SLOT).ok().and_then(|slot| slot.parse().ok());
        let signals = SignalHandlers::install()?;
        Ok(Self { args, slots, signals, kept: KeptItems::new()?, crashes: 0, image })
    }

    /// Runs programs until one ends without a successor, or until a signal asks to stop. Returns the exit
    /// code, once no unit is left.
    pub(crate) fn run(mut self) -> io::Result<u8> {
        let code = self.run_programs()?;
        self.kept.release_all()?;
        Ok(code)
    }

    fn run_programs(&mut self) -> io::Result<u8> {
        let mut action = self.decide(BootEvent::Start, true);
        let mut code = 0;
        // The first accepted release that has failed, with its exit code.
        let mut given_up = None;
        while let BootAction::Run { slot, limit } = action {
            let slot = self.image.filter(|_| slot == BootSlot::Installed).unwrap_or(slot);
            if let Some(booted) = self.image
                && let record = read_with_retries(|| self.slots.read())
                && let image = record.map_or(slot, |record| record.image_of(slot))
                && image != booted
            {
                report(&format!("the machine is to boot slot {image}"));
                return Ok(OTHER_IMAGE);
            }
            action = match self.serve(slot, limit)? {
                ChildExit::Requested { code } => return Ok(code),
                ChildExit::Restart => {
                    (given_up, self.crashes) = (None, 0);
                    self.decide(BootEvent::Start, true)
                }
                ChildExit::Failed { code: its_code, event } => {
                    code = its_code;
                    let failure = format!("musterd in slot {slot}: {event}");
                    let is_unusable = matches!(event, BootEvent::Unusable { .. });
                    let is_accepted = !is_unusable && self.is_good(slot);
                    if is_accepted {
                        if let Some(code) = self.exit_without_fallback(code, &event)? {
                            return Ok(code);
                        }
                        given_up.get_or_insert((slot, code));
                    }
                    let starts_again = self.count_crash(code, &event);
                    let mut next = self.decide(event, limit.is_some() && !is_accepted);
                    if next == BootAction::Exit && starts_again {
                        given_up = None;
                        next = self.decide(BootEvent::Start, true);
                    }
                    if let BootAction::Run { slot: next_slot, .. } = next {
                        report(&format!("{failure}; next is slot {next_slot}"));
                        // The way in which the failed release has started them may be the fault.
                        if next_slot != slot && self.kept.has_unit_of(slot) {
                            self.kept.release_all()?;
                        }
                        // A fault of the machine that passes in the pause would be blamed on the accepted release.
                        let pause = if is_accepted { Duration::ZERO } else { PAUSE };
                        if self.signals.wait(Some(pause), &self.kept)?.is_some() {
                            return Ok(0);
                        }
                    } else if is_unusable {
                        report(&failure);
                    }
                    next
                }
            };
        }
        // If the fallback was undone, the earlier release must not decide whether the service is started again.
        let is_undone = |slot| {
            let record = self.slots.read();
            record.is_ok_and(|it| it.good() == slot && it.earlier_musterd(slot).is_none())
        };
        Ok(given_up.filter(|(slot, _)| is_undone(*slot)).map_or(code, |(_, code)| code))
    }

    /// Runs a slot's `musterd` as the node. One that cannot take over the units finds none.
    fn serve(&mut self, slot: BootSlot, limit: Option<Duration>) -> io::Result<ChildExit> {
        if !self.kept.is_empty() {
            match self.run_slot(slot, Some(CHECK_TIMEOUT), RunMode::Probe)? {
                ChildExit::Failed { code: TAKES_OVER, .. } => {}
                ChildExit::Requested { .. } => return Ok(ChildExit::Requested { code: 0 }),
                ChildExit::Failed { .. } | ChildExit::Restart => {
                    report(&format!(
                        "musterd in slot {slot} cannot take over the units; stopping them"
                    ));
                    self.kept.release_all()?;
                }
            }
        }
        self.run_slot(slot, limit, RunMode::Serve)
    }

    /// Returns true if this process starts `musterd` again. If the service manager did that, the units would end.
    fn count_crash(&mut self, code: u8, event: &BootEvent) -> bool {
        let BootEvent::Ended { ran, .. } = event else { return false };
        self.crashes = if *ran < STABLE_AFTER { self.crashes + 1 } else { 1 };
        self.kept.is_used && child::is_crash(code) && self.crashes < MAX_CRASHES
    }

    fn is_good(&self, slot: BootSlot) -> bool {
        self.slots.read().is_ok_and(|record| record.good() == slot)
    }

    /// Returns an exit code if the machine or its configuration has ended the last good program. Writes nothing.
    fn exit_without_fallback(&mut self, code: u8, event: &BootEvent) -> io::Result<Option<u8>> {
        if code != UNFIT {
            return Ok((code == NOT_STARTED).then_some(code));
        }
        // The other image cannot be asked, and `node.yaml` is the likelier cause: the maintenance mode can replace it.
        if self.image.is_some() {
            return Ok(Some(code));
        }
        let mut copy = self.slots.read().unwrap_or_default();
        let next = self.facts().map(|facts| step(&mut copy, event.clone(), &facts));
        let Ok(BootAction::Run { slot, .. }) = next else { return Ok(None) };
        let slot = copy.lender_of(slot).unwrap_or(slot);
        report(&format!("checking whether the musterd in slot {slot} would start"));
        Ok(match self.run_slot(slot, Some(CHECK_TIMEOUT), RunMode::Check)? {
            ChildExit::Requested { code } | ChildExit::Failed { code: code @ UNFIT, .. } => {
                Some(code)
            }
            ChildExit::Failed { .. } | ChildExit::Restart => None,
        })
    }

    /// Decides by the boot record. If an input cannot be read, or the record written, the last good program runs
    /// (`must_run`), because an attempt that is not on disk could be repeated indefinitely.
    fn decide(&self, event: BootEvent, must_run: bool) -> BootAction {
        let decided = self.facts().and_then(|facts| {
            self.slots.update(|record| self.step_and_link(record, event, &facts)).flatten()
        });
        match decided {
            Ok(action) => action,
            Err(error) => {
                report(&chain(&error));
                let slot =
                    read_with_retries(|| self.slots.read()).map_or_default(|record| record.good());
                if must_run { BootAction::Run { slot, limit: None } } else { BootAction::Exit }
            }
        }
    }

    /// Changes the record only once the slot has the program that it names.
    fn step_and_link(
        &self,
        record: &mut BootRecord,
        event: BootEvent,
        facts: &BootFacts,
    ) -> Result<BootAction, SlotError> {
        let mut next = record.clone();
        let action = step(&mut next, event, facts);
        if next.earlier_musterd(next.good()) != record.earlier_musterd(next.good()) {
            self.slots.link_earlier_musterd(&next, &self.args.program)?;
        }
        *record = next;
        Ok(action)
    }

    fn facts(&self) -> Result<BootFacts, SlotError> {
        // Read only if it is compared: the file is large.
        let is_known =
            read_with_retries(|| self.slots.read()).is_ok_and(|record| record.knows_installed());
        let installed = is_known.then(|| Digest::of_file(&self.args.program).ok()).flatten();
        let data_level =
            read_with_retries(|| state_format::read_feature_level(&self.args.state_dir))?;
        #[expect(clippy::disallowed_methods, reason = "the only place that reads the clock")]
        let now = SystemTime::now().into();
        Ok(BootFacts { now, data_level, installed })
    }

    fn run_slot(
        &mut self,
        slot: BootSlot,
        limit: Option<Duration>,
        mode: RunMode,
    ) -> io::Result<ChildExit> {
        let program = match slot {
            _ if slot == BootSlot::Installed || self.image.is_some() => self.args.program.clone(),
            slot => match read_with_retries(|| self.slots.checked_musterd(slot)) {
                Ok(program) => program,
                Err(error) => return Ok(ChildExit::unusable(slot, chain(&error))),
            },
        };
        let environment = InitEnvironment {
            state_dir: self.args.state_dir.clone(),
            slot,
            installed: self.args.program.clone(),
        };
        let mut command = Command::new(&program);
        command.args(&self.args.arguments).envs(environment.variables());
        match mode {
            RunMode::Serve => command.stdin(self.kept.input_for(slot)?),
            RunMode::Check => command.arg("--check"),
            // An older program would print its usage.
            RunMode::Probe => command.arg(PROBE).stderr(Stdio::null()),
        };
        kill_with_parent(&mut command);
        let slots = &self.slots;
        // An unreadable record is no reason to kill a program that may be confirmed.
        let is_confirmed =
            || mode == RunMode::Serve && !slots.read().is_ok_and(|record| record.is_on_trial(slot));
        child::run(&mut command, (slot, limit), &mut self.signals, &mut self.kept, is_confirmed)
    }
}

/// Repeats a read whose error may pass. A decision that rests on it is stored, and may downgrade the node.
fn read_with_retries<T, E: Error + 'static>(read: impl Fn() -> Result<T, E>) -> Result<T, E> {
    for _ in 1..READ_ATTEMPTS {
        match read() {
            Err(error) if may_pass(&error) => {
                report(&format!("{}; reading it again", chain(&error)));
                std::thread::sleep(PAUSE);
            }
            result => return result,
        }
    }
    read()
}

/// Returns true for an error of the system, unless the file is missing or forbidden.
fn may_pass(error: &(dyn Error + 'static)) -> bool {
    match error.downcast_ref::<io::Error>() {
        Some(error) => {
            error.raw_os_error().is_some()
                && !matches!(error.kind(), ErrorKind::NotFound | ErrorKind::PermissionDenied)
        }
        None => error.source().is_some_and(may_pass),
    }
}
