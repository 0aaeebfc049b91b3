//! Fault schedules: a pure function of a seed.
//!
//! A schedule begins with a birth, possibly with spare machines, under a fault, or with a machine
//! that loses its power meanwhile. Episodes follow: one or two faults at once, held for some time,
//! undone, and a pause that is often too short to recover in. After the last one everything is
//! undone, and the cluster must become healthy by itself.

use std::collections::BTreeSet;
use std::fmt;

use serde::Serialize;

use self::rng::SplitMix64;

pub mod rng;

/// Node that a fault hits. Nodes are numbered from 0.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
pub enum FaultTarget {
    /// The last known Raft leader.
    Leader,
    Node(u8),
}

/// A fault. Every fault can be undone.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
pub enum Fault {
    /// The machine loses its power. Undo starts it again.
    Kill(FaultTarget),
    /// All machines lose their power at once.
    PowerLoss,
    /// All processes of the machine are paused, etcd included.
    Freeze(FaultTarget),
    /// `musterd` alone is paused.
    Pause(FaultTarget),
    /// A node is cut off, together with as many others as still are a minority.
    Minority { around: FaultTarget, with: u8 },
    /// Every node is cut off from every other: there is no majority.
    Isolated,
    /// The node receives nothing and still sends.
    InboundCut(FaultTarget),
    /// The node sends in vain and still receives.
    OutboundCut(FaultTarget),
    /// Frames from one node to one other are lost; the other direction works.
    OneWayCut { to: u8, from: u8 },
    /// The others are two sides without a connection. This node reaches both.
    Bridge(FaultTarget),
    /// This percentage of all frames is lost.
    Loss { percent: u8 },
    /// The machine's address changes (not undone).
    AddressChange(u8),
    /// The machine's clock is off by so many seconds.
    Clock { node: FaultTarget, seconds: i32 },
}

impl Fault {
    /// Returns true for faults of the network between all nodes. Two of them at once would be one
    /// unclear fault.
    fn is_network(self) -> bool {
        match self {
            Self::Minority { .. }
            | Self::Isolated
            | Self::InboundCut(_)
            | Self::OutboundCut(_)
            | Self::OneWayCut { .. }
            | Self::Bridge(_)
            | Self::Loss { .. } => true,
            Self::Kill(_)
            | Self::PowerLoss
            | Self::Freeze(_)
            | Self::Pause(_)
            | Self::AddressChange(_)
            | Self::Clock { .. } => false,
        }
    }

    /// Name of its kind, for the report of coverage.
    pub fn kind(self) -> &'static str {
        match self {
            Self::Kill(_) => "kill",
            Self::PowerLoss => "power loss",
            Self::Freeze(_) => "freeze",
            Self::Pause(_) => "pause",
            Self::Minority { .. } => "minority",
            Self::Isolated => "no majority",
            Self::InboundCut(_) => "inbound cut",
            Self::OutboundCut(_) => "outbound cut",
            Self::OneWayCut { .. } => "one-way cut",
            Self::Bridge(_) => "bridge",
            Self::Loss { .. } => "loss",
            Self::AddressChange(_) => "new address",
            Self::Clock { .. } => "clock",
        }
    }

    /// Names of all kinds.
    pub const KINDS: [&'static str; 13] = [
        "kill",
        "power loss",
        "freeze",
        "pause",
        "minority",
        "no majority",
        "inbound cut",
        "outbound cut",
        "one-way cut",
        "bridge",
        "loss",
        "new address",
        "clock",
    ];
}

/// Faults that hold together for some time.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct FaultEpisode {
    /// One or two.
    pub faults: Vec<Fault>,
    pub hold_ms: u64,
    /// Time without faults afterwards.
    pub pause_ms: u64,
}

