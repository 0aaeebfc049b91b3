//! Reads the audit log or the events from a cursor on, each entry once. Another node continues when one ends.

use std::io;
use std::time::Duration;

use muster_messages::operator::{AuditEntry, WatchAuditRequest, WatchEventsRequest};
use tokio::time::sleep;
use tonic::Code;

use super::failure::{CommandError as _, CommandFailure, ExitCode};
use crate::client::ApiClient;
use crate::output::print_notice;

/// Delay before the next attempt while no node can continue.
const RETRY_DELAY: Duration = Duration::from_secs(1);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Source {
    Audit,
    Events,
    /// The only one that ends.
    PastEvents,
}

/// Passes each entry after the log index `read` to `show`. Returns true if the cluster no longer had all of them.
pub(super) async fn read_entries(
    api: &mut ApiClient,
    source: Source,
    mut read: u64,
    mut show: impl FnMut(AuditEntry) -> io::Result<()>,
) -> Result<bool, CommandFailure> {
    let follow = source != Source::PastEvents;
    let what = if source == Source::Audit { "follow the audit log" } else { "read the events" };
    let (mut is_interrupted, mut knows_of_gap) = (false, read == 0 && !follow);
    let mut has_gap = false;
    loop {
        let opened = if source == Source::Audit {
            api.watch_audit(what, WatchAuditRequest { after: read }).await
        } else {
            api.watch_events(what, WatchEventsRequest { after: read, follow }).await
        };
        let mut replies = match opened {
            Err(error)
                if follow
                    && matches!(error.exit_code(), ExitCode::NotReady | ExitCode::Unreachable) =>
            {
                if !std::mem::replace(&mut is_interrupted, true) {
                    print_notice(&format!("cannot {what} at any node now; trying again"));
                }
                sleep(RETRY_DELAY).await;
                continue;
            }
            replies => replies?,
        };
        is_interrupted = false;
        loop {
            match replies.message().await {
                Ok(Some(reply)) => {
                    if !std::mem::replace(&mut knows_of_gap, reply.is_incomplete)
                        && reply.is_incomplete
                    {
                        has_gap = true;
                        print_notice("the cluster does not keep all entries since the last one");
                    }
                    reply.entries.into_iter().try_for_each(&mut show)?;
                    read = reply.index;
                }
                Err(status)
                    if matches!(status.code(), Code::Unauthenticated | Code::PermissionDenied) =>
                {
                    return Err(api.refused(what, status.message()).into());
                }
                Ok(None) if !follow => return Ok(has_gap),
                Ok(None) | Err(_) => break,
            }
        }
    }
}
