//! Decisions of a peer table in scenarios with explicit time.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use muster_types::{ClusterId, PublicKey, Role, UnixMillis};

use super::duplicate_identity::DUPLICATE_TTL;
use super::search::{CLUSTER_TTL, SEARCH_TIMEOUT, SEARCH_TTL};
use super::{
    ALONE_DELAY, BOUND_PEER_GRACE, FormationAction, FormationPlanner, GREET_INTERVAL,
    LocalCandidate, MAX_DIALLED_ADDRESSES, PEER_TTL, RANK_DELAY, STABLE_TIME,
};
use crate::birth::{BirthCommitment, BirthRecord};
use crate::candidate::{CandidateCommitment, FormationCandidate};

mod consent;
mod flood;
mod wrong_machine;

/// Time from the start until the other machines are reached.
const MET: Duration = Duration::from_millis(300);

/// One millisecond before `moment`.
fn before(moment: Duration) -> Duration {
    moment.saturating_sub(Duration::from_millis(1))
}

/// A bootstrap window that is open at any time.
#[expect(clippy::unnecessary_wraps, reason = "the value of a field")]
pub(super) fn always() -> Option<std::ops::Range<UnixMillis>> {
    Some(UnixMillis::default()..UnixMillis::from_millis(i64::MAX))
}

pub(super) fn address(n: usize) -> SocketAddr {
    format!("192.0.2.{n}:50000").parse().unwrap()
}

/// Candidates sorted by node id.
pub(super) fn candidates(count: usize) -> Vec<FormationCandidate> {
    let candidate = |n: usize| FormationCandidate {
        public_key: PublicKey::from_bytes([u8::try_from(n).unwrap() + 1; 32]),
        name: "x".parse().unwrap(),
        role: Role::ControlPlane,
        addresses: Vec::new(),
        version: "0.1.0".into(),
        epoch: 0,
        state: CandidateCommitment::Fresh,
        birth_fields: BTreeMap::new(),
        clock: None,
    };
    let mut candidates: Vec<_> = (0..count).map(candidate).collect();
    candidates.sort_by_key(FormationCandidate::id);
    for (n, candidate) in candidates.iter_mut().enumerate() {
        candidate.name = format!("m{n}").parse().unwrap();
        candidate.addresses.push(address(n));
    }
    candidates
}

struct Scenario {
    planner: FormationPlanner,
    start: Instant,
    all: Vec<FormationCandidate>,
    searches: u64,
}

impl Scenario {
    /// A scenario of machine `me` among `count` machines, with three founders. All sources answer at
    /// once.
    fn of(me: usize, count: usize) -> Self {
        let (start, all) = (Instant::now(), candidates(count));
        let own = LocalCandidate {
            candidate: all[me].clone(),
            expect: 3,
            founders: Vec::new(),
            window: always(),
            join_only: None,
        };
        let mut planner = FormationPlanner::new(own, start);
        planner.on_search_answered(u64::MAX);
        Self { planner, start, all, searches: 1 }
    }

    fn reaches(&mut self, others: &[usize], after: Duration) {
        for other in others {
            let candidate = self.all[*other].clone();
            self.planner.on_peer(candidate, Some(address(*other)), self.start + after);
        }
    }

    /// Greets these machines until `to`, as often as a node does.
    fn greets(&mut self, others: &[usize], from: Duration, to: Duration) {
        let mut at = from;
        while at < to {
            self.reaches(others, at);
            at += GREET_INTERVAL;
        }
        self.reaches(others, to);
    }

    fn decide(&mut self, after: Duration) -> FormationAction {
        let now = self.start + after;
        let action = self.planner.decide(&BirthRecord::NEW, now);
        if action != FormationAction::Search {
            return action;
        }
        self.searches += 1;
        self.planner.on_search_started(self.searches, now);
        self.planner.decide(&BirthRecord::NEW, now)
    }

    fn waits(&mut self, after: Duration) -> String {
        match self.decide(after) {
            FormationAction::Wait { reason, .. } => reason,
            other => panic!("does not wait: {other:?}"),
        }
    }

    /// The names of the founders that it proposes.
    fn proposes(&mut self, after: Duration) -> Vec<String> {
        match self.decide(after) {
            FormationAction::Propose(founders) => {
                founders.iter().map(|f| f.name.to_string()).collect()
            }
            other => panic!("does not propose: {other:?}"),
        }
    }
}

