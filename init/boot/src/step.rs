//! Decisions of `muster-init`: the slot to start, and the return to the last good one. Pure: no clock and no
//! file.

mod crash_loop;
mod earlier;
#[cfg(test)]
mod model;
#[cfg(test)]
mod tests;

use std::fmt;
use std::time::Duration;

use muster_types::time::whole_millis;
use muster_types::{DurationMillis, FeatureLevel, UnixMillis};

use crate::digest::Digest;
use crate::record::{BootRecord, BootSlot, FailedRelease};

/// Facts that decisions depend on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BootFacts {
    pub now: UnixMillis,
    /// Feature level that the data in the state directory needs.
    pub data_level: FeatureLevel,
    /// Digest of the installed program. `None` if it is not known.
    pub installed: Option<Digest>,
}

/// Events that `muster-init` reports.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum BootEvent {
    /// A program is to be started: `muster-init` was started, or `musterd` asked for a restart.
    Start,
    /// The program in this slot has ended, or was killed, without a request.
    Ended {
        slot: BootSlot,
        /// Its running time.
        ran: Duration,
        reason: String,
        /// Another start cannot help.
        is_final: bool,
    },
    /// The slot has no program that the system can execute.
    Unusable { slot: BootSlot, reason: String },
}

impl fmt::Display for BootEvent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Start => f.write_str("it is to be started"),
            Self::Ended { reason, .. } | Self::Unusable { reason, .. } => f.write_str(reason),
        }
    }
}

/// Answer to an event. The record must be durable before it is followed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BootAction {
    /// Start the program in this slot.
    Run {
        slot: BootSlot,
        /// Time for the cluster to confirm it. `None`: it is the last good one.
        limit: Option<Duration>,
    },
    /// End like the program. The service manager starts `muster-init` again.
    Exit,
}

/// Decides what follows an event, and changes the record accordingly.
pub fn step(record: &mut BootRecord, event: BootEvent, facts: &BootFacts) -> BootAction {
    match event {
        BootEvent::Start => start(record, facts),
        BootEvent::Ended { slot, ran, reason, is_final } => match &mut record.trial {
            Some(trial) if trial.slot == slot => {
                let left = trial.left.as_duration().saturating_sub(ran);
                trial.left = DurationMillis::from_millis(whole_millis(left));
                trial.last_failure = Some(reason);
                if is_final {
                    trial.attempts_left = 0;
                }
                start(record, facts)
            }
            None if slot == record.good => {
                if crash_loop::on_crash(record, &reason, is_final, facts) {
                    start(record, facts)
                } else {
                    BootAction::Exit
                }
            }
            _ => BootAction::Exit,
        },
        BootEvent::Unusable { slot, reason } if record.is_on_trial(slot) => {
            let ran = Duration::ZERO;
            step(record, BootEvent::Ended { slot, ran, reason, is_final: true }, facts)
        }
        BootEvent::Unusable { slot, reason }
            if slot == record.good && slot != BootSlot::Installed =>
        {
            if !earlier::replace_musterd(record, &reason, facts) {
                replace_good(record, reason, facts);
            }
            start(record, facts)
        }
        BootEvent::Unusable { .. } => BootAction::Exit,
    }
}

fn start(record: &mut BootRecord, facts: &BootFacts) -> BootAction {
    let known = record.content.get(&BootSlot::Installed).map(|known| known.release.digest);
    if known.zip(facts.installed).is_some_and(|(known, found)| known != found) {
        // An administrator has installed another program, and expects it to run.
        *record =
            BootRecord { content: std::mem::take(&mut record.content), ..BootRecord::default() };
        record.content.remove(&BootSlot::Installed);
    }
    if let Some(trial) = &mut record.trial {
        let left = trial.left.as_duration();
        if trial.attempts_left > 0 && !left.is_zero() {
            trial.attempts_left -= 1;
            let slot = trial.slot;
            // A trial must prove the release's own `musterd`.
            record.reinstate(slot);
            return BootAction::Run { slot, limit: Some(left) };
        }
        fall_back(record, facts);
    }
    BootAction::Run { slot: record.good, limit: None }
}

/// Ends the trial without success.
fn fall_back(record: &mut BootRecord, facts: &BootFacts) {
    let Some(trial) = record.trial.take() else { return };
    if !record.supports(record.good, facts.data_level)
        && record.supports(trial.slot, facts.data_level)
    {
        // The cluster has raised its feature level meanwhile, and the last good release would refuse to
        // start.
        record.good = trial.slot;
        return;
    }
    if let Some(content) = record.content.get(&trial.slot) {
        // Without a failure, power cuts or stops have used up the starts. They do not count against the release.
        let is_denied = trial.last_failure.is_some();
        let reason = trial.last_failure.unwrap_or_else(|| {
            "it was started as often as allowed, and the cluster did not confirm it".to_owned()
        });
        let release = content.release.clone();
        record.fallback = Some(FailedRelease { release, reason, at: facts.now, is_denied });
    }
}

/// Replaces a good slot whose program is damaged: by the other slot if its release was good once, otherwise
/// by the installed program.
fn replace_good(record: &mut BootRecord, reason: String, facts: &BootFacts) {
    if let Some(content) = record.content.remove(&record.good) {
        let (release, at) = (content.release, facts.now);
        // Not denied: installing it again repairs it.
        record.fallback = Some(FailedRelease { release, reason, at, is_denied: false });
    }
    let is_proven = |slot: &BootSlot| {
        record.content.get(slot).is_some_and(|content| content.is_proven)
            && record.supports(*slot, facts.data_level)
            && !record.is_on_trial(*slot)
    };
    record.good = BootSlot::FOR_RELEASES.into_iter().find(is_proven).unwrap_or_default();
    if record.is_on_trial(record.good) {
        record.trial = None;
    }
}
