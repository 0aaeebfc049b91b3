//! Answers the calls with which Helm reads and writes the records of its release.

use std::collections::BTreeMap;

use hyper::{Method, StatusCode, Uri};
use prost::Message;
use serde_json::{Value, json};
use tokio::task::spawn_blocking;
use tracing::warn;

use super::ledger::{SUPERSEDED, Summary};
use super::record::Record;
use super::store::Store;
use crate::api::ApiError;

/// Begins a body in Kubernetes' protobuf encoding, which Helm's client uses for Secrets.
const MAGIC: &[u8] = b"k8s\0";

#[derive(Message)]
struct Envelope {
    #[prost(message, optional, tag = "2")]
    secret: Option<SecretMessage>,
}

#[derive(Message)]
struct SecretMessage {
    #[prost(message, optional, tag = "1")]
    metadata: Option<MetadataMessage>,
    #[prost(btree_map = "string, bytes", tag = "2")]
    data: BTreeMap<String, Vec<u8>>,
}

#[derive(Message)]
struct MetadataMessage {
    #[prost(btree_map = "string, string", tag = "11")]
    labels: BTreeMap<String, String>,
}

pub(super) enum Call {
    /// With the pairs of the selector.
    List(String),
    Get(u32),
    Write(Record),
    Delete(u32),
}

/// The paths at which Helm expects its records.
pub(super) struct RecordPaths {
    collection: String,
    /// The path of a record, without its number.
    item: String,
}

/// The records that one Helm sees.
pub(super) struct History {
    store: Store,
    records: BTreeMap<u32, Record>,
    /// The revision that a rollback needs. It outlasts Helm's limit of the history.
    good: Option<u32>,
}

impl RecordPaths {
    /// Returns `None` for a request that is not about a record.
    pub(super) fn call(&self, method: &Method, uri: &Uri, body: &[u8]) -> Option<Call> {
        if uri.path() == self.collection {
            let selector = uri
                .query()
                .unwrap_or_default()
                .split('&')
                .find_map(|pair| pair.strip_prefix("labelSelector="));
            return match *method {
                // A template's `lookup` has no selector.
                Method::GET => Some(Call::List(selector?.replace("%3D", "=").replace("%2C", ","))),
                Method::POST => decode(body).map(Call::Write),
                _ => None,
            };
        }
        let number = uri.path().strip_prefix(&self.item)?.parse().ok()?;
        match *method {
            Method::GET => Some(Call::Get(number)),
            Method::DELETE => Some(Call::Delete(number)),
            _ => decode(body).map(Call::Write),
        }
    }
}

/// Returns `None` for a body that is no record.
fn decode(body: &[u8]) -> Option<Record> {
    let mut secret = Envelope::decode(body.strip_prefix(MAGIC)?).ok()?.secret?;
    let record = Record {
        labels: secret.metadata?.labels,
        payload: secret.data.remove("release")?,
        summary: Summary::default(),
    };
    (record.label("owner") == "helm").then_some(record)
}

impl History {
    pub(super) fn new(store: Store, records: Vec<Record>, good: Option<u32>) -> Self {
        Self {
            store,
            good,
            records: records.into_iter().map(|record| (record.number(), record)).collect(),
        }
    }

    pub(super) fn paths(&self) -> RecordPaths {
        let collection = self.store.public_secrets();
        RecordPaths { item: format!("{collection}/{}", self.store.public_prefix()), collection }
    }

    pub(super) async fn answer(&mut self, call: Call) -> Result<Value, ApiError> {
        let missing = || ApiError::Refused {
            status: StatusCode::NOT_FOUND,
            message: "no such revision".to_owned(),
        };
        match call {
            Call::List(selector) => {
                let matches = |record: &&Record| {
                    selector.split(',').all(|pair| {
                        pair.split_once('=').is_some_and(|(key, value)| record.label(key) == value)
                    })
                };
                let items: Vec<_> = self
                    .records
                    .values()
                    .filter(matches)
                    .map(|record| self.store.public_secret(record))
                    .collect();
                Ok(json!({"apiVersion": "v1", "kind": "SecretList", "items": items}))
            }
            Call::Get(number) => {
                Ok(self.store.public_secret(self.records.get(&number).ok_or_else(missing)?))
            }
            Call::Write(record) => self.write(record).await,
            Call::Delete(number) => {
                let record = self.records.remove(&number).ok_or_else(missing)?;
                if self.good != Some(number) {
                    self.store.delete(number).await?;
                }
                Ok(self.store.public_secret(&record))
            }
        }
    }

    async fn write(&mut self, mut record: Record) -> Result<Value, ApiError> {
        record.summary = match self.records.get(&record.number()) {
            Some(known) => known.summary.clone(),
            None => summary(record.clone()).await,
        };
        self.store.write_record(&record).await?;
        if !record.is_stand_in() {
            self.store.write_public(&record).await?;
        } else if record.label("status") == SUPERSEDED {
            // The record of the person stays, with its values.
            match self.store.public_record(record.number()).await?.with_status(SUPERSEDED) {
                Ok(theirs) => self.store.write_public(&theirs).await?,
                Err(why) => warn!(why, "cannot mark a revision as superseded"),
            }
        }
        let secret = self.store.public_secret(&record);
        self.records.insert(record.number(), record);
        Ok(secret)
    }
}

/// Helm has read the manifest, so a failure here must not stop the run. Such a release is never taken back unasked.
async fn summary(record: Record) -> Summary {
    let read = spawn_blocking(move || record.release()?.summary()).await;
    read.map_err(|error| error.to_string()).flatten().unwrap_or_else(|why| {
        warn!(why, "the workloads of a chart are not awaited");
        Summary { has_state: true, ..Summary::default() }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_calls_about_records_are_taken() {
        let paths =
            RecordPaths { collection: "/secrets".to_owned(), item: "/secrets/web.v".to_owned() };
        let body = |owner: &str| {
            let metadata =
                Some(MetadataMessage { labels: [("owner".to_owned(), owner.to_owned())].into() });
            let secret =
                Some(SecretMessage { metadata, data: [("release".to_owned(), vec![1])].into() });
            [MAGIC, &Envelope { secret }.encode_to_vec()].concat()
        };
        for (method, uri, body, is_taken) in [
            (Method::GET, "/secrets?labelSelector=name%3Dweb%2Cowner%3Dhelm", Vec::new(), true),
            (Method::GET, "/secrets", Vec::new(), false),
            (Method::GET, "/secrets/web.v2", Vec::new(), true),
            (Method::GET, "/secrets/web", Vec::new(), false),
            (Method::DELETE, "/secrets/web.v2", Vec::new(), true),
            (Method::PUT, "/secrets/web.v2", body("helm"), true),
            (Method::POST, "/secrets", body("helm"), true),
            (Method::POST, "/secrets", body("other"), false),
            (Method::POST, "/secrets", b"{}".to_vec(), false),
        ] {
            assert_eq!(
                paths.call(&method, &uri.parse().unwrap(), &body).is_some(),
                is_taken,
                "{method} {uri}"
            );
        }
    }
}
