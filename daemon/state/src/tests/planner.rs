use muster_types::Role;
use muster_types::etcd::{EtcdGeneration, EtcdMember};

use super::*;
use crate::EtcdChange;
use crate::etcd::{EtcdMembershipStep, EtcdObservation, next_step};

const FIRST: EtcdGeneration = EtcdGeneration::FIRST;
const SECOND: EtcdGeneration = EtcdGeneration(1);

fn member(number: u8) -> EtcdMember {
    EtcdMember {
        id: etcd_id(number.into()),
        name: name(number).to_string(),
        peer_urls: vec![etcd_peer(number, FIRST).url],
        client_urls: Vec::new(),
        learner: false,
    }
}

fn learner(number: u8) -> EtcdMember {
    EtcdMember { learner: true, ..member(number) }
}

/// All nodes and all members answer.
fn observed(members: impl IntoIterator<Item = EtcdMember>) -> EtcdObservation {
    let (members, answering) = (members.into_iter().collect(), (1..=9).map(id).collect());
    let healthy = (1..=9).map(etcd_id).collect();
    EtcdObservation { members, healthy, answering, is_learner_stalled: false }
}

/// All nodes answer, but the members with these numbers do not.
fn with_silent(members: impl IntoIterator<Item = EtcdMember>, silent: &[u64]) -> EtcdObservation {
    let mut found = observed(members);
    for number in silent {
        assert!(found.healthy.remove(&etcd_id(*number)));
    }
    found
}

fn change(change: EtcdChange) -> Command {
    Command::Etcd(change)
}

/// Nodes 1 to 3 vote as etcd members 1 to 3.
fn three_voters() -> TestReplica {
    let mut replica = TestReplica::founded(3);
    for number in 1..=3 {
        let member_id = etcd_id(number.into());
        let started = EtcdChange::Started { node: id(number), generation: FIRST, member_id };
        replica.done(change(started));
    }
    replica
}

fn add(replica: &mut TestReplica, number: u8) {
    replica.done(change(EtcdChange::Added {
        node: id(number),
        generation: FIRST,
        member_id: etcd_id(number.into()),
    }));
}

#[test]
fn what_agrees_needs_no_step() {
    let replica = three_voters();
    assert_eq!(next_step(&replica.state, &observed([1, 2, 3].map(member))), None);
}

#[test]
fn an_empty_list_is_no_observation() {
    let mut replica = three_voters();
    replica.done(Command::Admit(admit(4, Role::ControlPlane)));
    assert_eq!(next_step(&replica.state, &EtcdObservation::default()), None);
}

/// Node 5 died while it waited. The next leader had never met it, so it was "unknown" and not
/// "down": it was added, never started, and blocked node 4 indefinitely.
#[test]
fn the_node_that_waits_longest_is_added_if_it_answers() {
    let mut replica = three_voters();
    replica.done(Command::Admit(admit(5, Role::ControlPlane)));
    replica.done(Command::Admit(admit(4, Role::ControlPlane)));
    replica.done(Command::Admit(admit(6, Role::Worker)));
    let mut observed = observed([1, 2, 3].map(member));
    let add = |number| {
        let peer_url = etcd_peer(number, FIRST).url;
        Some(EtcdMembershipStep::Add { node: id(number), generation: FIRST, peer_url })
    };
    assert_eq!(next_step(&replica.state, &observed), add(5));
    observed.answering.remove(&id(5));
    assert_eq!(next_step(&replica.state, &observed), add(4));
    observed.answering.remove(&id(4));
    assert_eq!(next_step(&replica.state, &observed), None);
}

#[test]
fn no_node_is_added_next_to_a_learner_which_is_promoted_once_it_answers() {
    let mut replica = three_voters();
    replica.done(Command::Admit(admit(4, Role::ControlPlane)));
    replica.done(Command::Admit(admit(5, Role::ControlPlane)));
    add(&mut replica, 4);
    let with = |learner| [member(1), member(2), member(3), learner];
    let starting = EtcdMember { name: String::new(), ..learner(4) };
    assert_eq!(next_step(&replica.state, &with_silent(with(starting), &[4])), None);
    let promote =
        EtcdMembershipStep::Promote { node: id(4), generation: FIRST, member_id: etcd_id(4) };
    assert_eq!(next_step(&replica.state, &observed(with(learner(4)))), Some(promote));
}

#[test]
fn a_learner_whose_etcd_stays_silent_is_replaced_by_a_node_that_answers() {
    let mut replica = three_voters();
    replica.done(Command::Admit(admit(4, Role::ControlPlane)));
    add(&mut replica, 4);
    let mut observed = with_silent([member(1), member(2), member(3), learner(4)], &[4]);
    observed.is_learner_stalled = true;
    assert_eq!(next_step(&replica.state, &observed), None, "no other node waits");
    replica.done(Command::Admit(admit(5, Role::ControlPlane)));
    observed.answering.remove(&id(5));
    assert_eq!(next_step(&replica.state, &observed), None, "the other node is silent too");
    observed.answering.insert(id(5));
    let step = EtcdMembershipStep::Remove { member_id: etcd_id(4), of: Some((id(4), FIRST)) };
    assert_eq!(next_step(&replica.state, &observed), Some(step));
}

