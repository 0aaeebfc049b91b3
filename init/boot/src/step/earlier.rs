//! The return from an accepted release to an earlier one.
//!
//! No rollout surrounds it, so nothing drains the node or keeps the version skew of Kubernetes. If the releases differ in
//! Kubernetes or its runtime, only `musterd` goes back: the failed slot borrows it, and `musterctl rollback` does the rest.

use muster_types::kubernetes::{CONTAINERD, KUBELET, PROGRAMS};

use super::BootFacts;
use crate::record::{BootRecord, BootSlot, FailedRelease};
use crate::{Digest, EARLIER_MUSTERD};

/// Returns the slot of the newest earlier release that can read the data. `crashing`: a `musterd` that cannot help;
/// a Kubernetes-only release shares it with the release before.
pub(super) fn find(
    record: &BootRecord,
    crashing: Option<Digest>,
    facts: &BootFacts,
) -> Option<BootSlot> {
    let failed = record.content.get(&record.good)?;
    let (lineage, left) = (record.lineage_of(record.good), [failed.release.digest]);
    lineage.without(&left).enumerate().find_map(|(skipped, release)| {
        let slot = record.find(&release).filter(|slot| record.supports(*slot, facts.data_level))?;
        let earlier = &record.content[&slot];
        // An image brings its own Kubernetes, which cannot go back by several versions. The same image has the same `musterd`.
        let fits_as_image = record.image_of(slot) != record.image_of(record.good)
            && (skipped == 0 || earlier.programs.get(KUBELET) == failed.programs.get(KUBELET));
        earlier.musterd().map_or(fits_as_image, |(_, own)| Some(own) != crashing).then_some(slot)
    })
}

/// Lets the `musterd` of the slot `earlier` run from now on.
pub(super) fn return_to(record: &mut BootRecord, earlier: BootSlot, failed: FailedRelease) {
    if !borrow(record, earlier, &failed) {
        (record.good, record.fallback) = (earlier, Some(failed));
    }
}

/// Replaces only the damaged `musterd` of the last good slot. Returns false if the whole slot can go, or must.
pub(super) fn replace_musterd(record: &mut BootRecord, reason: &str, facts: &BootFacts) -> bool {
    let is_own = record.earlier_musterd(record.good).is_none();
    let Some(earlier) = find(record, None, facts).filter(|_| is_own) else { return false };
    let release = record.content[&record.good].release.clone();
    let (reason, at) = (reason.to_owned(), facts.now);
    borrow(record, earlier, &FailedRelease { release, reason, at, is_denied: false })
}

/// Gives the last good slot the `musterd` of `earlier`, if the node must keep its other programs. Returns true then.
fn borrow(record: &mut BootRecord, earlier: BootSlot, failed: &FailedRelease) -> bool {
    let lender = record.content[&earlier].clone();
    let Some((_, musterd)) = lender.musterd() else { return false };
    let Some(own) = record.content.get_mut(&record.good) else { return false };
    let mut kept = PROGRAMS.into_iter().chain([CONTAINERD]);
    if kept.all(|name| own.programs.get(name) == lender.programs.get(name)) {
        return false;
    }
    own.programs.insert(EARLIER_MUSTERD.to_owned(), musterd);
    let reason =
        format!("{}; only musterd has gone back, to {}", failed.reason, lender.release.version);
    record.fallback = Some(FailedRelease { reason, ..failed.clone() });
    true
}
