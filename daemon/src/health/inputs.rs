//! The inputs of the rules, grouped by the cost of gathering them.

use std::collections::{BTreeMap, BTreeSet};

use muster_kubernetes::api::addons::StuckNode;
use muster_messages::operator as wire;
use muster_state::ClusterState;
use muster_state::rollout::Rollout;
use muster_types::{NodeId, NodeName, UnixMillis};

use super::blocked_ports::BlockedPath;
use super::finding::{Finding, RuleOutcome, found};
use crate::etcd::comparison::DataComparison;

/// The reason why nothing follows from the state of a node without a leader.
pub(super) const UNCONFIRMED: &str = "no leader confirms this node's state";

/// The result of a probe, or the reason why there is none.
#[derive(Debug, Clone)]
pub(crate) struct Probed<T>(Result<T, String>);

impl<T> Probed<T> {
    /// Applies a rule to the result. Without one the outcome is unknown.
    pub(crate) fn judge(&self, rule: impl FnOnce(&T) -> RuleOutcome) -> RuleOutcome {
        self.0.as_ref().map_or_else(|why| RuleOutcome::Unknown(why.clone()), rule)
    }
}

impl<T> From<Result<T, String>> for Probed<T> {
    fn from(result: Result<T, String>) -> Self {
        Self(result)
    }
}

impl<T> Default for Probed<T> {
    fn default() -> Self {
        Self(Err("it was not probed".to_owned()))
    }
}

/// The work that gathers inputs. Each level includes those before it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum InputCost {
    /// This node's memory: its replica, Raft and gossip. No I/O.
    Local,
    /// One status call to each node and to each member of etcd.
    Status,
    /// Probes of ports, reads through both quorums, and hashes of etcd's data.
    Probes,
}

/// Everything that the rules read. Parts that were not gathered are empty.
#[derive(Debug)]
pub(crate) struct HealthInputs<'a> {
    pub(crate) state: &'a ClusterState,
    pub(crate) now: UnixMillis,
    /// The current rollout, or the plan of a dry run.
    pub(crate) rollout: Option<&'a Rollout>,
    /// The time that the rollout's windows and deadlines use.
    pub(crate) rollout_time: UnixMillis,
    /// The reason why no leader confirms `state`.
    pub(crate) leaderless: Option<String>,
    pub(crate) raft_voters: BTreeSet<NodeId>,
    /// Members that did not answer. For one that was not asked, gossip decides.
    pub(crate) silent: BTreeSet<NodeId>,
    /// This node's last listing of the Nodes has succeeded, so the next two fields are current.
    pub(crate) has_listed_nodes: bool,
    pub(crate) cordoned: BTreeSet<NodeName>,
    /// What each Node under pressure lacks.
    pub(crate) shortages: BTreeMap<NodeName, &'static str>,
    /// The members that have vanished together with too many others.
    pub(crate) mass_failure: BTreeSet<NodeId>,
    /// From [`InputCost::Status`] on.
    pub(crate) nodes: Vec<wire::NodeStatusReply>,
    /// From [`InputCost::Status`] on.
    pub(crate) etcd: Option<Vec<wire::EtcdMemberStatus>>,
    /// From [`InputCost::Status`] on: the reasons, apart from those in the state, why nodes do not get the cluster's release.
    pub(crate) convergence_obstacles: BTreeMap<NodeId, String>,
    pub(crate) probes: HealthProbes,
}

/// The inputs of [`InputCost::Probes`].
#[derive(Debug, Default)]
pub(crate) struct HealthProbes {
    /// Control-plane nodes, each with its probes of the others' ports.
    pub(crate) ports: Vec<wire::NodeStatusReply>,
    /// Some workers, each with its probes of the control plane.
    pub(crate) workers: Vec<wire::NodeStatusReply>,
    /// The nodes that were asked for those probes, and have not answered.
    pub(crate) silent: Vec<String>,
    /// etcd's members.
    pub(crate) listed: Probed<Vec<wire::EtcdMember>>,
    /// The ids that each member of etcd lists, by the name of its node.
    pub(crate) member_lists: Vec<(String, BTreeSet<String>)>,
    pub(crate) alarms: Probed<Vec<wire::EtcdAlarm>>,
    pub(crate) data: Probed<DataComparison>,
    pub(crate) addons: AddonReports,
    /// The reason for each gate that holds up the rollout.
    pub(crate) closed_gates: Vec<String>,
    /// The paths from this node through another pod network that are broken.
    pub(crate) other_network: Probed<Vec<Finding>>,
}

