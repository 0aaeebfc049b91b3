//! The planner against a simulated etcd: arbitrary faults, then none. A membership change that
//! could cost the quorum fails the test at once. At the end every control-plane node must vote.
//!
//! Nodes change their addresses in any way: one, several or all at once, to new ones or to each
//! other's. An etcd member has its connections only while the replicated state has its address.
//!
//! A second test also shows the leader old lists, which the real observation rules out. Wrong
//! records made from them must be corrected in the end and must not block progress.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use muster_types::etcd::{EtcdDataState, EtcdGeneration, EtcdMember, EtcdMemberId};
use muster_types::{ETCD_PEER_PORT, NodeId, Role};
use proptest::prelude::*;

use super::{
    EtcdChange, EtcdMemberPhase, EtcdMembershipStep, EtcdObservation, EtcdReport, next_step,
};
use crate::command::RemoveMember;
use crate::fixtures::*;
use crate::{Command, CommandOutcome};

/// The smallest majority, counted independently of the planner.
const fn majority(voters: usize) -> usize {
    voters / 2 + 1
}

/// A simulated etcd cluster and the nodes it runs on.
#[derive(Debug)]
struct World {
    replica: TestReplica,
    members: Vec<EtcdMember>,
    /// Members that answer.
    healthy: BTreeSet<EtcdMemberId>,
    /// Every member list so far, oldest first.
    lists: Vec<Vec<EtcdMember>>,
    next_member: u64,
    next_node: u8,
    next_address: u16,
    down: BTreeSet<NodeId>,
    /// Members whose data is gone; they never answer again.
    broken: BTreeSet<EtcdMemberId>,
    /// The true addresses. The registry has them once the nodes have reported them.
    addresses: BTreeMap<NodeId, SocketAddr>,
    /// Addresses by peer URL, as each node's relay has them: also those of removed nodes.
    routes: BTreeMap<String, SocketAddr>,
    proposed: Vec<Command>,
}

#[derive(Debug, Clone)]
enum Event {
    Join,
    /// The number selects one of the current control-plane nodes.
    Remove(usize),
    LoseData(usize),
    /// Each node whose bit is set gets a new address.
    Move(u8),
    /// The node and the next one exchange their addresses.
    Swap(usize),
    /// The node's address reaches the registry.
    Report(usize),
    Down(usize),
    Up(usize),
    /// All nodes lose power.
    PowerCut,
    /// The leader acts; it may die before it can record the change.
    Tick {
        crashes: bool,
    },
    /// The leader acts on an old list, counted backwards from now.
    StaleTick(usize),
    /// An old proposal arrives again.
    Repeat(usize),
}

impl World {
    /// Founders whose etcd has started.
    fn new(founders: u8) -> Self {
        let members = (1..=founders).map(|n| EtcdMember {
            id: EtcdMemberId(u64::from(n)),
            name: name(n).to_string(),
            peer_urls: vec![etcd_peer(n, EtcdGeneration::FIRST).url],
            client_urls: Vec::new(),
            learner: false,
        });
        let members: Vec<_> = members.collect();
        Self {
            replica: TestReplica::founded(founders),
            healthy: members.iter().map(|m| m.id).collect(),
            lists: vec![members.clone()],
            members,
            next_member: 100,
            next_node: founders + 1,
            next_address: 0,
            down: BTreeSet::new(),
            broken: BTreeSet::new(),
            addresses: (1..=founders).map(|n| (id(n), address(n))).collect(),
            routes: BTreeMap::new(),
            proposed: Vec::new(),
        }
    }

    fn nth(&self, n: usize) -> NodeId {
        let nodes: Vec<_> = self.replica.state.control_plane_ids().into_iter().collect();
        nodes[n % nodes.len()]
    }

    fn propose(&mut self, command: Command) -> CommandOutcome {
        self.proposed.push(command.clone());
        self.replica.run(command)
    }

    /// The node that an etcd member runs on, according to the plan.
    fn owner(&self, member: &EtcdMember) -> Option<NodeId> {
        let plan = self.replica.state.etcd();
        let of_id = |id: Option<EtcdMemberId>| id == Some(member.id);
        plan.nodes()
            .find(|(_, r)| {
                of_id(r.phase.member_id())
                    || (r.phase.member_id().is_none()
                        && r.phase != EtcdMemberPhase::Waiting
                        && r.peer.name.as_str() == member.name)
            })
            .map(|(node, _)| *node)
            .or_else(|| {
                plan.leftover_members()
                    .find(|(_, d)| {
                        of_id(d.member_id)
                            || (d.member_id.is_none() && d.peer.name.as_str() == member.name)
                    })
                    .map(|(node, _)| *node)
            })
    }

