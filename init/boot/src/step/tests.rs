use std::collections::BTreeMap;

use super::*;
use crate::record::{InstalledRelease, SlotContent, SwitchRefusal, TrialLimits};

const SECOND: Duration = Duration::from_secs(1);

fn facts() -> BootFacts {
    let now = UnixMillis::from_millis(1_700_000_000_000);
    BootFacts { now, data_level: FeatureLevel::FIRST, installed: Some(Digest::of(b"installed")) }
}

fn release(version: &str, level: u8) -> InstalledRelease {
    let (version, digest) = (version.into(), Digest::of(version.as_bytes()));
    InstalledRelease { version, digest, feature_level: FeatureLevel(level) }
}

fn content(version: &str, level: u8, is_proven: bool) -> SlotContent {
    SlotContent {
        image: None,
        release: release(version, level),
        programs: BTreeMap::new(),
        is_proven,
    }
}

/// The installed program runs, and a release is in slot A.
fn one_release() -> BootRecord {
    let content = [
        (BootSlot::Installed, content("installed", 1, true)),
        (BootSlot::A, content("2", 2, false)),
    ];
    BootRecord { content: content.into(), ..BootRecord::default() }
}

fn switch(record: &mut BootRecord, version: &str, running: BootSlot) -> Result<(), SwitchRefusal> {
    let digest = Digest::of(version.as_bytes());
    record.switch(&digest, TrialLimits::default(), (running, FeatureLevel::FIRST))
}

fn ended(slot: BootSlot, ran: Duration) -> BootEvent {
    BootEvent::Ended { slot, ran, reason: format!("it ended after {ran:?}"), is_final: false }
}

const fn run(slot: BootSlot) -> BootAction {
    BootAction::Run { slot, limit: None }
}

const fn on_trial(slot: BootSlot, seconds: u64) -> BootAction {
    BootAction::Run { slot, limit: Some(Duration::from_secs(seconds)) }
}

#[test]
fn a_node_without_releases_runs_the_installed_program() {
    let mut record = BootRecord::default();
    assert_eq!(step(&mut record, BootEvent::Start, &facts()), run(BootSlot::Installed));
    assert_eq!(step(&mut record, ended(BootSlot::Installed, SECOND), &facts()), BootAction::Exit);
    assert_eq!(record, BootRecord::default());
}

#[test]
fn a_confirmed_release_is_the_good_one_from_then_on() {
    let mut record = one_release();
    switch(&mut record, "2", BootSlot::Installed).unwrap();
    record.confirm(BootSlot::Installed);
    assert!(record.is_on_trial(BootSlot::A), "the old program cannot confirm the new one");
    assert_eq!(step(&mut record, BootEvent::Start, &facts()), on_trial(BootSlot::A, 300));
    assert_eq!(record.idle(None), Some(BootSlot::B));
    record.confirm(BootSlot::A);
    assert_eq!((record.good(), record.idle(None)), (BootSlot::A, Some(BootSlot::B)));
    assert_eq!(step(&mut record, ended(BootSlot::A, SECOND), &facts()), BootAction::Exit);
    assert_eq!(step(&mut record, BootEvent::Start, &facts()), run(BootSlot::A));
    assert_eq!(switch(&mut record, "2", BootSlot::A), Err(SwitchRefusal::Current("2".into())));
    // Back to the program before it.
    switch(&mut record, "installed", BootSlot::A).unwrap();
    assert_eq!(step(&mut record, BootEvent::Start, &facts()), on_trial(BootSlot::Installed, 300));
}

#[test]
fn three_failed_starts_end_a_trial_and_the_reason_is_kept() {
    let mut record = one_release();
    switch(&mut record, "2", BootSlot::Installed).unwrap();
    assert_eq!(step(&mut record, BootEvent::Start, &facts()), on_trial(BootSlot::A, 300));
    assert_eq!(step(&mut record, ended(BootSlot::A, SECOND), &facts()), on_trial(BootSlot::A, 299));
    // The power fails here: only the attempt counts.
    assert_eq!(step(&mut record, BootEvent::Start, &facts()), on_trial(BootSlot::A, 299));
    assert_eq!(
        step(&mut record, ended(BootSlot::A, 2 * SECOND), &facts()),
        run(BootSlot::Installed)
    );
    let fallback = record.fallback.clone().unwrap();
    assert_eq!((fallback.release.version.as_str(), fallback.at), ("2", facts().now));
    assert_eq!(fallback.reason, "it ended after 2s");
    assert!(matches!(
        switch(&mut record, "2", BootSlot::Installed),
        Err(SwitchRefusal::Denied { .. })
    ));
    record.clear_denied();
    assert!(record.fallback.is_some());
    switch(&mut record, "2", BootSlot::Installed).unwrap();
    assert_eq!(record.fallback, None);
}

