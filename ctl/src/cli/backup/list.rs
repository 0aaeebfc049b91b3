//! `backup list`: the backups and snapshots in a bucket.

use clap::Args;
use muster_backup::StoredSnapshot;
use muster_config::BucketPath;
use muster_types::UnixMillis;
use muster_types::text::sanitize;
use serde::Serialize;

use super::credentials;
use super::download::{DownloadError, url, with_bucket};
use crate::cli::failure::CommandFailure;
use crate::client::ApiClient;
use crate::output::{Printer, Render, format_size, non_empty, or_dash, table};

/// List the backups and snapshots in a bucket, oldest first; with a URL it needs no cluster
///
/// The credentials are those of the cluster's configuration, or AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY with
/// AWS_SESSION_TOKEN, AWS_REGION, AWS_ENDPOINT_URL and AWS_CA_BUNDLE.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  \
    musterctl backup list                      the cluster's bucket\n  \
    musterctl backup list s3://backups/prod")]
#[expect(clippy::doc_markdown, reason = "text of the help")]
pub(super) struct List {
    /// `s3://BUCKET[/PREFIX]` [default: the cluster's bucket]
    #[arg(value_name = "URL")]
    url: Option<String>,
}

impl List {
    pub(super) async fn run(
        self,
        api: Option<&mut ApiClient>,
        out: &mut Printer<'_>,
    ) -> Result<(), CommandFailure> {
        let found = credentials::find(self.url.as_deref(), api).await?;
        let listed =
            with_bucket(&found, async |bucket| match bucket.list(&found.place.key).await? {
                all if all.is_empty() => Err(DownloadError::Empty(found.place.clone())),
                all => Ok(all),
            });
        let all = match Box::pin(listed).await {
            Err(DownloadError::Empty(_)) => Vec::new(),
            listed => listed?,
        };
        let mut backups: Vec<_> = all.iter().map(|one| Listed::new(&found.place, one)).collect();
        backups.sort();
        Ok(out.show(&Listing { url: found.place.to_string(), backups })?)
    }
}

#[derive(Debug, Serialize)]
struct Listing {
    url: String,
    backups: Vec<Listed>,
}

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
struct Listed {
    time: String,
    /// Its name and the beginning of its id.
    cluster: Option<String>,
    node: Option<String>,
    bytes: u64,
    /// `backup`, or `snapshot` for etcd's data alone.
    kind: &'static str,
    url: String,
}

impl Listed {
    fn new(place: &BucketPath, one: &StoredSnapshot) -> Self {
        let (time, node) = one.time_and_node().unzip();
        let stored = UnixMillis::from_millis(one.stored_at.saturating_mul(1000));
        Self {
            time: time.unwrap_or(stored).to_rfc3339(),
            cluster: one.directory().rsplit('/').next().map(sanitize).and_then(non_empty),
            node: node.map(sanitize),
            bytes: one.bytes,
            kind: if one.is_backup() { "backup" } else { "snapshot" },
            url: url(place, &one.key),
        }
    }
}

impl Render for Listing {
    fn text(&self) -> String {
        if self.backups.is_empty() {
            return String::new();
        }
        let row = |one: &Listed| {
            let [cluster, node] =
                [&one.cluster, &one.node].map(|it| or_dash(it.clone().unwrap_or_default()));
            let (time, size) = (one.time.replace(".000", ""), format_size(one.bytes));
            [time, cluster, node, size, one.kind.to_owned(), one.url.clone()]
        };
        table(["TIME", "CLUSTER", "NODE", "SIZE", "KIND", "URL"], self.backups.iter().map(row))
    }

    fn prose(&self) -> String {
        if self.backups.is_empty() {
            format!("{} has no backup; `musterctl backup` takes one.", self.url)
        } else if self.backups.iter().all(|one| one.kind != "backup") {
            "Snapshots have only etcd's data; `musterctl backup key` turns on whole backups."
                .to_owned()
        } else {
            String::new()
        }
    }
}
