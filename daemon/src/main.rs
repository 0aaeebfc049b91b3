//! The `musterd` program: parses, checks, composes, runs, and maps each failure to an exit code.

use std::backtrace::{Backtrace, BacktraceStatus};
use std::io::Write as _;
use std::panic;
use std::process::ExitCode;
use std::time::Duration;

use clap::{CommandFactory as _, Parser};
use muster_boot::keeper::wire::{PROBE, TAKES_OVER};
use muster_types::error::chain;
use musterd::fencing::guard_process;
use musterd::install;
use musterd::membership::{former_cluster, new_identity};
use musterd::node::compose::{self, ShutdownReason};
use musterd::pki::operator_reset;
use musterd::process::allocator;
use musterd::process::core_dump;
use musterd::process::fatal::FatalError;
use musterd::process::heartbeat;
use musterd::process::left_units;
use musterd::process::log_output::LogOutput;
use musterd::process::open_files;
use musterd::process::restart::CurrentExecutable;
use musterd::startup::args::{Args, LogFormat, MusterdCommand, OperatorCommand};
use musterd::startup::prepare::{self, StartupBlocker};
use musterd::startup::{departure, identity_command, migration, own_machine, refusal_notice};
use tokio::signal::unix::{SignalKind, signal};
use tracing::{Level, Metadata};
use tracing_subscriber::filter::filter_fn;
use tracing_subscriber::fmt::writer::MakeWriterExt as _;
use tracing_subscriber::layer::SubscriberExt as _;
use tracing_subscriber::util::SubscriberInitExt as _;

/// Time limit for the writer threads to finish at exit.
const WRITER_SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(2);

fn main() -> ExitCode {
    if std::env::args_os().any(|argument| argument == PROBE) {
        return ExitCode::from(TAKES_OVER);
    }
    if std::env::args_os().skip(1).eq([guard_process::ARGUMENT]) {
        return guard_process::main();
    }
    allocator::configure();
    // Files of this process and its children are for this user only.
    rustix::process::umask(rustix::fs::Mode::RWXG | rustix::fs::Mode::RWXO);
    let outputs = match LogOutput::stderr() {
        Ok(stderr) => Outputs { stderr, kept: LogOutput::default() },
        // Without a thread there is no node, and nothing that could report it.
        Err(error) => return FatalError::Runtime(error).exit_code(),
    };
    let program = CurrentExecutable::current();
    let exit = run(&outputs);
    outputs.stderr.flush();
    outputs.kept.flush();
    match exit {
        Exit::Code(exit_code) => exit_code,
        Exit::Restart => {
            program.and_then(|program| program.restart()).unwrap_or_else(|error| {
                outputs.stderr.print(&format!("musterd: cannot start again: {error}"));
                outputs.stderr.flush();
                // The service manager starts it.
                FatalError::Missing(String::new()).exit_code()
            })
        }
    }
}

/// The end of this process.
enum Exit {
    Code(ExitCode),
    /// `musterd` starts again.
    Restart,
}

/// Outputs of the log.
struct Outputs {
    stderr: LogOutput,
    /// The log in the state directory, for `musterctl logs musterd`.
    kept: LogOutput,
}

fn run(outputs: &Outputs) -> Exit {
    let args = match Args::try_parse() {
        Ok(args) => args,
        Err(error) => return Exit::Code(report_usage(&error, &outputs.stderr)),
    };
    let format = args.log_format;
    log_to(outputs, format);
    log_panics();
    if let Err(error) = open_files::raise_limit() {
        tracing::warn!(error = chain(&error), "cannot raise the limit of open files");
    }
    if let Err(error) = core_dump::disable() {
        // Not fatal: a node without this protection is better than no node.
        tracing::warn!(
            error = chain(&error),
            "cannot disable core dumps; a crash may write keys to disk"
        );
    }
    if let Some(command) = &args.command {
        return Exit::Code(run_command(command, &args, outputs));
    }
    let stop = start(&args, &outputs.kept);
    // After any other end `muster-init` decides: an earlier release may still take over the units.
    if matches!(stop, Ok(_) | Err(FatalError::Removed(_) | FatalError::NewIdentity(_))) {
        left_units::stop_all();
    }
    let stop = stop.or_else(|fatal| match fatal {
        FatalError::Removed(state_dir) if !args.check && former_cluster::is_leaving(&state_dir) => {
            heartbeat::until_exit();
            prepare::leave_former_cluster(&args, &state_dir).map(|()| ShutdownReason::Restart)
        }
        FatalError::Removed(state_dir) if !args.check => {
            heartbeat::until_exit();
            departure::proceed(&args, &state_dir).map(|()| ShutdownReason::Restart)
        }
        FatalError::NewIdentity(state_dir) if !args.check => {
            heartbeat::until_exit();
            new_identity::proceed(&state_dir).map(|()| ShutdownReason::Restart)
        }
        fatal => Err(fatal),
    });
    match stop {
        Ok(ShutdownReason::Requested) => Exit::Code(ExitCode::SUCCESS),
        Ok(ShutdownReason::Restart) => Exit::Restart,
        Err(fatal) => {
            report(&fatal, format, outputs);
            Exit::Code(fatal.exit_code())
        }
    }
}

