//! The command line of `musterd`.

use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::LazyLock;
use std::time::Duration;

use clap::builder::{PathBufValueParser, TypedValueParser};
use clap::{Parser, Subcommand, ValueEnum};
use muster_state::feature_level::SUPPORTED;
use muster_types::{NodeName, Subnet};

use super::identity_args::IdentityCommand;
use crate::pki::operator_reset::Reset;
use crate::process::version::VERSION;

use crate::machine::node_paths::DEFAULT_CONFIG;

/// The value of `--config` for standard input.
pub(crate) const STDIN: &str = "-";

/// Returns the text of `--version`. `musterctl release build` reads it.
fn long_version() -> &'static str {
    static TEXT: LazyLock<String> =
        LazyLock::new(|| format!("{VERSION}\nfeature level {SUPPORTED}"));
    &TEXT
}

/// One node of a Muster cluster. All nodes use the same configuration file.
#[derive(Debug, Clone, Parser)]
#[command(name = "musterd", version = VERSION, long_version = long_version())]
pub struct Args {
    #[command(subcommand)]
    pub command: Option<MusterdCommand>,
    /// The configuration file, the same on every node; for `install` also - for standard input
    #[arg(
        long,
        global = true,
        value_name = "FILE",
        value_parser = config_path(),
        default_value = DEFAULT_CONFIG
    )]
    pub config: PathBuf,
    /// Directory for this node's identity, Raft log and etcd data [default: machine.stateDir of the
    /// configuration, else /var/lib/muster]
    #[arg(long, global = true, value_name = "DIR", value_parser = absolute_path())]
    pub state_dir: Option<PathBuf>,
    /// This node's name [default: the host name up to its first dot]
    #[arg(long, value_name = "NAME")]
    pub name: Option<NodeName>,
    /// Use only this address and bind no other [default: all addresses of the machine that the
    /// configuration allows]
    #[arg(long, value_name = "IP")]
    pub address: Option<IpAddr>,
    /// Restore this etcd snapshot when the cluster is born; give the same file on every founder
    #[arg(long, value_name = "FILE", value_parser = absolute_path())]
    pub restore_etcd: Option<PathBuf>,
    /// Let --restore-etcd accept a backup without a checksum, such as etcd's `db` file
    #[arg(long, global = true)]
    pub allow_no_checksum: bool,
    /// Check the configuration and this machine, change nothing, and exit
    #[arg(long)]
    pub check: bool,
    /// Format of log lines
    #[arg(long, value_enum, default_value = "text")]
    pub log_format: LogFormat,
}

/// Commands for the console of a machine. Without one, `musterd` runs the node.
#[derive(Debug, Clone, Subcommand)]
pub enum MusterdCommand {
    Install(InstallOptions),
    /// Stop the node and its pods, and remove the service. The data stays
    Uninstall {
        /// Also delete node.yaml, the state directory with the node's keys and etcd's data, the files of pods, and the audit logs
        #[arg(long)]
        purge: bool,
    },
    Firewall(FirewallOptions),
    /// Decide about a machine that has the disk of a member, or a copy of it
    #[command(subcommand)]
    Identity(IdentityCommand),
    /// Write the man pages into a directory, for packages
    #[command(hide = true)]
    Man {
        directory: PathBuf,
    },
    /// Repair the access of operators
    #[command(subcommand)]
    Operator(OperatorCommand),
    /// Convert a state directory that the first release (b9955d2) wrote
    ///
    /// Stop musterd on all nodes, run this on each, then start them. The original is kept in
    /// before-migration in the state directory. It is safe to repeat, also after an interruption.
    Migrate,
}

/// Check this machine, install the node as a systemd service, and start it
///
/// It returns when the node is ready, or says what the node waits for. It is safe to repeat: the node
/// restarts only if its configuration or its service has changed.
#[derive(Debug, Clone, clap::Args)]
#[command(after_help = "Examples:\n  \
    musterd install --config node.yaml\n  \
    ssh root@cp-1 musterd install --config - <node.yaml")]
pub struct InstallOptions {
    /// Wait this long for the node to be ready, and exit with 75 if it is not
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    pub wait: Option<Duration>,
    /// Switch a member to the binaries of this package. It restarts at once, outside of any rollout
    #[arg(long)]
    pub replace_binaries: bool,
    /// Restart a running member if its config or service has changed. That is outside of any rollout
    #[arg(long)]
    pub restart: bool,
    /// Passed on to the service: this node's name
    #[arg(long, value_name = "NAME")]
    pub name: Option<NodeName>,
    /// Passed on to the service: the only address to use
    #[arg(long, value_name = "IP")]
    pub address: Option<IpAddr>,
    /// Passed on to the service: the etcd snapshot to bootstrap from
    #[arg(long, value_name = "FILE", value_parser = absolute_path())]
    pub restore_etcd: Option<PathBuf>,
}

/// Print the commands that open this machine's firewall for the node. Nothing is changed
#[derive(Debug, Clone, clap::Args)]
#[command(after_help = "Examples:\n  \
    musterd firewall ufw --config node.yaml | sh\n  \
    musterd firewall firewalld --nodes 10.0.0.0/16")]
pub struct FirewallOptions {
    #[arg(value_enum, value_name = "FIREWALL")]
    pub kind: FirewallKind,
    /// The networks of all nodes, separated by commas [default: the network of this machine's address]
    #[arg(long, value_name = "CIDR", value_delimiter = ',')]
    pub nodes: Vec<Subnet>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum FirewallKind {
    Ufw,
    Firewalld,
}

#[derive(Debug, Clone, Subcommand)]
pub enum OperatorCommand {
    Reset(Reset),
}

/// Format of log lines.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum LogFormat {
    /// For people
    Text,
    /// One JSON object per line
    Json,
}

/// Parses a path and makes it absolute. etcd runs in another directory and gets paths below the state
/// directory, so a relative one would name another file there.
fn absolute_path() -> impl TypedValueParser<Value = PathBuf> {
    PathBufValueParser::new().try_map(std::path::absolute)
}

fn config_path() -> impl TypedValueParser<Value = PathBuf> {
    PathBufValueParser::new()
        .try_map(|path| if path == Path::new(STDIN) { Ok(path) } else { std::path::absolute(path) })
}

fn duration(text: &str) -> Result<Duration, &'static str> {
    let parsed = text.parse::<jiff::SignedDuration>().ok();
    parsed.and_then(|it| it.try_into().ok()).ok_or("write it as 90s or 10m")
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;

    /// With a relative state directory etcd never started, and `--check` reported no problem.
    #[test]
    fn every_path_is_absolute() {
        let args = ["musterd", "--config", "a", "--state-dir", "./b/c", "--restore-etcd", "../d"];
        let args = Args::try_parse_from(args).unwrap();
        let here = std::env::current_dir().unwrap();
        assert_eq!(args.config, here.join("a"));
        assert_eq!(args.state_dir, Some(here.join("b/c")));
        assert_eq!(args.restore_etcd, Some(here.join("../d")));
        let args = Args::try_parse_from(["musterd", "--state-dir", "/s"]).unwrap();
        assert_eq!(args.state_dir.as_deref(), Some(Path::new("/s")));
        assert!(Args::try_parse_from(["musterd", "--state-dir", ""]).is_err());
    }
}