    /// Nodes follow the plan: learners start. Nodes that are down or broken do not answer.
    fn update_health(&mut self) {
        let peers = self.replica.state.etcd_peers();
        self.routes.extend(peers.map(|(peer, address)| (peer.url.clone(), address)));
        let owners: Vec<_> = self.members.iter().map(|m| self.owner(m)).collect();
        let reached: Vec<_> =
            self.members.iter().zip(&owners).map(|m| self.is_reached(m)).collect();
        self.healthy.clear();
        for ((member, owner), reached) in self.members.iter_mut().zip(owners).zip(reached) {
            let up = reached && owner.is_some_and(|node| !self.down.contains(&node));
            let answers = up && !self.broken.contains(&member.id);
            if let Some(record) = owner.and_then(|node| self.replica.state.etcd().node(&node))
                && member.learner
                && answers
            {
                member.name = record.peer.name.to_string();
            }
            if answers && !member.name.is_empty() {
                self.healthy.insert(member.id);
            }
        }
    }

    /// Returns whether the other members connect to this one's address. At another member's they
    /// are rejected.
    fn is_reached(&self, (member, owner): (&EtcdMember, &Option<NodeId>)) -> bool {
        let port = |address: &SocketAddr| SocketAddr::new(address.ip(), ETCD_PEER_PORT);
        let address = owner.and_then(|node| self.addresses.get(&node)).map(port);
        address.is_some() && self.routes.get(&member.peer_urls[0]).copied() == address
    }

    fn voters(&self) -> impl Iterator<Item = &EtcdMember> {
        self.members.iter().filter(|m| !m.learner)
    }

    fn has_quorum(&self) -> bool {
        let healthy = self.voters().filter(|m| self.healthy.contains(&m.id));
        healthy.count() >= majority(self.voters().count())
    }

    /// Returns whether etcd keeps its quorum if this node's member never answers again, and the
    /// remaining nodes can repair it. Anything worse needs a restore from a snapshot.
    fn survives_without(&self, node: NodeId) -> bool {
        let state = &self.replica.state;
        let stays = |m: &EtcdMember, owner: &NodeId| {
            let lost = |p: EtcdMemberPhase| matches!(p, EtcdMemberPhase::Lost { .. });
            *owner != node
                && !self.broken.contains(&m.id)
                && state.etcd().node(owner).is_some_and(|r| !lost(r.phase))
        };
        let answers = |m: &EtcdMember, owner: &NodeId| {
            let is_member = state.member(owner).is_some();
            *owner != node
                && !self.broken.contains(&m.id)
                && (is_member
                    || (!self.down.contains(owner) && self.is_reached((m, &Some(*owner)))))
        };
        let count = |who: &dyn Fn(&EtcdMember, &NodeId) -> bool| {
            self.voters().filter(|m| self.owner(m).is_some_and(|owner| who(m, &owner))).count()
        };
        let voters = self.voters().count();
        count(&answers) >= majority(voters) && 2 * count(&stays) >= voters
    }

    fn observe(&self) -> EtcdObservation {
        if !self.has_quorum() {
            return EtcdObservation::default();
        }
        let nodes = self.replica.state.control_plane_ids();
        let answering = nodes.difference(&self.down).copied().collect();
        let is_learner_stalled =
            self.members.iter().any(|m| m.learner && !self.healthy.contains(&m.id));
        let (members, healthy) = (self.members.clone(), self.healthy.clone());
        EtcdObservation { members, healthy, answering, is_learner_stalled }
    }

    fn tick(&mut self, crashes: bool) -> Option<EtcdMembershipStep> {
        self.update_health();
        let step = next_step(&self.replica.state, &self.observe())?;
        let record = self.perform(&step);
        let record = record.unwrap_or_else(|why| panic!("etcd refuses {step:?}: {why}"));
        if let Some(change) = record.filter(|_| !crashes) {
            let outcome = self.propose(Command::Etcd(change));
            assert_eq!(outcome, CommandOutcome::Done, "what the planner decides is never stale");
        }
        Some(step)
    }

