//! The side of a machine that fences itself: its beats, and the deadline that follows from their answers. Times count
//! from its boot. The caller must give the guard each new deadline before it sends the next beats.

use std::collections::BTreeMap;
use std::time::Duration;

use muster_types::{LogIndex, NodeId};

use super::witness::{Beat, BeatAnswer, answers_needed, testimonies_needed};

/// Time from the sending of an answered beat for which the guard feeds the watchdog.
pub const TERM: Duration = Duration::from_secs(6);

pub const BEAT_INTERVAL: Duration = Duration::from_millis(500);

/// Age of its last answered beat up to which a witness counts as present.
const PRESENT: Duration = Duration::from_secs(2);

/// The same for the answers that allow an attempt to pause. It is shorter, so a machine that loses all answers at once
/// sends no pause. That would keep the cluster from fencing it.
const ANSWERING: Duration = Duration::from_secs(1);

/// Percentage by which a witness's clock may run faster than the machine's.
const DRIFT: u32 = 3;

/// Time in which storage finishes a write that it has received.
const LAST_WRITE: Duration = Duration::from_secs(1);

/// Returns the silence of a beat. A guard that stalls or dies feeds once more, so the watchdog's timeout counts twice.
pub fn silence(watchdog: Duration) -> Duration {
    (TERM + 2 * watchdog) * (100 + DRIFT) / 100 + LAST_WRITE
}

/// The beats of one record.
#[derive(Debug, Clone)]
pub struct Lease {
    record: LogIndex,
    witnesses: BTreeMap<NodeId, Contact>,
    /// The silence that the beats promise; `None` while they are pauses.
    promised: Option<Duration>,
    /// Sending time of the last beats, and of the last ones with a promise.
    last_sent: Duration,
    last_promise: Duration,
    deadline: Option<Duration>,
}

#[derive(Debug, Clone, Copy, Default)]
struct Contact {
    ticket: u64,
    /// Sending time of the newest beat that it has accepted.
    accepted: Option<Duration>,
    is_leaving: bool,
}

impl Lease {
    /// Creates the lease of a new record. It begins with pauses, which show whether the witnesses answer.
    pub fn new(record: LogIndex, witnesses: impl IntoIterator<Item = NodeId>) -> Self {
        Self {
            record,
            witnesses: witnesses.into_iter().map(|id| (id, Contact::default())).collect(),
            promised: None,
            last_sent: Duration::ZERO,
            last_promise: Duration::ZERO,
            deadline: None,
        }
    }

    /// Continues the lease of an earlier process, whose guard still runs.
    #[must_use]
    pub fn resume(self, deadline: Duration, watchdog: Duration) -> Self {
        Self { deadline: Some(deadline), promised: Some(silence(watchdog)), ..self }
    }

    pub const fn record(&self) -> LogIndex {
        self.record
    }

    pub fn witnesses(&self) -> impl Iterator<Item = NodeId> {
        self.witnesses.keys().copied()
    }

    /// Returns the time until which the guard may feed the watchdog; `None` if it may stop the watchdog.
    pub const fn deadline(&self) -> Option<Duration> {
        self.deadline
    }

    pub const fn is_promising(&self) -> bool {
        self.promised.is_some()
    }

    /// Returns the witnesses that do not answer, or are about to stop.
    pub fn absent(&self, now: Duration) -> impl Iterator<Item = NodeId> {
        let is_present = move |it: &Contact| it.has_answered(now, PRESENT) && !it.is_leaving;
        self.witnesses.iter().filter(move |(_, it)| !is_present(it)).map(|(id, _)| *id)
    }

    /// Returns false while too few witnesses are left for a fence. A promise would then risk a reset for nothing.
    pub fn should_promise(&self, now: Duration) -> bool {
        let all = self.witnesses.len();
        let answering = self.witnesses.values().filter(|it| it.has_answered(now, ANSWERING));
        all - self.absent(now).count() >= testimonies_needed(all)
            || self.is_promising() && answering.count() < answers_needed(all)
    }

    /// Makes the next beats promise a reset. The guard must run, with a watchdog of this timeout.
    pub fn promise(&mut self, watchdog: Duration, now: Duration) {
        self.promised = Some(silence(watchdog));
        self.deadline.get_or_insert(now + TERM);
    }

    /// Makes the next beats pauses. The deadline stays until enough witnesses have accepted one.
    pub const fn pause(&mut self) {
        self.promised = None;
    }

    /// Returns the next beat for each witness.
    pub fn beats(&mut self, now: Duration) -> Vec<(NodeId, Beat)> {
        self.last_sent = now.max(self.last_sent + Duration::from_nanos(1));
        if self.is_promising() {
            self.last_promise = self.last_sent;
        }
        let beat = |contact: &Contact| Beat {
            record: self.record,
            ticket: contact.ticket,
            sent: self.last_sent,
            silence: self.promised,
        };
        self.witnesses.iter().map(|(id, contact)| (*id, beat(contact))).collect()
    }

    pub fn on_answer(&mut self, witness: &NodeId, beat: Beat, answer: BeatAnswer) {
        let contact = self.witnesses.get_mut(witness).filter(|_| beat.record == self.record);
        let Some(contact) = contact else { return };
        match answer {
            BeatAnswer::Ticket(ticket) => contact.ticket = ticket,
            BeatAnswer::Accepted { is_leaving } if Some(beat.sent) > contact.accepted => {
                (contact.accepted, contact.is_leaving) = (Some(beat.sent), is_leaving);
            }
            BeatAnswer::Accepted { .. } | BeatAnswer::Outdated | BeatAnswer::Refused => {}
        }
        let mut accepted: Vec<_> = self.witnesses.values().filter_map(|it| it.accepted).collect();
        accepted.sort_unstable();
        let enough = accepted.iter().rev().nth(answers_needed(self.witnesses.len()) - 1);
        let Some(&sent) = enough else { return };
        let is_paused = !self.is_promising() && sent > self.last_promise;
        self.deadline = self.deadline.filter(|_| !is_paused).map(|it| it.max(sent + TERM));
    }
}

impl Contact {
    fn has_answered(&self, now: Duration, within: Duration) -> bool {
        self.accepted.is_some_and(|sent| now <= sent + within)
    }
}
