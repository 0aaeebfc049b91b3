//! Errors of the `cluster` commands.

use std::path::PathBuf;

use muster_types::NodeName;

use crate::cli::failure::{CommandError, ExitCode};
use crate::cli::init::InitError;
use crate::cli::kubeconfig::KubeconfigError;
use crate::context::ContextError;
use crate::files::FileError;
use crate::local::{
    AddressError, ClusterRecordError, DockerError, LocalCluster, MachineError, MusterdNotFound,
};

/// Error of a `cluster` command.
#[derive(Debug, thiserror::Error)]
pub(crate) enum LocalError {
    #[error(transparent)]
    Init(#[from] InitError),
    #[error(transparent)]
    Context(#[from] ContextError),
    #[error(transparent)]
    File(#[from] FileError),
    #[error(transparent)]
    Record(#[from] ClusterRecordError),
    #[error(transparent)]
    Addresses(#[from] AddressError),
    #[error(transparent)]
    Program(#[from] MusterdNotFound),
    #[error(transparent)]
    Machine(#[from] MachineError),
    #[error(transparent)]
    Docker(#[from] DockerError),
    #[error(transparent)]
    Kubeconfig(#[from] KubeconfigError),
    #[error("{option} is only for --provider {provider}")]
    OtherProvider { option: &'static str, provider: &'static str },
    #[error(
        "{} is no file\ntry: --image with the raw image of Muster OS, which deploy/os/build.sh builds",
        .0.display()
    )]
    NoImage(PathBuf),
    #[error("there is no local cluster {name}{}", known(others))]
    Unknown { name: String, others: Vec<String> },
    #[error("the local cluster {name} has no node {node}\navailable: {}", others.join(", "))]
    UnknownNode { name: String, node: NodeName, others: Vec<String> },
    #[error(
        "no node of the local cluster {0} runs\n\
         nothing was changed\n\
         try: `musterctl cluster start {0}`"
    )]
    Stopped(String),
    #[error(
        "{node} is the only control-plane node of {name}, so the cluster would be lost\n\
         nothing was changed\n\
         try: `musterctl cluster destroy {name}`; `cluster create --from-backup` rebuilds a lost cluster"
    )]
    OnlyControlPlane { name: String, node: NodeName },
    #[error(
        "{why}\n\
         {node} was added, and is stopped; log: {log}\n\
         try: `musterctl health --context {name}`, then `musterctl cluster start {name}`"
    )]
    NotJoined { name: String, node: NodeName, why: String, log: String },
    #[error(
        "the local cluster {name} exists: {}\n\
         nothing was changed\n\
         try: {}`musterctl cluster destroy {name}`, or another --name",
        describe_nodes(running, stopped),
        if stopped.is_empty() { String::new() } else { format!("`musterctl cluster start {name}`, ") }
    )]
    Exists { name: String, running: Vec<NodeName>, stopped: Vec<NodeName> },
    #[error("directory {} is not empty\ntry: another --dir", .0.display())]
    DirectoryNotEmpty(PathBuf),
    #[error(
        "cannot keep the key that opens the cluster's backups: {}\nnothing was removed\ntry: move {} elsewhere, or delete it",
        muster_types::error::chain(.1), .0.display()
    )]
    KeyNotKept(PathBuf, FileError),
    #[error("no home directory\ntry: --dir DIR")]
    NoHome,
    #[error("context {0} belongs to a cluster that is not local\ntry: another name")]
    NotLocal(String),
    #[error(
        "{why}\n\
         all started {nodes} were stopped; logs: {logs}\n\
         try: `musterctl cluster destroy {name}` to remove everything"
    )]
    NotHealthy { name: String, why: String, nodes: &'static str, logs: String },
    #[error(
        "{0}\nthe cluster was removed\ntry: fewer nodes or a longer --timeout, if it was only slow"
    )]
    NotCreated(String),
    #[error(
        "{why}\nthe cluster was not removed: {reason}\ntry: `musterctl cluster destroy {name}`"
    )]
    NotRemoved { name: String, why: String, reason: String },
    #[error(
        "cluster {name} is healthy and running, but not in the kubeconfig (`musterctl kubeconfig` adds it): {reason}"
    )]
    NoKubeconfig { name: String, reason: String },
    #[error(
        "cluster {name} is healthy and running, but its context is not the current one \
         (`musterctl context use {name}` selects it, `musterctl cluster destroy {name}` ends the \
         cluster)"
    )]
    NotChosen { name: String, source: ContextError },
}

impl LocalError {
    /// Returns the error of a start whose nodes have been stopped again.
    pub(super) fn not_healthy(cluster: &LocalCluster, why: String) -> Self {
        let (name, logs) = (cluster.record.name.clone(), cluster.describe_log("*"));
        Self::NotHealthy { name, why, nodes: cluster.nouns().1, logs }
    }
}

/// Lists the nodes of a local cluster that run, and those that do not.
fn describe_nodes(running: &[NodeName], stopped: &[NodeName]) -> String {
    let list =
        |nodes: &[NodeName]| nodes.iter().map(NodeName::as_str).collect::<Vec<_>>().join(", ");
    match (running, stopped) {
        (running, []) => format!("all of its nodes run ({})", list(running)),
        ([], stopped) => format!("none of its nodes runs ({})", list(stopped)),
        (running, stopped) => format!("running: {}; stopped: {}", list(running), list(stopped)),
    }
}

fn known(others: &[String]) -> String {
    if others.is_empty() {
        "\ntry: `musterctl cluster create`".to_owned()
    } else {
        format!("\navailable: {}", others.join(", "))
    }
}

impl CommandError for LocalError {
    fn exit_code(&self) -> ExitCode {
        match self {
            Self::NotHealthy { .. }
            | Self::NotCreated(_)
            | Self::NotRemoved { .. }
            | Self::NotJoined { .. } => ExitCode::NotReady,
            Self::OtherProvider { .. } => ExitCode::Usage,
            Self::Init(_)
            | Self::Context(_)
            | Self::File(_)
            | Self::Record(_)
            | Self::Addresses(_)
            | Self::Program(_)
            | Self::Machine(_)
            | Self::Docker(_)
            | Self::Kubeconfig(_)
            | Self::NoKubeconfig { .. }
            | Self::Unknown { .. }
            | Self::UnknownNode { .. }
            | Self::Stopped(_)
            | Self::OnlyControlPlane { .. }
            | Self::Exists { .. }
            | Self::DirectoryNotEmpty(_)
            | Self::KeyNotKept(..)
            | Self::NoHome
            | Self::NoImage(_)
            | Self::NotLocal(_)
            | Self::NotChosen { .. } => ExitCode::Failed,
        }
    }
}
