//! Model check of claiming and giving way, with the real rules of [`muster_state::merging`]. Three clusters of one file
//! greet each other at any time, and act on greetings of any age. Operators call any of them, and any may have workloads.
//! A command is proposed on a state of any age, and takes effect in the order of the log.

use muster_state::merging::{Standing, must_give_way};
use stateright::{Checker as _, Model, Property};

const CLUSTERS: usize = 3;

const ONE_STAYS: &str = "a cluster stays";
const PINNED_STAYS: &str = "a cluster that a context has pinned stays";
const DATA_STAYS: &str = "a cluster with workloads stays";
const BECOME_ONE: &str = "an unclaimed cluster never remains beside another one";

/// A defect, which must break a property.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Mutant {
    NoFixedRule,
    /// The fixed rule also decides against a claimed cluster.
    ClaimIsIgnored,
    PinnedBeforeCommit,
    ClaimUndoesGivingWay,
    GivingWayUndoesClaim,
    /// A cluster says that it is claimed while its workloads are unknown, without committing that.
    UnknownIsAnnouncedAsClaimed,
    UnknownIsEmpty,
    /// A cluster with workloads stays, and remains unclaimed.
    WorkloadsDoNotClaim,
}

/// Its id is its index.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
struct Cluster {
    standing: Standing,
    /// `None` until its etcd answers.
    found_workloads: Option<bool>,
    has_workloads: bool,
    /// The last greeting that it has received.
    heard: Option<(usize, Standing)>,
    /// The command that it has proposed by itself.
    proposed: Option<Standing>,
    is_pinned: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Action {
    Hear(usize),
    EtcdAnswers,
    Decide,
    CommitDecision,
    /// The call of an operator reaches the log.
    Claim,
}

type World = [Cluster; CLUSTERS];

struct Merging(Option<Mutant>);

impl Merging {
    fn is(&self, mutant: Mutant) -> bool {
        self.0 == Some(mutant)
    }

    fn announced(&self, cluster: &Cluster) -> Standing {
        if self.is(Mutant::UnknownIsAnnouncedAsClaimed) && cluster.found_workloads.is_none() {
            return cluster.standing.after(Standing::Claimed);
        }
        cluster.standing
    }

    /// Returns the command that a cluster proposes after a greeting.
    fn decide(&self, id: usize, own: &Cluster, other: (usize, Standing)) -> Option<Standing> {
        let is_open = own.standing == Standing::Unclaimed && other.1 != Standing::GaveWay;
        let must = match self.0 {
            Some(Mutant::NoFixedRule) => is_open,
            Some(Mutant::ClaimIsIgnored) => is_open && other.0 < id,
            _ => must_give_way((id, own.standing), other),
        };
        match own.found_workloads.or(self.is(Mutant::UnknownIsEmpty).then_some(false)) {
            Some(false) if must => Some(Standing::GaveWay),
            Some(true) if must && !self.is(Mutant::WorkloadsDoNotClaim) => Some(Standing::Claimed),
            _ => None,
        }
    }

    fn commit(&self, before: Standing, wanted: Standing) -> Standing {
        match (self.0, wanted) {
            (Some(Mutant::ClaimUndoesGivingWay), Standing::Claimed)
            | (Some(Mutant::GivingWayUndoesClaim), Standing::GaveWay) => wanted,
            _ => before.after(wanted),
        }
    }

    /// Returns true if two clusters remain, of which one is unclaimed, and no further greeting would change that.
    fn is_stuck(&self, world: &World) -> bool {
        let living = || (0..CLUSTERS).filter(|id| world[*id].standing != Standing::GaveWay);
        let is_busy =
            |id: usize| world[id].found_workloads.is_none() || world[id].proposed.is_some();
        let would_act = |id: usize| {
            let mut others = living().filter(|other| *other != id);
            others
                .any(|other| self.decide(id, &world[id], (other, world[other].standing)).is_some())
        };
        living().count() > 1
            && living().any(|id| world[id].standing == Standing::Unclaimed)
            && !living().any(|id| is_busy(id) || would_act(id))
    }
}

/// The world, and the clusters whose machines have begun to leave.
type State = (World, [bool; CLUSTERS]);

impl Model for Merging {
    type State = State;
    type Action = (usize, Action);

