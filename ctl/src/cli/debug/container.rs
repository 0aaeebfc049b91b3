//! `debug NODE`: a privileged container on a node, for as long as this command runs.

use std::io::{self, IsTerminal as _, Read as _, Write as _};
use std::time::Duration;

use clap::Args;
use futures::future::{FutureExt as _, LocalBoxFuture, pending};
use muster_messages::operator::run_debug_container_reply::Event;
use muster_messages::operator::{
    RunDebugContainerReply, RunDebugContainerRequest, WriteDebugInputRequest,
};
use muster_types::limits::MAX_DEBUG_PIECE;
use muster_types::text::sanitize_lines;
use serde::Serialize;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::mpsc;
use tonic::Streaming;

use super::terminal::{self, RawTerminal};
use crate::cli::failure::{CommandError, CommandFailure, ExitCode};
use crate::cli::streams::LinePrinter;
use crate::cli::{candidates, parse};
use crate::client::{ApiClient, CallError};
use crate::output::{Printer, Render, is_terminal};

/// Completes "cannot …".
const WHAT: &str = "run the container";

#[derive(Debug, Args)]
pub(super) struct Container {
    /// Name or node id of the member. The container has its network and processes, and its root at /host
    #[arg(value_name = "NODE", required = true, value_parser = parse::node, add = candidates::members())]
    name: Option<String>,
    /// Image of the container; the node pulls it if it lacks it
    #[arg(long, value_name = "IMAGE", required = true)]
    image: Option<String>,
    /// Time after which the container is killed; at most 24h
    #[arg(long, value_name = "DURATION", default_value = "1h", value_parser = parse::duration)]
    ttl: Duration,
    /// Pass standard input to the container
    #[arg(short = 'i', long)]
    stdin: bool,
    /// Give the container a terminal; implies --stdin [default: on a terminal, without COMMAND and --stdin]
    #[arg(short = 't', long)]
    tty: bool,
    /// Program and arguments [default: those of the image]
    #[arg(value_name = "COMMAND", last = true)]
    command: Vec<String>,
}

#[derive(Debug, thiserror::Error)]
pub(super) enum DebugError {
    #[error(
        "`debug` takes a node and --image, or `bundle`\ntry: `--` before the command of a container"
    )]
    Usage,
    #[error("the container on {node} has ended with exit code {code}")]
    Exited { node: String, code: i32 },
    #[error("cannot read standard input")]
    Input(#[source] io::Error),
    #[error(
        "--tty needs a terminal as standard input and output, and no --output\ntry: --stdin alone"
    )]
    NoTerminal,
    #[error("{0} has ended the session")]
    Signal(&'static str),
}

impl CommandError for DebugError {
    fn exit_code(&self) -> ExitCode {
        match self {
            Self::Usage | Self::NoTerminal => ExitCode::Usage,
            Self::Exited { .. } | Self::Input(_) | Self::Signal(_) => ExitCode::Failed,
        }
    }
}

impl Container {
    pub(super) fn is_absent(&self) -> bool {
        self.name.is_none() && self.image.is_none()
    }

    pub(super) async fn run(
        self,
        api: &mut ApiClient,
        out: &mut Printer<'_>,
    ) -> Result<(), CommandFailure> {
        let Self { name, image, ttl, stdin, tty, command } = self;
        let (name, image) = name.zip(image).ok_or(DebugError::Usage)?;
        let is_on_terminal = is_terminal() && io::stdin().is_terminal() && out.is_table();
        if tty && !is_on_terminal {
            return Err(DebugError::NoTerminal.into());
        }
        let tty = tty || (is_on_terminal && command.is_empty() && !stdin);
        api.select_node(name);
        let node = api.fix_target_node(WHAT).await?;
        let request = RunDebugContainerRequest {
            image,
            command,
            ttl_ms: parse::milliseconds(ttl),
            stdin: stdin || tty,
            terminal: tty.then(terminal::size),
        };
        let replies = api.run_debug_container(WHAT, request.clone()).await?;
        let code = relay(replies, (&node, &request), api, out).await?;
        if !out.is_table() {
            Printer::ignore_closed_pipe(out.item(&Exited { node: &node, exit_code: code }))?;
        }
        if code == 0 { Ok(()) } else { Err(DebugError::Exited { node, code }.into()) }
    }
}

