//! `components outdated`: compares a cluster with upstream. Only the workstation contacts upstream.

use std::collections::BTreeSet;

use clap::Args;
use muster_release::{Architecture, ProgramVersion};
use muster_types::text::short_list;
use serde::Serialize;

use super::image::ask_nodes;
use super::inventory::Inventory;
use super::plan;
use super::target::Target;
use crate::cli::failure::{CommandError, CommandFailure, ExitCode, Incomplete};
use crate::client::ApiClient;
use crate::components::upstream::{KubernetesChoice, Upstream};
use crate::output::{Printer, Render, or_dash, table};

/// Compare the cluster's components with upstream's newest patches; exit with 2 if any is outdated
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  musterctl components outdated\n  musterctl components outdated -o json\n\n\
    The command upgrade-k8s rolls out the versions that this one shows."
)]
pub(crate) struct Outdated {
    #[command(flatten)]
    upstream: Upstream,
}

#[derive(Debug, thiserror::Error)]
#[error("upstream has newer versions of {}\ntry: musterctl upgrade-k8s", .0.join(", "))]
struct HasPatches(Vec<&'static str>);

/// As for the differences of `config diff`.
impl CommandError for HasPatches {
    fn exit_code(&self) -> ExitCode {
        ExitCode::Usage
    }
}

impl Outdated {
    pub(crate) async fn run(
        self,
        api: &mut ApiClient,
        out: &mut Printer<'_>,
    ) -> Result<(), CommandFailure> {
        let inventory = Inventory::of(&plan::kubernetes_nodes(api).await?).with_etcd(api).await?;
        // Upstream releases all architectures together, but a mirror may have only that of the cluster.
        let (nodes, _) = ask_nodes(api).await?;
        let architecture = nodes.iter().find_map(|node| node.architecture.parse().ok());
        let architecture = architecture.unwrap_or(Architecture::X86_64);
        let minor = inventory.minor()?;
        let choice = KubernetesChoice::Minor(minor);
        let target = Target::find(&choice, false, &inventory, &self.upstream, architecture)?;
        let comparison = Comparison::of(&inventory, target.components());
        out.show(&comparison)?;
        comparison.verdict()
    }
}

#[derive(Debug, Serialize)]
struct Comparison {
    components: Vec<ComparedComponent>,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct ComparedComponent {
    component: &'static str,
    running: BTreeSet<ProgramVersion>,
    newest: ProgramVersion,
    outdated_nodes: BTreeSet<String>,
    /// The nodes that report no version of it.
    unknown_nodes: BTreeSet<String>,
}

impl Comparison {
    /// Leaves out the components that no node has.
    fn of(
        inventory: &Inventory,
        newest: impl Iterator<Item = (&'static str, &'static str, ProgramVersion)>,
    ) -> Self {
        let mut components = Vec::new();
        for (component, program, newest) in newest {
            let installed = || inventory.programs.iter().filter(|one| one.program == program);
            if installed().next().is_none() {
                continue;
            }
            let outdated =
                installed().filter(|one| one.version.is_some_and(|version| version < newest));
            let unknown = installed().filter(|one| one.version.is_none());
            components.push(ComparedComponent {
                component,
                running: inventory.versions(program).collect(),
                newest,
                outdated_nodes: outdated.map(|one| one.node.clone()).collect(),
                unknown_nodes: unknown.map(|one| one.node.clone()).collect(),
            });
        }
        Self { components }
    }

    /// An unknown version may be an outdated one, so it is no success.
    fn verdict(&self) -> Result<(), CommandFailure> {
        let mut outdated = Vec::new();
        let mut unknown = Vec::new();
        for ComparedComponent { component, outdated_nodes, unknown_nodes, .. } in &self.components {
            if !outdated_nodes.is_empty() {
                outdated.push(*component);
            }
            if !unknown_nodes.is_empty() {
                unknown.push(format!(
                    "the version of {component} on {} is unknown",
                    names(unknown_nodes)
                ));
            }
        }
        if outdated.is_empty() {
            Incomplete::check(&unknown, ExitCode::Failed)
        } else {
            Err(HasPatches(outdated).into())
        }
    }
}

fn names(nodes: &BTreeSet<String>) -> String {
    short_list(&Vec::from_iter(nodes.clone()))
}

impl Render for Comparison {
    fn text(&self) -> String {
        let rows = self.components.iter().map(|one| {
            let mut running: Vec<_> = one.running.iter().map(ToString::to_string).collect();
            running.extend((!one.unknown_nodes.is_empty()).then(|| "unknown".to_owned()));
            [
                one.component.to_owned(),
                running.join(", "),
                one.newest.to_string(),
                or_dash(names(&one.outdated_nodes)),
            ]
        });
        table(["COMPONENT", "RUNNING", "NEWEST", "OUTDATED ON"], rows)
    }
}

#[cfg(test)]
mod tests {
    use muster_messages::operator::{KubernetesNode, KubernetesUnit};

    use super::*;

    fn node(kubelet: &str, runc: &str) -> KubernetesNode {
        let units =
            [("kubelet", kubelet), ("containerd", "2.3.9")].map(|(name, version)| KubernetesUnit {
                name: name.to_owned(),
                version: version.to_owned(),
                ..KubernetesUnit::default()
            });
        let program_versions = [("runc".to_owned(), runc.to_owned())].into();
        KubernetesNode { units: units.into(), program_versions, ..KubernetesNode::default() }
    }

    #[test]
    fn only_known_and_current_versions_on_all_nodes_are_a_success() {
        let exit_code = |other: KubernetesNode| {
            let newest = [("kubelet", "1.37.4"), ("runc", "1.5.4"), ("helm", "4.3.3")];
            let newest = newest.map(|(name, version)| (name, name, version.parse().unwrap()));
            let inventory = Inventory::of(&[node("1.37.4", "1.5.4"), other]);
            Comparison::of(&inventory, newest.into_iter())
                .verdict()
                .err()
                .map(|error| error.exit_code())
        };
        assert_eq!(exit_code(node("1.37.4", "1.5.4")), None);
        assert_eq!(exit_code(node("1.37.5", "1.6.0")), None);
        assert_eq!(exit_code(node("1.37.4", "1.5.3")), Some(ExitCode::Usage));
        assert_eq!(exit_code(node("1.36.9", "")), Some(ExitCode::Usage));
        assert_eq!(exit_code(node("1.37.4", "")), Some(ExitCode::Failed));
        assert_eq!(exit_code(KubernetesNode::default()), Some(ExitCode::Failed));
    }
}
