//! The step that brings a release closer to its entry. Pure.

use std::time::Duration;

use super::ledger::{DEPLOYED, Failure, Ledger, Revision};

/// Age from which the unfinished revision of a person counts as abandoned.
const ABANDONED: Duration = Duration::from_mins(30);

const UNINSTALLING: &str = "uninstalling";

/// What an entry asks for.
#[derive(Debug, Clone, Default)]
pub(super) struct Wish {
    /// `None` for no release.
    pub(super) digest: Option<String>,
    pub(super) attempt: u32,
    pub(super) adopts: bool,
    pub(super) rolls_back: Option<bool>,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Step {
    Rest,
    /// The change has failed, and nothing more happens.
    Hold,
    /// Somebody else runs Helm.
    Yield,
    /// The release is that of a person.
    Refuse,
    /// The public records are gone. Either the release is gone too, or they are written again.
    Recheck,
    /// No revision was deployed. With one of them, Helm would upgrade, and skip the hooks of an installation.
    Forget,
    /// The public copy of this revision differs.
    Mirror(u32),
    /// A run of Muster has not finished this revision. While it exists, Helm refuses every other.
    Discard(u32),
    /// An uninstall of this revision has failed, and is no longer wanted. Helm would refuse to upgrade it.
    Revive(u32),
    /// This public revision claims to be the entry's. It is compared with what Muster renders.
    Verify(u32),
    /// Makes a record that stands in for this public revision.
    Rebase(u32),
    /// The failure is that of another entry.
    Forgive,
    Upgrade,
    Rollback(u32),
    Prune,
    /// Applies only the files of `crds/`.
    Define,
    /// The change is made. Its consent must not cover a later return to the same entry.
    EndConsent,
    /// Looks at the workloads of this revision.
    Await(u32),
    Uninstall,
}

impl Wish {
    fn has_failed(&self, failure: &Failure) -> bool {
        self.digest.as_ref() == Some(&failure.digest) && self.attempt == failure.attempt
    }
}

pub(super) fn next_step(ledger: &Ledger, wish: &Wish) -> Step {
    if ledger.notes.failure.as_ref().is_some_and(|failure| !wish.has_failed(failure)) {
        return Step::Forgive;
    }
    let Some(public) = ledger.installed() else { return without_release(ledger, wish) };
    if let Some(theirs) = ledger.ahead()
        && let Some(step) = behind(ledger, wish, theirs)
    {
        return step;
    }
    let (Some(digest), Some(last)) = (&wish.digest, ledger.own.last()) else {
        return Step::Uninstall;
    };
    let is_copied = (public.number, &public.status, &public.digest)
        == (last.number, &last.status, &last.digest);
    if last.is_pending() {
        Step::Discard(last.number)
    } else if last.status == UNINSTALLING {
        Step::Revive(last.number)
    } else if ledger.deployed().is_none() {
        Step::Forget
    } else if !is_copied && !last.digest.is_empty() && ledger.ahead().is_none() {
        Step::Mirror(last.number)
    } else {
        with_own_records(ledger, wish, digest, last)
    }
}

fn without_release(ledger: &Ledger, wish: &Wish) -> Step {
    match wish.digest {
        _ if !ledger.own.is_empty() => Step::Recheck,
        None if !ledger.notes.leftovers.is_empty() => Step::Uninstall,
        None if !ledger.consent.is_empty() => Step::EndConsent,
        None => Step::Rest,
        Some(_) if ledger.public.is_empty() => Step::Upgrade,
        Some(_) => Step::Forget,
    }
}

/// Decides about a revision that this Muster has not written. Returns `None` if the own records decide.
fn behind(ledger: &Ledger, wish: &Wish, theirs: &Revision) -> Option<Step> {
    // The leader before may have been one of 0.2.0, whose Helm has ended with it.
    let is_musters = !theirs.run.is_empty()
        && ledger.public.iter().filter(|one| one.run == theirs.run).count() == 1;
    let is_running = theirs.is_pending() || theirs.status == UNINSTALLING;
    if is_running && !is_musters && theirs.age < ABANDONED {
        return Some(Step::Yield);
    }
    if ledger.is_foreign() {
        let is_agreed = wish.adopts && ledger.consent.contains(&theirs.uid);
        let is_rebased = ledger
            .own
            .first()
            .is_some_and(|base| base.number == theirs.number && base.digest.is_empty());
        return match (is_agreed, is_rebased) {
            (false, _) => Some(Step::Refuse),
            (true, false) if wish.digest.is_some() => Some(Step::Rebase(theirs.number)),
            (true, _) => None,
        };
    }
    let digest = wish.digest.as_ref()?;
    match ledger.own.last() {
        None if theirs.deploys(digest) => Some(Step::Verify(theirs.number)),
        None if !ledger.public.iter().any(Revision::was_deployed) => Some(Step::Forget),
        // A person has answered the failure, perhaps with `helm rollback`.
        Some(_) if ledger.notes.failure.is_some() => Some(Step::Hold),
        // Helm copies the digest into the upgrade of a person. That stays until the entry changes.
        Some(own) if own.deploys(digest) && theirs.deploys(digest) && !ledger.notes.is_dirty => {
            None
        }
        _ => Some(Step::Rebase(theirs.number)),
    }
}

fn with_own_records(ledger: &Ledger, wish: &Wish, digest: &str, last: &Revision) -> Step {
    let notes = &ledger.notes;
    let is_in_place = match &notes.failure {
        Some(failure) if failure.returned_to.is_some() => last.status == DEPLOYED,
        Some(_) => match ledger.good() {
            Some(good) if wish.rolls_back.unwrap_or(!ledger.has_state_since(good)) => {
                return Step::Rollback(good.number);
            }
            _ => last.deploys(digest),
        },
        None => last.deploys(digest) && !notes.is_dirty,
    };
    match (is_in_place, notes.failure.is_some()) {
        (true, _) if !notes.leftovers.is_empty() => Step::Prune,
        (true, false) if notes.has_other_definitions(digest) => Step::Define,
        (true, false) if !ledger.consent.is_empty() => Step::EndConsent,
        (true, _) if notes.good != Some(last.number) => Step::Await(last.number),
        (_, true) => Step::Hold,
        (true, false) => Step::Rest,
        (false, false) => Step::Upgrade,
    }
}

#[cfg(test)]
mod tests {
    use muster_types::kubernetes::ObjectName;

