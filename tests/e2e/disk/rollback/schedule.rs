//! The images, changes and restores of a seeded run, as a pure function of the seed.

use std::time::Duration;

use muster_tests::checker::schedule::rng::SplitMix64;

use super::observed::THREE;

/// The machines. The first three found the cluster.
pub(super) const MACHINES: [&str; 4] = ["cp-1", "cp-2", "cp-3", "worker-1"];

/// An event in the life of the cluster, before the restore.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum LifeEvent {
    /// The image of a machine that is restored later.
    Image(&'static str),
    Token,
    Promote(&'static str),
    Demote(&'static str),
    Rotate,
}

/// The side that the operator keeps after a fork.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ForkChoice {
    NewestDisk,
    /// That of the node which acknowledged the first write after the restore.
    FirstToServe,
}

#[derive(Debug)]
pub(super) struct RestoreSchedule {
    /// Each with the pause after it.
    pub(super) events: Vec<(LifeEvent, Duration)>,
    /// The machines that go off at the restore, in the order of their starts, each with the pause after it.
    pub(super) starts: Vec<(&'static str, Duration)>,
    /// The client of etcd goes on writing while the machines start.
    pub(super) writes_during_starts: bool,
    pub(super) choice: ForkChoice,
    /// An image that follows a change is taken in the middle of it, after the change's pause.
    pub(super) overlaps: bool,
}

impl RestoreSchedule {
    pub(super) fn of(seed: u64) -> Self {
        let mut rng = SplitMix64::new(seed);
        let count = usize::from(rng.node(4)) + 1;
        let restored: Vec<_> = shuffled(&mut rng).into_iter().take(count).collect();
        let mut events: Vec<_> = restored.iter().copied().map(LifeEvent::Image).collect();
        let mut changes = vec![LifeEvent::Token];
        if rng.chance(1, 2) {
            changes.push(LifeEvent::Promote("worker-1"));
            if rng.chance(2, 3) {
                changes.push(LifeEvent::Demote(MACHINES[usize::from(rng.node(3))]));
            }
        }
        if rng.chance(1, 3) {
            changes.push(LifeEvent::Rotate);
        }
        // The changes keep their order, and follow the first image.
        let mut at = 0;
        for change in changes {
            let left = u8::try_from(events.len() - at).expect("there are few events");
            at += 1 + usize::from(rng.node(left));
            events.insert(at, change);
        }
        let drops_rotation = is_rotation_beyond_repair(&events);
        let mut events: Vec<_> =
            events.into_iter().map(|event| (event, pause(&mut rng, 7000))).collect();
        events.retain(|(event, _)| !drops_rotation || *event != LifeEvent::Rotate);

        let mut off = shuffled(&mut rng);
        off.retain(|name| restored.contains(name) || rng.chance(1, 2));
        let starts = off.into_iter().map(|name| (name, pause(&mut rng, 10_000))).collect();
        let writes_during_starts = rng.chance(1, 2);
        let choice =
            if rng.chance(1, 2) { ForkChoice::NewestDisk } else { ForkChoice::FirstToServe };
        Self { events, starts, writes_during_starts, choice, overlaps: rng.chance(1, 2) }
    }
}

/// Returns true if a machine keeps the new CAs, but no founder that still votes does. The restored nodes cannot trust that
/// machine, as docs/limits.md says.
fn is_rotation_beyond_repair(events: &[LifeEvent]) -> bool {
    let earlier = || events.iter().take_while(|event| **event != LifeEvent::Rotate);
    let has_new_cas = |name: &'static str| !earlier().any(|event| *event == LifeEvent::Image(name));
    let votes = |name: &'static str| !events.contains(&LifeEvent::Demote(name));
    MACHINES.into_iter().any(has_new_cas)
        && !THREE.into_iter().any(|founder| has_new_cas(founder) && votes(founder))
}

fn shuffled(rng: &mut SplitMix64) -> Vec<&'static str> {
    rng.shuffled(4).into_iter().map(|at| MACHINES[usize::from(at)]).collect()
}

fn pause(rng: &mut SplitMix64, longest_ms: u64) -> Duration {
    Duration::from_millis(rng.between(0, longest_ms))
}
