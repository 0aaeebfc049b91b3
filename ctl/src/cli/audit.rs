//! `audit`: the audit log, once or as it grows.

use std::time::Duration;

use clap::Args;
use clap::builder::PossibleValuesParser;
use muster_messages::AuditAction;
use muster_messages::operator::{AuditEntry, ListAuditReply, ListAuditRequest};
use muster_types::time::whole_millis;
use serde::Serialize;

use super::failure::CommandFailure;
use super::follow::{Source, read_entries};
use super::parse;
use crate::client::ApiClient;
use crate::clock::rfc3339;
use crate::output::{Printer, Render, non_empty, or_dash, table};

/// Number of entries that are shown without an option that selects some.
const DEFAULT_LIMIT: u32 = 100;

/// Show who changed or tried what, oldest first
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  \
    musterctl audit -f                          follow it\n  \
    musterctl audit --since 10m --actor bob\n  \
    musterctl audit --action deny-call --limit 0 -o json")]
pub(crate) struct Audit {
    /// Number of entries, the newest ones; 0 for all that are kept [default: 100, or all with --since]
    #[arg(long, value_name = "N", value_parser = limit, allow_negative_numbers = true)]
    limit: Option<u32>,
    /// Only entries of this time, such as 10m
    #[arg(long, value_name = "DURATION", value_parser = parse::duration, allow_hyphen_values = true)]
    since: Option<Duration>,
    /// Only entries of this actor: an operator, or a node
    #[arg(long, value_name = "NAME")]
    actor: Option<String>,
    /// Only entries with this action, such as remove-node
    #[arg(long, value_name = "ACTION", value_parser = actions(), hide_possible_values = true)]
    action: Option<String>,
    /// Show each new entry, until it is interrupted. Continues at another node when one ends
    #[arg(short, long)]
    follow: bool,
}

fn actions() -> PossibleValuesParser {
    AuditAction::ALL.iter().map(|action| action.as_str()).into()
}

fn limit(text: &str) -> Result<u32, String> {
    parse::number(text, 0..=u32::MAX, DEFAULT_LIMIT)
}

impl Audit {
    pub(crate) async fn run(
        self,
        api: &mut ApiClient,
        out: &mut Printer<'_>,
    ) -> Result<(), CommandFailure> {
        let default = if self.since.is_some() { 0 } else { DEFAULT_LIMIT };
        let limit = self.limit.unwrap_or(default);
        // The node knows no filter, so a limit would count the other entries too.
        let is_filtered = self.since.is_some() || self.actor.is_some() || self.action.is_some();
        let message = ListAuditRequest { limit: if is_filtered { 0 } else { limit } };
        let reply = api.list_audit("show the audit log", message).await?;
        let ListAuditReply { entries, index, now_ms } = reply;
        let mut entries: Vec<_> =
            entries.into_iter().filter(|entry| self.selects(entry, now_ms)).collect();
        if limit != 0 {
            let surplus =
                entries.len().saturating_sub(usize::try_from(limit).unwrap_or(usize::MAX));
            entries.drain(..surplus);
        }
        let entries = entries.into_iter().map(EntryView::from);
        if !self.follow {
            return Ok(out.show(&AuditView { entries: entries.collect() })?);
        }
        for entry in entries {
            out.item(&entry)?;
            out.flush()?;
        }
        // Entries from now on are in any span of time.
        read_entries(api, Source::Audit, index, |entry| {
            if self.selects(&entry, entry.time_ms) {
                out.item(&EntryView::from(entry))?;
            }
            out.flush()
        })
        .await
        .map(drop)
    }

    fn selects(&self, entry: &AuditEntry, now: i64) -> bool {
        let age = u64::try_from(now.saturating_sub(entry.time_ms)).unwrap_or_default();
        let is_actor =
            |name: &String| entry.actor == *name || entry.actor.strip_prefix("node ") == Some(name);
        self.since.is_none_or(|since| age <= whole_millis(since))
            && self.actor.as_ref().is_none_or(is_actor)
            && self.action.as_ref().is_none_or(|action| entry.action == *action)
    }
}

#[derive(Debug, Serialize)]
struct AuditView {
    entries: Vec<EntryView>,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct EntryView {
    index: u64,
    time: Option<String>,
    actor: String,
    operator_key: Option<String>,
    address: Option<String>,
    action: String,
    subject: String,
    outcome: String,
}

impl From<AuditEntry> for EntryView {
    fn from(entry: AuditEntry) -> Self {
        Self {
            index: entry.index,
            time: rfc3339(entry.time_ms),
            actor: entry.actor,
            operator_key: non_empty(entry.operator_key),
            address: non_empty(entry.address),
            action: entry.action,
            subject: entry.subject,
            outcome: entry.outcome,
        }
    }
}

impl Render for AuditView {
    fn text(&self) -> String {
        let rows = self.entries.iter().map(EntryView::columns);
        table(["TIME", "ACTOR", "FROM", "ACTION", "SUBJECT", "OUTCOME"], rows)
    }
}

impl EntryView {
    /// Time, actor, its address, action, subject and outcome.
    pub(super) fn columns(&self) -> [String; 6] {
        [
            or_dash(self.time.clone().unwrap_or_default()),
            or_dash(&self.actor),
            or_dash(self.address.clone().unwrap_or_default()),
            or_dash(&self.action),
            or_dash(&self.subject),
            or_dash(&self.outcome),
        ]
    }
}

/// A line of the log that is followed. The widths are those of usual values.
impl Render for EntryView {
    fn text(&self) -> String {
        let [time, actor, from, action, subject, outcome] = self.columns();
        format!("{time:<24}  {actor:<12}  {from:<15}  {action:<20}  {subject:<24}  {outcome}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::output::testing::all_formats;

    fn entry(time_ms: i64, actor: &str, action: &str) -> AuditEntry {
        AuditEntry {
            index: 12,
            time_ms,
            actor: actor.to_owned(),
            action: action.to_owned(),
            subject: "token abcdefgh".to_owned(),
            outcome: "ok".to_owned(),
            operator_key: "ecdsa-p256:AgcH".to_owned(),
            address: "10.0.0.9".to_owned(),
            ..AuditEntry::default()
        }
    }

    #[test]
    fn the_audit_log_is_shown_in_every_form() {
        let entry = entry(1_700_000_000_000, "alice", "revoke-token");
        insta::assert_snapshot!(all_formats(&AuditView { entries: vec![entry.clone().into()] }));
        let line = EntryView::from(entry).text();
        assert!(line.starts_with("2023-11-14T22:13:20.000Z  alice         10.0.0.9 "), "{line}");
    }

    #[test]
    fn entries_are_selected_by_age_actor_and_action() {
        let all = Audit { limit: None, since: None, actor: None, action: None, follow: false };
        let entry = entry(1_000_000, "node cp-1", "admit");
        assert!(all.selects(&entry, 9_000_000));
        let since = Some(Duration::from_secs(10));
        let recent = Audit { since, ..all };
        assert!(recent.selects(&entry, 1_010_000) && !recent.selects(&entry, 1_010_001));
        let of = |actor: &str, action: &str| Audit {
            since: None,
            actor: Some(actor.to_owned()),
            action: Some(action.to_owned()),
            limit: None,
            follow: false,
        };
        assert!(
            of("cp-1", "admit").selects(&entry, 0) && of("node cp-1", "admit").selects(&entry, 0)
        );
        assert!(
            !of("cp-2", "admit").selects(&entry, 0) && !of("cp-1", "deny-call").selects(&entry, 0)
        );
    }
}