/// Everything that happens in one run.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct FaultSchedule {
    pub seed: u64,
    /// Number of founders.
    pub expect: u8,
    /// Number of control-plane nodes, fewer than twice the founders. Which of them have to join is
    /// left to timing.
    pub nodes: u8,
    /// Order of the first starts, and the delay in ms after the one before.
    pub starts: Vec<(u8, u64)>,
    /// Faults during the birth.
    pub birth: Option<FaultEpisode>,
    /// Power loss during the birth.
    pub crash: Option<BirthCrash>,
    pub episodes: Vec<FaultEpisode>,
    /// Faults during a restore of etcd, at the end.
    pub restore: Option<FaultEpisode>,
}

/// Power loss of one machine, once enough have started to found the cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
pub struct BirthCrash {
    pub node: u8,
    /// Delay after the last start that the birth needs.
    pub after_ms: u64,
    pub down_ms: u64,
}

/// Action on a machine during the birth.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BirthFaultStep {
    Start(u8),
    Kill(u8),
}

impl FaultSchedule {
    /// Returns the schedule of a seed.
    pub fn of(seed: u64) -> Self {
        let mut rng = SplitMix64::new(seed);
        let nodes = if rng.chance(1, 5) { 5 } else { 3 };
        let starts = rng.shuffled(nodes).into_iter();
        let starts = starts.map(|node| (node, rng.between(0, 1500))).collect();
        let birth = rng.chance(1, 3).then(|| FaultEpisode {
            faults: vec![network(&mut rng, nodes)],
            hold_ms: rng.between(1000, 6000),
            pause_ms: 0,
        });
        let count = rng.between(4, 6);
        let mut address_change = false;
        let episodes = (0..count).map(|_| episode(&mut rng, nodes, &mut address_change)).collect();
        // Newer parts draw last, so that seeds keep the faults that they had.
        let mut schedule = Self {
            seed,
            expect: nodes,
            nodes,
            starts,
            birth,
            crash: None,
            episodes,
            restore: None,
        };
        schedule.add_spare_machines(&mut rng);
        schedule.add_crash(&mut rng);
        schedule.restore = rng.chance(1, 2).then(|| episode(&mut rng, nodes, &mut true));
        schedule
    }

    /// Adds one or two machines to three founders, in half of the cases. Two cores cannot run more.
    fn add_spare_machines(&mut self, rng: &mut SplitMix64) {
        if self.expect == 3 && rng.chance(1, 2) {
            self.nodes += u8::try_from(rng.between(1, 2)).unwrap_or(1);
        }
        for node in self.expect..self.nodes {
            let at = usize::try_from(rng.between(0, u64::from(node))).unwrap_or(0);
            self.starts.insert(at, (node, rng.between(0, 1500)));
        }
    }

    fn add_crash(&mut self, rng: &mut SplitMix64) {
        if rng.chance(1, 2) {
            let (node, _) = self.starts[usize::from(rng.node(self.expect))];
            let (after_ms, down_ms) = (rng.between(0, 2500), rng.between(200, 3000));
            self.crash = Some(BirthCrash { node, after_ms, down_ms });
        }
    }

    /// Returns the actions during the birth, with their times in ms from the beginning.
    pub fn steps(&self) -> Vec<(u64, BirthFaultStep)> {
        let mut at = 0;
        let start = |(node, after_ms): &(u8, u64)| {
            at += after_ms;
            (at, BirthFaultStep::Start(*node))
        };
        let mut steps: Vec<_> = self.starts.iter().map(start).collect();
        if let Some(BirthCrash { node, after_ms, down_ms }) = self.crash {
            let (has_enough, _) = steps[usize::from(self.expect) - 1];
            let down = has_enough + after_ms;
            steps.extend([
                (down, BirthFaultStep::Kill(node)),
                (down + down_ms, BirthFaultStep::Start(node)),
            ]);
        }
        steps.sort_by_key(|(at, _)| *at);
        steps
    }

    /// Returns the node whose address changes.
    pub fn address_change(&self) -> Option<u8> {
        self.episodes.iter().flat_map(|episode| &episode.faults).find_map(|fault| match fault {
            Fault::AddressChange(node) => Some(*node),
            _ => None,
        })
    }