#[test]
fn the_lowest_of_the_lowest_three_proposes_once_their_number_is_stable() {
    let mut scenario = Scenario::of(0, 5);
    scenario.reaches(&[4, 2, 3], MET);
    assert_eq!(scenario.waits(MET), "m0 to propose m0, m2, m3 as founders");
    scenario.reaches(&[1], before(MET + STABLE_TIME));
    scenario.waits(MET + STABLE_TIME);
    assert_eq!(scenario.proposes(MET + STABLE_TIME * 2), ["m0", "m1", "m2"]);
}

#[test]
fn a_node_outside_the_lowest_three_waits_for_their_cluster() {
    let mut scenario = Scenario::of(3, 4);
    scenario.reaches(&[0, 1, 2], MET);
    assert_eq!(scenario.waits(MET + STABLE_TIME), "the cluster that m0, m1, m2 are founding");
}

#[test]
fn the_second_proposes_when_the_first_does_not() {
    let mut scenario = Scenario::of(1, 3);
    scenario.reaches(&[0, 2], MET);
    scenario.waits(MET);
    scenario.reaches(&[0, 2], RANK_DELAY);
    scenario.waits(before(MET + STABLE_TIME + RANK_DELAY));
    assert_eq!(scenario.proposes(MET + STABLE_TIME + RANK_DELAY), ["m0", "m1", "m2"]);
}

#[test]
fn a_peer_that_greets_us_is_no_candidate_until_we_reach_it() {
    let mut scenario = Scenario::of(0, 3);
    scenario.reaches(&[1], MET);
    let other = scenario.all[2].clone();
    scenario.planner.on_peer(other, None, scenario.start + MET);
    assert!(scenario.waits(MET + STABLE_TIME).starts_with("1 more of 3 founders"));
}

/// The bug: each address that a neighbour made up delayed a birth by its own three seconds, so that one
/// new address every few seconds delayed it indefinitely.
#[test]
fn unknown_addresses_delay_a_birth_until_the_search_ends_however_many_appear() {
    let mut scenario = Scenario::of(0, 3);
    scenario.reaches(&[1, 2], MET);
    scenario.planner.on_hints(&BTreeSet::from([address(9)]), scenario.start + MET);
    assert!(scenario.waits(MET).contains("192.0.2.9:50000 to answer"));
    let mut last = MET;
    for n in 10..12 {
        let at = last + Duration::from_secs(1);
        scenario.greets(&[1, 2], last, at);
        last = at;
        scenario.planner.on_hints(&BTreeSet::from([address(n)]), scenario.start + at);
        assert!(scenario.waits(at).contains("to answer"));
    }
    let end = MET + SEARCH_TIMEOUT;
    scenario.greets(&[1, 2], last, end);
    scenario.waits(before(end));
    scenario.planner.on_hints(&BTreeSet::from([address(20)]), scenario.start + end);
    assert_eq!(scenario.proposes(end).len(), 3);
}

#[test]
fn a_source_that_does_not_answer_delays_a_birth_until_the_search_ends() {
    let mut scenario = Scenario::of(0, 3);
    scenario.planner.on_search_answered(1);
    scenario.reaches(&[1, 2], MET);
    assert_eq!(scenario.waits(MET), "the search for an existing cluster to end");
    let end = MET + SEARCH_TIMEOUT;
    scenario.greets(&[1, 2], MET, end);
    scenario.waits(before(end));
    assert_eq!(scenario.proposes(end).len(), 3);
}

/// The set of founders was complete for long, but something else prevented the birth.
#[test]
fn an_old_search_is_repeated_before_a_birth() {
    let mut scenario = Scenario::of(0, 3);
    scenario.all[2].name = scenario.all[1].name.clone();
    scenario.greets(&[1, 2], MET, MET + SEARCH_TTL);
    scenario.waits(MET);
    let searches = scenario.searches;
    scenario.waits(before(MET + SEARCH_TTL));
    assert_eq!(scenario.searches, searches);
    scenario.waits(MET + SEARCH_TTL);
    assert_eq!(scenario.searches, searches + 1);
}

#[test]
fn made_up_hints_leave_room_for_the_addresses_of_candidates() {
    let mut scenario = Scenario::of(0, 3);
    let made_up = |n: usize| SocketAddr::from(([10, 0, 0, 1], u16::try_from(n + 1).unwrap()));
    for change in 0..10 {
        let hints = (0..256).map(|n| made_up(change * 256 + n)).collect();
        scenario.planner.on_hints(&hints, scenario.start);
        assert!(!scenario.planner.take_due(scenario.start).is_empty() || change > 1);
    }
    scenario.planner.on_peer(scenario.all[1].clone(), None, scenario.start);
    assert_eq!(scenario.planner.take_due(scenario.start), [address(1)]);
    assert!(scenario.planner.addresses.len() <= MAX_DIALLED_ADDRESSES / 2 + 1);
}