    fn init_states(&self) -> Vec<State> {
        let cluster = |has_workloads| Cluster {
            standing: Standing::Unclaimed,
            found_workloads: None,
            has_workloads,
            heard: None,
            proposed: None,
            is_pinned: false,
        };
        let with_workloads = |set: usize| std::array::from_fn(|id| cluster(set & (1 << id) != 0));
        (0..1 << CLUSTERS).map(|set| (with_workloads(set), [false; CLUSTERS])).collect()
    }

    fn actions(&self, _: &State, actions: &mut Vec<Self::Action>) {
        use Action::{Claim, CommitDecision, Decide, EtcdAnswers, Hear};
        for id in 0..CLUSTERS {
            actions
                .extend((0..CLUSTERS).filter(|other| *other != id).map(|other| (id, Hear(other))));
            actions.extend([EtcdAnswers, Decide, CommitDecision, Claim].map(|it| (id, it)));
        }
    }

    fn next_state(&self, state: &State, (id, action): Self::Action) -> Option<State> {
        let (mut world, mut left) = *state;
        let mut own = world[id];
        match action {
            Action::Hear(other) => own.heard = Some((other, self.announced(&world[other]))),
            Action::EtcdAnswers => own.found_workloads = Some(own.has_workloads),
            Action::Decide => own.proposed = Some(self.decide(id, &own, own.heard?)?),
            Action::CommitDecision => {
                own.standing = self.commit(own.standing, own.proposed.take()?);
            }
            Action::Claim if self.is(Mutant::PinnedBeforeCommit) => {
                own.is_pinned |= own.standing != Standing::GaveWay;
            }
            Action::Claim => {
                own.standing = self.commit(own.standing, Standing::Claimed);
                own.is_pinned |= own.standing == Standing::Claimed;
            }
        }
        if own.standing != Standing::Unclaimed {
            // It decides nothing any more, and fewer states make the search quick.
            (own.heard, own.found_workloads) = (None, Some(own.has_workloads));
        }
        left[id] |= own.standing == Standing::GaveWay;
        world[id] = own;
        Some((world, left))
    }

    fn properties(&self) -> Vec<Property<Self>> {
        fn none_left(state: &State, is_meant: fn(&Cluster) -> bool) -> bool {
            state.0.iter().zip(state.1).all(|(cluster, has_left)| !(has_left && is_meant(cluster)))
        }
        vec![
            Property::always(ONE_STAYS, |_, state: &State| state.1.contains(&false)),
            Property::always(PINNED_STAYS, |_, state| none_left(state, |it| it.is_pinned)),
            Property::always(DATA_STAYS, |_, state| none_left(state, |it| it.has_workloads)),
            Property::always(BECOME_ONE, |model: &Self, state: &State| !model.is_stuck(&state.0)),
            Property::sometimes("three become one", |_, state: &State| {
                state.1.iter().filter(|has_left| **has_left).count() == CLUSTERS - 1
            }),
        ]
    }
}

#[test]
fn clusters_of_one_file_become_one_unless_two_are_claimed() {
    Merging(None).checker().spawn_bfs().join().assert_properties();
}

#[test]
fn every_mutant_breaks_its_property() {
    for (mutant, property) in [
        (Mutant::NoFixedRule, ONE_STAYS),
        (Mutant::UnknownIsAnnouncedAsClaimed, ONE_STAYS),
        (Mutant::PinnedBeforeCommit, PINNED_STAYS),
        (Mutant::ClaimUndoesGivingWay, PINNED_STAYS),
        (Mutant::GivingWayUndoesClaim, PINNED_STAYS),
        (Mutant::UnknownIsEmpty, DATA_STAYS),
        (Mutant::ClaimIsIgnored, BECOME_ONE),
        (Mutant::WorkloadsDoNotClaim, BECOME_ONE),
    ] {
        let found = stateright::HasDiscoveries::AnyOf([property].into());
        let checker = Merging(Some(mutant)).checker().finish_when(found).spawn_bfs().join();
        assert!(checker.discovery(property).is_some(), "{mutant:?} keeps: {property}");
    }
}
