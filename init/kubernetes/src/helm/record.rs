//! Helm's record of one revision: JSON, compressed, in base64. Pure.

use std::io::{Read as _, Write as _};

use data_encoding::BASE64;
use flate2::Compression;
use flate2::read::GzDecoder;
use flate2::write::GzEncoder;
use muster_kubernetes_objects::Labels;
use muster_types::kubernetes::HelmChart;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::ledger::{DEPLOYED, DIGEST_LABEL, Summary};
use super::objects::{self, ChartObject};
use crate::api::workloads::is_workload;

/// Bytes of an unpacked record. A Secret holds 1 MiB, and text shrinks to a tenth or twentieth.
const MAX_UNPACKED: u64 = 64 << 20;

#[derive(Clone, Default)]
pub(super) struct Record {
    pub(super) labels: Labels,
    /// The value of the key `release`.
    pub(super) payload: Vec<u8>,
    pub(super) summary: Summary,
}

/// The parts of a record, or of the output of a dry run, that Muster reads.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct Release {
    chart: Chart,
    manifest: String,
    hooks: Vec<Hook>,
    apply_method: String,
    config: Value,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Chart {
    metadata: ChartMetadata,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct ChartMetadata {
    version: String,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Hook {
    manifest: String,
}

impl Release {
    /// Returns the objects, with the hooks.
    pub(super) fn objects(&self) -> Result<Vec<ChartObject>, String> {
        let mut all = objects::parse(&self.manifest)?;
        for hook in &self.hooks {
            all.extend(objects::parse(&hook.manifest)?);
        }
        Ok(all)
    }

    /// Returns the texts and numbers in its values.
    pub(super) fn secrets(&self) -> Vec<String> {
        let mut found = Vec::new();
        let mut open = vec![&self.config];
        while let Some(value) = open.pop() {
            match value {
                Value::String(text) => found.push(text.clone()),
                Value::Number(number) => found.push(number.to_string()),
                Value::Array(items) => open.extend(items),
                Value::Object(pairs) => open.extend(pairs.values()),
                Value::Null | Value::Bool(_) => {}
            }
        }
        found
    }

    pub(super) fn summary(&self) -> Result<Summary, String> {
        let objects = self.objects()?;
        let mut workloads = objects::names(&objects);
        workloads.retain(is_workload);
        let has_state = objects.iter().any(ChartObject::has_state);
        Ok(Summary { version: self.chart.metadata.version.clone(), workloads, has_state })
    }
}

impl Record {
    /// Makes the record of a deployed revision from Helm's JSON.
    pub(super) fn deployed(name: &str, number: u32, mut json: Value) -> Result<Self, String> {
        let summary = read::<Release>(json.to_string().as_bytes())?.summary()?;
        json["version"] = number.into();
        let labels = [("owner", "helm"), ("name", name), ("version", &number.to_string())];
        let labels = labels.map(|(key, value)| (key.to_owned(), value.to_owned())).into();
        Ok(Self { labels, payload: Vec::new(), summary }.with_json(json, DEPLOYED))
    }

    /// Makes a record without objects and hooks, from which Helm can upgrade. Helm then takes the chart's objects that have
    /// the annotations of this release. Of `theirs` it has only the way in which their fields are managed.
    pub(super) fn stand_in(
        chart: &HelmChart,
        number: u32,
        theirs: &Release,
    ) -> Result<Self, String> {
        let metadata = json!({"apiVersion": "v2", "name": chart.name, "version": ""});
        let method = if theirs.apply_method == "ssa" { "ssa" } else { "csa" };
        let json = json!({"name": chart.name, "namespace": chart.namespace, "chart": {"metadata": metadata}, "apply_method": method});
        Self::deployed(&chart.name, number, json)
    }

    pub(super) fn label(&self, key: &str) -> &str {
        self.labels.get(key).map_or("", String::as_str)
    }

    pub(super) fn number(&self) -> u32 {
        self.label("version").parse().unwrap_or_default()
    }

    pub(super) fn is_stand_in(&self) -> bool {
        self.label(DIGEST_LABEL).is_empty()
    }

    pub(super) fn release(&self) -> Result<Release, String> {
        read(&self.unpack()?)
    }

    pub(super) fn with_status(self, status: &str) -> Result<Self, String> {
        let json: serde_json::Map<String, Value> = read(&self.unpack()?)?;
        if json.get("info").is_some_and(|info| !info.is_object()) {
            return Err(UNREADABLE.to_owned());
        }
        Ok(self.with_json(json.into(), status))
    }

    fn with_json(mut self, mut json: Value, status: &str) -> Self {
        json["info"]["status"] = status.into();
        let mut encoder = GzEncoder::new(Vec::new(), Compression::best());
        let packed = encoder.write_all(json.to_string().as_bytes()).and_then(|()| encoder.finish());
        self.payload = BASE64.encode(&packed.expect("a vector takes all bytes")).into_bytes();
        self.labels.insert("status".to_owned(), status.to_owned());
        self
    }

    fn unpack(&self) -> Result<Vec<u8>, String> {
        let packed = BASE64.decode(&self.payload).map_err(|_| UNREADABLE)?;
        let mut json = Vec::new();
        GzDecoder::new(&packed[..])
            .take(MAX_UNPACKED)
            .read_to_end(&mut json)
            .map_err(|_| UNREADABLE)?;
        Ok(json)
    }
}

const UNREADABLE: &str = "a record of Helm is damaged";

/// The error repeats nothing of the text, which has the values.
pub(super) fn read<T: DeserializeOwned>(json: &[u8]) -> Result<T, String> {
    serde_json::from_slice(json).map_err(|_| UNREADABLE.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_record_is_read_as_it_was_written_and_damage_is_an_error() {
        let manifest = "apiVersion: apps/v1\nkind: Deployment\nmetadata: {name: a}";
        let hook =
            "apiVersion: batch/v1\nkind: Job\nmetadata: {annotations: {helm.sh/hook: pre-upgrade}}";
        let json = json!({"chart": {"metadata": {"version": "1.0.0"}}, "manifest": manifest, "hooks": [{"manifest": hook}]});
        let record = Record::deployed("web", 3, json).unwrap().with_status("superseded").unwrap();
        let summary = record.release().unwrap().summary().unwrap();
        assert_eq!((record.number(), record.label("status")), (3, "superseded"));
        assert_eq!(
            (&*summary.version, summary.workloads.len(), summary.has_state),
            ("1.0.0", 1, true)
        );
        for end in 0..record.payload.len() {
            let cut = Record { payload: record.payload[..end].to_vec(), ..Record::default() };
            assert!(cut.release().is_err(), "{end}");
        }
    }
}