/// Shows the output of a container and sends its input. Returns its exit code.
async fn relay(
    mut replies: Streaming<RunDebugContainerReply>,
    (node, request): (&str, &RunDebugContainerRequest),
    api: &ApiClient,
    out: &mut Printer<'_>,
) -> Result<i32, CommandFailure> {
    // Only a terminal needs protection from the output.
    let mut printer = (is_terminal() || !out.is_table()).then(|| LinePrinter::new(false));
    let mut input: LocalBoxFuture<'_, CommandFailure> = pending().boxed_local();
    let (mut exit_code, mut raw) = (None, None);
    let ended = loop {
        let reply = tokio::select! {
            reply = replies.message() => reply,
            failure = &mut input => break Err(failure),
            name = RawTerminal::signal(raw.as_mut()) => break Err(DebugError::Signal(name).into()),
        };
        let RunDebugContainerReply { event, has_terminal } = match reply {
            Ok(Some(reply)) => reply,
            Ok(None) => break Ok(()),
            Err(status) => break Err(api.stream_failure(WHAT, &status).into()),
        };
        match (event, &mut printer) {
            (Some(Event::Pulling(image)), _) => out.note(&format!("{node} pulls {image}.")),
            (Some(Event::Session(session)), _) if request.stdin => {
                // A node must not take over a terminal that was not offered.
                if request.terminal.is_some() && has_terminal {
                    (raw, printer) = (Some(RawTerminal::enter().map_err(DebugError::Input)?), None);
                }
                let ttl = Duration::from_millis(request.ttl_ms);
                input = pass_input(api.clone(), session, ttl, raw.is_some()).boxed_local();
            }
            (Some(Event::Stdout(piece)), None) => out.raw(&piece)?,
            (Some(Event::Stdout(piece)), Some(printer)) => printer.add(out, node, &piece)?,
            (Some(Event::Stderr(piece)), _) => {
                let text = sanitize_lines(&String::from_utf8_lossy(&piece));
                let text = if raw.is_some() { text.replace('\n', "\r\n") } else { text };
                write!(io::stderr(), "{text}").ok();
            }
            (Some(Event::ExitCode(code)), _) => exit_code = Some(code),
            (Some(Event::Session(_)) | None, _) => {}
        }
    };
    printer.map_or(Ok(()), |printer| printer.finish(out))?;
    ended?;
    let message = "the node has stopped".to_owned();
    Ok(exit_code.ok_or(CallError::Interrupted { what: WHAT, message })?)
}

/// Sends standard input to the container, and each new size of its terminal. Returns only if a part may be lost.
async fn pass_input(
    mut api: ApiClient,
    session: Vec<u8>,
    ttl: Duration,
    has_terminal: bool,
) -> CommandFailure {
    api.set_timeout(api.timeout().saturating_add(ttl));
    let mut pieces = read_input();
    let mut resized = match signal(SignalKind::window_change()) {
        Ok(resized) => resized,
        Err(error) => return DebugError::Input(error).into(),
    };
    loop {
        let (body, resize) = tokio::select! {
            piece = pieces.recv() => match piece {
                Some(Ok(body)) => (body, None),
                Some(Err(error)) => return DebugError::Input(error).into(),
                None => break,
            },
            Some(()) = resized.recv(), if has_terminal => (Vec::new(), Some(terminal::size())),
        };
        let request = WriteDebugInputRequest { session: session.clone(), body, resize };
        match api.write_debug_input("send the input", request).await {
            Ok(_) => {}
            // The container has ended, and its stream has the reason.
            Err(CallError::Failed { .. }) => break,
            Err(error) => return error.into(),
        }
    }
    pending().await
}

/// Reads standard input up to an empty piece. A thread does it: a read cannot be cancelled, and the runtime would wait.
fn read_input() -> mpsc::Receiver<io::Result<Vec<u8>>> {
    let (sender, pieces) = mpsc::channel(1);
    std::thread::spawn(move || {
        let mut buffer = vec![0; MAX_DEBUG_PIECE];
        loop {
            let piece = io::stdin().read(&mut buffer).map(|length| buffer[..length].to_vec());
            let is_last = piece.as_ref().map_or(true, Vec::is_empty);
            if sender.blocking_send(piece).is_err() || is_last {
                return;
            }
        }
    });
    pieces
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct Exited<'a> {
    node: &'a str,
    exit_code: i32,
}

impl Render for Exited<'_> {}
