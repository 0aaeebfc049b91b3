//! Two or three engines by hand; the simulation tests whole clusters.

use std::collections::BTreeSet;

use muster_types::ConfigVersion;
use rand::SeedableRng;

use super::*;
use crate::NodeMeta;

fn id(n: u8) -> NodeId {
    NodeId::from_bytes([n; 32])
}

fn roster(numbers: &[u8]) -> Arc<GossipDirectory> {
    let members: BTreeSet<_> = numbers.iter().map(|n| id(*n)).collect();
    Arc::new(GossipDirectory::default().with_members(&members))
}

fn engine(n: u8, members: &[u8], now: Instant) -> GossipEngine {
    let start = GossipEngineParams {
        me: id(n),
        run_number: 1,
        settings: GossipSettings::default(),
        roster: roster(members),
        rng: StdRng::seed_from_u64(u64::from(n)),
    };
    GossipEngine::new(start, now).expect("in the roster")
}

/// Delivers all datagrams between the engines for `span`. Returns the ids that were sent to, and
/// the number of members declared down.
fn run(
    engines: &mut [(u8, &mut GossipEngine)],
    from: Instant,
    span: Duration,
) -> (BTreeSet<NodeId>, usize) {
    let mut asked = BTreeSet::new();
    let mut downs = 0;
    let mut now = from;
    while now < from + span {
        for a in 0..engines.len() {
            let (sender, engine) = &mut engines[a];
            let sender = id(*sender);
            engine.tick(now);
            for effect in engine.take_effects() {
                let (to, datagram) = match effect {
                    GossipEffect::Send { to, datagram, .. } => (to, datagram),
                    GossipEffect::Down(_) => {
                        downs += 1;
                        continue;
                    }
                    GossipEffect::Up(_) => continue,
                };
                asked.insert(to);
                if let Some((_, receiver)) = engines.iter_mut().find(|(n, _)| id(*n) == to) {
                    receiver.receive(now, sender, &datagram).unwrap();
                }
            }
        }
        now += Duration::from_millis(10);
    }
    (asked, downs)
}

#[test]
fn a_node_outside_the_directory_is_ignored() {
    let now = Instant::now();
    let start = GossipEngineParams {
        me: id(9),
        run_number: 1,
        settings: GossipSettings::default(),
        roster: roster(&[1, 2]),
        rng: StdRng::seed_from_u64(0),
    };
    assert!(GossipEngine::new(start, now).is_none());

    // Node 3 has a directory in which it exists; nodes 1 and 2 do not know it (yet).
    let mut a = engine(1, &[1, 2], now);
    let mut b = engine(2, &[1, 2], now);
    let mut stranger = engine(3, &[1, 2, 3], now);
    let (asked, _) =
        run(&mut [(1, &mut a), (2, &mut b), (3, &mut stranger)], now, Duration::from_secs(5));
    assert_eq!(a.seen(), 1);
    assert_eq!(stranger.seen(), 0);
    assert!(!asked.contains(&id(3)), "it does not get an answer");
    assert!(!a.view(now).contains_key(&id(3)));
}

#[test]
fn members_whose_directories_differ_for_a_while_still_talk() {
    let now = Instant::now();
    let mut old = engine(1, &[1, 2], now);
    let mut new = engine(2, &[1, 2, 3, 4], now);
    let mut newest = engine(3, &[1, 2, 3, 4], now);
    let all = &mut [(1, &mut old), (2, &mut new), (3, &mut newest)];
    let (_, downs) = run(all, now, Duration::from_mins(5));
    assert_eq!((old.seen(), new.seen(), newest.seen()), (1, 2, 2), "1 does not know 3");
    assert_eq!(downs, 0, "and 3, which 1 does not answer, does not declare it down");
    let later = now + Duration::from_mins(5);
    assert!(
        old.set_roster(later, Arc::new(old.roster().with_members(&[1, 2, 3, 4].map(id).into())))
    );
    run(&mut [(1, &mut old), (2, &mut new), (3, &mut newest)], later, Duration::from_secs(5));
    assert_eq!((old.seen(), new.seen(), newest.seen()), (2, 2, 2));
    assert_eq!(old.view(later)[&id(4)].state, LivenessState::Unknown);
}

