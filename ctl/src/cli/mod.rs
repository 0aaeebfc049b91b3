//! Command line: the list of commands, one file per command, failures and exit codes. Commands do not
//! know the arguments of the program, only their own.

mod admit;
mod aliases;
mod answers;
mod apply_config;
mod args;
mod audit;
mod backup;
mod bootstrap;
mod candidates;
mod charts;
mod cluster;
mod completion;
mod components;
mod conditions;
mod config;
mod config_files;
mod confirm;
mod context;
mod dashboard;
mod debug;
mod describe;
mod etcd;
mod events;
mod failure;
mod failure_tolerance;
mod fence;
mod files;
mod first_settings;
mod follow;
mod fork;
mod get;
mod health;
mod help;
#[cfg(test)]
mod hint_check;
mod image;
mod init;
mod key_file;
mod kubeconfig;
mod kubernetes;
mod logs;
mod machine;
mod members;
mod node;
mod operator;
mod os;
mod parse;
mod pki;
mod probe;
mod recover;
#[cfg(test)]
mod reference;
mod release;
mod release_keys;
mod removed_keys;
mod restore;
mod roles;
mod rollout;
mod secret_sources;
mod service;
mod status;
mod streams;
mod token;
mod upgrade;
mod upload_file;
mod verify;
mod version;
mod watch;
mod wipe;

use std::ffi::OsString;
use std::io::{self, Write};
use std::net::Ipv4Addr;

use clap::{CommandFactory as _, FromArgMatches as _, Parser, Subcommand};
use futures::future::LocalBoxFuture;

pub(crate) use self::aliases::translate;
use self::apply_config::ApplyConfig;
use self::args::Global;
use self::audit::Audit;
use self::backup::Backup;
use self::bootstrap::Bootstrap;
use self::cluster::ClusterCommand;
use self::completion::Completion;
use self::components::ComponentsCommand;
use self::config::{Apply, ConfigCommand, Explain, PatchMachine};
use self::context::ContextCommand;
use self::dashboard::Dashboard;
use self::debug::{BoundedOutputBuffer, CapturedOutput, DebugCommand};
use self::describe::Describe;
use self::etcd::EtcdCommand;
use self::events::Events;
use self::failure::CommandError;
pub(crate) use self::failure::{CommandFailure, ExitCode};
use self::files::FileCommand;
use self::get::GetCommand;
use self::health::Health;
use self::help::with_examples;
use self::image::ImageCommand;
use self::init::Init;
use self::kubeconfig::Kubeconfig;
use self::kubernetes::{KubernetesCommand, SchedulingCommand};
use self::logs::Logs;
use self::machine::MachineCommand;
use self::members::Members;
use self::node::NodeCommand;
use self::operator::OperatorCommand;
use self::os::{Discover, OsCommand};
use self::pki::{PkiCommand, RotateCa};
use self::probe::ProbeCommand;
use self::recover::Recover;
use self::release::ReleaseCommand;
use self::restore::Restore;
use self::rollout::{PowerCommand, Restart, Rollback, RolloutCommand};
use self::service::{ServiceCommand, Services};
use self::status::Status;
use self::token::TokenCommand;
use self::upgrade::{Upgrade, UpgradeKubernetes};
use self::verify::Verify;
use self::version::Version;
use self::wipe::WipeCommand;
use crate::client::{ApiClient, CALL_TIMEOUT, CallError, NodeArgument};
use crate::context::{ClusterContext, ContextError, ContextStore};
use crate::output::{OutputFormat, Printer};

/// Operates Muster clusters through any node, shows what each node waits for, and says what to do
/// next.
#[derive(Debug, Parser)]
#[command(name = "musterctl", version, max_term_width = 100)]
pub(crate) struct Cli {
    #[command(flatten)]
    global: Global,
    #[command(subcommand)]
    command: Command,
}

impl Cli {
    /// Parses a command line.
    pub(crate) fn read(line: &[OsString]) -> Result<Self, clap::Error> {
        let mut command = help::with_groups(with_examples(Self::command()));
        let matches = command.try_get_matches_from_mut(line)?;
        args::reject_dropped_values(line, &command, &matches)?;
        Self::from_arg_matches(&matches)
    }
}

