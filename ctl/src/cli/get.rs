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
    #[command(visible_aliases = ["machineconfig", "mc"])]
    Config(GetConfig),
}