#[test]
fn a_peer_bound_by_another_birth_holds_back_longer() {
    let mut scenario = Scenario::of(0, 4);
    scenario.all[3].state = CandidateCommitment::Bound;
    scenario.reaches(&[1, 2, 3], MET);
    assert_eq!(scenario.waits(MET + STABLE_TIME), "the birth that m3 takes part in");
    scenario.greets(&[1, 2, 3], MET, MET + BOUND_PEER_GRACE);
    assert_eq!(scenario.proposes(MET + BOUND_PEER_GRACE).len(), 3);
}

#[test]
fn a_member_is_joined_by_all_but_those_of_another_cluster() {
    let mut scenario = Scenario::of(0, 4);
    scenario.reaches(&[1, 2], MET);
    scenario.all[3].state = CandidateCommitment::Member(ClusterId::from_bytes([7; 32]));
    scenario.reaches(&[3], MET);
    let id = scenario.all[3].id();
    assert_eq!(scenario.decide(MET + STABLE_TIME), FormationAction::Join(vec![id]));
    let elsewhere = BirthRecord {
        epoch: 1,
        commitment: BirthCommitment::Joined(ClusterId::from_bytes([8; 32])),
    };
    let decision = scenario.planner.decide(&elsewhere, scenario.start + MET + STABLE_TIME);
    assert!(matches!(decision, FormationAction::Wait { .. }), "{decision:?}");
}

/// The bug: three seconds after the last message of the only member, such as during its restart, the
/// machines that waited for admission founded another cluster.
#[test]
fn a_cluster_that_was_there_recently_prevents_a_birth() {
    let mut scenario = Scenario::of(0, 4);
    scenario.all[3].state = CandidateCommitment::Member(ClusterId::from_bytes([7; 32]));
    scenario.reaches(&[1, 2, 3], MET);
    let gone = MET + CLUSTER_TTL;
    scenario.greets(&[1, 2], MET, gone);
    for after in [MET + PEER_TTL, before(gone)] {
        let waits = scenario.waits(after);
        assert!(
            waits.contains("which m3 belongs to") && waits.contains("restart musterd"),
            "{waits}"
        );
        assert!(scenario.planner.birth_obstacle(scenario.start + after).is_some());
    }
    scenario.waits(gone);
    assert_eq!(scenario.proposes(gone + STABLE_TIME).len(), 3);
}

#[test]
fn a_worker_that_names_its_control_plane_prevents_a_birth_and_the_control_plane_is_dialled() {
    let mut scenario = Scenario::of(0, 3);
    scenario.reaches(&[1, 2], MET);
    let now = scenario.start + MET;
    scenario.planner.on_redirected("a worker answers".to_owned(), &[address(9)], now);
    assert!(scenario.planner.take_due(now).contains(&address(9)));
    scenario.greets(&[1, 2], MET, MET + SEARCH_TIMEOUT);
    let waits = scenario.waits(MET + SEARCH_TIMEOUT);
    assert_eq!(waits, "a control-plane node to answer: a worker answers");
}

/// The bug: machines whose token had been revoked founded a cluster next to the one that refused them.
#[test]
fn a_member_that_refuses_the_token_prevents_a_birth() {
    let mut scenario = Scenario::of(0, 3);
    scenario.reaches(&[1, 2], MET);
    scenario.planner.on_token_refused("it was revoked".to_owned(), scenario.start + MET);
    scenario.greets(&[1, 2], MET, MET + SEARCH_TIMEOUT);
    assert_eq!(scenario.waits(MET + SEARCH_TIMEOUT), "a valid token: it was revoked");
}

/// The bug: the machine waited for "a valid token", and its operator replaced a good one.
#[test]
fn a_member_without_a_leader_prevents_a_birth_and_the_token_is_not_blamed() {
    let mut scenario = Scenario::of(0, 3);
    scenario.reaches(&[1, 2], MET);
    scenario.planner.on_token_undecided("why".to_owned(), scenario.start + MET);
    scenario.greets(&[1, 2], MET, MET + SEARCH_TIMEOUT);
    assert_eq!(scenario.waits(MET + SEARCH_TIMEOUT), "the control plane to have a leader: why");
}