/// Top-level commands.
#[derive(Debug, Subcommand)]
enum Command {
    Init(Init),
    Bootstrap(Bootstrap),
    #[command(visible_alias = "nodes")]
    Members(Members),
    Status(Status),
    Health(Health),
    Verify(Verify),
    Dashboard(Dashboard),
    Kubeconfig(Kubeconfig),
    #[command(subcommand)]
    Kubernetes(KubernetesCommand),
    #[command(flatten)]
    Scheduling(SchedulingCommand),
    #[command(subcommand, alias = "images")]
    Image(ImageCommand),
    Describe(Describe),
    #[command(subcommand)]
    Get(GetCommand),
    /// The same as `config apply`
    Apply(Apply),
    ApplyConfig(ApplyConfig),
    Patch(PatchMachine),
    /// Explain a field of the configuration, or an exit code
    Explain(Explain),
    Services(Services),
    #[command(subcommand)]
    Service(ServiceCommand),
    Logs(Logs),
    #[command(flatten)]
    Machine(MachineCommand),
    #[command(flatten)]
    Files(FileCommand),
    #[command(flatten)]
    Probe(ProbeCommand),
    #[command(subcommand)]
    Config(ConfigCommand),
    #[command(subcommand)]
    Node(NodeCommand),
    Recover(Recover),
    Backup(Backup),
    Restore(Restore),
    #[command(subcommand)]
    Token(TokenCommand),
    #[command(subcommand)]
    Operator(OperatorCommand),
    #[command(subcommand)]
    Pki(PkiCommand),
    RotateCa(RotateCa),
    Audit(Audit),
    Events(Events),
    #[command(subcommand)]
    Etcd(EtcdCommand),
    Restart(Restart),
    #[command(flatten)]
    Power(PowerCommand),
    #[command(subcommand)]
    Wipe(WipeCommand),
    Rollback(Rollback),
    #[command(subcommand)]
    Rollout(RolloutCommand),
    #[command(subcommand)]
    Release(ReleaseCommand),
    #[command(subcommand)]
    Components(ComponentsCommand),
    Debug(DebugCommand),
    Upgrade(Upgrade),
    #[command(name = "upgrade-k8s")]
    UpgradeKubernetes(UpgradeKubernetes),
    #[command(subcommand)]
    Os(OsCommand),
    Discover(Discover),
    #[command(subcommand)]
    Cluster(ClusterCommand),
    #[command(subcommand)]
    Context(ContextCommand),
    Version(Version),
    Completion(Completion),
    /// Write the man pages into a directory, for packages
    #[command(hide = true, after_help = "Examples:\n  musterctl man /usr/local/share/man/man1")]
    Man {
        /// An existing directory
        directory: std::path::PathBuf,
    },
}

impl Command {
    /// Returns the command that this one is another name of, or itself.
    fn resolve(self) -> Self {
        match self {
            Self::Apply(apply) => Self::Config(ConfigCommand::Apply(apply)),
            Self::Explain(explain) => Self::Config(ConfigCommand::Explain(explain)),
            Self::Get(GetCommand::Nodes(members)) => Self::Members(members),
            Self::Get(GetCommand::Services(services)) => Self::Services(services),
            Self::Get(GetCommand::Tokens) => Self::Token(TokenCommand::List),
            Self::Get(GetCommand::Operators) => Self::Operator(OperatorCommand::List),
            Self::Get(GetCommand::Contexts) => Self::Context(ContextCommand::List),
            Self::Get(GetCommand::Config(config)) => Self::Config(ConfigCommand::Get(config)),
            Self::Get(GetCommand::Machineconfig(config)) => {
                Self::Config(ConfigCommand::Get(config.of_machine()))
            }
            command => command,
        }
    }

    /// Returns true if talosctl needs `--node` for this command, and any node gives the same answer.
    fn is_the_same_on_any_node(&self) -> bool {
        matches!(
            self,
            Self::Health(_)
                | Self::Bootstrap(_)
                | Self::Kubeconfig(_)
                | Self::RotateCa(_)
                | Self::Etcd(EtcdCommand::Members(_) | EtcdCommand::RemoveMember(_))
        )
    }