#[test]
fn a_missing_member_is_searched_for_indefinitely_at_a_bounded_rate() {
    let now = Instant::now();
    let mut alone = engine(1, &[1, 2], now);
    let mut sent = Vec::new();
    while alone.next_deadline().is_some_and(|at| at < now + Duration::from_mins(10)) {
        let at = alone.next_deadline().unwrap();
        alone.tick(at);
        sent.extend(alone.take_effects().into_iter().map(|_| at - now));
    }
    let in_last_minute = sent.iter().filter(|at| **at > Duration::from_mins(9)).count();
    assert!((20..=70).contains(&in_last_minute), "{in_last_minute}");
    assert!(sent.iter().filter(|at| **at < Duration::from_secs(1)).count() >= 4);
}

/// Regression: every change of the directory added a search that repeated indefinitely. With one
/// registered member permanently off, a cluster sent more with every member it ever had.
#[test]
fn directory_changes_reschedule_the_search_and_add_none() {
    let now = Instant::now();
    let (mut alone, mut busy) = (engine(1, &[1, 2], now), engine(1, &[1, 2], now));
    let change = |engine: &mut GossipEngine, at, members: &[u8]| {
        let members: BTreeSet<_> = members.iter().map(|n| id(*n)).collect();
        assert!(engine.set_roster(at, Arc::new(engine.roster().with_members(&members))));
    };
    for _ in 0..50 {
        change(&mut busy, now, &[1, 2, 3]);
        change(&mut busy, now, &[1, 2]);
    }
    sends(&mut alone, now, Duration::from_mins(1));
    sends(&mut busy, now, Duration::from_mins(1));
    let later = now + Duration::from_mins(1);
    let as_ever = sends(&mut alone, later, Duration::from_mins(1));
    assert!((20..=70).contains(&as_ever), "{as_ever}");
    assert_eq!(sends(&mut busy, later, Duration::from_mins(1)), as_ever);
    let later = later + Duration::from_mins(1);
    change(&mut busy, later, &[1, 2, 3]);
    let soon = sends(&mut busy, later, Duration::from_millis(350));
    assert_eq!(soon, 3 * 2, "both, at once, after 100 ms and after 300 ms");
}

/// Returns the number of datagrams that a lone engine sends in `span` after `from`.
fn sends(engine: &mut GossipEngine, from: Instant, span: Duration) -> usize {
    let mut sent = engine.take_effects().len();
    while let Some(at) = engine.next_deadline().filter(|at| *at < from + span) {
        engine.tick(at);
        sent += engine.take_effects().len();
    }
    sent
}

#[test]
fn metadata_is_accepted_from_its_owner_only_once_per_version() {
    let now = Instant::now();
    let (mut a, mut b) = (engine(1, &[1, 2], now), engine(2, &[1, 2], now));
    let meta = |n| NodeMeta { config_version: ConfigVersion(n), ..NodeMeta::default() };
    a.set_meta(now, &meta(1));
    run(&mut [(1, &mut a), (2, &mut b)], now, Duration::from_secs(3));
    assert_eq!(b.view(now)[&id(1)].meta, Some(Arc::new(meta(1))));
    assert!(b.take_changed());
    // An old one that comes late.
    let preamble =
        DatagramHeader { run_number: 1, incarnation: 0, to_run_number: 1, meta_version: 1 };
    let late = wire::encode(&preamble, &ControlMessage::Meta(meta(9)));
    b.receive(now, id(1), &late).unwrap();
    assert_eq!(b.view(now)[&id(1)].meta, Some(Arc::new(meta(1))));
}

/// The bug: a compromised worker changed its address many times a second, and every member synced its
/// directory to disk each time.
#[test]
fn metadata_that_changes_all_the_time_is_accepted_at_a_limited_rate() {
    let start = Instant::now();
    let (mut a, mut b) = (engine(1, &[1, 2], start), engine(2, &[1, 2], start));
    let meta = |n| NodeMeta { config_version: ConfigVersion(n), ..NodeMeta::default() };
    let mut changes = 0;
    for number in 1..=200_u32 {
        let now = start + Duration::from_millis(100) * number;
        let before = b.view(now)[&id(1)].meta.clone();
        a.set_meta(now, &meta(number.into()));
        run(&mut [(1, &mut a), (2, &mut b)], now, Duration::from_millis(100));
        changes += usize::from(b.view(now)[&id(1)].meta != before);
    }
    assert!((3..=8).contains(&changes), "{changes} changes in 20 s");
    let later = start + Duration::from_mins(2);
    run(&mut [(1, &mut a), (2, &mut b)], later, Duration::from_secs(5));
    assert_eq!(b.view(later)[&id(1)].meta, Some(Arc::new(meta(200))), "the last one arrives");
}