#[test]
fn a_leader_that_died_after_adding_is_made_up_for() {
    let mut replica = three_voters();
    replica.done(Command::Admit(admit(4, Role::ControlPlane)));
    let stray = EtcdMember { name: String::new(), ..learner(4) };
    let members = [member(1), member(2), member(3), stray];
    let added = EtcdChange::Added { node: id(4), generation: FIRST, member_id: etcd_id(4) };
    let step = next_step(&replica.state, &with_silent(members.clone(), &[4]));
    assert_eq!(step, Some(EtcdMembershipStep::Record(added)));
    replica.done(remove(4));
    let step = next_step(&replica.state, &with_silent(members, &[4]));
    assert_eq!(step, Some(EtcdMembershipStep::Remove { member_id: etcd_id(4), of: None }));
}

#[test]
fn a_voter_is_not_removed_at_the_cost_of_the_quorum() {
    let mut replica = three_voters();
    replica.done(remove(3));
    assert_eq!(next_step(&replica.state, &with_silent([1, 2, 3].map(member), &[2])), None);
    let step = next_step(&replica.state, &observed([1, 2, 3].map(member)));
    assert_eq!(
        step,
        Some(EtcdMembershipStep::Remove { member_id: etcd_id(3), of: Some((id(3), FIRST)) })
    );
}

/// etcd's documents tell operators to run `member update` when an address changes. Here that would
/// hide the member from the others.
#[test]
fn a_peer_url_that_was_changed_by_hand_is_corrected() {
    let replica = three_voters();
    let changed = EtcdMember { peer_urls: vec!["https://10.0.0.2:2380".into()], ..member(2) };
    let step = next_step(&replica.state, &observed([member(1), changed, member(3)]));
    let peer_url = etcd_peer(2, FIRST).url;
    assert_eq!(step, Some(EtcdMembershipStep::Update { member_id: etcd_id(2), peer_url }));
}

/// With an old list, node 3 was recorded as removed. Its real voter then blocked the new member
/// indefinitely: nothing removed it, and etcd starts no member next to another of its name.
#[test]
fn a_voter_wrongly_recorded_as_removed_is_removed_for_the_next() {
    let mut replica = three_voters();
    replica.done(change(EtcdChange::Removed { node: id(3), generation: FIRST }));
    let stopped = with_silent([1, 2, 3].map(member), &[3]);
    let step = next_step(&replica.state, &stopped);
    assert_eq!(step, Some(EtcdMembershipStep::Remove { member_id: etcd_id(3), of: None }));
    let step = next_step(&replica.state, &with_silent([1, 2, 3].map(member), &[2, 3]));
    assert_eq!(step, None, "it would cost the quorum");
    let peer_url = etcd_peer(3, SECOND).url;
    let step = next_step(&replica.state, &observed([member(1), member(2)]));
    assert_eq!(step, Some(EtcdMembershipStep::Add { node: id(3), generation: SECOND, peer_url }));
    // The same with a learner that has started: its data is not reused.
    let step = next_step(&replica.state, &with_silent([member(1), member(2), learner(3)], &[3]));
    assert_eq!(step, Some(EtcdMembershipStep::Remove { member_id: etcd_id(3), of: None }));
    // If its node is removed meanwhile, it is found by its name.
    replica.done(remove(3));
    let step = next_step(&replica.state, &stopped);
    assert_eq!(
        step,
        Some(EtcdMembershipStep::Remove { member_id: etcd_id(3), of: Some((id(3), SECOND)) })
    );
}

/// A founder was removed before its etcd was seen, so its member is known by name only. A machine
/// with that name has joined since and votes. Its member must not be taken for the old one.
#[test]
fn a_new_node_of_the_same_name_is_not_taken_for_the_old_ones_member() {
    let mut replica = TestReplica::founded(3);
    replica.done(remove(3));
    let mut namesake = admit(4, Role::ControlPlane);
    namesake.name = name(3);
    replica.done(Command::Admit(namesake));
    for number in 1..=2 {
        let member_id = etcd_id(number.into());
        let started = EtcdChange::Started { node: id(number), generation: FIRST, member_id };
        replica.done(change(started));
    }
    add(&mut replica, 4);
    let promoted = EtcdChange::Promoted { node: id(4), generation: FIRST, member_id: etcd_id(4) };
    replica.done(change(promoted));
    let new = EtcdMember { name: name(3).to_string(), ..member(4) };
    let step = next_step(&replica.state, &observed([member(1), member(2), new.clone()]));
    let forgotten = EtcdChange::Removed { node: id(3), generation: FIRST };
    assert_eq!(step, Some(EtcdMembershipStep::Record(forgotten)));
    let step = next_step(&replica.state, &observed([member(1), member(2), new, member(3)]));
    assert_eq!(
        step,
        Some(EtcdMembershipStep::Remove { member_id: etcd_id(3), of: Some((id(3), FIRST)) })
    );
}
