use muster_release::Digest;

use super::*;
use crate::releases::sent::SentChunks;

fn id(number: u8) -> NodeId {
    NodeId::from_bytes([number; 32])
}

fn set(len: usize, numbers: impl IntoIterator<Item = usize>) -> ChunkSet {
    let mut set = ChunkSet::none(len);
    numbers.into_iter().for_each(|number| set.set(number, true));
    set
}

/// Sources of which each has these chunks of 20.
fn sources(held: &[(u8, ChunkSet)], now: Instant) -> Sources {
    let mut sources = Sources::default();
    sources.set_members(&held.iter().map(|(number, _)| id(*number)).collect());
    for _ in held {
        let Some(Request::Describe(member)) = sources.next(&set(20, []), 0, now) else { panic!() };
        let held = held.iter().find(|(number, _)| id(*number) == member).unwrap().1.clone();
        sources.on_answer(member, Answer::Held(held), now);
    }
    sources
}

#[test]
fn a_complete_member_is_asked_only_for_what_no_other_has() {
    let now = Instant::now();
    let mut sources = sources(&[(1, set(20, 0..20)), (2, set(20, 0..15))], now);
    let next = |sources: &mut Sources| sources.next(&set(20, []), 3, now);
    assert_eq!(next(&mut sources), Some(Request::Fetch(id(2), vec![3])));
    assert_eq!(next(&mut sources), Some(Request::Fetch(id(1), (15..20).collect())));
    assert_eq!(next(&mut sources), None);
    // Without the other one it sends everything.
    sources.on_answer(id(1), Answer::Chunk, now);
    sources.on_answer(id(2), Answer::Failed, now);
    assert_eq!(next(&mut sources), Some(Request::Fetch(id(1), (3..11).collect())));
}

/// The bug: the calls to them took all places, so the node fetched nothing.
#[test]
fn members_that_are_off_do_not_hide_the_one_with_the_release() {
    let (mut sources, now) = (Sources::default(), Instant::now());
    sources.set_members(&(1..=9).map(id).collect());
    for number in 1..=9 {
        assert_eq!(sources.next(&set(20, []), 0, now), Some(Request::Describe(id(number))));
    }
    sources.on_answer(id(9), Answer::Held(set(20, 0..20)), now);
    assert_eq!(sources.next(&set(20, []), 0, now), Some(Request::Fetch(id(9), (0..8).collect())));
}

#[test]
fn a_member_that_sent_wrong_bytes_is_not_asked_again() {
    let now = Instant::now();
    let mut sources = sources(&[(1, set(20, 0..20))], now);
    assert!(matches!(sources.next(&set(20, []), 0, now), Some(Request::Fetch(..))));
    sources.on_answer(id(1), Answer::Wrong, now);
    sources.set_members(&[id(1), id(2)].into());
    assert!(sources.is_rejected(&id(1)));
    let later = now + Duration::from_mins(10);
    assert_eq!(sources.next(&set(20, []), 0, later), Some(Request::Describe(id(2))));
    assert_eq!(sources.next(&set(20, []), 0, later), None);
}

#[test]
fn in_a_large_cluster_no_member_is_asked_by_all() {
    let members: BTreeSet<_> = (0..200).map(id).collect();
    let control_plane: BTreeSet<_> = (0..3).map(id).collect();
    let mut asked = BTreeMap::<NodeId, usize>::new();
    for me in &members {
        let neighbours = neighbours(me, &members, &control_plane);
        assert!((8..12).contains(&neighbours.len()) && !neighbours.contains(me));
        for neighbour in neighbours {
            *asked.entry(neighbour).or_default() += 1;
        }
    }
    assert_eq!(asked.len(), members.len());
    assert!(asked.iter().all(|(id, times)| *times <= 8 || control_plane.contains(id)));
}

/// A node of the simulation.
struct Node {
    held: ChunkSet,
    sources: Sources,
    sent: SentChunks,
}

/// Time that a chunk takes. A node sends and receives several at the same time.
const TRANSFER: Duration = Duration::from_millis(40);

/// Lets nodes fetch a release that the first one has. Returns the time, and the chunks that it sent.
fn spread(nodes: u8, chunks: usize) -> (Duration, u32) {
    let (start, release) = (Instant::now(), Digest::of(b"release"));
    let all: BTreeSet<_> = (0..nodes).map(id).collect();
    let mut cluster: BTreeMap<_, _> = (0..nodes)
        .map(|number| {
            let held = set(chunks, if number == 0 { 0..chunks } else { 0..0 });
            let mut sources = Sources::default();
            sources.set_members(&neighbours(
                &id(number),
                &all,
                &all.iter().take(3).copied().collect(),
            ));
            let mut sent = SentChunks::default();
            if number > 0 {
                sent.set_fetched(release);
            }
            (id(number), Node { held, sources, sent })
        })
        .collect();
    // Calls that end at a time: the caller, the member that it asked, and the chunk.
    let mut running: Vec<(Instant, NodeId, NodeId, Option<usize>)> = Vec::new();
    for step in 0..60_000 {
        let now = start + Duration::from_millis(5) * step;
        if cluster.values().all(|node| node.held.is_full()) {
            return (now - start, cluster[&id(0)].sent.count());
        }
        for (_, to, from, chunk) in running.extract_if(.., |(end, ..)| *end <= now) {
            let node = cluster.get_mut(&to).unwrap();
            let answer = chunk.map_or(Answer::NoChunk, |chunk| {
                node.held.set(chunk, true);
                Answer::Chunk
            });
            node.sources.on_answer(from, answer, now);
        }
        for (number, me) in all.iter().enumerate().skip(1) {
            let first = number * chunks / usize::from(nodes);
            loop {
                let node = cluster.get_mut(me).unwrap();
                match node.sources.next(&node.held, first, now) {
                    None => break,
                    Some(Request::Describe(member)) => {
                        let held = cluster[&member].held.clone();
                        let sources = &mut cluster.get_mut(me).unwrap().sources;
                        sources.on_answer(member, Answer::Held(held), now);
                    }
                    Some(Request::Fetch(member, wanted)) => {
                        let chosen = cluster.get_mut(&member).unwrap().sent.choose(
                            release,
                            wanted.into_iter(),
                            now,
                        );
                        running.push((now + TRANSFER, *me, member, chosen));
                    }
                }
            }
        }
    }
    panic!("{nodes} nodes do not get a release of {chunks} chunks")
}

#[test]
fn the_first_holder_sends_little_more_than_one_copy() {
    for (nodes, chunks, most) in [(2, 50, 50), (5, 1, 1), (5, 200, 210), (30, 50, 100)] {
        let (took, sent) = spread(nodes, chunks);
        assert!(
            sent <= most && took < Duration::from_secs(30),
            "{nodes} nodes, {chunks} chunks: the first sent {sent}, all in {took:?}"
        );
    }
}

/// The bug: each node passed a chunk on to only one other, which learned of it half a second later.
#[test]
fn a_small_release_waits_for_no_timer() {
    let (took, sent) = spread(11, 20);
    assert!(sent == 20 && took < 20 * TRANSFER, "the first sent {sent}, all in {took:?}");
}