    /// A step from an old list. The health of the members is always current.
    fn stale_tick(&mut self, age: usize) {
        self.update_health();
        let mut observed = self.observe();
        if observed.members.is_empty() {
            return;
        }
        let list = self.lists.iter().rev().nth(age % self.lists.len()).unwrap();
        observed.members.clone_from(list);
        let Some(step) = next_step(&self.replica.state, &observed) else { return };
        // A node stops a member that is recorded as removed, also on a removed node. If that loses
        // etcd's quorum, nothing can recover it.
        if let EtcdMembershipStep::Record(EtcdChange::Removed { node, .. }) = step
            && !self.survives_without(node)
        {
            return;
        }
        if let Ok(Some(change)) = self.perform(&step) {
            self.propose(Command::Etcd(change));
        }
    }

    /// Performs a step as etcd would, or refuses it.
    fn perform(&mut self, step: &EtcdMembershipStep) -> Result<Option<EtcdChange>, &'static str> {
        let position = |members: &[EtcdMember], id| {
            members.iter().position(|m| m.id == id).ok_or("member not found")
        };
        let before = self.members.clone();
        let record = match step.clone() {
            EtcdMembershipStep::Record(change) => Some(change),
            EtcdMembershipStep::Update { .. } => {
                return Err("nobody has changed a peer URL by hand");
            }
            EtcdMembershipStep::Remove { member_id, of } => {
                // A member that is gone counts as removed.
                if let Ok(at) = position(&self.members, member_id) {
                    self.members.remove(at);
                }
                of.map(|(node, generation)| EtcdChange::Removed { node, generation })
            }
            EtcdMembershipStep::Promote { node, generation, member_id } => {
                let at = position(&self.members, member_id)?;
                if self.members[at].learner && !self.healthy.contains(&member_id) {
                    return Err("the learner is not in sync");
                }
                self.members[at].learner = false;
                Some(EtcdChange::Promoted { node, generation, member_id })
            }
            EtcdMembershipStep::Add { node, generation, peer_url } => {
                let taken = |m: &EtcdMember| m.learner || m.peer_urls.contains(&peer_url);
                if self.members.iter().any(taken) {
                    return Err("too many learners, or peer URLs already exist");
                }
                let member_id = EtcdMemberId(self.next_member);
                self.next_member += 1;
                self.members.push(EtcdMember {
                    id: member_id,
                    name: String::new(),
                    peer_urls: vec![peer_url],
                    client_urls: Vec::new(),
                    learner: true,
                });
                Some(EtcdChange::Added { node, generation, member_id })
            }
        };
        if !self.has_quorum() {
            self.members = before;
            return Err("unhealthy cluster: it would cost the quorum");
        }
        if self.members != before {
            self.lists.push(self.members.clone());
        }
        Ok(record)
    }

    fn lose_data(&mut self, node: NodeId) {
        self.update_health();
        if !self.survives_without(node) {
            return;
        }
        let Some(record) = self.replica.state.etcd().node(&node).cloned() else { return };
        let owned = self.members.iter().find(|m| self.owner(m) == Some(node)).map(|m| m.id);
        self.broken.extend(owned);
        let mut report = report(1);
        report.node = node;
        report.addresses = self.replica.state.member(&node).unwrap().addresses.clone();
        let (data, version) = (EtcdDataState::Lost, "".into());
        report.etcd = Some(EtcdReport { generation: record.generation, data, version });
        self.propose(Command::Report(report));
    }

    fn apply_event(&mut self, event: &Event) {
        match event {
            Event::Join => {
                let mut admission = admit(self.next_node, Role::ControlPlane);
                // New machines reuse names.
                admission.name = name(self.next_node % 6);
                let ids = self.replica.state.control_plane_ids();
                admission.verified_by = *ids.first().unwrap();
                admission.addresses = vec![self.new_address()];
                self.addresses.insert(id(self.next_node), admission.addresses[0]);
                self.next_node += 1;
                self.propose(Command::Admit(admission));
            }
            Event::Remove(n) => {
                let node = self.nth(*n);
                self.update_health();
                if self.survives_without(node) {
                    self.propose(Command::Remove(RemoveMember::new(node, by(ADMIN))));
                }
            }
            Event::LoseData(n) => self.lose_data(self.nth(*n)),
            Event::Move(mask) => {
                let nodes = self.replica.state.control_plane_ids().into_iter().enumerate();
                for (_, node) in nodes.filter(|(n, _)| mask & (1 << (n % 8)) != 0) {
                    let address = self.new_address();
                    self.addresses.insert(node, address);
                }
            }
            Event::Swap(n) => {
                let (one, other) = (self.nth(*n), self.nth(n + 1));
                let addresses = [self.addresses[&one], self.addresses[&other]];
                self.addresses.extend([(one, addresses[1]), (other, addresses[0])]);
            }
            Event::Report(n) => self.report(self.nth(*n)),
            Event::Down(n) => {
                self.down.insert(self.nth(*n));
            }
            Event::Up(n) => {
                self.down.remove(&self.nth(*n));
            }
            Event::PowerCut => self.down.extend(self.replica.state.control_plane_ids()),
            Event::Tick { crashes } => {
                self.tick(*crashes);
            }
            Event::StaleTick(age) => self.stale_tick(*age),
            Event::Repeat(n) => {
                self.update_health();
                let old = self.proposed.get(n % self.proposed.len().max(1)).cloned();
                if let Some(command @ Command::Etcd(_)) = old {
                    self.replica.run(command);
                }
            }
        }
    }

    fn heal(&mut self) {
        let members = self.replica.state.control_plane_ids();
        self.down.retain(|node| !members.contains(node));
        for node in members {
            self.report(node);
        }
    }

    fn new_address(&mut self) -> SocketAddr {
        self.next_address += 1;
        let [high, low] = self.next_address.to_be_bytes();
        SocketAddr::from(([10, 1, high, low], 50_000))
    }

    /// The node reports its address, and nothing new of its etcd.
    fn report(&mut self, node: NodeId) {
        let mut report = report(1);
        report.node = node;
        report.addresses = vec![self.addresses[&node]];
        self.propose(Command::Report(report));
    }
}

