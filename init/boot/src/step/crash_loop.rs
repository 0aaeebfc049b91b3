//! The fallback from an accepted release that keeps ending.

use std::time::Duration;

use muster_types::UnixMillis;

use super::{BootFacts, earlier};
use crate::MUSTERD;
use crate::record::{BootRecord, BootSlot, CRASH_INTERVAL, Crashes, FailedRelease};

/// Number of crashes in a row after which a release is given up.
const MAX_CRASHES: u32 = 3;

/// Time after a refusal to start in which a crash of the earlier release shows a fault of the machine.
const SHORT_PROBATION: Duration = Duration::from_secs(30);

/// Records an end of the last good program. Returns true if an earlier release has taken its place.
pub(super) fn on_crash(
    record: &mut BootRecord,
    reason: &str,
    is_final: bool,
    facts: &BootFacts,
) -> bool {
    let (slot, at) = (record.good, facts.now);
    if undo_fallback(record, at) || is_excused(record, at) {
        return false;
    }
    let content = record.content.get(&slot).filter(|_| slot != BootSlot::Installed);
    let Some(release) = content.map(|content| content.release.clone()) else { return false };
    let crashing = content.and_then(|content| content.programs.get(MUSTERD)).copied();
    let count = record.crashes_in_a_row(slot, at).saturating_add(1).min(MAX_CRASHES);
    if !is_final {
        record.crashes = Some(Crashes { slot, count, at });
    }
    let is_given_up = is_final || count >= MAX_CRASHES;
    let Some(target) = earlier::find(record, crashing, facts).filter(|_| is_given_up) else {
        return false;
    };
    let reason = if is_final {
        format!("it was accepted, and later {reason}")
    } else {
        format!("it was accepted, and later crashed {count} times in a row; at last {reason}")
    };
    record.lineage = record.lineage_of(slot);
    record.crashes = Some(Crashes { slot, count, at });
    earlier::return_to(record, target, FailedRelease { release, reason, at, is_denied: true });
    true
}

/// Undoes the last fallback if this crash continues the row that has caused it. Then the machine is at fault, and once
/// it is repaired, the node must run what the cluster has accepted.
fn undo_fallback(record: &mut BootRecord, at: UnixMillis) -> bool {
    let good = record.good;
    let fallback = record.fallback.as_ref().filter(|_| record.earlier_musterd(good).is_some());
    let borrowed_at = fallback.map(|fallback| fallback.at);
    let is_cause = |row: &mut Crashes| row.slot != good || Some(row.at) == borrowed_at;
    let Some(row) = record.crashes.take_if(is_cause) else { return false };
    let probation = if row.count >= MAX_CRASHES { CRASH_INTERVAL } else { SHORT_PROBATION };
    let failed = record.content.get(&row.slot).filter(|failed| failed.is_proven);
    let Some(failed) = failed.filter(|_| at.abs_diff(row.at) < probation) else { return false };
    if failed.musterd().is_none() {
        record.crashes = Some(Crashes { slot: row.slot, count: 0, at });
    }
    (record.good, record.fallback) = (row.slot, None);
    record.reinstate(row.slot);
    true
}

/// Returns true for a while after both images have crashed. Each further comparison would cost two reboots.
fn is_excused(record: &BootRecord, at: UnixMillis) -> bool {
    record.crashes.is_some_and(|row| row.count == 0 && at.abs_diff(row.at) < CRASH_INTERVAL)
}