/// The bug: a higher run number hid the metadata, and a step back from the highest ones erased it. Neither counted.
#[test]
fn run_numbers_do_not_lift_the_limit_on_metadata() {
    for steps_back in [false, true] {
        let now = Instant::now();
        let mut b = engine(2, &[1, 2], now);
        let mut has_meta_after = |run_number, control| {
            let preamble =
                DatagramHeader { run_number, incarnation: 0, to_run_number: 1, meta_version: 1 };
            b.receive(now, id(1), &wire::encode(&preamble, &control)).unwrap();
            b.view(now)[&id(1)].meta.is_some()
        };
        let shown = (1..=100).filter(|run| {
            assert!(!has_meta_after(
                if steps_back { RunNumber::MAX } else { *run },
                ControlMessage::Refute
            ));
            has_meta_after(*run, ControlMessage::Meta(NodeMeta::default()))
        });
        assert_eq!(shown.count(), 20, "steps back: {steps_back}");
    }
}

/// A datagram of a member with one entry about another.
fn claim(about: u8, run_number: RunNumber, state: foca::State) -> Vec<u8> {
    let preamble =
        DatagramHeader { run_number: 1, incarnation: 0, to_run_number: 1, meta_version: 0 };
    let mut datagram = wire::encode(&preamble, &ControlMessage::Refute).to_vec();
    datagram[0] = 0x10;
    datagram.extend([8, 0, 0, 1, 23]); // updates only: one entry of 23 bytes
    datagram.extend([about; 16]);
    datagram.extend(run_number.to_be_bytes());
    datagram.extend([0, 0, crate::identity::state_byte(state)]);
    datagram
}

/// The bug: one datagram of a compromised worker said that a member was down in the highest
/// run number. The member could take no higher one and stayed down for every node.
#[test]
fn no_claim_of_a_run_number_holds_a_member_down() {
    let mut now = Instant::now();
    let (mut a, mut b) = (engine(1, &[1, 2, 3], now), engine(2, &[1, 2, 3], now));
    let settle = |a: &mut GossipEngine, b: &mut GossipEngine, now: &mut Instant| {
        run(&mut [(1, a), (2, b)], *now, Duration::from_secs(5));
        *now += Duration::from_secs(5);
        let seen = (a.view(*now)[&id(2)].state, b.view(*now)[&id(1)].state);
        assert_eq!(seen, (LivenessState::Alive, LivenessState::Alive));
    };
    settle(&mut a, &mut b, &mut now);
    for run_number in [RunNumber::MAX, RunNumber::MAX - 1, MAX_CLAIMED_RUN_NUMBER] {
        a.receive(now, id(3), &claim(2, run_number, foca::State::Down)).unwrap();
        b.receive(now, id(3), &claim(2, run_number, foca::State::Down)).unwrap();
        let preamble = DatagramHeader {
            run_number: 1,
            incarnation: 0,
            to_run_number: run_number,
            meta_version: 0,
        };
        b.receive(now, id(3), &wire::encode(&preamble, &ControlMessage::Refute)).unwrap();
        settle(&mut a, &mut b, &mut now);
    }
    assert_eq!(b.run_number(), MAX_CLAIMED_RUN_NUMBER + 1);
    // It restarts with its start time, which is lower.
    let mut b = engine(2, &[1, 2, 3], now);
    settle(&mut a, &mut b, &mut now);
    assert_eq!(a.view(now)[&id(2)].run_number, 1);
}

#[test]
fn a_sender_with_an_earlier_run_number_is_corrected() {
    let now = Instant::now();
    let mut b = engine(2, &[1, 2], now);
    b.take_effects();
    let earlier =
        DatagramHeader { run_number: 1, incarnation: 0, to_run_number: 0, meta_version: 0 };
    b.receive(now, id(1), &wire::encode(&earlier, &ControlMessage::Refute)).unwrap();
    let roster = roster(&[1, 2]);
    let sent = b.take_effects().into_iter().filter_map(|effect| match effect {
        GossipEffect::Send { to, datagram, .. } if to == id(1) => {
            let me = MemberIdentity { index: roster.index(&id(1)).unwrap(), run_number: 1 };
            wire::decode(&datagram, &roster, me.index, me).unwrap()
        }
        _ => None,
    });
    let answers: Vec<_> =
        sent.filter(|(_, body)| *body == DatagramBody::Control(ControlMessage::Refute)).collect();
    assert_eq!(answers.len(), 1);
    assert_eq!((answers[0].0.run_number, answers[0].0.to_run_number), (1, 1));
}

