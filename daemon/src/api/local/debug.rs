//! Debug containers on this node. The node that took the call has recorded it in the audit log.

use std::time::Duration;

use futures::{Stream, stream};
use muster_kubernetes::runtime::{DebugEvent, DebugInput, DebugRequest, TerminalSize};
use muster_messages::operator as wire;
use muster_messages::operator::run_debug_container_reply::Event;
use muster_types::kubernetes::MAX_DEBUG_TTL;
use muster_types::limits::MAX_DEBUG_PIECE;
use tonic::Status;

use super::NodeCalls;
use super::images::failure;

impl NodeCalls {
    #[expect(clippy::unused_async, reason = "every call is dispatched in the same form")]
    pub(super) async fn run_debug_container(
        &self,
        request: wire::RunDebugContainerRequest,
    ) -> Result<impl Stream<Item = Result<wire::RunDebugContainerReply, Status>> + use<>, Status>
    {
        let wire::RunDebugContainerRequest { image, command, ttl_ms, stdin, terminal } = request;
        let ttl = Duration::from_millis(ttl_ms);
        if ttl.is_zero() || ttl > MAX_DEBUG_TTL {
            return Err(Status::invalid_argument("the time limit must be from 1ms to 24h"));
        }
        let image = image.parse().map_err(Status::invalid_argument)?;
        let permit = self.stream_permit()?;
        let terminal = terminal.map(terminal_size).transpose()?;
        let has_input = stdin || terminal.is_some();
        let request = DebugRequest { image, command, ttl, has_input, terminal };
        let session = self.runtime()?.debug.start(request).map_err(|error| failure(&error))?;
        Ok(stream::unfold((session, permit), async |(mut session, permit)| {
            let reply = session.next().await?.map(reply).map_err(|error| failure(&error));
            Some((reply, (session, permit)))
        }))
    }

    pub(super) async fn write_debug_input(
        &self,
        request: wire::WriteDebugInputRequest,
    ) -> Result<wire::WriteDebugInputReply, Status> {
        let wire::WriteDebugInputRequest { session, body, resize } = request;
        if body.len() > MAX_DEBUG_PIECE {
            return Err(Status::invalid_argument("the piece of input is too large"));
        }
        let input = match resize {
            Some(size) => DebugInput::Resize(terminal_size(size)?),
            None => DebugInput::Bytes(body),
        };
        self.runtime()?.debug.write(&session, input).await.map_err(|error| failure(&error))?;
        Ok(wire::WriteDebugInputReply {})
    }
}

fn terminal_size(size: wire::TerminalSize) -> Result<TerminalSize, Status> {
    match (size.columns.try_into(), size.rows.try_into()) {
        (Ok(columns), Ok(rows)) => Ok(TerminalSize { columns, rows }),
        _ => Err(Status::invalid_argument("a terminal has at most 65535 columns and rows")),
    }
}

fn reply(event: DebugEvent) -> wire::RunDebugContainerReply {
    let has_terminal = matches!(event, DebugEvent::Starting { has_terminal: true, .. });
    let event = match event {
        DebugEvent::Pulling(image) => Event::Pulling(image.to_string()),
        DebugEvent::Starting { secret, .. } => Event::Session(secret),
        DebugEvent::Output(piece) => Event::Stdout(piece),
        DebugEvent::Errors(piece) => Event::Stderr(piece),
        DebugEvent::Exited(code) => Event::ExitCode(code),
    };
    wire::RunDebugContainerReply { event: Some(event), has_terminal }
}