/// Runs a command for the console, which starts no node.
fn run_command(command: &MusterdCommand, args: &Args, outputs: &Outputs) -> ExitCode {
    let say = |line: &str| outputs.stderr.print(&format!("musterd: {line}"));
    let result = match command {
        MusterdCommand::Install(options) => install::install(args, options, &say),
        MusterdCommand::Uninstall { purge } => install::uninstall(args, *purge),
        MusterdCommand::Firewall(options) => {
            let printed = install::firewall(args, options).and_then(|commands| {
                let written = writeln!(std::io::stdout(), "{commands}");
                written.map_err(|error| FatalError::start("print the commands", error))
            });
            match printed {
                Ok(()) => return ExitCode::SUCCESS,
                Err(fatal) => Err(fatal),
            }
        }
        MusterdCommand::Identity(command) => identity_command::run(command, args),
        MusterdCommand::Man { directory } => clap_mangen::generate_to(Args::command(), directory)
            .map(|()| format!("wrote the man pages to {}", directory.display()))
            .map_err(|error| FatalError::start("write the man pages", error)),
        MusterdCommand::Operator(OperatorCommand::Reset(reset)) => prepare::state_dir(args)
            .and_then(|state_dir| {
                migration::check(&state_dir)?;
                operator_reset::run(reset, &state_dir)
            }),
        MusterdCommand::Migrate if args.check => Err(FatalError::Machine(
            "`migrate` has no --check; `musterd --check` reports whether it is needed".to_owned(),
        )),
        MusterdCommand::Migrate => prepare::state_dir(args).and_then(|dir| migration::run(&dir)),
    };
    match result {
        Ok(message) => {
            say(&message);
            ExitCode::SUCCESS
        }
        Err(fatal) => {
            report(&fatal, args.log_format, outputs);
            fatal.exit_code()
        }
    }
}

/// Prints a wrong command line on standard error, help and version on standard output.
fn report_usage(error: &clap::Error, stderr: &LogOutput) -> ExitCode {
    if error.use_stderr() {
        stderr.print(error.render().to_string().trim_end());
    } else {
        // A closed standard output cannot be reported anywhere.
        error.print().ok();
    }
    ExitCode::from(u8::try_from(error.exit_code()).unwrap_or(u8::MAX))
}

/// Prints a configuration or machine error for the operator; logs any other error.
fn report(fatal: &FatalError, format: LogFormat, outputs: &Outputs) {
    if fatal.is_for_operator() && format == LogFormat::Text {
        let line = format!("musterd: {}", fatal.operator_message());
        outputs.stderr.print(&line);
        outputs.kept.print(&line);
    } else {
        tracing::error!(error = chain(fatal), "musterd exits");
    }
}

/// Logs panics. The standard library's hook writes to standard error directly, so it would wait for
/// a reader that does not read.
fn log_panics() {
    panic::set_hook(Box::new(|info| {
        let message = info.payload_as_str().unwrap_or("no message");
        let location = info.location().map(ToString::to_string);
        let backtrace = Backtrace::capture();
        let backtrace = (backtrace.status() == BacktraceStatus::Captured).then_some(backtrace);
        tracing::error!(
            message = "thread panicked",
            panic = message,
            location,
            thread = std::thread::current().name(),
            backtrace = backtrace.map(|backtrace| backtrace.to_string()),
        );
    }));
}

