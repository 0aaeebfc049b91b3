//! The values of the section `cluster` that a document brings back from earlier versions. It may be a copy from before
//! their change, which its author has not meant to undo.

use std::collections::BTreeSet;

use muster_config::{redact, shared_document};
use muster_types::ConfigFiles;
use serde_json::Value;

use super::fetch::{Secrets, StoredFiles, fetch};
use super::history;
use crate::client::{ApiClient, CallError};

/// Each value with its path. An item of a list has the path of the list, unless it has a name.
type Leaves = BTreeSet<(String, String)>;

/// Returns the paths of the old values that `after` sets again.
pub(super) async fn find(
    api: &mut ApiClient,
    before: &ConfigFiles,
    after: &ConfigFiles,
) -> Result<Vec<String>, CallError> {
    let mut earlier = Leaves::new();
    for revision in history::fetch(api).await? {
        let what = "read the earlier configurations";
        let stored = fetch(api, what, revision.version, Secrets::Redacted).await?;
        earlier.extend(leaves(&StoredFiles::from(stored).files));
    }
    Ok(repeated(before, after, &earlier))
}

/// `earlier` is redacted, so any secret counts as old if its field has ever had one.
fn repeated(before: &ConfigFiles, after: &ConfigFiles, earlier: &Leaves) -> Vec<String> {
    let (gained, shown) = (&leaves(after) - &leaves(before), leaves(&redact(after)));
    let is_old = |leaf: &(String, String)| {
        earlier.contains(leaf)
            || !shown.contains(leaf) && earlier.iter().any(|(path, _)| *path == leaf.0)
    };
    let mut paths: Vec<_> = gained.into_iter().filter(is_old).map(|(path, _)| path).collect();
    paths.dedup();
    paths
}

fn leaves(files: &ConfigFiles) -> Leaves {
    leaves_at("cluster", &shared_document(files)["cluster"])
}

fn leaves_at(path: &str, value: &Value) -> Leaves {
    let of_item = |item: &Value| match item["name"].as_str() {
        Some(name) => leaves_at(&format!("{path}[{name}]"), item),
        None => [(path.to_owned(), item.to_string())].into(),
    };
    match value {
        Value::Null => Leaves::new(),
        Value::Object(fields) => {
            fields.iter().flat_map(|(key, one)| leaves_at(&format!("{path}.{key}"), one)).collect()
        }
        Value::Array(items) => items.iter().flat_map(of_item).collect(),
        _ => [(path.to_owned(), value.to_string())].into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn files(snapshots: &str) -> ConfigFiles {
        let text = format!("cluster: {{etcd: {{snapshots: {{{snapshots}}}}}}}\n");
        [("cluster.yaml".to_owned(), text)].into_iter().collect()
    }

    #[test]
    fn a_value_is_old_if_an_earlier_version_had_it_or_may_have() {
        let (first, now) = (files("keep: 3, interval: 1h"), "keep: 5, s3: {secretAccessKey: b}");
        let earlier = &leaves(&redact(&first)) | &leaves(&redact(&files(now)));
        for (document, expected) in [
            (now, &[][..]),
            ("keep: 7, interval: 2h", &[]),
            ("keep: 3, interval: 1h", &["interval", "keep"]),
            ("s3: {secretAccessKey: a}", &["s3.secretAccessKey"]),
        ] {
            let expected: Vec<_> =
                expected.iter().map(|name| format!("cluster.etcd.snapshots.{name}")).collect();
            assert_eq!(repeated(&files(now), &files(document), &earlier), expected);
        }
    }
}
