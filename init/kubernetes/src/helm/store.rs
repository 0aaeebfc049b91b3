//! The Secrets of a release. Muster's own are in `kube-system`, where only admins write. The release's namespace has a
//! copy of each record, for the Helm of a person.

use std::collections::BTreeSet;

use data_encoding::BASE64;
use muster_kubernetes_objects::{Metadata, Secret};
use muster_types::UnixMillis;
use muster_types::error::chain;
use muster_types::kubernetes::HelmChart;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use tracing::warn;

use super::ledger::{self, Consent, DIGEST_LABEL, Ledger, Notes, RUN_LABEL, Revision};
use super::record::Record;
use crate::api::workloads::age;
use crate::api::{ApiError, KubernetesApiClient, WriteVerb};

const OWN_SECRETS: &str = "/api/v1/namespaces/kube-system/secrets";

/// Label of Muster's Secrets with the namespace of their release. They lack Helm's label `owner`, so `helm list` skips them.
const NAMESPACE_LABEL: &str = "muster.internal/release-namespace";

/// Annotation with JSON: the summary of a record, the notes or the consent. So one list of metadata has the whole ledger.
const CONTENT: &str = "muster.internal/content";

/// Helm counts on from the revision of somebody else, so its number must leave room.
const MAX_FOREIGN_NUMBER: u32 = 1 << 30;

const NOTES: &str = "notes";
const CONSENT: &str = "consent";

pub(super) struct Store {
    client: KubernetesApiClient,
    namespace: String,
    name: String,
    digest: Option<String>,
}

/// Records that an operator has agreed to lose the objects with these uids, if the release becomes that of this entry.
pub async fn record_consent(
    client: &mut KubernetesApiClient,
    chart: &HelmChart,
    uids: BTreeSet<String>,
) -> Result<(), ApiError> {
    let consent = Consent { digest: ledger::digest(chart), uids };
    Store::new(client, chart).write_own(CONSENT, &consent, None).await
}

impl Store {
    pub(super) fn new(client: &mut KubernetesApiClient, chart: &HelmChart) -> Self {
        Self {
            client: client.share(),
            namespace: chart.namespace.clone(),
            name: chart.name.clone(),
            digest: ledger::digest(chart),
        }
    }

    pub(super) fn public_secrets(&self) -> String {
        format!("/api/v1/namespaces/{}/secrets", self.namespace)
    }

    /// Returns the name of a public record without its number.
    pub(super) fn public_prefix(&self) -> String {
        format!("sh.helm.release.v1.{}.v", self.name)
    }

    fn public_path(&self, number: u32) -> String {
        format!("{}/{}{number}", self.public_secrets(), self.public_prefix())
    }

    fn own_name(&self, part: &str) -> String {
        format!("muster-chart.{}.{}.{part}", self.namespace, self.name)
    }

    fn own_path(&self, part: &str) -> String {
        format!("{OWN_SECRETS}/{}", self.own_name(part))
    }

    pub(super) async fn ledger(&mut self, now: UnixMillis) -> Result<Ledger, ApiError> {
        let own = format!(
            "{OWN_SECRETS}?labelSelector={NAMESPACE_LABEL}%3D{},name%3D{}",
            self.namespace, self.name
        );
        let public =
            format!("{}?labelSelector=owner%3Dhelm,name%3D{}", self.public_secrets(), self.name);
        let mut ledger = Ledger::default();
        for secret in self.client.list_metadata(&own).await?.items {
            let metadata = secret.metadata;
            if metadata.name == self.own_name(NOTES) {
                ledger.notes = content(&metadata);
            } else if metadata.name == self.own_name(CONSENT) {
                let consent: Consent = content(&metadata);
                ledger.consent =
                    if consent.digest == self.digest { consent.uids } else { BTreeSet::new() };
            } else {
                let revision = revision(&metadata, &self.own_name("v"), now);
                ledger
                    .own
                    .extend(revision.map(|one| Revision { summary: content(&metadata), ..one }));
            }
        }
        let secrets = self.client.list_metadata(&public).await?.items;
        ledger.public.extend(
            secrets
                .iter()
                .filter_map(|secret| revision(&secret.metadata, &self.public_prefix(), now)),
        );
        ledger.own.sort_by_key(|revision| revision.number);
        let highest = ledger.own.last().map_or(0, |own| own.number).max(MAX_FOREIGN_NUMBER);
        ledger.public.retain(|revision| revision.number <= highest);
        ledger.public.sort_by_key(|revision| revision.number);
        Ok(ledger)
    }

    pub(super) async fn write_notes(&mut self, notes: &Notes) -> Result<(), ApiError> {
        self.write_own(NOTES, notes, None).await
    }