    /// Returns true if `--node` applies to this command.
    fn takes_node(&self) -> bool {
        match self {
            Self::Status(_)
            | Self::ApplyConfig(_)
            | Self::Patch(_)
            | Self::Dashboard(_)
            | Self::Kubernetes(_)
            | Self::Services(_)
            | Self::Service(_)
            | Self::Logs(_)
            | Self::Files(_)
            | Self::Probe(_)
            | Self::Version(_)
            | Self::Restart(_)
            | Self::Power(_)
            | Self::Wipe(_)
            | Self::Rollback(_)
            | Self::UpgradeKubernetes(_)
            | Self::Events(_) => true,
            Self::Pki(pki) => matches!(pki, PkiCommand::Show),
            Self::Machine(machine) => machine.takes_node(),
            Self::Config(config) => config.takes_node(),
            Self::Etcd(etcd) => etcd.takes_node(),
            Self::Upgrade(upgrade) => upgrade.takes_node(),
            Self::Os(os) => os.takes_node(),
            Self::Image(image) => image.takes_node(),
            Self::Init(_)
            | Self::Bootstrap(_)
            | Self::Members(_)
            | Self::Health(_)
            | Self::Verify(_)
            | Self::Kubeconfig(_)
            | Self::Scheduling(_)
            | Self::Describe(_)
            | Self::Get(_)
            | Self::Apply(_)
            | Self::Explain(_)
            | Self::Node(_)
            | Self::Recover(_)
            | Self::Backup(_)
            | Self::Restore(_)
            | Self::Token(_)
            | Self::Operator(_)
            | Self::RotateCa(_)
            | Self::Audit(_)
            | Self::Release(_)
            | Self::Components(_)
            | Self::Debug(_)
            | Self::Rollout(_)
            | Self::Discover(_)
            | Self::Cluster(_)
            | Self::Context(_)
            | Self::Man { .. }
            | Self::Completion(_) => false,
        }
    }
}

/// Error before any command runs.
#[derive(Debug, thiserror::Error)]
enum StartError {
    #[error("cannot start the runtime")]
    Runtime(#[source] io::Error),
    #[error(
        "--node does not apply to this command\n\
         try: without it, or --endpoint ADDRESS to ask a particular node"
    )]
    NodeNotApplicable,
    #[error(
        "--node does not apply to this command: all nodes have one configuration\n\
         try: musterctl patch machineconfig -n NODE -p PATCH, or musterctl apply-config -n NODE -f FILE"
    )]
    NodeInConfig,
}

impl CommandError for StartError {
    fn exit_code(&self) -> ExitCode {
        match self {
            Self::Runtime(_) => ExitCode::Failed,
            Self::NodeNotApplicable | Self::NodeInConfig => ExitCode::Usage,
        }
    }
}

/// Answers a completion script. Returns false if none has started this program.
pub(crate) fn answer_shell(out: &mut dyn Write) -> bool {
    completion::answer_shell(&mut Cli::command(), out)
}

/// Runs the given command to its end.
pub(crate) fn run(cli: Cli, out: &mut dyn Write) -> Result<(), CommandFailure> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(StartError::Runtime)?;
    let result = runtime.block_on(run_command(cli, out));
    // The lookup of a name that is no longer needed may still block a thread.
    runtime.shutdown_background();
    result
}

