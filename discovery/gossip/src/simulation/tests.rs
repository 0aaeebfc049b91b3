use muster_types::ConfigVersion;

use super::*;

const SECOND: Duration = Duration::from_secs(1);

fn cluster(members: usize, seed: u64, settings: GossipSettings) -> GossipSimulation {
    let mut simulation = GossipSimulation::new(members, seed, settings, Instant::now());
    simulation.start_all();
    simulation
}

fn settled(members: usize, seed: u64) -> GossipSimulation {
    let mut simulation = cluster(members, seed, GossipSettings::default());
    simulation.until(10 * SECOND, GossipSimulation::converged).expect("all see all");
    simulation.run_for(2 * SECOND);
    simulation.take_tally();
    simulation
}

fn downs(simulation: &mut GossipSimulation) -> u64 {
    let tally = simulation.take_tally();
    assert!(tally.iter().all(|member| member.rejected == 0), "every datagram is readable");
    tally.iter().map(|member| member.downs).sum()
}

fn meta(last: u8) -> NodeMeta {
    let addresses = vec![([192, 0, 2, last], 50_000).into()];
    NodeMeta { addresses, version: "1.2.3".into(), config_version: ConfigVersion(u64::from(last)) }
}

/// Returns the number of running members that have this metadata of `target`.
fn informed(simulation: &GossipSimulation, target: usize, meta: &NodeMeta) -> usize {
    simulation
        .running()
        .filter(|index| {
            let view = simulation.engine(*index).unwrap().view(simulation.now);
            view[&simulation.ids[target]].meta.as_deref() == Some(meta)
        })
        .count()
}

#[test]
fn forty_members_that_start_together_all_see_each_other_within_800_ms() {
    for seed in 0..10 {
        let mut s = cluster(40, seed, GossipSettings::default());
        let took = s.until(10 * SECOND, GossipSimulation::converged).expect("all see all");
        assert!(took <= Duration::from_millis(800), "seed {seed}: {took:?}");
        assert_eq!(downs(&mut s), 0);
    }
}

#[test]
fn a_killed_member_is_noticed_by_all_forty_within_4_s() {
    let mut took: Vec<_> = (0..40)
        .map(|seed| {
            let mut s = settled(40, seed);
            s.kill(3);
            let took = s.until(20 * SECOND, GossipSimulation::converged).expect("noticed by all");
            assert_eq!(downs(&mut s), 39, "seed {seed}: once by each, no other member");
            took
        })
        .collect();
    took.sort();
    assert!(took[37] <= 4 * SECOND, "95 % in 4 s, but: {took:?}");
    assert!(took[39] <= 5 * SECOND, "{took:?}");
}

#[test]
fn a_fifth_of_all_datagrams_lost_raises_no_false_alarm() {
    for seed in 0..2 {
        let mut s = cluster(40, seed, GossipSettings::default());
        s.network.loss = 0.2;
        s.until(10 * SECOND, GossipSimulation::converged).expect("all see all");
        s.run_for(180 * SECOND);
        assert_eq!(downs(&mut s), 0, "seed {seed}");
        let bumped = s.running().filter(|index| s.engine(*index).unwrap().run_number() > 1).count();
        assert_eq!(bumped, 0, "seed {seed}: no member was declared down");
        s.kill(7);
        let took =
            s.until(30 * SECOND, GossipSimulation::converged).expect("a real death is noticed");
        assert!(took <= 10 * SECOND, "seed {seed}: {took:?}");
    }
}

#[test]
fn too_short_timeouts_raise_false_alarms_in_the_same_loss() {
    let hasty =
        GossipSettings { suspicion: Duration::from_millis(150), ..GossipSettings::default() };
    let mut s = cluster(40, 0, hasty);
    s.network.loss = 0.2;
    s.run_for(60 * SECOND);
    assert!(downs(&mut s) > 0, "else the test of no false alarm could not fail");
}

#[test]
fn both_halves_of_a_partition_lose_each_other_and_merge_again() {
    for seed in 0..3 {
        let mut s = settled(40, seed);
        (0..20).for_each(|index| s.set_group(index, 1));
        let apart =
            |s: &GossipSimulation| s.running().all(|index| s.engine(index).unwrap().seen() == 19);
        s.until(30 * SECOND, apart).expect("each half sees itself only");
        s.run_for(60 * SECOND);
        s.heal();
        let took = s.until(30 * SECOND, GossipSimulation::converged).expect("all see all again");
        assert!(took <= 10 * SECOND, "seed {seed}: {took:?}");
        s.take_tally();
        s.run_for(10 * SECOND);
        assert_eq!(downs(&mut s), 0, "seed {seed}: and stay together");
    }
}