    pub(super) async fn delete_consent(&mut self) -> Result<(), ApiError> {
        self.client.delete(&self.own_path(CONSENT)).await
    }

    pub(super) async fn own_record(&mut self, number: u32) -> Result<Record, ApiError> {
        let secret: Secret = self.client.get(&self.own_path(&format!("v{number}"))).await?;
        let summary = content(&secret.metadata);
        let mut record = Record { summary, ..record_of(secret) };
        record.labels.remove(NAMESPACE_LABEL);
        record.labels.insert("owner".to_owned(), "helm".to_owned());
        Ok(record)
    }

    /// Helm must never get this record.
    pub(super) async fn public_record(&mut self, number: u32) -> Result<Record, ApiError> {
        self.client.get(&self.public_path(number)).await.map(record_of)
    }

    pub(super) async fn write_record(&mut self, record: &Record) -> Result<(), ApiError> {
        self.write_own(&format!("v{}", record.number()), &record.summary, Some(record)).await
    }

    pub(super) async fn write_public(&mut self, record: &Record) -> Result<(), ApiError> {
        let secret = self.public_secret(record);
        self.client.change(WriteVerb::Apply, &self.public_path(record.number()), &secret).await
    }

    pub(super) fn public_secret(&self, record: &Record) -> Value {
        let name = format!("{}{}", self.public_prefix(), record.number());
        json!({
            "apiVersion": "v1",
            "kind": "Secret",
            "metadata": {"name": name, "namespace": self.namespace, "labels": record.labels},
            "type": "helm.sh/release.v1",
            "data": {"release": BASE64.encode(&record.payload)},
        })
    }

    async fn write_own(
        &mut self,
        part: &str,
        content: &(impl Serialize + Sync),
        record: Option<&Record>,
    ) -> Result<(), ApiError> {
        let mut labels = record.map_or_default(|record| record.labels.clone());
        labels.remove("owner");
        labels.insert("name".to_owned(), self.name.clone());
        labels.insert(NAMESPACE_LABEL.to_owned(), self.namespace.clone());
        let annotations = json!({CONTENT: json!(content).to_string()});
        let secret = json!({
            "apiVersion": "v1",
            "kind": "Secret",
            "metadata": {"name": self.own_name(part), "labels": labels, "annotations": annotations},
            "data": record.map(|record| json!({"release": BASE64.encode(&record.payload)})),
        });
        self.client.change(WriteVerb::Apply, &self.own_path(part), &secret).await
    }

    /// Deletes a revision. The public copy goes first, so that it never looks like the work of somebody else.
    pub(super) async fn delete(&mut self, number: u32) -> Result<(), ApiError> {
        self.delete_public(number).await?;
        self.delete_own(number).await
    }

    pub(super) async fn delete_public(&mut self, number: u32) -> Result<(), ApiError> {
        self.client.delete(&self.public_path(number)).await
    }

    pub(super) async fn delete_own(&mut self, number: u32) -> Result<(), ApiError> {
        self.client.delete(&self.own_path(&format!("v{number}"))).await
    }

    pub(super) async fn delete_revisions(&mut self, ledger: &Ledger) -> Result<(), ApiError> {
        let all = ledger.public.iter().chain(&ledger.own);
        for number in all.map(|revision| revision.number).collect::<BTreeSet<_>>() {
            self.delete(number).await?;
        }
        Ok(())
    }
}

/// Returns `None` for a Secret whose name is not that of its revision.
fn revision(metadata: &Metadata, prefix: &str, now: UnixMillis) -> Option<Revision> {
    let number = metadata.label("version").parse().ok()?;
    (metadata.name == format!("{prefix}{number}")).then(|| Revision {
        number,
        uid: metadata.uid.clone(),
        age: age(&metadata.creation_timestamp, now),
        status: metadata.label("status").to_owned(),
        digest: metadata.label(DIGEST_LABEL).to_owned(),
        run: metadata.label(RUN_LABEL).to_owned(),
        ..Revision::default()
    })
}

fn content<T: DeserializeOwned + Default>(metadata: &Metadata) -> T {
    serde_json::from_str(metadata.annotation(CONTENT)).unwrap_or_else(|error| {
        warn!(
            secret = metadata.name,
            error = chain(&error),
            "ignoring damaged notes about a chart"
        );
        T::default()
    })
}

fn record_of(mut secret: Secret) -> Record {
    let encoded = secret.data.remove("release").flatten().unwrap_or_default();
    // The API sends valid base64, and an empty payload is reported as damage.
    let payload = BASE64.decode(encoded.as_bytes()).unwrap_or_default();
    Record { labels: secret.metadata.labels, payload, ..Record::default() }
}
