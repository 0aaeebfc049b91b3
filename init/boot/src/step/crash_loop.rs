//! The fallback from an accepted release that keeps ending.

use std::time::Duration;

use muster_types::kubernetes::KUBELET;

use super::BootFacts;
use crate::record::{BootRecord, BootSlot, Crashes, FailedRelease};

/// Number of crashes in a row after which a release is given up.
const MAX_CRASHES: u32 = 3;

/// Time after a fallback in which a crash of the earlier release shows a fault of the machine.
const PROBATION: Duration = Duration::from_secs(30);

/// Records an end of the last good program. Returns true if an earlier release has taken its place.
pub(super) fn on_crash(
    record: &mut BootRecord,
    reason: &str,
    is_final: bool,
    facts: &BootFacts,
) -> bool {
    let (slot, at) = (record.good, facts.now);
    if let Some(before) = record.crashes.take_if(|before| before.slot != slot)
        && at.abs_diff(before.at) < PROBATION
        && record.content.get(&before.slot).is_some_and(|content| content.is_proven)
    {
        // Both fail. Once the machine is repaired, the node must run what the cluster has accepted.
        (record.good, record.fallback) = (before.slot, None);
        return false;
    }
    let content = record.content.get(&slot).filter(|_| slot != BootSlot::Installed);
    let Some(release) = content.map(|content| content.release.clone()) else { return false };
    let count = record.crashes_in_a_row(slot, at).saturating_add(1).min(MAX_CRASHES);
    if !is_final {
        record.crashes = Some(Crashes { slot, count, at });
    }
    let is_given_up = is_final || count >= MAX_CRASHES;
    let Some(earlier) = earlier_slot(record, facts).filter(|_| is_given_up) else { return false };
    let reason = if is_final {
        format!("it was accepted, and later {reason}")
    } else {
        format!("it was accepted, and later crashed {count} times in a row; at last {reason}")
    };
    record.lineage = record.lineage_of(slot);
    record.crashes = Some(Crashes { slot, count, at });
    record.fallback = Some(FailedRelease { release, reason, at, is_denied: true });
    record.good = earlier;
    true
}

/// Returns the slot of the newest earlier release that can read the data. One that is more than a step back must have
/// the same Kubernetes, which cannot go back by several versions.
fn earlier_slot(record: &BootRecord, facts: &BootFacts) -> Option<BootSlot> {
    let failed = record.content.get(&record.good)?;
    let (lineage, left) = (record.lineage_of(record.good), [failed.release.digest]);
    lineage.without(&left).enumerate().find_map(|(skipped, release)| {
        let slot = record.find(&release).filter(|slot| record.supports(*slot, facts.data_level))?;
        let kubelet = record.content[&slot].programs.get(KUBELET);
        (skipped == 0 || kubelet == failed.programs.get(KUBELET)).then_some(slot)
    })
}
