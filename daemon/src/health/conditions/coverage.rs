//! Where a condition applies, and whether its rule has seen all that it reads. Pure.
//!
//! The rules only look for findings. So none of them can pass, or drop its condition, for lack of an answer.

use muster_messages::operator as wire;
use muster_state::{ClusterState, Member};
use muster_types::text::short_list;

use crate::config::agreed;
use crate::health::inputs::{HealthInputs, InputCost, UNCONFIRMED};

/// The clusters to which a condition applies. In others it is left out.
#[derive(Clone, Copy)]
pub(super) enum Scope {
    Always,
    Kubernetes,
    /// The replicated state decides, so the result of a call cannot.
    If(fn(&ClusterState) -> bool),
    /// Some node has the feature. One that has not answered may have it.
    AnyNode(fn(&wire::NodeStatusReply) -> bool),
    /// Muster runs the pod network, or another one gives the nodes addresses that a probe can use.
    PodNetwork,
}

impl Scope {
    pub(super) fn includes(self, inputs: &HealthInputs) -> bool {
        let kubernetes = inputs.state.kubernetes();
        match self {
            Self::Always => true,
            Self::Kubernetes => kubernetes.is_some(),
            Self::If(applies) => applies(inputs.state),
            Self::AnyNode(has) => {
                inputs.nodes.iter().any(|node| !node.unreachable.is_empty() || has(node))
            }
            Self::PodNetwork => kubernetes.is_some_and(|kubernetes| {
                kubernetes.network.has_bridge
                    || Self::AnyNode(|node| !node.pod_network_address.is_empty()).includes(inputs)
            }),
        }
    }
}

/// An input of a rule.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Source {
    /// This node's view of Raft and of gossip, which is always there.
    Memory,
    /// The replicated state, which a leader must confirm.
    State,
    /// The cluster's configuration, which this node must be able to read.
    Config,
    /// Which nodes and members of etcd answer. The rule itself judges a silence.
    Answers,
    /// The status of every member.
    Nodes,
    /// The status of every control-plane node.
    ControlPlane,
    /// The status of every member of etcd.
    Etcd,
    /// The probes that every control-plane node sends.
    ControlPlaneProbes,
    /// The probes that a sample of the workers sends.
    WorkerProbes,
    /// A probe of this node. Its result is a [`Probed`](crate::health::inputs::Probed).
    Probe,
}

/// The part of a source that is missing.
#[derive(Debug)]
pub(super) struct Gap {
    pub(super) why: String,
    /// The nodes whose answer it lacks.
    pub(super) nodes: Vec<String>,
}

impl Gap {
    pub(super) const fn because(why: String) -> Self {
        Self { why, nodes: Vec::new() }
    }

    fn of_nodes<'a>(what: &str, names: impl Iterator<Item = &'a String>) -> Option<Self> {
        let nodes: Vec<_> = names.cloned().collect();
        (!nodes.is_empty()).then(|| Self { why: format!("{what} {}", short_list(&nodes)), nodes })
    }

    fn silent<'a>(names: impl Iterator<Item = &'a String>) -> Option<Self> {
        Self::of_nodes("no answer from", names)
    }
}

impl Source {
    pub(super) const fn cost(self) -> InputCost {
        match self {
            Self::Memory | Self::State | Self::Config => InputCost::Local,
            Self::Answers | Self::Nodes | Self::ControlPlane | Self::Etcd => InputCost::Status,
            Self::ControlPlaneProbes | Self::WorkerProbes | Self::Probe => InputCost::Probes,
        }
    }

    pub(super) fn gap(self, inputs: &HealthInputs) -> Option<Gap> {
        let is_control_plane =
            |name: &&String| inputs.state.find(name).is_ok_and(Member::is_control_plane);
        let silent = inputs.nodes.iter().filter(|node| !node.unreachable.is_empty());
        let silent = silent.map(|node| &node.name);
        let probers = inputs.probes.silent.iter();
        match self {
            Self::Memory | Self::Answers | Self::Probe => None,
            Self::State => inputs.leaderless.as_ref().map(|_| Gap::because(UNCONFIRMED.to_owned())),
            Self::Config => {
                let error = agreed::of_state(inputs.state).err()?;
                Some(Gap::because(format!("this node cannot read the configuration: {error}")))
            }
            Self::Nodes => Gap::silent(silent),
            Self::ControlPlane => Gap::silent(silent.filter(is_control_plane)),
            Self::Etcd => etcd_gap(inputs),
            Self::ControlPlaneProbes => Gap::silent(probers.filter(is_control_plane)),
            Self::WorkerProbes => Gap::silent(probers.filter(|name| !is_control_plane(name))),
        }
    }
}

fn etcd_gap(inputs: &HealthInputs) -> Option<Gap> {
    let Some(members) = inputs.etcd.as_ref().filter(|members| !members.is_empty()) else {
        return Some(Gap::because("no member of etcd runs".to_owned()));
    };
    let silent = members.iter().filter(|member| !member.unreachable.is_empty());
    let silent = silent.map(|member| &member.node);
    if silent.clone().all(|name| inputs.node(name).is_none()) {
        return Gap::silent(silent);
    }
    Gap::of_nodes("no answer from the etcd of", silent)
}
