//! The command line of `musterd identity`.

use std::path::PathBuf;

use clap::{Args as ClapArgs, Subcommand};
use muster_types::NodeName;

#[derive(Debug, Clone, Subcommand)]
pub enum IdentityCommand {
    /// Let the node start on this machine, after a new mainboard or a move of its disk
    ///
    /// It still does not start while another machine runs as this node.
    Keep,
    New(NewIdentity),
}

/// Make a clone a new machine: erase the original's keys, data and pods from it, and join again
///
/// The original is not changed. The clone founds no cluster.
#[derive(Debug, Clone, ClapArgs)]
pub struct NewIdentity {
    /// Name of the new node [default: the host name; if that is the original's, with four more digits]
    #[arg(long, value_name = "NAME")]
    pub(super) name: Option<NodeName>,
    /// Join as a worker with the token in this file, or - for standard input; rewrites node.yaml
    #[arg(long, value_name = "FILE")]
    pub(super) token_file: Option<PathBuf>,
    /// Erase the data of a control-plane node, or of a member that no other machine was seen to run as
    #[arg(long)]
    pub(super) yes: bool,
}