#[test]
fn one_member_cut_off_from_all_comes_back() {
    let mut s = settled(5, 1);
    s.set_group(0, 1);
    s.until(20 * SECOND, |s| s.engine(0).unwrap().seen() == 0).expect("it sees no member");
    s.until(20 * SECOND, |s| s.engine(1).unwrap().seen() == 3).expect("no member sees it");
    s.run_for(300 * SECOND);
    s.heal();
    s.until(10 * SECOND, GossipSimulation::converged).expect("all see all again");
}

/// The bug: it showed them as alive until it restarted, unless they were its neighbours.
#[test]
fn a_member_learns_of_the_deaths_that_it_missed_while_it_was_cut_off() {
    let mut s = settled(100, 19);
    s.set_group(0, 1);
    (1..6).for_each(|index| s.kill(index));
    s.run_for(10 * SECOND);
    s.heal();
    let knows =
        |s: &GossipSimulation| (1..6).all(|dead| s.state(0, dead) == Some(LivenessState::Down));
    assert!(!knows(&s));
    s.until(60 * SECOND, |s| s.converged() && knows(s)).expect("all see the living only");
    s.take_tally();
    s.run_for(10 * SECOND);
    assert_eq!(downs(&mut s), 0);
}

#[test]
fn a_broken_link_between_two_members_is_not_a_death() {
    let mut s = settled(5, 2);
    s.cut(0, 1);
    s.run_for(120 * SECOND);
    assert_eq!(downs(&mut s), 0, "one direction");
    s.cut(1, 0);
    s.run_for(120 * SECOND);
    assert_eq!(downs(&mut s), 0, "both directions");
}

#[test]
fn a_restarted_member_is_the_same_member_in_a_new_run_number() {
    let mut s = settled(10, 3);
    s.kill(4);
    s.run_for(SECOND / 2);
    s.start(4, 2);
    s.until(5 * SECOND, GossipSimulation::converged).expect("all see all");
    s.run_for(5 * SECOND);
    assert_eq!(downs(&mut s), 0, "back before its absence was noticed");
    let view = s.engine(0).unwrap().view(s.now);
    assert_eq!(view[&s.ids[4]].run_number, 2);
}

#[test]
fn a_clock_set_back_does_not_keep_a_restarted_member_out() {
    for (seed, run_number) in [(0, 1_000_000), (1, 5), (2, 1)] {
        let mut s = settled(10, seed);
        s.kill(4);
        s.start(4, 1_000_000);
        s.run_for(10 * SECOND);
        s.kill(4);
        s.until(20 * SECOND, GossipSimulation::converged).expect("noticed");
        s.start(4, run_number);
        s.until(10 * SECOND, GossipSimulation::converged).expect("seen again");
        let now = s.engine(4).unwrap().run_number();
        assert!(now > 1_000_000, "above the run number that the others remember: {now}");
    }
}

#[test]
fn a_leaving_member_is_down_at_once() {
    let mut s = settled(40, 4);
    s.stop(4);
    let took = s.until(10 * SECOND, GossipSimulation::converged).expect("noticed");
    assert!(took <= SECOND, "{took:?}");
}

#[test]
fn a_resumed_member_raises_no_false_alarm() {
    for seed in 0..5 {
        let mut s = settled(10, seed);
        s.pause(4);
        s.run_for(30 * SECOND);
        assert_eq!(downs(&mut s), 9, "the others declared it down");
        s.resume(4);
        s.until(10 * SECOND, GossipSimulation::converged).expect("all see all again");
        s.run_for(10 * SECOND);
        assert_eq!(downs(&mut s), 0, "seed {seed}");
    }
}

#[test]
fn metadata_reaches_all_and_a_new_address_quickly_even_with_loss() {
    let mut s = settled(40, 5);
    (0..40).for_each(|index| s.set_meta(index, &meta(1)));
    s.until(5 * SECOND, |s| (0..40).all(|index| informed(s, index, &meta(1)) == 40))
        .expect("sent to all");
    s.network.loss = 0.2;
    s.set_meta(7, &meta(2));
    let took = s.until(60 * SECOND, |s| informed(s, 7, &meta(2)) == 40).expect("sent again");
    assert!(took <= 30 * SECOND, "{took:?}");
    s.network.loss = 0.0;
    s.set_meta(7, &meta(3));
    let took = s.until(60 * SECOND, |s| informed(s, 7, &meta(3)) == 40).expect("sent again");
    assert!(took <= 2 * SECOND, "{took:?}");
}

/// The bug: routes of pods led to its former address on all nodes but its neighbours.
#[test]
fn no_member_keeps_the_address_of_an_earlier_run() {
    let mut s = settled(100, 5);
    s.set_meta(7, &meta(1));
    s.until(60 * SECOND, |s| informed(s, 7, &meta(1)) == 100).expect("sent to all");
    s.start(7, 9);
    s.set_meta(7, &meta(2));
    s.until(60 * SECOND, |s| informed(s, 7, &meta(1)) == 0).expect("forgotten by all");
}