    use super::*;

    /// Each revision is its status, its digest and its run.
    fn revisions(history: &str) -> Vec<Revision> {
        let revision = |(number, words): (u32, &str)| {
            let mut words = words.split(' ').map(str::to_owned);
            let [status, digest, run] = [(); 3].map(|()| words.next().unwrap_or_default());
            Revision { number, uid: "uid".to_owned(), status, digest, run, ..Revision::default() }
        };
        (1..)
            .zip(history.split(", "))
            .filter(|(_, words)| !words.is_empty())
            .map(revision)
            .collect()
    }

    /// `public` is `=` for the same as `own`. The first revision is the good one.
    fn ledger(own: &str, public: &str) -> Ledger {
        let mut ledger = Ledger {
            own: revisions(own),
            public: revisions(if public == "=" { own } else { public }),
            ..Ledger::default()
        };
        ledger.notes.good = Some(1);
        ledger
    }

    fn wish(digest: &str) -> Wish {
        Wish { digest: (!digest.is_empty()).then(|| digest.to_owned()), ..Wish::default() }
    }

    #[test]
    fn helm_runs_only_for_a_difference_and_only_on_musters_own_records() {
        for (own, public, wanted, expected) in [
            ("", "", "a", Step::Upgrade),
            ("", "", "", Step::Rest),
            ("deployed a 1", "=", "a", Step::Rest),
            ("deployed a 1", "=", "b", Step::Upgrade),
            ("deployed a 1", "=", "", Step::Uninstall),
            ("superseded a 1, deployed b 2", "=", "b", Step::Await(2)),
            ("deployed a 1, failed b 2", "=", "a", Step::Upgrade),
            ("failed a 1", "=", "a", Step::Forget),
            ("pending-install a 1", "=", "a", Step::Discard(1)),
            ("deployed a 1, pending-upgrade b 2", "deployed a 1", "a", Step::Discard(2)),
            ("superseded a 1, uninstalling b 2", "=", "b", Step::Revive(2)),
            // Somebody has changed the public records.
            ("deployed a 1", "deployed  1", "a", Step::Mirror(1)),
            ("deployed a 1", "failed a 1", "a", Step::Mirror(1)),
            ("deployed a 1", "", "a", Step::Recheck),
            ("deployed a 1", "uninstalled a 1", "a", Step::Recheck),
            ("deployed a 1", "superseded a 1, deployed a 1", "a", Step::Rest),
            ("deployed a 1", "superseded a 1, deployed a 1", "b", Step::Rebase(2)),
            ("deployed a 1", "superseded a 1, deployed b 2", "b", Step::Rebase(2)),
            ("deployed a 1, deployed", "superseded a 1, deployed b 2", "b", Step::Upgrade),
            ("deployed a 1", "deployed a 1, pending-upgrade a 1", "b", Step::Yield),
            // The records are those of 0.2.0.
            ("", "deployed a 1", "a", Step::Verify(1)),
            ("", "deployed a 1", "b", Step::Rebase(1)),
            ("", "deployed a 1, pending-upgrade b 2", "b", Step::Rebase(2)),
            ("", "failed a 1", "a", Step::Forget),
            ("", "deployed a 1", "", Step::Uninstall),
            // A person has installed the release.
            ("", "deployed", "a", Step::Refuse),
            ("", "deployed", "", Step::Refuse),
            ("deployed a 1", "deployed", "a", Step::Refuse),
            ("", "pending-install", "a", Step::Yield),
            ("", "uninstalled", "a", Step::Forget),
        ] {
            assert_eq!(
                next_step(&ledger(own, public), &wish(wanted)),
                expected,
                "{own} | {public} | {wanted}"
            );
        }
    }