#[test]
fn time_in_which_this_process_did_not_run_is_not_counted() {
    let now = Instant::now();
    let (mut a, mut b) = (engine(1, &[1, 2], now), engine(2, &[1, 2], now));
    run(&mut [(1, &mut a), (2, &mut b)], now, Duration::from_secs(2));
    let state = |a: &GossipEngine| a.view(now)[&id(2)].state;
    let next = |a: &mut GossipEngine| {
        let at = a.next_deadline().unwrap();
        a.tick(at);
        at
    };
    let mut at = now;
    while state(&a) == LivenessState::Alive {
        at = next(&mut a);
    }
    assert_eq!(state(&a), LivenessState::Suspect);
    at += Duration::from_secs(30);
    a.tick(at);
    assert_eq!(state(&a), LivenessState::Suspect, "it may still refute");
    let woke = at;
    while state(&a) == LivenessState::Suspect {
        at = next(&mut a);
    }
    assert_eq!(state(&a), LivenessState::Down);
    assert!(at - woke > Duration::from_millis(500), "{:?}", at - woke);
}

/// A datagram names no sender: its sender is the node in the session's certificate.
#[test]
fn the_sender_of_a_datagram_is_the_peer_of_its_session() {
    let start = Instant::now();
    let mut receiver = engine(1, &[1, 2, 3], start);
    let mut impersonated = engine(2, &[1, 2, 3], start);
    let mut brought = 0;
    for step in 0..200 {
        let now = start + Duration::from_millis(10) * step;
        impersonated.tick(now);
        for effect in impersonated.take_effects() {
            if let GossipEffect::Send { to, datagram, .. } = effect
                && to == id(1)
            {
                receiver.receive(now, id(3), &datagram).unwrap();
                brought += 1;
            }
        }
    }
    let view = receiver.view(start + Duration::from_secs(2));
    assert!(brought > 0 && view[&id(3)].last_heard.is_some());
    assert_eq!(view[&id(2)].last_heard, None, "2 has sent nothing");
    assert_eq!(view[&id(2)].state, LivenessState::Unknown);
}

#[test]
fn an_unknown_datagram_is_counted_apart_and_changes_nothing() {
    let now = Instant::now();
    let mut a = engine(1, &[1, 2], now);
    a.take_effects();
    let before = a.view(now);
    let preamble =
        DatagramHeader { run_number: 9, incarnation: 0, to_run_number: 9, meta_version: 9 };
    let mut unknown = wire::encode(&preamble, &ControlMessage::Refute).to_vec();
    unknown[0] = 0x16;
    assert_eq!(a.receive(now, id(2), &unknown), Err(DatagramError::UnknownKind(0x16)));
    assert_eq!(a.receive(now, id(2), &unknown[..1]), Err(DatagramError::UnknownKind(0x16)));
    assert_eq!(a.receive(now, id(2), &[0x10]), Err(DatagramError::Malformed));
    assert_eq!(a.rejected(), RejectedDatagrams { malformed: 1, unknown: 2 });
    assert_eq!((a.take_effects(), a.view(now)), (Vec::new(), before));
    assert_eq!(a.run_number(), 1);
}

#[test]
fn a_new_member_with_slow_handshakes_asks_the_control_plane_and_one_other() {
    let now = Instant::now();
    let mut new = engine(1, &[1, 2, 3, 4], now);
    new.take_effects();
    for peer in [2, 3, 4] {
        new.on_handshake(now, id(peer), Duration::from_secs(1));
    }
    let all: BTreeSet<_> = (1..=200).map(id).collect();
    assert!(new.set_roster(now, Arc::new(new.roster().with_members(&all))));
    let (asked, _) = run(&mut [(1, &mut new)], now, Duration::from_secs(4));
    assert!(asked.is_superset(&[2, 3, 4].map(id).into()), "{asked:?}");
    assert!(asked.len() <= 4, "{asked:?}");
}