/// The same bug after a move without a restart, in a group too large to send the address to all.
#[test]
fn no_member_keeps_the_address_from_before_a_move() {
    let mut s =
        cluster(100, 20, GossipSettings { meta_push_max_members: 0, ..GossipSettings::default() });
    s.set_meta(7, &meta(1));
    s.run_for(10 * SECOND);
    assert!(informed(&s, 7, &meta(1)) > 25, "only its neighbours have the address");
    s.set_meta(7, &meta(2));
    s.until(10 * SECOND, |s| informed(s, 7, &meta(1)) == 0).expect("forgotten by all");
    s.run_for(5 * SECOND);
    assert_eq!(downs(&mut s), 0);
}

#[test]
fn a_removed_member_is_forgotten_at_once_and_cannot_return() {
    let mut s = settled(10, 6);
    s.remove(&BTreeSet::from([4]));
    for index in 0..10 {
        assert_eq!(s.state(index, 4), None, "{index} has forgotten it");
    }
    assert!(s.engine(4).is_none());
    assert!(s.converged(), "the others still see each other");
    s.start(4, 9);
    assert!(s.engine(4).is_none(), "a node outside the directory does not gossip");
    s.run_for(10 * SECOND);
    assert_eq!(downs(&mut s), 0, "a removed member is not down");
    assert!(s.converged());
}

#[test]
fn an_idle_member_sends_little_and_sleeps_much() {
    let mut s = settled(40, 8);
    s.run_for(10 * SECOND);
    s.take_tally();
    s.run_for(60 * SECOND);
    for member in s.take_tally() {
        let on_the_wire = member.bytes + member.datagrams * OVERHEAD as u64;
        assert!(on_the_wire / 60 <= 500, "{member:?}");
        // A probe every 400 ms and a check for its answer. With updates to pass on it was 15 a
        // second.
        assert!(member.wakes / 60 <= 6, "{member:?}");
    }
}

#[test]
fn a_large_group_that_has_met_before_notices_a_death() {
    let mut s = GossipSimulation::new(300, 9, GossipSettings::default(), Instant::now());
    s.start_with_contacts(SECOND);
    s.run_for(5 * SECOND);
    assert!(s.converged());
    assert_eq!(downs(&mut s), 0);
    s.kill(7);
    let took = s.until(20 * SECOND, GossipSimulation::converged).expect("noticed");
    assert!(took <= 6 * SECOND, "{took:?}");
    assert_eq!(downs(&mut s), 299);
}

/// The bug: every member probed every other one in turn, so each had a session with all.
#[test]
fn the_sessions_of_a_member_do_not_grow_with_the_cluster() {
    let members = std::env::var("MUSTER_GOSSIP_MEMBERS").map_or(1000, |text| text.parse().unwrap());
    let mut s = GossipSimulation::new(members, 12, GossipSettings::default(), Instant::now());
    s.start_with_contacts(SECOND);
    s.run_for(10 * SECOND);
    assert_eq!(downs(&mut s), 0);
    s.run_for(20 * SECOND);
    let opened: u64 = s.take_tally().iter().map(|member| member.handshakes).sum();
    assert_eq!(opened, 0, "sessions opened while nothing changes");
    assert!((0..members).all(|index| s.sessions(index) <= 32));
    s.kill(7);
    let took = s.until(20 * SECOND, GossipSimulation::converged).expect("noticed");
    assert!(took <= 4 * SECOND, "{took:?}");
    assert_eq!(downs(&mut s), members as u64 - 1, "once by each, no other member");
}

/// The bug: every member dialled one that was down, every second. In a cluster of 10,000 it would have
/// had as many handshakes on its return.
#[test]
fn members_of_a_large_group_share_the_search_for_one_that_is_down() {
    let mut s = GossipSimulation::new(500, 13, GossipSettings::default(), Instant::now());
    s.start_with_contacts(SECOND);
    s.run_for(5 * SECOND);
    s.kill(7);
    s.run_for(30 * SECOND);
    s.take_tally();
    s.run_for(10 * SECOND);
    let searches: u64 = s.take_tally().iter().map(|member| member.unanswered).sum();
    assert!((100..1500).contains(&searches), "{searches} in 10 s");
    s.start(7, 2);
    let took = s.until(20 * SECOND, GossipSimulation::converged).expect("all see all");
    assert!(took <= 4 * SECOND, "{took:?}");
}

