//! The settings of the MusterConfig object as a file of the configuration.

use std::collections::BTreeSet;

use muster_types::{ConfigFiles, OBJECT_FILE};
use serde_json::Value as Json;

use super::cluster_config::{ClusterConfig, ConfigFilesError};
use super::problem::Problems;
use super::tree::{self, child_path};
use super::{redact, write};

/// The sections of `cluster` that the object may set. Trusted keys, manifests, charts, healing and the opt-in stay with
/// the admins of Muster.
const CLUSTER_SECTIONS: [&str; 11] = [
    "allowSchedulingOnControlPlanes",
    "apiServer",
    "controlPlane",
    "controllerManager",
    "etcd",
    "fastFailover",
    "network",
    "networkPolicy",
    "proxy",
    "rollouts",
    "scheduler",
];

/// Raft records the file together with the one before it, in one command.
const MAX_FILE: usize = 128 << 10;

const HEADER: &str =
    "# The MusterConfig object `cluster` owns this file. Its next change replaces it.\n";

/// The key of a value that a Secret has.
const REFERENCE: &str = "secretKeyRef";

/// The place of the settings in the object.
const ROOT: &str = "spec.settings";

/// A value in a Secret: the Secret's name, and the key.
pub type SecretKey = (String, String);

/// Returns the values of Secrets to which the settings refer.
pub fn secret_references(settings: &Json) -> BTreeSet<SecretKey> {
    let mut found = BTreeSet::new();
    let collected = resolve(settings, ROOT, &mut |_, key| {
        found.insert(key);
        Ok(String::new())
    });
    collected.ok(); // `object_file` reports it
    found
}

/// Returns the text of the file. `secret` returns a value, or why there is none.
///
/// # Errors
/// Names the field in the object. Never has the value of a Secret.
pub fn object_file(
    settings: &Json,
    secret: impl Fn(&SecretKey) -> Result<String, String>,
) -> Result<String, String> {
    let patches = settings["patches"].as_array().into_iter().flatten().enumerate();
    let patches = patches.map(|(at, item)| (format!("{ROOT}.patches[{at}].patch"), &item["patch"]));
    for (path, layer) in patches.chain([(ROOT.to_owned(), settings)]) {
        let mut sections = layer["cluster"].as_object().into_iter().flat_map(|map| map.keys());
        if let Some(section) = sections.find(|key| !CLUSTER_SECTIONS.contains(&key.as_str())) {
            return Err(format!(
                "{path}.cluster.{section}: the object may set only these parts of `cluster`: {}",
                CLUSTER_SECTIONS.join(", ")
            ));
        }
    }
    // Readers of the configuration see what is not redacted, and errors quote it.
    let mut places = Vec::new();
    let marked = resolve(settings, ROOT, &mut |path, _| {
        places.push(path.to_owned());
        Ok(marker(places.len() - 1))
    })?;
    let shown = redact(&[(OBJECT_FILE.to_owned(), as_yaml(&marked)?)].into())
        .into_values()
        .collect::<String>();
    if let Some((_, path)) = places.iter().enumerate().find(|(at, _)| shown.contains(&marker(*at)))
    {
        return Err(format!(
            "{path}: Muster does not keep this field secret; write its value into the object"
        ));
    }
    let mut value = |path: &str, key| secret(&key).map_err(|why| format!("{path}: {why}"));
    as_yaml(&resolve(settings, ROOT, &mut value)?)
}

fn marker(number: usize) -> String {
    format!("{REFERENCE}-{number}-value")
}

fn as_yaml(settings: &Json) -> Result<String, String> {
    let text = Some(settings.to_string()).filter(|text| text.len() <= MAX_FILE);
    let text = text.ok_or(format!(
        "{ROOT}: may have at most {MAX_FILE} bytes, with the values of its Secrets"
    ))?;
    let root = tree::load(&text, &mut Problems::default()).filter(tree::YamlNode::is_map);
    let root =
        root.ok_or(format!("{ROOT}: is no mapping, or has characters that YAML does not allow"))?;
    Ok(format!("{HEADER}{}", write::document(&root)))
}

/// Replaces each reference by its value.
fn resolve(
    node: &Json,
    path: &str,
    value: &mut dyn FnMut(&str, SecretKey) -> Result<String, String>,
) -> Result<Json, String> {
    Ok(match node {
        Json::Object(map) if map.contains_key(REFERENCE) => {
            let text = |field: &str| map[REFERENCE][field].as_str().map(str::to_owned);
            let key = text("name").zip(text("key")).filter(|_| map.len() == 1);
            let key = key.ok_or(format!(
                "{path}: a reference is {{{REFERENCE}: {{name: NAME, key: KEY}}}}"
            ))?;
            value(path, key)?.into()
        }
        // YAML would merge its value into the mapping, past the check of the sections.
        Json::Object(map) if map.contains_key("<<") => {
            return Err(format!("{path}: the key `<<` is not allowed"));
        }
        Json::Object(map) => {
            let mut pair = |(key, below): (&String, _)| {
                Ok((key.clone(), resolve(below, &child_path(path, key), value)?))
            };
            Json::Object(map.iter().map(&mut pair).collect::<Result<_, String>>()?)
        }
        Json::Array(items) => {
            let item = |(at, item)| resolve(item, &format!("{path}[{at}]"), value);
            Json::Array(items.iter().enumerate().map(item).collect::<Result<_, _>>()?)
        }
        // kubectl reads 0644 as octal and sends 420, which would be read as octal again.
        Json::Number(_) if path.ends_with("].permissions") => {
            return Err(format!("{path}: write it in quotes, such as \"0644\""));
        }
        other => other.clone(),
    })
}

