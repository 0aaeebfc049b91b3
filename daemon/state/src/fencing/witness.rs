//! The side of a witness: it remembers the newest beat of each machine, in memory only. Times count from its own boot.

use std::collections::BTreeMap;
use std::time::Duration;

use muster_types::{LogIndex, NodeId};

/// Returns the number of witnesses whose answers keep a machine running.
pub const fn answers_needed(witnesses: usize) -> usize {
    if witnesses < 5 { 1 } else { 2 }
}

/// Returns the number of testimonies for a fence. Among them is one of any witnesses that have kept the machine running.
pub const fn testimonies_needed(witnesses: usize) -> usize {
    witnesses + 1 - answers_needed(witnesses)
}

/// A machine's message to one witness.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Beat {
    pub record: LogIndex,
    /// The last one that the witness has sent. It proves that the beat is newer than all that the witness has forgotten.
    pub ticket: u64,
    /// Time since the machine's boot. It orders the beats.
    pub sent: Duration,
    /// Time after which this beat keeps the machine running no more, whatever stalls; `None` for a pause.
    pub silence: Option<Duration>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BeatAnswer {
    Accepted {
        is_leaving: bool,
    },
    /// The witness does not know this record, and accepts later beats with this ticket.
    Ticket(u64),
    /// The witness has had a newer beat.
    Outdated,
    /// The witness has testified against this record.
    Refused,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Testimony {
    /// The witness knows no beat of this record, or the last one was a pause.
    Abstains,
    DueIn(Duration),
    /// The silence of the last beat has passed this long ago.
    Overdue(Duration),
}

impl Testimony {
    /// Returns true if it held when the leader's round began, `round` before its arrival. The testimonies must hold at
    /// one moment: at different ones, each witness may have kept the machine running in turn.
    pub fn counts(self, round: Duration) -> bool {
        matches!(self, Self::Overdue(time) if time >= round)
    }
}

/// What one node remembers of the machines whose witness it is.
#[derive(Debug, Default)]
pub struct Witness {
    machines: BTreeMap<NodeId, Machine>,
    is_leaving: bool,
}

#[derive(Debug)]
struct Machine {
    record: LogIndex,
    ticket: u64,
    last_sent: Option<Duration>,
    /// The end of the last beat's silence.
    due: Option<Duration>,
    has_testified: bool,
}

impl Witness {
    /// `ticket` is a new random number, for a record that this witness does not know.
    pub fn hear(&mut self, node: NodeId, beat: Beat, now: Duration, ticket: u64) -> BeatAnswer {
        let record = beat.record;
        let Some(machine) = self.machines.get_mut(&node).filter(|it| it.record == record) else {
            let new = Machine { record, ticket, last_sent: None, due: None, has_testified: false };
            self.machines.insert(node, new);
            return BeatAnswer::Ticket(ticket);
        };
        if machine.ticket != beat.ticket {
            return BeatAnswer::Ticket(machine.ticket);
        }
        // Only a virtual machine that was paused gets here. It must not go on beside its successors.
        if machine.has_testified {
            return BeatAnswer::Refused;
        }
        if Some(beat.sent) <= machine.last_sent {
            return BeatAnswer::Outdated;
        }
        machine.last_sent = Some(beat.sent);
        machine.due = beat.silence.map(|silence| now.saturating_add(silence));
        BeatAnswer::Accepted { is_leaving: self.is_leaving }
    }

    pub fn testify(&mut self, node: &NodeId, record: LogIndex, now: Duration) -> Testimony {
        let machine = self.machines.get_mut(node).filter(|it| it.record == record);
        let Some((due, machine)) = machine.and_then(|it| Some((it.due?, it))) else {
            return Testimony::Abstains;
        };
        let Some(overdue) = now.checked_sub(due) else {
            return Testimony::DueIn(due.saturating_sub(now));
        };
        machine.has_testified = true;
        Testimony::Overdue(overdue)
    }

    /// Makes the later answers say that this witness is about to stop.
    pub const fn leave(&mut self) {
        self.is_leaving = true;
    }

    /// Returns true while a machine may depend on the answers of this witness.
    pub fn is_needed(&self, now: Duration) -> bool {
        self.machines.values().any(|machine| machine.due > Some(now))
    }
}
