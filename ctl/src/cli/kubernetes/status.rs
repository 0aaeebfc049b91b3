//! `kubernetes status`: the Nodes and the units of all members.

use clap::Args;
use muster_messages::hello::NodeRole;
use muster_messages::operator::{
    Cordon, KubernetesNode, KubernetesStatusReply, KubernetesStatusRequest, KubernetesUnit, unit,
};
use muster_types::kubernetes::{API_SERVER, CONTAINERD, KUBELET};
use serde::Serialize;

use crate::cli::failure::CommandFailure;
use crate::cli::watch::Watch;
use crate::client::ApiClient;
use crate::output::{Printer, Render, non_empty, or_dash, table};

/// Show readiness, cordons, units and versions of Kubernetes; also while its API is away
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  \
    musterctl kubernetes status\n  \
    musterctl kubernetes status -n role=worker --watch")]
pub(crate) struct Status {
    #[command(flatten)]
    watch: Watch,
}

impl Status {
    pub(super) async fn run(
        self,
        api: &mut ApiClient,
        out: &mut Printer<'_>,
    ) -> Result<(), CommandFailure> {
        self.watch.run(out, async |out| show(api, out).await).await
    }
}

async fn show(api: &mut ApiClient, out: &mut Printer<'_>) -> Result<(), CommandFailure> {
    let request = KubernetesStatusRequest::default();
    let mut reply = api.kubernetes_status("ask for the status of Kubernetes", request).await?;
    reply.nodes = api.keep_target_nodes(reply.nodes, |node| &node.name).await?;
    Ok(out.show(&StatusView::from(reply))?)
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct StatusView {
    nodes: Vec<NodeView>,
    api_problem: Option<String>,
    warnings: Vec<String>,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct NodeView {
    name: String,
    role: String,
    /// `None` without a Node, like `schedulable`.
    ready: Option<bool>,
    schedulable: Option<bool>,
    cordon: Option<CordonView>,
    kubelet_version: Option<String>,
    runtime_version: Option<String>,
    /// `None` on a node that reports no API server.
    api_server_ready: Option<bool>,
    /// Those that it holds.
    floating_addresses: Vec<String>,
    problem: Option<String>,
    unreachable: Option<String>,
    units: Vec<UnitView>,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct UnitView {
    name: String,
    phase: String,
    version: Option<String>,
    waiting_for: Option<String>,
}

#[derive(Debug, Serialize)]
pub(super) struct CordonView {
    by: &'static str,
    operator: Option<String>,
}

impl From<Cordon> for CordonView {
    fn from(cordon: Cordon) -> Self {
        let operator = non_empty(cordon.operator);
        let by = match operator {
            _ if cordon.by_rollout => "rollout",
            Some(_) => "operator",
            None => "other",
        };
        Self { by, operator }
    }
}

impl CordonView {
    fn owner(&self) -> String {
        match &self.operator {
            Some(name) => format!("operator {name}"),
            None if self.by == "rollout" => "a rollout".to_owned(),
            None => "another client".to_owned(),
        }
    }
}

impl From<KubernetesStatusReply> for StatusView {
    fn from(reply: KubernetesStatusReply) -> Self {
        let KubernetesStatusReply { nodes, api_problem, warnings } = reply;
        let nodes = nodes.into_iter().map(|node| NodeView::of(node, api_problem.is_empty()));
        Self { nodes: nodes.collect(), api_problem: non_empty(api_problem), warnings }
    }
}

impl NodeView {
    fn of(node: KubernetesNode, has_api: bool) -> Self {
        let KubernetesNode { name, role, unreachable, waiting_for, units, object, .. } = node;
        let unit = |name: &str| units.iter().find(|unit| unit.name == name);
        let version = |name: &str| non_empty(unit(name)?.version.clone());
        let (has_node, object) = (object.is_some(), object.unwrap_or_default());
        // The node's own answer is newer than its Node, and needs no API.
        let kubelet = version(KUBELET)
            .or_else(|| non_empty(object.kubelet_version.trim_start_matches('v').to_owned()));
        let runtime = version(CONTAINERD).map(|version| format!("{CONTAINERD}://{version}"));
        let missing = (has_api && !has_node).then(|| "it has no Node".to_owned());
        Self {
            name,
            role: NodeRole::word_of(role),
            ready: has_node.then_some(object.problem.is_none()),
            schedulable: has_node.then_some(object.cordon.is_none()),
            cordon: object.cordon.map(CordonView::from),
            kubelet_version: kubelet,
            runtime_version: runtime.or(non_empty(object.runtime_version)),
            api_server_ready: unit(API_SERVER).map(|unit| unit.waiting_for.is_empty()),
            floating_addresses: node.floating_addresses,
            problem: non_empty(waiting_for)
                .map(|condition| format!("waits for {condition}"))
                .or(object.problem)
                .or(missing),
            unreachable: non_empty(unreachable),
            units: units.into_iter().map(UnitView::from).collect(),
        }
    }

    fn row(&self) -> [String; 8] {
        let word = |flag: Option<bool>, unknown: &str| {
            flag.map_or(unknown, |flag| if flag { "yes" } else { "no" }).to_owned()
        };
        let cordon = self.cordon.as_ref().map(|cordon| format!("no, by {}", cordon.owner()));
        let has_server = self.role == NodeRole::ControlPlane.word();
        [
            self.name.clone(),
            self.role.clone(),
            word(self.ready, "unknown"),
            cordon.unwrap_or_else(|| word(self.schedulable, "unknown")),
            word(self.api_server_ready, if has_server { "unknown" } else { "-" }),
            or_dash(self.kubelet_version.clone().unwrap_or_default()),
            or_dash(self.runtime_version.clone().unwrap_or_default()),
            or_dash(
                self.unreachable.as_ref().or(self.problem.as_ref()).cloned().unwrap_or_default(),
            ),
        ]
    }
}

impl From<KubernetesUnit> for UnitView {
    fn from(unit: KubernetesUnit) -> Self {
        let KubernetesUnit { name, phase, version, waiting_for } = unit;
        let phase = unit::Phase::word_of(phase);
        Self { name, phase, version: non_empty(version), waiting_for: non_empty(waiting_for) }
    }
}

impl Render for StatusView {
    fn text(&self) -> String {
        let heads =
            ["NODE", "ROLE", "READY", "SCHEDULABLE", "API READY", "KUBELET", "RUNTIME", "PROBLEM"];
        let units = self.nodes.iter().flat_map(|node| {
            node.units.iter().map(|unit| {
                [
                    node.name.clone(),
                    unit.name.clone(),
                    unit.phase.clone(),
                    or_dash(unit.version.clone().unwrap_or_default()),
                    or_dash(unit.waiting_for.clone().unwrap_or_default()),
                ]
            })
        });
        let units = table(["NODE", "UNIT", "STATE", "VERSION", "WAITS FOR"], units);
        format!("{}\n\n{units}", table(heads, self.nodes.iter().map(NodeView::row)))
    }

    fn prose(&self) -> String {
        let api = self.api_problem.iter().map(|why| {
            format!("Readiness and cordons are unknown without the API of Kubernetes: {why}.")
        });
        let warnings = self.warnings.iter().map(|warning| format!("Warning: {warning}."));
        let floating = self.nodes.iter().flat_map(|node| {
            node.floating_addresses
                .iter()
                .map(|address| format!("{} holds the floating address {address}.", node.name))
        });
        floating.chain(api).chain(warnings).collect::<Vec<_>>().join("\n")
    }
}

#[cfg(test)]
mod tests {
    use muster_messages::operator::NodeObject;

    use super::*;
    use crate::output::testing::all_formats;

    #[test]
    fn kubernetes_is_shown_in_every_form() {
        let unit = |name: &str, waiting_for: &str| KubernetesUnit {
            name: name.to_owned(),
            phase: unit::Phase::Running.into(),
            version: "1.34.3".to_owned(),
            waiting_for: waiting_for.to_owned(),
        };
        let server = KubernetesNode {
            name: "cp-1".to_owned(),
            role: NodeRole::ControlPlane.into(),
            units: vec![unit(API_SERVER, "kube-apiserver: etcd"), unit(KUBELET, "")],
            object: Some(NodeObject::default()),
            floating_addresses: vec!["10.0.0.10".to_owned()],
            ..KubernetesNode::default()
        };
        let lost = KubernetesNode {
            name: "worker-1".to_owned(),
            role: NodeRole::Worker.into(),
            unreachable: "worker-1 did not answer".to_owned(),
            object: Some(NodeObject {
                problem: Some("Kubelet stopped posting node status.".to_owned()),
                cordon: Some(Cordon { by_rollout: false, operator: "alice".to_owned() }),
                kubelet_version: "v1.33.4".to_owned(),
                runtime_version: "containerd://2.1.9".to_owned(),
            }),
            ..KubernetesNode::default()
        };
        let reply = KubernetesStatusReply {
            nodes: vec![server, lost],
            api_problem: String::new(),
            warnings: vec!["kubelet is too old".to_owned()],
        };
        insta::assert_snapshot!(all_formats(&StatusView::from(reply)));
    }
}
