use muster_state::fixtures::{TestReplica, id, report};
use muster_state::{Command, MemberReport};
use proptest::prelude::*;

use super::*;

fn cluster() -> ClusterState {
    let mut replica = TestReplica::founded(3);
    for number in 1..=3 {
        let feature_level = Some(ONE_HISTORY);
        replica.done(Command::Report(MemberReport { feature_level, ..report(number) }));
    }
    replica.state
}

fn end(index: u64) -> LogEnd {
    LogEnd { term: 1, leader: NodeId::default(), index: LogIndex(index) }
}

/// A node whose logs of Raft and etcd end there.
fn sound(raft: u64, etcd: u64) -> Position {
    let etcd = Some((EtcdGeneration::FIRST, end(etcd)));
    Position { log: end(raft), etcd, ..Position::default() }
}

fn gone(raft: u64, etcd: u64) -> Position {
    Position { went_back: Some(Timeline::default()), is_held: true, ..sound(raft, etcd) }
}

fn peer(position: Position) -> Peer {
    Peer { position, ..Peer::default() }
}

fn remembers(index: u64) -> Memory {
    Memory { stored: [(id(1), LogIndex(index))].into(), ..Memory::default() }
}

fn forked(position: Position, own: usize, other: usize) -> Peer {
    let changes = |etcd_writes| Changes { etcd_writes, actions: 0 };
    Peer { fork: Some(Fork { own: changes(own), other: changes(other) }), ..peer(position) }
}

fn decide(me: u8, own: Position, peers: &[(u8, Peer)], change: impl FnOnce(&mut Facts)) -> Step {
    let (state, no_workers, no_old) = (cluster(), BTreeMap::new(), BTreeSet::new());
    let peers = peers.iter().map(|(number, peer)| (id(*number), peer.clone())).collect();
    let mut facts = Facts {
        me: id(me),
        state: &state,
        voters: vec![state.control_plane_ids()],
        own,
        reached: own.log.index,
        is_replaced: false,
        peers: &peers,
        workers: &no_workers,
        old: &no_old,
        is_out: own.is_held,
        promoted: RolesVersion::default(),
        given_up: None,
        etcd_lost_entries: false,
        lost: None,
        heard: Timeline::default(),
        missed: None,
        now: UnixMillis::default(),
    };
    change(&mut facts);
    next_step(&facts)
}

fn step(own: Position, peers: &[(u8, Peer)]) -> Step {
    decide(1, own, peers, |_| {})
}

#[test]
fn only_a_peer_that_remembers_more_shows_a_restored_disk() {
    let with = |index| [(2, Peer { memory: remembers(index), ..peer(sound(30, 30)) })];
    assert_eq!(step(sound(20, 20), &[]), Step::TakePart);
    assert_eq!(step(sound(20, 20), &with(20)), Step::TakePart, "it has only been off");
    assert_eq!(step(sound(20, 20), &with(21)), Step::GoBack);
    let grown = |facts: &mut Facts| facts.reached = LogIndex(21);
    assert_eq!(
        decide(1, sound(20, 20), &with(21), grown),
        Step::TakePart,
        "it has gone on meanwhile"
    );
    let promoted = |facts: &mut Facts| facts.promoted.index = LogIndex(25);
    assert_eq!(decide(1, sound(0, 0), &with(21), promoted), Step::TakePart, "a former log");
}

#[test]
fn a_restored_node_follows_a_leader_and_keeps_etcd_until_that_serves_without_it() {
    let leader = Position { is_leader: true, has_leader: true, ..sound(30, 30) };
    assert_eq!(step(gone(20, 20), &[(2, peer(sound(30, 30)))]), Step::Wait, "the third is silent");
    assert_eq!(step(gone(20, 20), &[(2, peer(leader))]), Step::Follow(vec![id(2)]));
    let voting = |leader| decide(1, gone(31, 20), &[(2, peer(leader))], |it| it.is_out = false);
    assert_eq!(voting(leader), Step::Wait);
    let serving = Position { etcd_serves: true, ..leader };
    assert_eq!(voting(serving), Step::ReleaseEtcd { keeps_data: false });
}

#[test]
fn a_side_gives_up_only_if_it_loses_nothing_and_has_stopped() {
    let held = Position { is_held: true, ..sound(40, 40) };
    assert_eq!(step(held, &[(2, forked(sound(30, 30), 1, 10))]), Step::TakePart);
    assert_eq!(step(sound(40, 40), &[(2, forked(sound(30, 30), 0, 10))]), Step::Pause);
    assert_eq!(step(held, &[(2, forked(sound(30, 30), 0, 10))]), Step::GiveUp(id(2)));
    // If neither has a change, exactly one does.
    assert_eq!(step(held, &[(2, forked(sound(30, 30), 0, 0))]), Step::TakePart);
    assert_eq!(step(held, &[(2, forked(sound(50, 30), 0, 0))]), Step::GiveUp(id(2)));
}