/// Six machines of which three are founders: any three could found a cluster, and the others another.
#[test]
fn twice_as_many_candidates_as_founders_wait_and_report_the_rule() {
    let mut scenario = Scenario::of(0, 7);
    scenario.all[6].role = Role::Worker;
    scenario.reaches(&[1, 2, 3, 4, 6], MET);
    scenario.waits(MET);
    assert_eq!(scenario.proposes(MET + STABLE_TIME).len(), 3);
    scenario.reaches(&[5], MET + STABLE_TIME);
    assert!(scenario.waits(MET + STABLE_TIME).contains("6 control-plane machines are in sight"));
    scenario.planner.own.founders = ["m0", "m1", "m2"].map(|name| name.parse().unwrap()).into();
    assert_eq!(scenario.proposes(MET + STABLE_TIME).len(), 3);
}

/// The sixth identity is that of a machine that was wiped and has returned; the old one is silent.
#[test]
fn a_wiped_machine_counts_once() {
    let mut scenario = Scenario::of(0, 6);
    scenario.reaches(&[1, 2, 3, 4], MET);
    let back = MET + PEER_TTL;
    scenario.all[5].name = scenario.all[4].name.clone();
    scenario.greets(&[1, 2, 3], MET, back);
    scenario.reaches(&[5], back);
    scenario.waits(back);
    assert_eq!(scenario.proposes(back + STABLE_TIME).len(), 3);
}

/// A worker has no etcd to restore, so it does not get the snapshot that all founders get.
#[test]
fn fields_that_a_worker_omits_do_not_prevent_a_birth() {
    let mut scenario = Scenario::of(0, 4);
    for founder in &mut scenario.all[..3] {
        founder.birth_fields.insert("--restore-etcd (SHA-256)".to_owned(), "ab".to_owned());
    }
    scenario.planner.own.candidate = scenario.all[0].clone();
    scenario.all[3].role = Role::Worker;
    scenario.reaches(&[1, 2, 3], MET);
    scenario.waits(MET);
    assert_eq!(scenario.proposes(MET + STABLE_TIME).len(), 3);
    scenario.all[3].birth_fields.insert("cluster.clusterName".to_owned(), "other".to_owned());
    scenario.reaches(&[1, 2, 3], MET + STABLE_TIME);
    assert!(scenario.waits(MET + STABLE_TIME).contains("cluster.clusterName"));
}

/// The bug: only the config was blamed, although all machines had the same file.
#[test]
fn differing_birth_fields_name_the_versions_if_these_differ_too() {
    let mut scenario = Scenario::of(0, 3);
    scenario.all[2].birth_fields.insert("cluster.zone".to_owned(), "a".to_owned());
    scenario.reaches(&[1, 2], MET);
    assert!(!scenario.waits(MET).contains("musterd"));
    scenario.all[2].version = "0.2.0".into();
    scenario.reaches(&[2], MET);
    let reason = scenario.waits(MET);
    assert!(reason.contains("m0 runs musterd 0.1.0 and m2 runs 0.2.0"), "{reason}");
    assert!(reason.contains("cluster.zone is unset on m0"), "{reason}");
    // The versions alone prevent nothing.
    scenario.all[2].birth_fields.clear();
    scenario.reaches(&[2], MET);
    scenario.waits(MET);
    assert_eq!(scenario.proposes(MET + STABLE_TIME).len(), 3);
}

#[test]
fn two_nodes_of_one_name_found_nothing() {
    let mut scenario = Scenario::of(0, 3);
    scenario.all[2].name = scenario.all[1].name.clone();
    scenario.reaches(&[1, 2], MET);
    assert!(scenario.waits(MET + STABLE_TIME).contains("are both called m1"));
}

#[test]
fn no_node_founds_alone_before_a_longer_discovery() {
    let mut scenario = Scenario::of(0, 1);
    scenario.planner.own.expect = 1;
    scenario.waits(STABLE_TIME);
    scenario.waits(before(ALONE_DELAY));
    assert_eq!(scenario.proposes(ALONE_DELAY), ["m0"]);
}

#[test]
fn after_an_abandoned_birth_all_peers_are_greeted_again() {
    let mut scenario = Scenario::of(0, 3);
    scenario.reaches(&[1, 2], MET);
    scenario.waits(MET);
    assert_eq!(scenario.proposes(MET + STABLE_TIME).len(), 3);
    let pause = STABLE_TIME * 3;
    scenario.planner.start_epoch(1, pause, scenario.start + MET * 2);
    scenario.waits(MET * 2 + pause);
    scenario.all[1].epoch = 4;
    scenario.reaches(&[1, 2], MET * 3 + pause);
    scenario.waits(MET * 3 + pause);
    let FormationAction::Propose(founders) = scenario.decide(MET * 3 + pause + STABLE_TIME) else {
        panic!()
    };
    assert_eq!(founders.iter().map(|founder| founder.epoch).collect::<Vec<_>>(), [1, 4, 0]);
}

