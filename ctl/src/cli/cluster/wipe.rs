//! `cluster wipe`.

use std::path::PathBuf;

use clap::Args;
use muster_types::{NodeName, Role};
use serde::Serialize;

use super::error::LocalError;
use super::find;
use crate::cli::confirm::confirm;
use crate::cli::failure::CommandFailure;
use crate::cli::parse;
use crate::context::ContextStore;
use crate::local::LocalCluster;
use crate::output::{Printer, Render};

/// Cut the power of a node of a local cluster, and erase its disk
#[derive(Debug, Args)]
pub(crate) struct WipeMachine {
    /// Name of the node
    #[arg(value_name = "NODE", value_parser = parse::node_name)]
    node: NodeName,
    /// Name of the cluster
    #[arg(value_name = "NAME", default_value = "demo", value_parser = parse::cluster_name)]
    name: NodeName,
    /// Erase it without a question
    #[arg(long)]
    yes: bool,
}

impl WipeMachine {
    pub(crate) async fn run(
        self,
        store: &ContextStore,
        out: &mut Printer<'_>,
    ) -> Result<(), CommandFailure> {
        let Self { node, name, yes } = self;
        let directory = find::directory(store, name.as_str())?;
        let cluster = LocalCluster::open(directory).map_err(LocalError::from)?;
        let target = find::node(&cluster.record, &node)?;
        cluster.check_new_disk("wipe").map_err(LocalError::from)?;
        let mut others = cluster.record.nodes.iter().filter(|other| other.name != node);
        if !others.any(|other| other.role == Role::ControlPlane) {
            return Err(LocalError::OnlyControlPlane { name: name.to_string(), node }.into());
        }
        let question = format!(
            "Cut the power of {node} of the local cluster {name}, and erase its identity and all of its data?"
        );
        confirm(yes, &format!("this erases the disk of {node}"), &question)?;
        cluster.wipe(target).await.map_err(LocalError::from)?;
        let role = target.role;
        Ok(out.show(&WipeView { name, directory: cluster.directory, node, role })?)
    }
}

#[derive(Debug, Serialize)]
struct WipeView {
    name: NodeName,
    directory: PathBuf,
    node: NodeName,
    role: Role,
}

impl Render for WipeView {
    fn prose(&self) -> String {
        let Self { name, node, role, .. } = self;
        let promote = match role {
            Role::ControlPlane => format!("\n  musterctl node promote {node} --context {name}"),
            Role::Worker => String::new(),
        };
        format!(
            "{node} is off, and its disk is empty. It can join as a new node once the old one is removed.\n\n\
             Next:\n  \
             musterctl node remove {node} --context {name}\n  \
             musterctl cluster start {name}{promote}"
        )
    }
}
