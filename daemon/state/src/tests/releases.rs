use muster_release::{Digest, Version};
use muster_types::FeatureLevel;

use crate::command::{AddRelease, RemoveRelease};
use crate::fixtures::*;
use crate::{Command, CommandOutcome, MemberReport, RefusalKind, Release, limits};

/// A cluster that uses the feature level of these commands.
fn cluster() -> TestReplica {
    let mut replica = TestReplica::founded(1);
    let report = MemberReport { feature_level: Some(FeatureLevel(2)), ..report(1) };
    replica.done(Command::Report(report));
    replica
}

fn add(release: Release) -> Command {
    Command::AddRelease(Box::new(AddRelease { release, by: by(ADMIN) }))
}

#[test]
fn the_catalogue_is_bounded_and_has_one_release_of_a_version() {
    let mut replica = cluster();
    replica.done(add(release(1)));
    assert_eq!(replica.run(add(release(1))), CommandOutcome::Unchanged);
    let other = Release { digest: Digest::of(b"other"), ..release(1) };
    assert_eq!(replica.refused(add(other)).kind, RefusalKind::Conflict);
    for number in 2..=limits::MAX_RELEASES {
        replica.done(add(release(u8::try_from(number).unwrap())));
    }
    let refusal = replica.refused(add(release(9)));
    assert_eq!(refusal.kind, RefusalKind::Full);
    assert!(refusal.message.contains("0.1.0, 0.2.0"), "{refusal}");
    let remove = |number, operator| {
        let digest = release(number).digest;
        Command::RemoveRelease(RemoveRelease { digest, by: by(operator) })
    };
    assert_eq!(replica.refused(remove(1, READER)).kind, RefusalKind::NotAllowed);
    replica.done(remove(1, ADMIN));
    assert_eq!(replica.run(remove(1, ADMIN)), CommandOutcome::Unchanged);
    replica.done(add(release(9)));
    let subjects: Vec<_> = replica.state.audit().rev().take(2).map(|e| e.subject.clone()).collect();
    assert_eq!(subjects, ["release 0.9.0 for x86_64", "release 0.1.0 for x86_64"]);
}

#[test]
fn members_report_the_releases_that_they_hold() {
    let mut replica = cluster();
    replica.done(add(release(1)));
    let digest = release(1).digest;
    assert_eq!(replica.state.members_without(&digest).collect::<Vec<_>>(), [id(1)]);
    let mut report = MemberReport { feature_level: Some(FeatureLevel(2)), ..report(1) };
    report.releases.insert(digest);
    replica.done(Command::Report(report.clone()));
    assert_eq!(replica.state.members_without(&digest).count(), 0);
    report.releases.extend((0..9_u8).map(|n| Digest::of(&[n])));
    assert_eq!(replica.refused(Command::Report(report)).kind, RefusalKind::Invalid);
}

#[test]
fn a_release_says_which_versions_it_may_follow() {
    let release = Release {
        upgrade_from: Version::new(0, 1, 2),
        blocked: vec![Version::new(0, 1, 4)],
        ..release(2)
    };
    let follows = |patch| release.may_follow(&Version::new(0, 1, patch));
    assert_eq!([1, 2, 3, 4, 5].map(follows), [false, true, true, false, true]);
}
