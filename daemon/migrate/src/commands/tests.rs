//! Rules that differ from the first release's, in histories that a real cluster rarely has.

use std::time::Duration;

use muster_state::fixtures::{START, address, admit, found, id, report};

use super::*;

fn run(replay: &mut Replay, now_ms: UnixMillis, command: OldCommand) {
    replay.next(replay.state.index().0 + 1, Stamped { now_ms, command }).unwrap();
}

fn founded() -> Replay {
    let mut replay = Replay::default();
    run(&mut replay, START, OldCommand::Found(Box::new(found(3))));
    replay
}

#[test]
fn the_time_does_not_go_back() {
    let (mut replay, later) = (founded(), START.saturating_add(Duration::from_hours(1)));
    run(&mut replay, later, OldCommand::Barrier);
    run(&mut replay, START, OldCommand::Barrier);
    assert_eq!(replay.state.now(), later);
}

#[test]
fn a_repeated_admission_changes_the_address_and_sets_no_feature_level() {
    let (mut replay, first) = (founded(), admit(4, Role::ControlPlane));
    run(&mut replay, START, OldCommand::Admit(recode(&first).unwrap()));
    assert_eq!(replay.state.member(&id(4)).unwrap().feature_level, Some(FeatureLevel::FIRST));
    run(&mut replay, START, OldCommand::Report(MemberReport { feature_level: None, ..report(4) }));
    let again = AdmitMember { addresses: vec![address(9)], ..first };
    run(&mut replay, START, OldCommand::Admit(recode(&again).unwrap()));
    let member = replay.state.member(&id(4)).unwrap();
    assert_eq!((member.feature_level, &member.addresses), (None, &again.addresses));
}

#[test]
fn only_a_peer_url_that_has_changed_is_audited() {
    let mut replay = founded();
    let plan = replay.state.etcd().clone();
    for (generation, to, expected) in [(0, 1, 0), (1, 8, 0), (0, 8, 1), (0, 8, 1), (0, 1, 2)] {
        let peer_url = url(SocketAddr::new(address(to).ip(), ETCD_PEER_PORT));
        let moved =
            OldEtcdChange::Moved { node: id(1), generation: EtcdGeneration(generation), peer_url };
        run(&mut replay, START, OldCommand::Etcd(moved));
        assert_eq!(replay.state.audit().filter(|one| one.action == ETCD_MOVED).count(), expected);
    }
    assert_eq!(replay.state.etcd(), &plan);
}

#[test]
fn a_founding_beyond_the_present_limits_is_an_error() {
    let command = OldCommand::Found(Box::new(found(9)));
    let error = Replay::default().next(1, Stamped { now_ms: START, command }).unwrap_err();
    assert!(error.to_string().contains("9 founders"), "{error}");
}
