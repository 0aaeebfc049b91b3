//! Tests of the decision about an order.

use futures::FutureExt as _;
use muster_boot::FailedRelease;
use muster_types::{FeatureLevel, UnixMillis};

use super::super::test_slots;
use super::*;

fn release(number: u8) -> InstalledRelease {
    let (version, digest) = (format!("0.{number}.0").into(), Digest::from_bytes([number; 32]));
    InstalledRelease { version, digest, feature_level: FeatureLevel::FIRST }
}

fn status(running: u8, phase: BootPhase, failed: Option<u8>) -> BootStatus {
    let fallback = failed.map(|number| FailedRelease {
        release: release(number),
        reason: "it ended 3 times".to_owned(),
        at: UnixMillis::from_millis(1),
        is_denied: true,
    });
    let InstalledRelease { version, digest, .. } = release(running);
    BootStatus {
        slot: BootSlot::A,
        good: BootSlot::A,
        version,
        digest: Some(digest),
        phase,
        fallback,
        runs_earlier_musterd: false,
        others: Vec::new(),
        previous: None,
    }
}

fn order(is_accepted: bool) -> UpgradeOrder {
    let deadline = Duration::from_mins(5);
    UpgradeOrder {
        attempt: (1, 1),
        drain: DisruptionProgress::Done,
        permission: Drain::Done,
        release: release(2).digest,
        is_rollback: false,
        left: release(2).digest.into(),
        verdict: if is_accepted { TrialVerdict::Accepted } else { TrialVerdict::Open },
        starts_twice: false,
        is_proven: false,
        deadline,
        stage: UpgradeStage::Kubelets,
    }
}

const READY: TrialState = TrialState {
    readiness: TrialReadiness::Ready,
    has_started_twice: false,
    has_fallen_back: false,
};

#[test]
fn a_drain_holds_back_the_installation_and_nothing_after_it() {
    for drain in [DisruptionProgress::Working, DisruptionProgress::Failed("no".into())] {
        let order = UpgradeOrder { drain: drain.clone(), ..order(true) };
        assert_eq!(next(&order, &status(1, BootPhase::Good, None), READY), Action::Report(drain));
        let on_trial = status(2, BootPhase::OnTrial { attempts_left: 2 }, None);
        assert_eq!(next(&order, &on_trial, READY), Action::Confirm);
    }
}

#[test]
fn a_second_start_is_made_once_the_node_is_ready_also_after_a_crash() {
    let order = UpgradeOrder { starts_twice: true, ..order(true) };
    let next = |attempts_left, trial| {
        next(&order, &status(2, BootPhase::OnTrial { attempts_left }, None), trial)
    };
    let working = Action::Report(DisruptionProgress::Working);
    assert_eq!(next(3, TrialState { readiness: TrialReadiness::ThisNodeWaits, ..READY }), working);
    assert_eq!([next(3, READY), next(2, READY)], [Action::StartAgain, Action::StartAgain]);
    assert_eq!(next(2, TrialState { has_started_twice: true, ..READY }), Action::Confirm);
    assert_eq!(next(0, READY), Action::Confirm, "a restart would be a fallback");
}

#[test]
fn a_release_on_trial_neither_restarts_nor_expires_while_another_node_is_away() {
    let trial = status(2, BootPhase::OnTrial { attempts_left: 3 }, None);
    let deferred = TrialState { readiness: TrialReadiness::OtherNodeWaits, ..READY };
    let accepted = UpgradeOrder { starts_twice: true, ..order(true) };
    assert_eq!(next(&accepted, &trial, deferred), Action::Confirm);
    let rejected = UpgradeOrder { verdict: TrialVerdict::Rejected("no".into()), ..accepted };
    assert_eq!(next(&rejected, &trial, deferred), Action::Report(DisruptionProgress::Working));
    assert_eq!(next(&rejected, &trial, READY), Action::Reject("no".into()));
}

/// After a loss of power the order came before the configuration, and a good release counted as failed.
#[tokio::test]
async fn a_node_that_has_just_started_waits_for_its_release_and_the_keys() {
    let (releases, restart) = (NodeReleases::new(Path::new("unused")), RestartOrder::default());
    let upgrades = NodeUpgrader::new(Arc::default(), releases, restart);
    assert!(upgrades.copy(order(false)).now_or_never().is_none());
    assert!(upgrades.check_upgrade((release(2).digest, false), None).now_or_never().is_none());
}

