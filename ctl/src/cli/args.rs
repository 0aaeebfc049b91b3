//! Options of every command. Parses arguments and decides nothing.

use std::time::Duration;

use clap::Args;

use super::{candidates, parse};
use crate::client::{NodeArgument, parse_endpoint};
use crate::output::OutputFormat;

/// Options of every command.
#[derive(Debug, Args)]
pub(crate) struct Global {
    /// Cluster to use: the name of a context, or the path of its directory
    #[arg(
        long,
        global = true,
        value_name = "NAME",
        env = "MUSTER_CONTEXT",
        add = candidates::contexts(),
        help_heading = "Global"
    )]
    pub(crate) context: Option<String>,
    /// Ask this node instead of those of the context; may be repeated
    #[arg(short, long = "endpoint", alias = "endpoints", global = true, value_name = "ADDRESS[:PORT]",
        value_parser = parse_endpoint, value_delimiter = ',', help_heading = "Global")]
    pub(crate) endpoints: Vec<String>,
    /// Nodes that the command applies to: names, ids or addresses, separated by commas, `all` or `role=worker`; for
    /// commands about nodes
    #[arg(
        short,
        long = "node",
        global = true,
        value_name = "NODE,…",
        value_delimiter = ',',
        add = candidates::selectors(),
        help_heading = "Global"
    )]
    pub(crate) nodes: Vec<NodeArgument>,
    /// Output format
    #[arg(short, long, global = true, value_enum, default_value_t = OutputFormat::Table, help_heading = "Global")]
    pub(crate) output: OutputFormat,
    /// Timeout of one call [default: 10s]; with --wait, of the whole wait [default: 5m]
    #[arg(long, global = true, value_name = "DURATION", value_parser = parse::duration,
        allow_hyphen_values = true, help_heading = "Global")]
    pub(crate) timeout: Option<Duration>,
}