/// A machine that resets itself never reported a failure.
#[test]
fn power_cuts_alone_end_a_trial_and_do_not_deny_the_release() {
    let mut record = one_release();
    switch(&mut record, "2", BootSlot::Installed).unwrap();
    for _ in 0..3 {
        assert_eq!(step(&mut record, BootEvent::Start, &facts()), on_trial(BootSlot::A, 300));
    }
    assert_eq!(step(&mut record, BootEvent::Start, &facts()), run(BootSlot::Installed));
    assert!(record.fallback.as_ref().unwrap().reason.contains("as often as allowed"));
    switch(&mut record, "2", BootSlot::Installed).unwrap();
}

#[test]
fn a_program_that_nothing_can_help_or_whose_time_is_up_is_not_started_again() {
    for (ran, is_final) in [(SECOND, true), (300 * SECOND, false)] {
        let mut record = one_release();
        switch(&mut record, "2", BootSlot::Installed).unwrap();
        step(&mut record, BootEvent::Start, &facts());
        let event =
            BootEvent::Ended { slot: BootSlot::A, ran, reason: "it ended".to_owned(), is_final };
        assert_eq!(step(&mut record, event, &facts()), run(BootSlot::Installed));
    }
}

/// A package was upgraded, and the node went on with the release from before.
#[test]
fn a_program_that_an_administrator_installs_runs_at_the_next_start() {
    let mut record = one_release();
    switch(&mut record, "2", BootSlot::Installed).unwrap();
    step(&mut record, BootEvent::Start, &facts());
    record.confirm(BootSlot::A);
    let unreadable = BootFacts { installed: None, ..facts() };
    assert_eq!(step(&mut record, BootEvent::Start, &unreadable), run(BootSlot::A));
    let replaced = BootFacts { installed: Some(Digest::of(b"another")), ..facts() };
    assert_eq!(step(&mut record, BootEvent::Start, &replaced), run(BootSlot::Installed));
    assert_eq!(step(&mut record, BootEvent::Start, &replaced), run(BootSlot::Installed));
    switch(&mut record, "2", BootSlot::Installed).unwrap();
}

#[test]
fn a_damaged_good_release_is_replaced_by_the_one_before_or_the_installed_program() {
    let mut record = one_release();
    record.content.insert(BootSlot::B, content("3", 2, true));
    record.good = BootSlot::A;
    let unusable = |slot| BootEvent::Unusable { slot, reason: "no such file".to_owned() };
    assert_eq!(step(&mut record, unusable(BootSlot::A), &facts()), run(BootSlot::B));
    assert!(!record.fallback.as_ref().unwrap().is_denied, "installing it again repairs it");
    assert_eq!(step(&mut record, unusable(BootSlot::B), &facts()), run(BootSlot::Installed));
    assert_eq!(step(&mut record, unusable(BootSlot::Installed), &facts()), BootAction::Exit);
}

#[test]
fn a_release_older_than_the_data_is_no_target() {
    let mut record = one_release();
    let (digest, limits) = (Digest::of(b"2"), TrialLimits::default());
    let refused =
        record.switch(&digest, limits, (BootSlot::Installed, FeatureLevel(3))).unwrap_err();
    assert!(matches!(refused, SwitchRefusal::TooOld { .. }), "{refused}");
    assert_eq!(record, one_release());
}

/// The last good release would have refused to start, and the node stayed off.
#[test]
fn a_node_never_returns_to_a_release_that_cannot_read_its_data() {
    let mut record = one_release();
    switch(&mut record, "2", BootSlot::Installed).unwrap();
    step(&mut record, BootEvent::Start, &facts());
    let raised = BootFacts { data_level: FeatureLevel(2), ..facts() };
    let event = BootEvent::Ended {
        slot: BootSlot::A,
        ran: SECOND,
        reason: "it ended".to_owned(),
        is_final: true,
    };
    assert_eq!(step(&mut record, event, &raised), run(BootSlot::A));
    assert_eq!((record.good(), record.fallback), (BootSlot::A, None));
}

#[test]
fn rare_crashes_of_an_accepted_release_are_no_loop() {
    for (minutes, expected) in [(14, BootSlot::Installed), (16, BootSlot::A)] {
        let (mut record, mut facts) = (one_release(), facts());
        switch(&mut record, "2", BootSlot::Installed).unwrap();
        record.confirm(BootSlot::A);
        for _ in 0..3 {
            let (slot, ran) = (record.good(), Duration::from_mins(minutes));
            facts.now = facts.now.saturating_add(ran);
            step(&mut record, ended(slot, ran), &facts);
        }
        assert_eq!(record.good(), expected);
    }
}