fn start(args: &Args, kept: &LogOutput) -> Result<ShutdownReason, FatalError> {
    if !args.check {
        left_units::receive()?;
    }
    let checked = prepare::check(args.clone());
    if args.check {
        let checked = checked.map_err(StartupBlocker::into_fatal)?;
        checked.check_machine()?;
        checked.log_warnings();
        tracing::info!("configuration and machine checks passed");
        return Ok(ShutdownReason::Requested);
    }
    // A refused start opens none of the node's ports.
    if let Err(StartupBlocker::Fatal(fatal)) = checked {
        refusal_notice::send(args, &fatal);
        return Err(fatal);
    }
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(2)
        .thread_stack_size(1 << 20)
        .enable_all()
        .build()
        .map_err(FatalError::Runtime)?;
    // On a worker thread, like the tasks that it vouches for.
    runtime.spawn(heartbeat::run());
    let mut has_run = false;
    let result = runtime.block_on(async {
        let mut terminate = signal(SignalKind::terminate()).map_err(FatalError::Runtime)?;
        let mut interrupt = signal(SignalKind::interrupt()).map_err(FatalError::Runtime)?;
        let stopped = async {
            tokio::select! {
                _ = terminate.recv() => {}
                _ = interrupt.recv() => {}
            }
        };
        tokio::pin!(stopped);
        let node = tokio::select! {
            biased;
            () = &mut stopped => return Ok(ShutdownReason::Requested),
            composed = async {
                let Some(checked) = prepare::wait(args, checked).await? else { return Ok(None) };
                let prepared = checked.open()?;
                let log = prepared.state.keep_log(kept);
                if !Box::pin(own_machine::confirm(&prepared)).await? {
                    return Ok(None);
                }
                compose::compose(prepared, log).await.map(Some)
            } => composed?,
        };
        let Some(node) = node else { return Ok(ShutdownReason::Restart) };
        has_run = true;
        node.run(stopped).await
    });
    // Writes that still wait for a hung disk were never acknowledged.
    runtime.shutdown_timeout(WRITER_SHUTDOWN_TIMEOUT);
    if let (Err(fatal), false) = (&result, has_run) {
        refusal_notice::send(args, fatal);
    }
    result
}

fn log_to(outputs: &Outputs, format: LogFormat) {
    let filter = tracing_subscriber::EnvFilter::try_from_env("MUSTER_LOG")
        .unwrap_or_else(|_| "info,openraft=off,quinn=warn,mdns_sd=error,foca=error".into());
    let writer = outputs.stderr.clone().and(outputs.kept.clone());
    let log = tracing_subscriber::fmt().with_env_filter(filter).with_writer(writer);
    // It would report its own errors with `eprintln!`.
    let log = log.log_internal_errors(false);
    match format {
        LogFormat::Text => {
            log.with_target(false).with_ansi(false).finish().with(filter_fn(is_loggable)).init();
        }
        LogFormat::Json => log.json().finish().with(filter_fn(is_loggable)).init(),
    }
}

/// Excludes records of libraries, even if `MUSTER_LOG` asks for them.
fn is_loggable(what: &Metadata<'_>) -> bool {
    may_log(what.target(), *what.level())
}

fn may_log(target: &str, level: Level) -> bool {
    match target.split("::").next().unwrap_or_default() {
        // It logs the bytes that it stores, and the Raft log contains the authorities' keys.
        "sled" => level <= Level::WARN,
        // kube logs whole replies, which may be Secrets. rustls logs handshakes, and any stranger can make it warn.
        // The errors of both reach their callers.
        "kube_client" | "kube_core" | "kube_runtime" | "rustls" => false,
        _ => true,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn libraries_that_log_what_they_handle_are_silent() {
        for target in ["kube_client::client", "kube_runtime::watcher", "rustls::server::hs"] {
            assert!(!may_log(target, Level::ERROR), "{target}");
        }
        assert!(may_log("sled::pagecache", Level::WARN) && !may_log("sled", Level::INFO));
        assert!(may_log("muster_kubernetes::api::watch", Level::TRACE));
    }
}
