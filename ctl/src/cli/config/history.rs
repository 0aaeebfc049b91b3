//! `config history`: the versions that the cluster keeps.

use clap::Args;
use muster_messages::operator::{ConfigHistoryRequest, ConfigRevision};
use serde::Serialize;

use crate::cli::failure::CommandFailure;
use crate::client::{ApiClient, CallError};
use crate::clock::{format_span, rfc3339};
use crate::output::{Printer, Render, or_dash, table};

/// List the versions of the configuration, oldest first
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  musterctl config history")]
pub(crate) struct History {}

impl History {
    pub(super) async fn run(
        self,
        api: &mut ApiClient,
        out: &mut Printer<'_>,
    ) -> Result<(), CommandFailure> {
        let versions = fetch(api).await?.into_iter().map(ConfigRevisionView::from).collect();
        Ok(out.show(&HistoryView { versions })?)
    }
}

pub(super) async fn fetch(api: &mut ApiClient) -> Result<Vec<ConfigRevision>, CallError> {
    let reply = api
        .config_history("list the versions of the configuration", ConfigHistoryRequest {})
        .await?;
    Ok(reply.revisions)
}

#[derive(Debug, Serialize)]
struct HistoryView {
    versions: Vec<ConfigRevisionView>,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct ConfigRevisionView {
    version: u64,
    time: Option<String>,
    by: String,
    message: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    reverted_in_ms: Option<u64>,
}

impl From<ConfigRevision> for ConfigRevisionView {
    fn from(revision: ConfigRevision) -> Self {
        Self {
            version: revision.version,
            time: rfc3339(revision.created_ms),
            by: revision.created_by,
            message: revision.message,
            reverted_in_ms: revision.trial.map(|trial| trial.left_ms),
        }
    }
}

impl Render for HistoryView {
    fn text(&self) -> String {
        let rows = self.versions.iter().map(|version| {
            let trial =
                version.reverted_in_ms.map(|left| format!("reverted in {}", format_span(left)));
            [
                version.version.to_string(),
                or_dash(version.time.clone().unwrap_or_default()),
                or_dash(&version.by),
                or_dash(&version.message),
                or_dash(trial.unwrap_or_default()),
            ]
        });
        table(["VERSION", "TIME", "BY", "MESSAGE", "TRIAL"], rows)
    }
}