fn any_event() -> impl Strategy<Value = Event> {
    let n = 0..8_usize;
    prop_oneof![
        3 => Just(Event::Join),
        1 => n.clone().prop_map(Event::Remove),
        2 => n.clone().prop_map(Event::LoseData),
        1 => any::<u8>().prop_map(Event::Move),
        1 => n.clone().prop_map(Event::Swap),
        2 => n.clone().prop_map(Event::Report),
        1 => Just(Event::PowerCut),
        2 => n.clone().prop_map(Event::Down),
        2 => n.clone().prop_map(Event::Up),
        12 => any::<bool>().prop_map(|crashes| Event::Tick { crashes }),
        2 => n.prop_map(Event::Repeat),
    ]
}

/// The same events, and steps from old lists.
fn any_event_or_old_list() -> impl Strategy<Value = Event> {
    prop_oneof![
        6 => any_event(),
        1 => (0..12_usize).prop_map(Event::StaleTick),
    ]
}

/// Runs all events, then ticks without faults until nothing is left to do.
fn run_events(founders: u8, events: &[Event]) -> Result<(), TestCaseError> {
    let mut world = World::new(founders);
    for event in events {
        world.apply_event(event);
    }
    world.heal();
    let last = (0..200).map(|_| world.tick(false)).find(Option::is_none);
    prop_assert_eq!(last, Some(None), "no end of steps");
    let plan = world.replica.state.etcd().clone();
    prop_assert!(world.has_quorum());
    prop_assert_eq!(plan.leftover_members().len(), 0);
    for node in world.replica.state.control_plane_ids() {
        let record = plan.node(&node).unwrap();
        let EtcdMemberPhase::Voter { member_id } = record.phase else {
            panic!("{record:?} does not vote; etcd: {:#?}", world.members);
        };
        let member = world.members.iter().find(|m| m.id == member_id).unwrap();
        prop_assert_eq!(&member.peer_urls[0], &record.peer.url);
    }
    prop_assert_eq!(world.members.len(), plan.nodes().len());
    Ok(())
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(crate::properties::cases(1000)))]

    #[test]
    fn after_any_faults_every_control_plane_node_votes(
        founders in 1..=3_u8,
        events in proptest::collection::vec(any_event(), 0..60),
    ) {
        run_events(founders, &events)?;
    }

    #[test]
    fn a_wrong_record_from_an_old_list_is_corrected_in_the_end(
        founders in 1..=3_u8,
        events in proptest::collection::vec(any_event_or_old_list(), 0..60),
    ) {
        run_events(founders, &events)?;
    }
}

/// Two old lists in a row: by the first a voter is taken for gone, by the second the member of a
/// removed node. Their nodes stop both, so with three of four left the second must be ignored.
#[test]
fn a_removed_nodes_member_is_still_needed_when_another_was_taken_for_gone() {
    use Event::{Join, Remove, StaleTick, Tick};
    let tick = || Tick { crashes: false };
    let mut events = vec![tick(), tick(), Join, tick(), tick(), Join, tick(), tick()];
    events.extend([Remove(3), StaleTick(4), StaleTick(4)]);
    run_events(2, &events).unwrap();
}
