//! `musterctl`: the operators' command-line program. It works through any node of a cluster.
//!
//! Modules are layers: `cli`, then `client` and `local`, then `context`; all of them use `output`,
//! `files` and `clock`.

mod cli;
mod client;
mod clock;
mod components;
mod context;
mod curl;
mod files;
mod local;
mod output;
mod signals;

use std::ffi::OsString;
use std::io::{self, Write as _};
use std::process::ExitCode;

use muster_types::error::chain;
use muster_types::text::sanitize_lines;
use rustix::process::{DumpableBehavior, set_dumpable_behavior};

use self::cli::Cli;

fn main() -> ExitCode {
    // A core dump would contain the operator's key. If the kernel refuses, the command runs anyway.
    set_dumpable_behavior(DumpableBehavior::NotDumpable).ok();
    if cli::answer_shell(&mut io::stdout().lock()) {
        return ExitCode::SUCCESS;
    }
    let arguments: Vec<_> = std::env::args_os().collect();
    let is_json = asks_for_json(&arguments);
    let arguments = match cli::translate(arguments) {
        Ok(arguments) => arguments,
        Err(advice) => return fail(advice, cli::ExitCode::Usage, is_json),
    };
    let cli = match Cli::read(&arguments) {
        Ok(cli) => cli,
        Err(error) if is_json && error.use_stderr() => {
            return fail(error.to_string().trim_end(), cli::ExitCode::Usage, true);
        }
        Err(error) => exit_with_usage_error(&error),
    };
    match cli::run(cli, &mut io::stdout().lock()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) if failure.is_closed_pipe() => ExitCode::SUCCESS,
        Err(failure) => fail(&chain(&failure), failure.exit_code(), is_json),
    }
}

/// Reads the output format without the parser, whose own errors need it.
fn asks_for_json(words: &[OsString]) -> bool {
    let words = words.split(|word| word == "--").next().unwrap_or_default();
    words.iter().any(|word| ["-ojson", "-o=json", "--output=json"].iter().any(|form| word == form))
        || words.windows(2).any(|two| (two[0] == "-o" || two[0] == "--output") && two[1] == "json")
}

/// Writes an error to standard error.
fn fail(message: &str, code: cli::ExitCode, is_json: bool) -> ExitCode {
    let (message, code) = (output::redact_secrets(&sanitize_lines(message)), code as u8);
    let line = if is_json {
        serde_json::json!({"error": message, "exitCode": code}).to_string()
    } else {
        format!("musterctl: {message}")
    };
    writeln!(io::stderr(), "{line}").ok();
    ExitCode::from(code)
}

/// Exits as clap does. clap repeats the arguments, so secrets are redacted.
fn exit_with_usage_error(error: &clap::Error) -> ! {
    let message = error.to_string();
    let redacted = output::redact_secrets(&message);
    if redacted == message {
        error.exit();
    }
    write!(io::stderr(), "{redacted}").ok();
    std::process::exit(error.exit_code())
}