#[test]
fn a_release_is_tried_once_for_each_order_and_kept_once_the_cluster_accepts_it() {
    let next = |&(is_accepted, has_fallen_back), status: &BootStatus| {
        next(&order(is_accepted), status, TrialState { has_fallen_back, ..READY })
    };
    let (new, old, accepted) = ((false, false), (false, true), (true, false));
    assert_eq!(next(&new, &status(1, BootPhase::Good, None)), Action::Install);
    let waits = BootPhase::WaitsForRestart { to: release(2) };
    assert_eq!(next(&new, &status(1, waits, None)), Action::Restart);
    let trial = status(2, BootPhase::OnTrial { attempts_left: 2 }, None);
    assert_eq!(next(&old, &trial), Action::Report(DisruptionProgress::Done));
    assert_eq!(next(&accepted, &trial), Action::Confirm);
    assert_eq!(
        next(&accepted, &status(2, BootPhase::Good, None)),
        Action::Report(DisruptionProgress::Done)
    );

    let failed = status(1, BootPhase::Good, Some(2));
    let reason = "it returned to 0.1.0: it ended 3 times".to_owned();
    assert_eq!(next(&old, &failed), Action::Report(DisruptionProgress::Failed(reason)));
    assert_eq!(next(&new, &failed), Action::Install, "an operator tries it again");
    let other = status(1, BootPhase::Good, Some(3));
    assert_eq!(next(&old, &other), Action::Install, "another release has failed");
}

#[test]
fn the_record_of_a_second_start_keeps_its_encoding() {
    muster_compat::check("node/second-start.txt", encode_second_start((9, 12)).as_bytes());
}

/// The bug: a call that ended during the write left the record without the restart. The release then counted as proven.
#[test]
fn the_second_start_is_ordered_together_with_its_record() {
    let root = tempfile::tempdir().unwrap();
    let order = UpgradeOrder { starts_twice: true, ..order(true) };
    test_slots::begin_trial(root.path(), order.release);
    let paths = NodePaths { state_dir: root.path().to_owned(), ..NodePaths::default() };
    let restart = RestartOrder::default();
    let upgrader =
        NodeUpgrader::new(Arc::new(paths), NodeReleases::new(root.path()), restart.clone());
    let slots = test_slots::open(root.path(), BootSlot::A);
    let action = upgrader.decide_and_record(&slots, &order, TrialReadiness::Ready);
    assert_eq!((action.unwrap(), restart.get().is_some()), (Action::StartAgain, true));
    // A repetition that was on its way must not take the record for the second start.
    let action = upgrader.decide_and_record(&slots, &order, TrialReadiness::Ready);
    assert_eq!(action.unwrap(), Action::Report(DisruptionProgress::Working));
}

#[test]
fn a_rollback_leaves_each_named_release_also_one_on_trial() {
    let left = LeftReleases::new(release(2).digest, &[release(3).digest.as_bytes().to_vec()]);
    let order = UpgradeOrder { is_rollback: true, left, ..order(false) };
    let next = |running, phase| next(&order, &status(running, phase, None), READY);
    assert_eq!(next(1, BootPhase::Good), Action::Report(DisruptionProgress::Done));
    assert_eq!(next(3, BootPhase::Good), Action::Install);
    assert!(matches!(next(2, BootPhase::OnTrial { attempts_left: 2 }), Action::Reject(_)));
}

#[test]
fn a_release_whose_musterd_has_fallen_back_is_tried_again_or_left() {
    let status = BootStatus { runs_earlier_musterd: true, ..status(2, BootPhase::Good, Some(2)) };
    assert_eq!(next(&order(false), &status, READY), Action::Install);
    let failed = Action::Report(DisruptionProgress::Failed("it ended 3 times".to_owned()));
    assert_eq!(next(&order(false), &status, TrialState { has_fallen_back: true, ..READY }), failed);
    let rollback = UpgradeOrder { is_rollback: true, ..order(false) };
    assert_eq!(next(&rollback, &status, READY), Action::Install);
}

#[test]
fn units_restart_until_the_release_has_started_them_from_cold() {
    use RestartScope::{Musterd, WithUnits};
    let reject = Action::Reject(String::new());
    for (action, is_proven, has_inherited, expected) in [
        (&Action::Install, false, false, WithUnits),
        (&Action::Install, true, false, Musterd),
        (&Action::StartAgain, false, false, Musterd),
        // A crash has come between the switch and its restart.
        (&Action::StartAgain, false, true, WithUnits),
        (&Action::StartAgain, true, true, Musterd),
        (&reject, true, true, WithUnits),
    ] {
        let order = UpgradeOrder { is_proven, ..order(false) };
        assert_eq!(restart_scope(action, &order, has_inherited), expected, "{action:?} {order:?}");
    }
}