async fn run_command(cli: Cli, out: &mut dyn Write) -> Result<(), CommandFailure> {
    let Cli { mut global, command } = cli;
    let command = command.resolve();
    if command.is_the_same_on_any_node() {
        // Talos's guides name a cluster in Docker by the address of its published ports.
        global.nodes.retain(|node| *node != NodeArgument::Address(Ipv4Addr::LOCALHOST.into()));
    }
    if !global.nodes.is_empty() && command.is_the_same_on_any_node() {
        // The command itself reports, or waits for, a cluster that does not answer.
        let mut api = api(&global)?;
        api.set_timeout(api.timeout().min(CALL_TIMEOUT));
        if let Err(error @ CallError::NoSuchNode { .. }) =
            api.selected_members("find the node").await
        {
            return Err(error.into());
        }
        global.nodes.clear();
    }
    if !global.nodes.is_empty() && !command.takes_node() {
        return Err(match command {
            Command::Config(_) => StartError::NodeInConfig.into(),
            _ => StartError::NodeNotApplicable.into(),
        });
    }
    let mut out = Printer::new(global.output, out);
    Box::pin(execute(command, &global, || api(&global), &mut out)).await
}

/// Runs a command. `api` connects to the selected cluster.
async fn execute(
    command: Command,
    global: &Global,
    api: impl FnOnce() -> Result<ApiClient, ContextError>,
    out: &mut Printer<'_>,
) -> Result<(), CommandFailure> {
    match command {
        Command::Init(init) => init.run(&ContextStore::of_user()?, &global.endpoints, out).await,
        Command::Bootstrap(bootstrap) => bootstrap.run(&mut api()?, global.timeout, out).await,
        Command::Members(members) => members.run(&mut api()?, out).await,
        Command::Status(status) => status.run(&mut api()?, out).await,
        Command::Health(health) => health.run(&mut api()?, global.timeout, out).await,
        Command::Verify(verify) => verify.run(&mut api()?, global.timeout, out).await,
        Command::Dashboard(dashboard) => dashboard.run(api, out).await,
        Command::Kubeconfig(kubeconfig) => {
            kubeconfig.run(&mut api()?, &global.endpoints, global.timeout, out).await
        }
        Command::Kubernetes(kubernetes) => kubernetes.run(&mut api()?, out).await,
        Command::Scheduling(scheduling) => scheduling.run(&mut api()?, out).await,
        Command::Image(image) => image.run(&mut api()?, out).await,
        Command::Describe(describe) => describe.run(&mut api()?, out).await,
        Command::Services(services) => services.run(&mut api()?, out).await,
        Command::Service(service) => service.run(&mut api()?, global.timeout, out).await,
        Command::Logs(logs) => logs.run(&mut api()?, out).await,
        Command::Wipe(wipe) => wipe.run(&mut api()?, out).await,
        Command::Machine(machine) => machine.run(&mut api()?, out).await,
        Command::Files(files) => files.run(&mut api()?, out).await,
        Command::Probe(probe) => probe.run(&mut api()?, out).await,
        Command::Config(config) => config.run(api, &global.endpoints, out).await,
        Command::ApplyConfig(apply) => apply.run(api, out).await,
        Command::Patch(patch) => patch.run(&mut api()?, out).await,
        Command::RotateCa(rotate) => rotate.run(&mut api()?, out).await,
        Command::Node(node) => node.run(&mut api()?, out).await,
        Command::Recover(recover) => recover.run(&mut api()?, out).await,
        Command::Backup(backup) => backup.run(api, out).await,
        Command::Restore(restore) => restore.run(&mut api()?, global.timeout, out).await,
        Command::Token(token) => token.run(&mut api()?, out).await,
        Command::Operator(operator) => operator.run(|| context(global), api, out).await,
        Command::Pki(pki) => pki.run(&mut api()?, out).await,
        Command::Audit(audit) => audit.run(&mut api()?, out).await,
        Command::Etcd(etcd) => etcd.run(&mut api()?, global.timeout, out).await,
        Command::Release(release) => release.run(api, out).await,
        Command::Components(components) => components.run(api, out).await,
        Command::Debug(debug) => debug.run(&mut api()?, out, run_line).await,
        Command::Upgrade(upgrade) => upgrade.run(&mut api()?, out).await,
        Command::UpgradeKubernetes(upgrade) => upgrade.run(&mut api()?, out).await,
        Command::Restart(restart) => restart.run(&mut api()?, out).await,
        Command::Power(power) => power.run(&mut api()?, out).await,
        Command::Rollback(rollback) => rollback.run(&mut api()?, out).await,
        Command::Events(events) => events.run(&mut api()?, out).await,
        Command::Rollout(rollout) => rollout.run(&mut api()?, out).await,
        Command::Os(os) => os.run(|| context(global), api, out).await,
        Command::Discover(discover) => discover.run(out),
        Command::Cluster(cluster) => {
            cluster.run(&ContextStore::of_user()?, global.timeout, out).await
        }
        Command::Context(context) => {
            let Global { context: selected, endpoints, .. } = global;
            context.run(&ContextStore::of_user()?, selected.as_deref(), endpoints, out)
        }
        Command::Version(version) => version.run(api, out).await,
        Command::Completion(completion) => completion.run(out),
        Command::Man { directory } => {
            Ok(clap_mangen::generate_to(with_examples(Cli::command()), directory)?)
        }
        Command::Get(_) | Command::Apply(_) | Command::Explain(_) => {
            unreachable!("`resolve` has replaced them")
        }
    }
}

