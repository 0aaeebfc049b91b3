use std::time::Duration;

use muster_types::{ConfigFiles, ConfigVersion, DurationMillis, FeatureLevel};

use crate::command::{ApplyConfig, ConfirmConfig, EndTrial};
use crate::fixtures::*;
use crate::{Command, CommandOutcome, RefusalKind, limits};

/// A cluster that uses the feature level of these commands.
fn cluster() -> TestReplica {
    let mut replica = TestReplica::founded(1);
    let report = crate::MemberReport { feature_level: Some(FeatureLevel(2)), ..report(1) };
    replica.done(Command::Report(report));
    replica
}

fn files(text: &str) -> ConfigFiles {
    [("cluster.yaml".to_owned(), text.to_owned())].into()
}

fn apply(text: &str) -> ApplyConfig {
    let (base, trial, message) = (None, None, String::new());
    ApplyConfig { files: files(text), base, trial, message, by: by(ADMIN) }
}

fn command(apply: ApplyConfig) -> Command {
    Command::ApplyConfig(Box::new(apply))
}

fn refused(replica: &mut TestReplica, command: Command) -> RefusalKind {
    match replica.run(command) {
        CommandOutcome::Refused(refusal) => refusal.kind,
        other => panic!("{other:?}"),
    }
}

fn text(replica: &TestReplica) -> String {
    let current = replica.state.current_revision().unwrap();
    current.files.values().cloned().collect()
}

#[test]
fn of_two_operators_who_apply_at_the_same_time_one_is_told() {
    let mut replica = cluster();
    let on = |base, text| command(ApplyConfig { base: Some(ConfigVersion(base)), ..apply(text) });
    replica.done(on(1, "a"));
    assert_eq!(refused(&mut replica, on(1, "b")), RefusalKind::Stale);
    assert_eq!((text(&replica).as_str(), replica.state.config_version().0), ("a", 2));
    // A repetition of the first one, whose answer was lost.
    assert_eq!(replica.run(on(1, "a")), CommandOutcome::Unchanged);
    assert_eq!(
        refused(&mut replica, command(ApplyConfig { by: by(READER), ..apply("c") })),
        RefusalKind::NotAllowed
    );
}

#[test]
fn a_version_that_nobody_confirms_is_reverted_and_a_confirmed_one_stays() {
    let mut replica = cluster();
    let trial = |text| {
        let trial = Some(DurationMillis::from_millis(60_000));
        command(ApplyConfig { trial, ..apply(text) })
    };
    let end = |version| Command::EndTrial(EndTrial { version: ConfigVersion(version) });
    let confirm = |version| {
        Command::ConfirmConfig(ConfirmConfig { version: ConfigVersion(version), by: by(ADMIN) })
    };
    replica.done(command(apply("a")));
    replica.done(trial("b"));
    assert_eq!(replica.run(end(3)), CommandOutcome::Unchanged, "too early");
    assert_eq!(refused(&mut replica, command(apply("c"))), RefusalKind::Stale);
    replica.advance(60_000);
    replica.done(end(3));
    assert_eq!((text(&replica).as_str(), replica.state.config_version().0), ("a", 4));
    assert_eq!(replica.run(end(3)), CommandOutcome::Unchanged);
    assert_eq!(refused(&mut replica, confirm(3)), RefusalKind::Stale);

    replica.done(trial("d"));
    // A second trial on the first one: both are reverted.
    let trial = Some(DurationMillis::from_millis(60_000));
    let base = Some(ConfigVersion(5));
    replica.done(command(ApplyConfig { base, trial, ..apply("e") }));
    replica.advance(60_000);
    replica.done(end(6));
    assert_eq!(text(&replica), "a");
    replica.done(command(ApplyConfig { trial, ..apply("f") }));
    replica.done(confirm(8));
    replica.advance(60_000);
    assert_eq!(replica.run(end(8)), CommandOutcome::Unchanged);
    assert_eq!(text(&replica), "f");
}

/// The cluster's time was a day ahead when the trial began.
#[test]
fn a_trial_is_not_prolonged_by_a_wrong_time() {
    let mut replica = cluster();
    replica.advance(86_400_000);
    let trial = Some(DurationMillis::from_millis(60_000));
    replica.done(command(ApplyConfig { trial, ..apply("a") }));
    replica.now = START.saturating_add(Duration::from_secs(10));
    replica.run(Command::Barrier);
    let ends_at = replica.state.config_trial().unwrap().ends_at;
    assert!(ends_at <= replica.now.saturating_add(Duration::from_mins(1)), "{ends_at:?}");
}

#[test]
fn old_versions_are_dropped_and_the_needed_ones_never() {
    let mut replica = cluster();
    replica.done(command(apply("kept")));
    let trial = Some(DurationMillis::from_millis(3_600_000));
    let large = |n: usize| format!("{n}{}", " ".repeat(limits::MAX_CONFIG - 100));
    replica.done(command(ApplyConfig { trial, ..apply("trial") }));
    for n in 0..20 {
        let base = Some(replica.state.config_version());
        replica.done(command(ApplyConfig { base, trial, ..apply(&large(n)) }));
    }
    let kept: Vec<_> = replica.state.revisions().map(|r| r.version.0).collect();
    assert!(kept.len() < 12 && kept.contains(&2) && kept.contains(&23), "{kept:?}");
    replica.advance(3_600_000);
    replica.done(Command::EndTrial(EndTrial { version: replica.state.config_version() }));
    assert_eq!(text(&replica), "kept");
    let too_large = apply(&" ".repeat(limits::MAX_CONFIG));
    assert_eq!(refused(&mut replica, command(too_large)), RefusalKind::Invalid);
}
