//! Machines whose clock or address is wrong found no cluster.

use super::*;

/// Seconds between this machine's clock and those of the others at `MET`.
fn with_clocks(offsets: [i64; 2]) -> Scenario {
    let mut scenario = Scenario::of(0, 3);
    let today: i64 = 3_000_000_000;
    scenario.planner.on_clock(UnixMillis::from_millis(today * 1_000));
    for (other, offset) in (1..).zip(offsets) {
        scenario.all[other].clock = Some(UnixMillis::from_millis((today + offset) * 1_000));
    }
    scenario.reaches(&[1, 2], MET);
    scenario
}

/// The bug: the first leader's clock dated the authorities. The others accepted no certificate for days.
#[test]
fn founders_whose_clocks_differ_wait_and_name_the_machine() {
    const HOUR: i64 = 3_600;
    for (offsets, names) in [
        ([0, -8 * HOUR], "m2: its clock is 8 h behind that of m1, and certificates allow 3 h;"),
        ([48 * HOUR, 60], "m1: its clock is 2 days ahead of that of m0,"),
        ([10 * HOUR, 10 * HOUR + 60], "m0: its clock is 10 h 1 min behind that of m2,"),
        ([-2 * HOUR, 2 * HOUR], "m2: its clock is 4 h ahead of that of m1,"),
    ] {
        let mut scenario = with_clocks(offsets);
        let waits = scenario.waits(MET);
        assert!(waits.starts_with(&format!("the right time on {names}")), "{waits}");
        let signs = scenario.planner.birth_obstacle(scenario.start + MET).is_none();
        assert!(!signs, "it refuses other proposals too");
        for other in [1, 2] {
            scenario.all[other].clock = None;
        }
        scenario.reaches(&[1, 2], MET + STABLE_TIME);
        scenario.waits(MET + STABLE_TIME);
        assert_eq!(scenario.proposes(MET + STABLE_TIME * 2).len(), 3);
    }
    let mut scenario = with_clocks([-HOUR, 2 * HOUR - 1]);
    scenario.waits(MET);
    assert_eq!(scenario.proposes(MET + STABLE_TIME).len(), 3);
}

/// The clock of a machine without a battery begins in 1970. The authorities would have ended in 1980.
#[test]
fn a_machine_whose_clock_was_never_set_neither_founds_nor_joins() {
    let mut scenario = with_clocks([0, 0]);
    scenario.planner.on_clock(UnixMillis::from_millis(300_000));
    let unset = scenario.waits(MET);
    assert!(unset.starts_with("the right time: the clock of m0"), "{unset}");
    scenario.all[2].state = CandidateCommitment::Member(ClusterId::from_bytes([7; 32]));
    scenario.reaches(&[2], MET);
    assert_eq!(scenario.waits(MET), unset);
    scenario.planner.on_clock(UnixMillis::from_millis(3_000_000_000_000));
    assert!(matches!(scenario.decide(MET), FormationAction::Join(_)));
}

#[test]
fn a_machine_that_follows_the_clusters_time_founds_with_any_set_clock_and_joins_with_any() {
    let mut scenario = with_clocks([0, 8 * 3_600]);
    scenario.planner.follows_cluster_time = true;
    scenario.waits(MET);
    assert_eq!(scenario.proposes(MET + STABLE_TIME).len(), 3);
    scenario.planner.on_clock(UnixMillis::from_millis(300_000));
    assert!(scenario.planner.birth_obstacle(scenario.start + MET + STABLE_TIME).is_some());
    scenario.all[2].state = CandidateCommitment::Member(ClusterId::from_bytes([7; 32]));
    scenario.reaches(&[2], MET + STABLE_TIME);
    assert!(matches!(scenario.decide(MET + STABLE_TIME), FormationAction::Join(_)));
}

/// Machines with a bridge announced its address, which all of them had. They were born, and none reached
/// another one.
#[test]
fn two_machines_with_one_address_found_nothing_until_each_has_its_own() {
    let mut scenario = Scenario::of(0, 3);
    let bridge: SocketAddr = "172.17.0.1:50000".parse().unwrap();
    let own = scenario.all[2].addresses.clone();
    scenario.planner.on_address_change(vec![bridge]);
    scenario.all[2].addresses = vec![bridge];
    scenario.greets(&[1, 2], MET, Duration::from_secs(2));
    let waits = scenario.waits(Duration::from_secs(2));
    assert!(waits.contains("m0 and m2 both announce 172.17.0.1:50000"), "{waits}");
    scenario.all[2].addresses = [own, vec![bridge]].concat();
    scenario.greets(&[1, 2], Duration::from_secs(2), Duration::from_secs(6));
    scenario.waits(Duration::from_secs(6));
    assert_eq!(scenario.proposes(Duration::from_secs(6) + STABLE_TIME), ["m0", "m1", "m2"]);
}

#[test]
fn a_node_that_was_reset_takes_part_in_no_birth() {
    let mut scenario = Scenario::of(0, 3);
    scenario.reaches(&[1, 2], MET);
    let now = scenario.start + MET;
    assert_eq!(scenario.planner.birth_obstacle(now), None);
    scenario.planner.own.join_only = Some(crate::planner::JoinOnlyReason::Reset);
    assert!(scenario.planner.birth_obstacle(now).unwrap().contains("was reset"));
}

/// The bug: `status` showed "invalid remote address" during an ordinary birth by mDNS.
#[test]
fn an_ipv4_node_reports_no_failure_of_a_link_local_address() {
    let Scenario { mut planner, start, .. } = Scenario::of(0, 3);
    let hints = ["[fe80::1%2]:50000", "[fd00::1]:50000"].map(|hint| hint.parse().unwrap());
    planner.on_hints(&hints.into(), start);
    for hint in hints {
        planner.on_dial_failed(hint, format!("cannot dial {hint}"), start);
    }
    assert_eq!(planner.unreachable_addresses(), "; cannot dial [fd00::1]:50000");
}
