//! Model of new machines next to a living cluster whose members are heard late, by any source.
//!
//! Guaranteed: a node neither proposes nor signs, but joins, if
//! - the members are within reach when the last of the founders comes into sight, and
//! - a source names one of them, and that one answers, before the search times out.
//!
//! The model tries every combination of the times at which the founders appear, a source names the
//! member and the member answers. The source either names the member once it is within reach, as mDNS
//! does, or always, as a static address.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use muster_types::ClusterId;

use super::search::SEARCH_TIMEOUT;
use super::tests::{address, candidates};
use super::{FormationAction, FormationPlanner, GREET_INTERVAL, LocalCandidate};
use crate::birth::BirthRecord;
use crate::candidate::CandidateCommitment;

/// Resolution of the model's clock.
const TICK: u64 = 50;
const MEMBER: usize = 3;

/// Times at which a dial sends its first packet again, after the one that begins it, and gives up.
const RETRANSMISSIONS: [u64; 4] = [0, 300, 900, 2100];
const DIAL_TIMEOUT: u64 = 5000;

/// Longest wait for the next packet of a dial that began just before the member came within reach. A search does not
/// repeat such a dial.
const EARLY_DIAL_DELAY: u64 = RETRANSMISSIONS[2] - RETRANSMISSIONS[1];

/// Times in milliseconds.
#[derive(Debug, Clone, Copy)]
struct Timing {
    /// Appearance of each of the two other founders.
    founders: [u64; 2],
    /// Moment from which the member is within reach.
    reachable: u64,
    /// Time that the source takes for a search.
    source: u64,
    /// True if the source names the member also while it is out of reach.
    is_static: bool,
    /// Time that the member takes to answer.
    member: u64,
}

impl Timing {
    /// Returns the time at which the member answers a dial, if it does.
    fn answer(&self, dialled: u64) -> Option<u64> {
        let mut sent = RETRANSMISSIONS.iter().map(|after| dialled + after);
        sent.find(|at| *at >= self.reachable).map(|at| at + self.member)
    }
}

#[derive(Debug, PartialEq, Eq)]
enum Outcome {
    /// Proposes, or would sign a proposal, at this time.
    Founds(u64),
    Joins,
}

/// Runs one new machine until it founds or joins.
fn run(timing: Timing) -> Outcome {
    let (start, all) = (Instant::now(), candidates(4));
    let own = LocalCandidate {
        candidate: all[0].clone(),
        expect: 3,
        founders: Vec::new(),
        window: super::tests::always(),
        join_only: None,
    };
    let mut planner = FormationPlanner::new(own, start);
    let mut member = all[MEMBER].clone();
    member.state = CandidateCommitment::Member(ClusterId::from_bytes([7; 32]));
    let (mut search, mut began) = (1, 0);
    let (mut answers, mut failures) = (BTreeSet::new(), BTreeSet::new());
    for at in (0..).step_by(usize::try_from(TICK).unwrap()) {
        let now = start + Duration::from_millis(at);
        let met = |n: &usize| at >= timing.founders[*n - 1];
        let is_greeting = |n: &usize| {
            let since = at.wrapping_sub(timing.founders[*n - 1]);
            since.is_multiple_of(u64::try_from(GREET_INTERVAL.as_millis()).unwrap())
        };
        for founder in [1, 2].into_iter().filter(met).filter(is_greeting) {
            planner.on_peer(all[founder].clone(), Some(address(founder)), now);
        }
        if at >= began + timing.source {
            // A search that began before the member was within reach may miss it.
            if timing.is_static || began >= timing.reachable {
                planner.on_hints(&BTreeSet::from([address(MEMBER)]), now);
            }
            planner.on_search_answered(search);
        }
        if timing.is_static {
            // The first lookup goes on when another search begins.
            if at == timing.source {
                planner.on_hints(&BTreeSet::from([address(MEMBER)]), now);
            }
            planner.on_first_lookup(at < timing.source, now);
        }
        if planner.take_due(now).contains(&address(MEMBER)) {
            match timing.answer(at) {
                Some(answer) => answers.insert(answer),
                None => failures.insert(at + DIAL_TIMEOUT),
            };
        }
        if answers.contains(&at) {
            planner.on_peer(member.clone(), Some(address(MEMBER)), now);
        } else if failures.contains(&at) {
            planner.on_dial_failed(address(MEMBER), "no answer".to_owned(), now);
        }
        let mut action = planner.decide(&BirthRecord::NEW, now);
        if action == FormationAction::Search {
            (search, began) = (search + 1, at);
            planner.on_search_started(search, now);
            action = planner.decide(&BirthRecord::NEW, now);
        }
        let signs = [1, 2].iter().all(met)
            && planner.pending_search(now).is_none()
            && planner.birth_obstacle(now).is_none();
        match action {
            FormationAction::Join(_) => return Outcome::Joins,
            FormationAction::Propose(_) => return Outcome::Founds(at),
            _ if signs => return Outcome::Founds(at),
            FormationAction::Wait { .. } | FormationAction::Search => {}
        }
    }
    unreachable!("the loop has no end");
}

#[test]
fn new_machines_join_a_living_cluster_whose_members_are_heard_within_the_search() {
    let times = [0, 50, 300, 350, 1300, 4000, 40_000];
    let delays = [0, 50, 1300, 2300, 2900];
    let timeout = u64::try_from(SEARCH_TIMEOUT.as_millis()).unwrap();
    let mut cases = 0;
    for (first, last) in times.iter().flat_map(|a| times.map(|b| (*a, b))) {
        for reachable in times.into_iter().filter(|at| *at <= first.max(last)) {
            for (source, member) in delays.iter().flat_map(|a| delays.map(|b| (*a, b))) {
                for is_static in [false, true] {
                    let lost = if is_static && reachable > 0 { EARLY_DIAL_DELAY } else { 0 };
                    if source + member + lost >= timeout {
                        continue;
                    }
                    let founders = [first, last];
                    let timing = Timing { founders, reachable, source, is_static, member };
                    assert_eq!(run(timing), Outcome::Joins, "{timing:?}");
                    cases += 1;
                }
            }
        }
    }
    assert!(cases > 1000, "{cases} cases");
}

/// The bug: a resolver repeats a lost query after 5 s, and the search had ended after 3 s.
#[test]
fn a_birth_waits_for_the_first_lookup_of_configured_names() {
    for source in [2950, 5000, 15_000] {
        for member in [50, 2300] {
            let timing =
                Timing { founders: [0, 50], reachable: 0, source, is_static: true, member };
            assert_eq!(run(timing), Outcome::Joins, "{timing:?}");
        }
    }
}

/// The limits of the guarantee, which are also cases that the model rejects.
#[test]
fn a_member_that_is_out_of_reach_or_too_slow_does_not_prevent_a_birth() {
    let founders = [0, 50];
    let fine = Timing { founders, reachable: 0, source: 1300, is_static: false, member: 50 };
    for timing in [
        Timing { reachable: 60_000, ..fine },
        Timing { source: 4000, ..fine },
        Timing { source: 25_000, is_static: true, ..fine },
        Timing { member: 4000, ..fine },
        Timing { founders: [0, 350], reachable: 350, source: 0, is_static: true, member: 2500 },
    ] {
        let outcome = run(timing);
        assert!(matches!(outcome, Outcome::Founds(_)), "{timing:?}: {outcome:?}");
    }
}