    /// Returns the kinds of its faults.
    pub fn kinds(&self) -> BTreeSet<&'static str> {
        let episodes = self.episodes.iter().chain(&self.birth);
        episodes.flat_map(|episode| episode.faults.iter().map(|fault| fault.kind())).collect()
    }
}

fn episode(rng: &mut SplitMix64, nodes: u8, address_change: &mut bool) -> FaultEpisode {
    let mut faults = vec![match rng.between(0, 9) {
        0..5 => network(rng, nodes),
        5..9 => machine(rng, nodes),
        // Once per schedule: no cluster could survive that all machines change their addresses
        // while they cannot reach each other.
        _ if !std::mem::replace(address_change, true) => Fault::AddressChange(rng.node(nodes)),
        _ => Fault::PowerLoss,
    }];
    if faults[0].is_network() && rng.chance(1, 3) {
        faults.push(machine(rng, nodes));
    }
    let pause_ms = if rng.chance(1, 2) { rng.between(0, 1000) } else { rng.between(1000, 4000) };
    FaultEpisode { faults, hold_ms: rng.between(800, 5000), pause_ms }
}

fn network(rng: &mut SplitMix64, nodes: u8) -> Fault {
    match rng.between(0, 7) {
        0 | 1 => {
            let with = rng.between(0, u64::from(nodes - 1) / 2 - 1);
            Fault::Minority { around: target(rng, nodes), with: u8::try_from(with).unwrap_or(0) }
        }
        2 => Fault::Isolated,
        3 => Fault::InboundCut(target(rng, nodes)),
        4 => Fault::OutboundCut(target(rng, nodes)),
        5 => {
            let to = rng.node(nodes);
            let other = u8::try_from(rng.between(1, u64::from(nodes) - 1)).unwrap_or(1);
            Fault::OneWayCut { to, from: (to + other) % nodes }
        }
        6 => Fault::Bridge(target(rng, nodes)),
        _ => Fault::Loss { percent: u8::try_from(rng.between(5, 25)).unwrap_or(5) },
    }
}

fn machine(rng: &mut SplitMix64, nodes: u8) -> Fault {
    match rng.between(0, 7) {
        0..3 => Fault::Kill(target(rng, nodes)),
        3 => Fault::PowerLoss,
        4 => Fault::Freeze(target(rng, nodes)),
        5 | 6 => Fault::Pause(target(rng, nodes)),
        _ => {
            let far = i32::try_from(rng.between(60, 7200)).unwrap_or(60);
            let seconds = if rng.chance(1, 2) { far } else { -far };
            Fault::Clock { node: target(rng, nodes), seconds }
        }
    }
}

fn target(rng: &mut SplitMix64, nodes: u8) -> FaultTarget {
    if rng.chance(1, 2) { FaultTarget::Leader } else { FaultTarget::Node(rng.node(nodes)) }
}