/// Two accepted releases with these programs; B runs. Without a `musterd` they are images.
fn two_releases(programs: &[&str]) -> BootRecord {
    let of = |version: &str| {
        let program = |name: &&str| ((*name).to_owned(), Digest::of(version.as_bytes()));
        SlotContent {
            programs: programs.iter().map(program).collect(),
            ..content(version, 1, true)
        }
    };
    let content = [(BootSlot::A, of("1")), (BootSlot::B, of("2"))].into();
    let previous = Some(Digest::of(b"1"));
    BootRecord { good: BootSlot::B, content, previous, ..BootRecord::default() }
}

/// Lets the last good program crash at each of these minutes.
fn crash_at(record: &mut BootRecord, minutes: &[u64]) {
    for minute in minutes {
        let now = facts().now.saturating_add(Duration::from_mins(*minute));
        let event = ended(record.good(), SECOND);
        step(record, event, &BootFacts { now, ..facts() });
    }
}

#[test]
fn a_fault_of_the_machine_leads_back_to_the_newer_image_and_to_no_loop_of_reboots() {
    let mut record = two_releases(&[]);
    crash_at(&mut record, &[0, 1, 2]);
    assert_eq!(record.good(), BootSlot::A);
    // The reboot takes minutes.
    crash_at(&mut record, &[8]);
    assert_eq!((record.good(), &record.fallback), (BootSlot::B, &None));
    crash_at(&mut record, &[12, 13, 14, 15, 22]);
    assert_eq!(record.good(), BootSlot::B);
    crash_at(&mut record, &[24, 25, 26]);
    assert_eq!(record.good(), BootSlot::A, "the crash of the earlier image may have been chance");
    crash_at(&mut record, &[42]);
    assert_eq!(record.good(), BootSlot::A);
}

#[test]
fn a_release_does_not_fall_back_to_its_own_image() {
    let mut record = two_releases(&[]);
    record.content.get_mut(&BootSlot::B).unwrap().image = Some(BootSlot::A);
    crash_at(&mut record, &[0, 1, 2]);
    assert_eq!((record.good(), record.fallback), (BootSlot::B, None));
}

#[test]
fn only_musterd_falls_back_if_kubernetes_or_its_runtime_would_change() {
    for other in ["kubelet", "kube-apiserver", "containerd"] {
        let mut record = two_releases(&["musterd", other]);
        crash_at(&mut record, &[0, 1, 2]);
        assert_eq!(record.good(), BootSlot::B);
        assert_eq!(record.lender_of(BootSlot::B), Some(BootSlot::A));
        assert!(record.fallback.as_ref().unwrap().is_denied);
        crash_at(&mut record, &[3]);
        assert_eq!((record.lender_of(BootSlot::B), record.fallback), (None, None), "both crash");
    }
    let mut record = two_releases(&["musterd", "etcd"]);
    crash_at(&mut record, &[0, 1, 2]);
    assert_eq!(record.good(), BootSlot::A);
}

#[test]
fn a_damaged_musterd_is_replaced_alone_and_a_trial_runs_the_release_s_own() {
    let mut record = two_releases(&["musterd", "kubelet"]);
    let unusable = || BootEvent::Unusable { slot: BootSlot::B, reason: "damaged".to_owned() };
    assert_eq!(step(&mut record, unusable(), &facts()), run(BootSlot::B));
    assert_eq!(record.lender_of(BootSlot::B), Some(BootSlot::A));
    assert_eq!(step(&mut record.clone(), unusable(), &facts()), run(BootSlot::A));

    switch(&mut record, "1", BootSlot::B).unwrap();
    record.confirm(BootSlot::A);
    switch(&mut record, "2", BootSlot::A).unwrap();
    assert_eq!(step(&mut record, BootEvent::Start, &facts()), on_trial(BootSlot::B, 300));
    assert_eq!(record.earlier_musterd(BootSlot::B), None);
}

#[test]
fn a_fallback_passes_a_release_with_the_musterd_that_crashes() {
    let mut record = two_releases(&["musterd", "kubelet"]);
    let mut installed = content("installed", 1, true);
    installed.programs.insert("musterd".to_owned(), installed.release.digest);
    record.content.insert(BootSlot::Installed, installed);
    record
        .content
        .get_mut(&BootSlot::B)
        .unwrap()
        .programs
        .insert("musterd".to_owned(), Digest::of(b"1"));
    for release in ["installed", "1", "2"] {
        record.lineage.push(Digest::of(release.as_bytes()));
    }
    crash_at(&mut record, &[0, 1, 2]);
    assert_eq!(record.lender_of(BootSlot::B), Some(BootSlot::Installed));
}