#[test]
fn both_halves_of_a_large_group_merge_again() {
    let mut s = GossipSimulation::new(150, 14, GossipSettings::default(), Instant::now());
    s.start_with_contacts(SECOND);
    s.run_for(5 * SECOND);
    (0..75).for_each(|index| s.set_group(index, 1));
    let apart =
        |s: &GossipSimulation| s.running().all(|index| s.engine(index).unwrap().seen() == 74);
    s.until(60 * SECOND, apart).expect("each half sees itself only");
    s.run_for(60 * SECOND);
    s.heal();
    let took = s.until(60 * SECOND, GossipSimulation::converged).expect("all see all again");
    assert!(took <= 30 * SECOND, "{took:?}");
}

/// Regression: the search slowed down although it found members every time. Among 500 members it
/// took 9.5 s to see the last one.
#[test]
fn one_that_comes_back_to_a_large_group_soon_sees_all() {
    let mut s = GossipSimulation::new(300, 11, GossipSettings::default(), Instant::now());
    s.start_with_contacts(SECOND);
    s.run_for(SECOND);
    s.kill(7);
    s.start(7, 2);
    let took = s.until(20 * SECOND, GossipSimulation::converged).expect("all see all");
    assert!(took <= 2 * SECOND, "{took:?}");
}

#[test]
fn two_hundred_members_that_start_together_all_see_each_other_soon_and_cheaply() {
    let mut s = cluster(200, 10, GossipSettings::default());
    let took = s.until(10 * SECOND, GossipSimulation::converged).expect("all see all");
    assert!(took <= 3 * SECOND, "{took:?}");
    let tally = s.take_tally();
    assert!(tally.iter().all(|member| member.downs == 0));
    let bytes: u64 =
        tally.iter().map(|member| member.bytes + member.datagrams * OVERHEAD as u64).sum();
    assert!(bytes / 200 <= 100_000, "{} bytes per member", bytes / 200);
}

/// Runs for so many seconds, in which every member has slow handshakes: it may dial every 2 s.
fn run_congested(s: &mut GossipSimulation, seconds: u64) {
    for _ in 0..seconds {
        let members = s.len();
        for index in 0..members {
            for peer in index + 1..index + 4 {
                s.report_handshake(index, peer % members, Duration::from_millis(75));
            }
        }
        s.run_for(SECOND);
    }
}

/// The bug: 200 workers on two cores dialled faster than handshakes ended, and never saw each other.
#[test]
fn members_with_slow_handshakes_see_each_other_with_few_sessions() {
    let mut s = cluster(200, 15, GossipSettings::default());
    s.take_tally();
    run_congested(&mut s, 20);
    assert!(s.converged());
    let tally = s.take_tally();
    assert!(tally.iter().all(|member| member.downs == 0));
    let opened: u64 = tally.iter().map(|member| member.handshakes).sum();
    assert!(opened <= 200 * 13, "{opened} sessions in 20 s");
}

/// The bug: a helper did not probe a member that it had not met. So a member behind a broken link was
/// suspected again and again, and had few rounds of updates to refute.
#[test]
fn a_broken_link_raises_no_suspicion_while_handshakes_are_slow() {
    let mut s = GossipSimulation::new(100, 18, GossipSettings::default(), Instant::now());
    s.start_with_contacts(SECOND);
    s.run_for(7 * SECOND);
    // No member has more than one. Probes use about a quarter of them.
    for index in 0..30 {
        s.cut(index, index + 50);
        s.cut(index + 50, index);
    }
    for second in 0..20 {
        run_congested(&mut s, 1);
        for index in s.running() {
            let view = s.engine(index).unwrap().view(s.now);
            let are_alive = view.values().all(|member| member.state == LivenessState::Alive);
            assert!(are_alive, "member {index} in second {second}");
        }
    }
    assert_eq!(downs(&mut s), 0);
}

#[test]
fn slow_handshakes_do_not_hide_a_death() {
    let mut s = settled(100, 16);
    s.run_for(5 * SECOND);
    s.kill(7);
    run_congested(&mut s, 7);
    assert_eq!(downs(&mut s), 0, "a suspect has 15 rounds of updates to refute");
    run_congested(&mut s, 10);
    assert!(s.converged());
    assert_eq!(downs(&mut s), 99, "once by each, no other member");
}

#[test]
fn slow_handshakes_do_not_hide_the_death_of_a_member_that_was_never_met() {
    let mut s = GossipSimulation::new(100, 17, GossipSettings::default(), Instant::now());
    s.start_with_contacts(SECOND);
    s.kill(7);
    run_congested(&mut s, 60);
    assert!(s.converged());
    assert_eq!(downs(&mut s), 99, "once by each, no other member");
}

#[test]
fn slow_handshakes_limit_nothing_in_a_small_cluster() {
    let mut s = cluster(40, 0, GossipSettings::default());
    run_congested(&mut s, 1);
    assert!(s.converged() && !s.engine(0).unwrap().is_congested());
}