#[test]
fn a_lost_history_stops_etcd_only_if_all_answer_and_the_next_timeline_is_above_it() {
    let lost = |facts: &mut Facts| facts.lost = Some(Timeline(4));
    let all = |of: fn(u64, u64) -> Position| [(2, peer(of(20, 20))), (3, peer(of(20, 21)))];
    assert_eq!(decide(1, sound(21, 20), &all(sound)[..1], lost), Step::TakePart);
    assert_eq!(decide(1, sound(21, 20), &all(sound), lost), Step::GoBack);
    assert_eq!(decide(1, gone(21, 20), &all(sound), lost), Step::Wait, "etcd still serves");
    let Step::Recover(recover) = decide(1, gone(21, 20), &all(gone), lost) else { panic!() };
    assert_eq!((recover.timeline, recover.etcd_source), (Timeline(5), Some(id(3))));
    assert_eq!(cluster().check_recover(&recover), Ok(()));
}

#[test]
fn a_node_that_was_demoted_after_all_images_has_no_log_to_wait_for() {
    let with = |memory: Memory| {
        let workers = Box::leak(Box::new(BTreeMap::from([(id(3), Some(memory))])));
        decide(1, gone(21, 20), &[(2, peer(gone(20, 20)))], |facts| facts.workers = workers)
    };
    assert!(matches!(with(remembers(30)), Step::Recover(_)));
    let successor = Memory { stored: [(id(4), LogIndex(30))].into(), ..Memory::default() };
    assert_eq!(with(successor), Step::Wait, "its successor is silent");
}

/// A recovery that the nodes 1 and 2 have survived.
fn recovered() -> Epoch {
    let control_plane = [id(1), id(2)].into();
    Epoch { timeline: Timeline(7), chosen: Timeline(7), restored_revision: 0, control_plane }
}

#[test]
fn a_node_that_has_missed_a_recovery_takes_part_only_to_get_it() {
    let with = |peers: &[(u8, Peer)]| {
        decide(1, sound(20, 20), peers, |facts| facts.missed = Some(Missed::Recovery(recovered())))
    };
    let (lost, survivor) =
        (peer(sound(20, 20)), Peer { timeline: Timeline(7), ..peer(sound(22, 20)) });
    assert_eq!(with(&[(3, lost.clone())]), Step::Pause);
    assert_eq!(with(&[(2, survivor), (3, lost.clone())]), Step::CatchUp);
    assert_eq!(with(&[(2, lost.clone()), (3, lost)]), Step::GoBack, "no disk has the recovery");
}

#[test]
fn a_survivor_gives_up_what_the_lost_nodes_have_committed_but_not_its_own_changes() {
    let memory = Memory { epoch: recovered(), ..Memory::default() };
    let source = [(2, Peer { timeline: Timeline(7), memory, ..forked(sound(30, 30), 5, 0) })];
    let led_by = |number| {
        let own = Position {
            log: LogEnd { leader: id(number), ..end(40) },
            is_held: true,
            ..sound(40, 40)
        };
        decide(1, own, &source, |facts| facts.missed = Some(Missed::Recovery(recovered())))
    };
    assert_eq!([led_by(3), led_by(1)], [Step::GiveUp(id(2)), Step::Pause]);
}

proptest! {
    /// Whichever disks went back: one node recovers if all answer and a majority has, and from the newest logs.
    #[test]
    fn the_newest_logs_continue(
        nodes in prop::collection::btree_map(1u8..=3, (any::<bool>(), 1u64..4, 1u64..4), 1..=3),
    ) {
        let position = |(went_back, raft, etcd)| if went_back { gone(raft, etcd) } else { sound(raft, etcd) };
        let mut recoveries = 0;
        for (me, own) in &nodes {
            let others = nodes.iter().filter(|(number, _)| *number != me);
            let peers: Vec<_> = others.map(|(number, it)| (*number, peer(position(*it)))).collect();
            let Step::Recover(recover) = decide(*me, position(*own), &peers, |_| {}) else { continue };
            recoveries += 1;
            let source = nodes.iter().find(|(number, _)| Some(id(**number)) == recover.etcd_source);
            let etcd = source.unwrap().1.2;
            prop_assert!(nodes.values().all(|other| other.1 <= own.1 && other.2 <= etcd));
            prop_assert!(recover.lost.is_empty());
        }
        let is_due = nodes.len() == 3 && nodes.values().filter(|node| node.0).count() > 1;
        prop_assert_eq!(recoveries, usize::from(is_due));
    }
}