/// What the API of Kubernetes says about add-ons.
#[derive(Debug, Default)]
pub(crate) struct AddonReports {
    pub(crate) workloads: Probed<Vec<String>>,
    pub(crate) apis: Probed<Vec<String>>,
    pub(crate) stuck_nodes: Probed<Vec<StuckNode>>,
    /// The pods that a fence would release, for each member that is down.
    pub(crate) waiting_pods: Probed<Vec<(NodeName, Vec<String>)>>,
    /// The API has not answered in time, so a call with more time may get further.
    pub(crate) is_late: bool,
}

impl<'a> HealthInputs<'a> {
    /// Creates the inputs that follow from the state alone.
    pub(crate) fn new(state: &'a ClusterState, now: UnixMillis) -> Self {
        Self {
            state,
            now,
            rollout: state.rollout().map(AsRef::as_ref),
            rollout_time: now,
            leaderless: None,
            raft_voters: BTreeSet::new(),
            silent: BTreeSet::new(),
            has_listed_nodes: false,
            cordoned: BTreeSet::new(),
            shortages: BTreeMap::new(),
            mass_failure: BTreeSet::new(),
            nodes: Vec::new(),
            etcd: None,
            convergence_obstacles: BTreeMap::new(),
            probes: HealthProbes::default(),
        }
    }

    pub(crate) fn answering(&self) -> impl Iterator<Item = &wire::NodeStatusReply> + Clone {
        self.nodes.iter().filter(|node| node.unreachable.is_empty())
    }

    /// Returns the status of a node that has answered.
    pub(crate) fn node(&self, name: &str) -> Option<&wire::NodeStatusReply> {
        self.answering().find(|node| node.name == name)
    }

    /// Applies a rule to each node that has answered.
    pub(crate) fn each_node(
        &self,
        rule: impl Fn(&wire::NodeStatusReply) -> Option<String>,
    ) -> RuleOutcome {
        found(self.answering().filter_map(|node| Some(Finding::on(&node.name, rule(node)?))))
    }

    /// Qualifies findings in the state, which may be old without a leader.
    pub(crate) fn confirmed(&self, findings: Vec<String>) -> RuleOutcome {
        match self.leaderless {
            None => found(findings),
            Some(_) => RuleOutcome::Unknown(UNCONFIRMED.to_owned()),
        }
    }

    /// Qualifies a comparison of the nodes that answer. In a minority only its findings count.
    pub(crate) fn compared(&self, findings: Vec<impl Into<Finding>>) -> RuleOutcome {
        if findings.is_empty() && self.leaderless.is_some() {
            return RuleOutcome::Unknown("there is no majority to compare".to_owned());
        }
        found(findings)
    }

    /// Like [`Self::compared`], with the command that probes each path.
    pub(crate) fn blocked(&self, paths: Vec<BlockedPath>) -> RuleOutcome {
        let finding = |BlockedPath { text, from, to, port, is_udp }| {
            let address = self.state.find(&to).ok().and_then(|member| member.addresses.first());
            let target = address.zip(u16::try_from(port).ok());
            let next = target.map(|(address, port)| {
                let flag = if is_udp { " --udp" } else { "" };
                format!("probe {}{flag} -n NODE", std::net::SocketAddr::new(address.ip(), port))
            });
            Finding { text, node: Some(from), next }
        };
        self.compared(paths.into_iter().map(finding).collect::<Vec<_>>())
    }
}