/// Returns the files with another one of the object, or without it.
pub fn with_object_file(files: &ConfigFiles, file: Option<&str>) -> ConfigFiles {
    let mut files = files.clone();
    files.remove(OBJECT_FILE);
    files.extend(file.map(|text| (OBJECT_FILE.to_owned(), text.to_owned())));
    files
}

/// Returns true if the files are to be completed by the object's file: they lack it, and follow the object.
pub fn keeps_object_file(files: &ConfigFiles) -> bool {
    !files.contains_key(OBJECT_FILE)
        && ClusterConfig::parse(files).is_ok_and(|config| config.has_gitops())
}

impl ConfigFilesError {
    /// Describes the problems by their fields in the object. The lines of its file mean nothing to its author.
    pub fn in_object(&self) -> String {
        let lines = self.0.iter().flat_map(|(file, error)| {
            error.problems.iter().map(move |problem| {
                let path = child_path(ROOT, &problem.path);
                if file == OBJECT_FILE {
                    format!("{path}: {}", problem.message)
                } else {
                    format!(
                        "{path}: conflicts with the file {file} of the configuration: {}",
                        problem.message
                    )
                }
            })
        });
        muster_types::text::short_lines(lines)
    }
}

#[cfg(test)]
mod tests {
    use muster_types::Role;
    use serde_json::json;

    use super::*;

    fn file(settings: &Json) -> Result<String, String> {
        object_file(settings, |(name, key)| match key.as_str() {
            "text" => Ok("two\n  lines: #ä\n".to_owned()),
            _ => Err(format!("the Secret {name} has no key {key}")),
        })
    }

    fn reference(key: &str) -> Json {
        json!({"secretKeyRef": {"name": "s", "key": key}})
    }

    #[test]
    fn settings_and_the_values_of_secrets_reach_the_node_unchanged() {
        let motd =
            json!({"path": "/etc/motd", "content": reference("text"), "permissions": "0640"});
        let settings = json!({"machine": {"files": [motd], "sysctls": {"vm.swappiness": 10}}});
        assert_eq!(secret_references(&settings), [("s".to_owned(), "text".to_owned())].into());
        let files = with_object_file(&ConfigFiles::new(), Some(&file(&settings).unwrap()));
        let own =
            ClusterConfig::parse(&files).unwrap().settings(&"a".parse().unwrap(), Role::Worker);
        let motd = own.files.values().next().unwrap();
        assert_eq!((motd.content.as_str(), motd.mode), ("two\n  lines: #ä\n", 0o640));
        assert_eq!(own.sysctls["vm/swappiness"], "10");
    }

    #[test]
    fn a_refusal_names_the_field() {
        let files = |item: Json| json!({"machine": {"files": [item]}});
        for (settings, field) in [
            (json!({"cluster": {"releases": {"keys": []}}}), "cluster.releases"),
            (json!({"cluster": {"gitOps": {"enabled": false}}}), "cluster.gitOps"),
            (json!({"cluster": {"backup": {"recipients": []}}}), "cluster.backup"),
            (
                json!({"patches": [{"patch": {"cluster": {"healing": {}}}}]}),
                "patches[0].patch.cluster.healing",
            ),
            (json!({"cluster": {"etcd": {"<<": {}}}}), "cluster.etcd"),
            (json!({"machine": {"nodeLabels": {"a": reference("text")}}}), "machine.nodeLabels.a"),
            (files(json!({"content": reference("other")})), "machine.files[0].content"),
            (files(json!({"content": {"secretKeyRef": "s"}})), "machine.files[0].content"),
            (files(json!({"permissions": 420})), "machine.files[0].permissions"),
        ] {
            let error = file(&settings).unwrap_err();
            assert!(error.starts_with(&format!("spec.settings.{field}: ")), "{error}");
        }
        file(&json!({"<<": {"cluster": {"releases": {"keys": []}}}})).unwrap_err();
        let text = file(&json!({"machine": {"sysctl": {}}})).unwrap();
        let error =
            ClusterConfig::parse(&with_object_file(&ConfigFiles::new(), Some(&text))).unwrap_err();
        assert!(error.in_object().starts_with("spec.settings.machine.sysctl: "), "{error}");
    }
}
