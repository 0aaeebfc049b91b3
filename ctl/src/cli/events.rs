//! `events`: the changes of the cluster and the observations of its nodes, in one order.

use std::time::Duration;

use clap::Args;
use muster_messages::operator::AuditEntry;
use muster_types::UnixMillis;
use serde::Serialize;

use super::failure::{CommandFailure, ExitCode, Incomplete};
use super::follow::{Source, read_entries};
use super::parse::{self, TailLines};
use crate::client::{ApiClient, CallError};
use crate::clock::{now, rfc3339};
use crate::output::{Printer, Render, or_dash, table};

/// Events that are shown without an option that selects some.
const DEFAULT_TAIL: u32 = 100;

/// Show what has happened in the cluster, oldest first: nodes, units, configuration, rollouts
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  \
    musterctl events -f\n  \
    musterctl events --since 10m -n cp-2\n  \
    musterctl events -f --after 4711 -o json   continue after the last one that a script has seen")]
pub(crate) struct Events {
    /// Show each new event, until it is interrupted. Continues at another node when one ends
    #[arg(short, long)]
    follow: bool,
    /// Only events after the one with this cursor
    #[arg(long, value_name = "CURSOR")]
    after: Option<u64>,
    /// Only events of this time, such as 10m
    #[arg(long, value_name = "DURATION", value_parser = parse::duration)]
    since: Option<Duration>,
    /// Only the last N events, or `all` [default: 100 without --since and --after]
    #[arg(long, value_name = "N", value_parser = parse::tail)]
    tail: Option<TailLines>,
}

impl Events {
    pub(crate) async fn run(
        self,
        api: &mut ApiClient,
        out: &mut Printer<'_>,
    ) -> Result<(), CommandFailure> {
        // A name that no member has is that of a removed node, if an event has it.
        let (nodes, mut unknown) =
            match (api.selected_nodes("read the events").await, api.only_name()) {
                (Err(error @ CallError::NoSuchNode { .. }), Some(name)) => {
                    (Some(vec![name]), Some(error))
                }
                (nodes, _) => (nodes?, None),
            };
        let selects = |event: &AuditEntry| {
            let mut words = event.actor.split(' ').chain(event.subject.split(' '));
            nodes
                .as_ref()
                .is_none_or(|nodes| words.any(|word| nodes.iter().any(|node| node == word)))
        };
        let (mut cursor, mut events) = (self.after.unwrap_or(0), Vec::new());
        let has_gap = read_entries(api, Source::PastEvents, cursor, |event| {
            cursor = event.index;
            unknown.take_if(|_| selects(&event));
            let age = UnixMillis::from(now())
                .saturating_duration_since(UnixMillis::from_millis(event.time_ms));
            if selects(&event) && self.since.is_none_or(|since| age <= since) {
                events.push(EventView::from(event));
            }
            Ok(())
        })
        .await?;
        unknown.map_or(Ok(()), Err)?;
        if let Some(tail) =
            TailLines::lines(self.tail, self.since, self.after.map_or(DEFAULT_TAIL, |_| u32::MAX))
        {
            events.drain(..events.len().saturating_sub(tail as usize));
        }
        if !self.follow {
            out.show_before_verdict(&EventsView { events })?;
            let gap = has_gap.then(|| "events after the cursor were dropped".to_owned());
            return Incomplete::check(gap.as_slice(), ExitCode::Failed);
        }
        events.iter().try_for_each(|event| out.item(event))?;
        out.flush()?;
        read_entries(api, Source::Events, cursor, |event| {
            if selects(&event) {
                out.item(&EventView::from(event))?;
            }
            out.flush()
        })
        .await
        .map(drop)
    }
}

#[derive(Debug, Serialize)]
struct EventsView {
    events: Vec<EventView>,
}

#[derive(Debug, Serialize)]
struct EventView {
    cursor: u64,
    time: String,
    source: String,
    event: String,
    subject: String,
}

impl From<AuditEntry> for EventView {
    fn from(entry: AuditEntry) -> Self {
        let time = rfc3339(entry.time_ms).unwrap_or_default();
        Self {
            cursor: entry.index,
            time,
            source: entry.actor,
            event: entry.action,
            subject: entry.subject,
        }
    }
}

impl Render for EventsView {
    fn text(&self) -> String {
        let rows = self.events.iter().map(|EventView { cursor, time, source, event, subject }| {
            [&cursor.to_string(), time, source, event, subject].map(or_dash)
        });
        table(["CURSOR", "TIME", "SOURCE", "EVENT", "SUBJECT"], rows)
    }
}

impl Render for EventView {
    fn text(&self) -> String {
        let Self { cursor, time, source, event, subject } = self;
        format!("{cursor:<6}  {time}  {source:<16}  {event:<20}  {subject}")
    }
}