impl fmt::Display for FaultSchedule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "seed {}: ", self.seed)?;
        if self.expect < self.nodes {
            write!(f, "{} of ", self.expect)?;
        }
        write!(f, "{} nodes", self.nodes)?;
        if let Some(birth) = &self.birth {
            write!(f, "; born under {:?} for {} ms", birth.faults, birth.hold_ms)?;
        }
        if let Some(BirthCrash { node, after_ms, down_ms }) = self.crash {
            write!(
                f,
                "; node {node} loses its power {after_ms} ms after enough have started, for \
                 {down_ms} ms"
            )?;
        }
        for FaultEpisode { faults, hold_ms, pause_ms } in &self.episodes {
            write!(f, "; {faults:?} for {hold_ms} ms, then a pause of {pause_ms} ms")?;
        }
        if let Some(FaultEpisode { faults, hold_ms, .. }) = &self.restore {
            write!(f, "; a restore under {faults:?} for {hold_ms} ms")?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_seed_always_gives_the_same_schedule() {
        for seed in 0..200 {
            assert_eq!(FaultSchedule::of(seed), FaultSchedule::of(seed));
        }
        let different: BTreeSet<_> = (0..200).map(|s| FaultSchedule::of(s).to_string()).collect();
        assert_eq!(different.len(), 200);
        // A reported seed must mean the same in every later version of this file.
        assert_eq!(FaultSchedule::of(1).to_string(), PINNED);
    }

    const PINNED: &str = "seed 1: 5 nodes; born under [Bridge(Leader)] for 4475 ms; node 2 \
                          loses its power 425 ms after enough have started, for 2923 ms; \
                          [AddressChange(0)] for 3075 ms, then a pause of 1090 ms; \
                          [Freeze(Node(1))] for 4690 ms, then a pause of 1443 ms; [Loss { \
                          percent: 19 }] for 1048 ms, then a pause of 412 ms; \
                          [Freeze(Node(1))] for 3441 ms, then a pause of 899 ms; [PowerLoss] \
                          for 4432 ms, then a pause of 1620 ms; a restore under \
                          [OneWayCut { to: 3, from: 4 }] for 2786 ms";

    #[test]
    fn every_kind_of_fault_and_every_cluster_size_is_in_a_few_hundred_seeds() {
        let schedules: Vec<_> = (0..300).map(FaultSchedule::of).collect();
        let kinds: BTreeSet<_> = schedules.iter().flat_map(FaultSchedule::kinds).collect();
        assert_eq!(kinds, Fault::KINDS.into_iter().collect());
        assert!(schedules.iter().any(|s| s.birth.is_some()));
        let sizes: BTreeSet<_> = schedules.iter().map(|s| (s.expect, s.nodes)).collect();
        assert_eq!(sizes, BTreeSet::from([(3, 3), (3, 4), (3, 5), (5, 5)]));
        assert!(schedules.iter().any(|s| s.crash.is_some() && s.birth.is_some()));
        let pairs = schedules.iter().flat_map(|s| &s.episodes).filter(|e| e.faults.len() == 2);
        assert!(pairs.count() > 100);
    }

    #[test]
    fn schedules_are_bounded_and_name_only_nodes_that_there_are() {
        for schedule in (0..1000).map(FaultSchedule::of) {
            let nodes = schedule.nodes;
            assert!(nodes < 2 * schedule.expect, "{schedule}: two clusters are possible");
            if let Some(BirthCrash { node, .. }) = schedule.crash {
                let steps = schedule.steps().into_iter().map(|(_, step)| step);
                let of_it: Vec<_> = steps.filter(|s| *s != BirthFaultStep::Start(node)).collect();
                assert_eq!(of_it.len(), usize::from(nodes), "{schedule}");
                let at = |step| schedule.steps().iter().position(|(_, s)| *s == step);
                assert!(
                    at(BirthFaultStep::Start(node)) < at(BirthFaultStep::Kill(node)),
                    "{schedule}"
                );
            }
            let order: BTreeSet<_> = schedule.starts.iter().map(|(node, _)| *node).collect();
            assert_eq!(order, (0..nodes).collect());
            let held: u64 = schedule.episodes.iter().map(|e| e.hold_ms + e.pause_ms).sum();
            assert!(held < 60_000, "{schedule}");
            let all = schedule.episodes.iter().chain(&schedule.birth);
            let faults: Vec<_> = all.flat_map(|episode| episode.faults.clone()).collect();
            let moves = faults.iter().filter(|fault| matches!(fault, Fault::AddressChange(_)));
            assert!(moves.count() <= 1, "{schedule}");
            for fault in faults {
                match fault {
                    Fault::OneWayCut { to, from } => {
                        assert!(to != from && to < nodes && from < nodes);
                    }
                    Fault::Minority { with, .. } => assert!(2 * (with + 1) < nodes, "{schedule}"),
                    Fault::AddressChange(node)
                    | Fault::Kill(FaultTarget::Node(node))
                    | Fault::Freeze(FaultTarget::Node(node)) => assert!(node < nodes, "{schedule}"),
                    _ => {}
                }
            }
        }
    }
}