#[test]
fn a_peer_of_many_addresses_is_greeted_once_at_a_time() {
    let mut scenario = Scenario::of(0, 2);
    scenario.all[1].addresses = (10..20).map(address).collect();
    let other = scenario.all[1].clone();
    scenario.planner.on_peer(other, None, scenario.start);
    assert_eq!(scenario.planner.take_due(scenario.start).len(), 1);
    assert_eq!(scenario.planner.take_due(scenario.start).len(), 0);
    assert_eq!(scenario.planner.next_due(), None, "one greeting is under way");
}

#[test]
fn a_peer_that_has_just_started_is_dialled_at_once() {
    let mut scenario = Scenario::of(0, 2);
    scenario.planner.on_hints(&BTreeSet::from([address(1)]), scenario.start);
    for second in [0, 1, 3, 7] {
        let now = scenario.start + Duration::from_secs(second);
        assert_eq!(scenario.planner.take_due(now), [address(1)], "after {second} s");
        if second < 7 {
            scenario.planner.on_dial_failed(address(1), "no answer".to_owned(), now);
        }
    }
    // The last dial is still under way; its packets are lost.
    let other = scenario.all[1].clone();
    let now = scenario.start + Duration::from_secs(8);
    scenario.planner.on_peer(other.clone(), None, now);
    assert_eq!(scenario.planner.take_due(now), [address(1)]);
    scenario.planner.on_peer(other, None, now);
    assert_eq!(scenario.planner.take_due(now), []);
}

#[test]
fn this_nodes_own_address_is_dialled_once() {
    let mut scenario = Scenario::of(0, 2);
    scenario.planner.on_hints(&BTreeSet::from([address(8)]), scenario.start);
    assert_eq!(scenario.planner.take_due(scenario.start), [address(8)]);
    let own = scenario.all[0].clone();
    scenario.planner.on_peer(own, Some(address(8)), scenario.start);
    scenario.planner.on_hints(&BTreeSet::from([address(8)]), scenario.start + PEER_TTL);
    assert_eq!(scenario.planner.take_due(scenario.start + PEER_TTL), []);
}

/// The disk of m0 was copied to another machine after its first start: its key is there twice.
#[test]
fn a_copy_of_this_nodes_disk_keeps_it_from_founding_and_joining() {
    let mut scenario = Scenario::of(0, 4);
    let copy = FormationCandidate { addresses: vec![address(9)], ..scenario.all[0].clone() };
    scenario.planner.on_hints(&BTreeSet::from([address(9)]), scenario.start);
    assert_eq!(scenario.planner.take_due(scenario.start), [address(9)]);
    scenario.planner.on_peer(copy, Some(address(9)), scenario.start);
    scenario.reaches(&[1, 2], MET);
    let waits = scenario.waits(MET + STABLE_TIME);
    assert!(waits.starts_with("m0 (192.0.2.0:50000) and m0 (192.0.2.9:50000)"), "{waits}");
    scenario.all[3].state = CandidateCommitment::Member(ClusterId::from_bytes([7; 32]));
    scenario.reaches(&[3], MET + STABLE_TIME);
    assert_eq!(scenario.waits(MET + STABLE_TIME), waits);
    // The address is dialled again, and the duplicate is dropped once the copy is gone.
    assert!(scenario.planner.take_due(scenario.start + PEER_TTL).contains(&address(9)));
    scenario.reaches(&[3], DUPLICATE_TTL);
    assert!(matches!(scenario.decide(DUPLICATE_TTL), FormationAction::Join(_)));
}

#[test]
fn two_others_with_one_identity_keep_this_node_from_founding() {
    let mut scenario = Scenario::of(0, 4);
    scenario.reaches(&[1, 2], MET);
    scenario.all[2] = FormationCandidate { addresses: vec![address(9)], ..scenario.all[2].clone() };
    scenario.reaches(&[2], MET + STABLE_TIME);
    let waits = scenario.waits(MET + STABLE_TIME);
    assert!(waits.starts_with("m2 (192.0.2.2:50000) and m2 (192.0.2.9:50000)"), "{waits}");
}

#[test]
fn a_peer_that_returns_elsewhere_is_no_duplicate() {
    let mut scenario = Scenario::of(0, 3);
    scenario.reaches(&[1, 2], MET);
    scenario.all[2].addresses = vec![address(9)];
    scenario.reaches(&[1, 2], MET + PEER_TTL);
    scenario.waits(MET + PEER_TTL);
    assert_eq!(scenario.proposes(MET + PEER_TTL + STABLE_TIME).len(), 3);
}
