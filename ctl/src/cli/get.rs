//! `get`: lists by the name of what they contain, as kubectl and talosctl have them. Each is another
//! command of this program.

use clap::Subcommand;

use super::config::Get as GetConfig;
use super::members::Members;
use super::service::Services;

/// List nodes, services, tokens, operators or contexts, or show the configuration
#[derive(Debug, Subcommand)]
pub(crate) enum GetCommand {
    /// The same as `members`
    #[command(visible_aliases = ["members", "node"])]
    Nodes(Members),
    /// The same as `services`
    #[command(visible_alias = "units")]
    Services(Services),
    /// The same as `token list`
    #[command(after_help = "Examples:\n  musterctl get tokens")]
    Tokens,
    /// The same as `operator list`
    #[command(after_help = "Examples:\n  musterctl get operators")]
    Operators,
    /// The same as `context list`
    #[command(after_help = "Examples:\n  musterctl get contexts")]
    Contexts,
    /// The same as `config get`
    Config(GetConfig),
    /// Show the effective configuration of a node as one document [default: of the node that answers]
    #[command(
        visible_alias = "mc",
        after_help = "Examples:\n  \
        musterctl get machineconfig -n worker-1\n  \
        musterctl get mc -n worker-1 --show-secrets      as `apply-config` takes it"
    )]
    Machineconfig(GetConfig),
}
