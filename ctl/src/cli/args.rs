//! Options of every command. Parses arguments and decides nothing.

use std::ffi::OsString;
use std::time::Duration;

use clap::error::ErrorKind;
use clap::{Arg, ArgMatches, Args, Command};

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

/// Rejects a list that is given both before and after a word of the command. clap keeps only the later values.
pub(super) fn reject_dropped_values(
    line: &[OsString],
    command: &Command,
    matches: &ArgMatches,
) -> Result<(), clap::Error> {
    let switches = short_switches(command, matches);
    let lists =
        [("nodes", 'n', &["--node"][..]), ("endpoints", 'e', &["--endpoint", "--endpoints"])];
    for (id, short, long) in lists {
        let words = line.iter().take_while(|word| *word != "--").filter_map(|word| word.to_str());
        let names = words.filter_map(|word| word.split('=').next());
        // A short option may follow switches in one word: `-fn cp-1`.
        let is_short = |letters: &str| letters.trim_start_matches(&switches[..]).starts_with(short);
        let is_it =
            |name: &&str| name.strip_prefix('-').is_some_and(is_short) || long.contains(name);
        if names.filter(is_it).count() > matches.get_raw_occurrences(id).map_or(0, Iterator::count)
        {
            let message = format!(
                "-{short} is given before and after a word of the command\n\
                 try: one -{short} with a list, separated by commas\n"
            );
            return Err(clap::Error::raw(ErrorKind::ArgumentConflict, message));
        }
    }
    Ok(())
}

/// Returns the short options without a value of the command that was chosen.
fn short_switches(command: &Command, matches: &ArgMatches) -> Vec<char> {
    if let Some((name, below)) = matches.subcommand()
        && let Some(command) = command.find_subcommand(name)
    {
        return short_switches(command, below);
    }
    let switches = command.get_arguments().filter(|argument| !argument.get_action().takes_values());
    switches.filter_map(Arg::get_short).collect()
}