/// Runs a command line of this program with this connection, for a command that consists of others.
fn run_line(
    line: &'static str,
    format: OutputFormat,
    api: ApiClient,
) -> LocalBoxFuture<'static, CapturedOutput> {
    Box::pin(async move {
        let words = ["musterctl"].into_iter().chain(line.split(' '));
        let Cli { global, command } = Cli::parse_from(words);
        let mut output = BoundedOutputBuffer::default();
        let mut out = Printer::captured(format, &mut output);
        let failure =
            Box::pin(execute(command.resolve(), &global, || Ok(api), &mut out)).await.err();
        CapturedOutput { output, failure }
    })
}

fn context(global: &Global) -> Result<ClusterContext, ContextError> {
    ContextStore::of_user()?.open(global.context.as_deref())
}

fn api(global: &Global) -> Result<ApiClient, ContextError> {
    let timeout = global.timeout.unwrap_or(CALL_TIMEOUT);
    Ok(ApiClient::new(context(global)?, global.endpoints.clone(), global.nodes.clone(), timeout))
}

#[cfg(test)]
mod tests {

    use super::*;

    #[test]
    fn the_command_line_is_consistent() {
        Cli::command().debug_assert();
    }

    #[test]
    fn the_help_names_every_command_once() {
        let root = Cli::command();
        let shown = root.get_subcommands().filter(|command| !command.is_hide_set());
        let mut commands: Vec<_> = shown.map(clap::Command::get_name).collect();
        let mut listed: Vec<_> = help::listed().collect();
        commands.sort_unstable();
        listed.sort_unstable();
        assert_eq!(listed, commands);
    }

    #[test]
    fn every_line_of_a_bundle_is_a_command() {
        for line in debug::lines() {
            let words = ["musterctl"].into_iter().chain(line.split(' '));
            assert!(Cli::try_parse_from(words).is_ok(), "{line}");
        }
    }

    #[test]
    fn every_help_has_examples_that_are_right() {
        let mut commands = vec![with_examples(Cli::command())];
        while let Some(command) = commands.pop() {
            commands.extend(command.get_subcommands().cloned());
            let examples = command.get_after_help().map_or_default(ToString::to_string);
            assert!(examples.contains("musterctl "), "{command} has no example");
            for line in examples.lines().filter_map(|line| line.split_once("musterctl ")) {
                // Without the remark, and the rest of a shell's line.
                let line = line.1.split("  ").next().unwrap();
                let line = line.split([')', '|', '>']).next().unwrap();
                let parts = line.split('\'').zip([false, true].into_iter().cycle());
                let words = parts.flat_map(|(part, is_quoted)| {
                    if is_quoted { vec![part] } else { part.split_whitespace().collect() }
                });
                let words = ["musterctl"].into_iter().chain(words).map(OsString::from);
                let parsed = Cli::try_parse_from(translate(words.collect()).unwrap());
                assert!(
                    parsed.is_ok() || line.contains('…') || line.contains("PUBLIC"),
                    "{line}: {}",
                    parsed.unwrap_err()
                );
            }
        }
    }

    #[test]
    fn the_reference_has_every_command_and_option() {
        reference::assert_up_to_date(Cli::command());
    }
}