    #[test]
    fn a_takeover_needs_the_request_and_the_consent_for_that_very_revision() {
        for (own, adopts, uid, expected) in [
            ("", true, "uid", Step::Rebase(1)),
            ("deployed", true, "uid", Step::Upgrade),
            ("deployed x 1", true, "uid", Step::Rebase(1)),
            ("", true, "other", Step::Refuse),
            ("", false, "uid", Step::Refuse),
        ] {
            let ledger = Ledger { consent: [uid.to_owned()].into(), ..ledger(own, "deployed") };
            assert_eq!(
                next_step(&ledger, &Wish { adopts, ..wish("a") }),
                expected,
                "{own} {adopts} {uid}"
            );
        }
    }

    #[test]
    fn a_failed_upgrade_goes_back_only_without_state_and_is_not_tried_again() {
        let unready = "superseded a 1, deployed b 2";
        let returned = "superseded a 1, superseded b 2, deployed a 1";
        for (own, has_state, rolls_back, returned_to, expected) in [
            (unready, false, None, None, Step::Rollback(1)),
            (unready, true, Some(true), None, Step::Rollback(1)),
            (unready, true, None, None, Step::Await(2)),
            // The revision in between may have migrated the data.
            ("superseded a 1, superseded c 2, deployed b 3", true, None, None, Step::Await(3)),
            (unready, false, Some(false), None, Step::Await(2)),
            ("deployed a 1, failed b 2", true, None, None, Step::Hold),
            (returned, false, None, Some(1), Step::Await(3)),
        ] {
            let mut ledger = ledger(own, "=");
            ledger.own[1].summary.has_state = has_state;
            ledger.notes.failure =
                Some(Failure { digest: "b".to_owned(), returned_to, ..Failure::default() });
            let wish = Wish { rolls_back, ..wish("b") };
            assert_eq!(next_step(&ledger, &wish), expected, "{own} {has_state} {rolls_back:?}");
            assert_eq!(next_step(&ledger, &Wish { attempt: 2, ..wish }), Step::Forgive);
        }
        let mut first = ledger("deployed b 1", "=");
        first.notes.good = None;
        first.notes.failure = Some(Failure { digest: "b".to_owned(), ..Failure::default() });
        assert_eq!(
            next_step(&first, &Wish { rolls_back: Some(true), ..wish("b") }),
            Step::Await(1)
        );
    }

    /// The bug: the end of a trial dropped fields, with the consent of an earlier rollback to the same chart.
    #[test]
    fn a_consent_ends_with_its_change() {
        for (own, wanted, expected) in [
            ("deployed a 1", "a", Step::EndConsent),
            ("deployed b 1", "a", Step::Upgrade),
            ("", "", Step::EndConsent),
        ] {
            let ledger = Ledger { consent: ["uid".to_owned()].into(), ..ledger(own, "=") };
            assert_eq!(next_step(&ledger, &wish(wanted)), expected);
        }
    }

    #[test]
    fn leftovers_go_only_after_a_run_that_has_succeeded() {
        for (own, expected) in
            [("deployed a 1", Step::Prune), ("deployed a 1, failed b 2", Step::Upgrade)]
        {
            let mut ledger = ledger(own, "=");
            ledger.notes.leftovers.insert(ObjectName::default());
            assert_eq!(next_step(&ledger, &wish("a")), expected);
        }
    }
}
