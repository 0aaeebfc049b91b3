//! The objects in a manifest that Helm has rendered. Pure.

use muster_kubernetes_objects::{Definition, TypedObject};
use muster_types::kubernetes::ObjectName;
use serde::Deserialize as _;
use serde_json::Value;
use serde_saphyr::{DuplicateKeyPolicy, NonFiniteFloatPolicy};

pub(super) const DEFINITION: &str = "CustomResourceDefinition";

const HOOK: &str = "helm.sh/hook";

#[derive(Clone)]
pub(super) struct ChartObject {
    pub(super) name: ObjectName,
    /// The events at which Helm runs it, separated by commas; empty unless it is a hook.
    events: String,
    /// Only the API server interprets this exactly. It may have secrets.
    pub(super) text: String,
    pub(super) json: Value,
}

impl ChartObject {
    fn new(text: String, json: Value) -> Self {
        let string =
            |value: Option<&Value>| value.and_then(Value::as_str).map_or_default(str::to_owned);
        let metadata = |key: &str| json.get("metadata")?.get(key);
        // A chart may have a label that is no string, so `TypedObject` would not read it.
        let name = ObjectName {
            api_version: string(json.get("apiVersion")),
            kind: string(json.get("kind")),
            namespace: string(metadata("namespace")),
            name: string(metadata("name")),
        };
        let events = string(metadata("annotations").and_then(|all| all.get(HOOK))).to_lowercase();
        Self { name, events, text, json }
    }

    pub(super) fn is_hook(&self) -> bool {
        !self.events.is_empty()
    }

    /// Returns true for a hook before or after an `install`, an `upgrade` or a `delete`.
    pub(super) fn runs_at(&self, action: &str) -> bool {
        self.events
            .split(',')
            .any(|event| event.trim().split_once('-').is_some_and(|(_, own)| own == action))
    }

    /// Returns true if a release with this object may change stored data in an upgrade.
    pub(super) fn has_state(&self) -> bool {
        self.runs_at("upgrade")
            || self.name.kind == "PersistentVolumeClaim"
            || self.name.kind != DEFINITION && names_claim(&self.json)
    }

    /// Returns the entries of `.Capabilities.APIVersions` that a definition adds.
    pub(super) fn defined_versions(&self) -> Vec<String> {
        let is_definition = self.name.kind == DEFINITION;
        let definition = is_definition.then(|| Definition::deserialize(&self.json).ok()).flatten();
        let spec = definition.unwrap_or_default().spec;
        let versions =
            spec.versions.iter().map(|version| format!("{}/{}", spec.group, version.name));
        versions.flat_map(|version| [format!("{version}/{}", spec.names.kind), version]).collect()
    }
}

/// Looks for a volume or a template of claims at any depth, so it also covers the kinds of operators.
fn names_claim(value: &Value) -> bool {
    const KEYS: [&str; 3] =
        ["persistentVolumeClaim", "volumeClaimTemplate", "volumeClaimTemplates"];
    let is_set =
        |value: &Value| !value.is_null() && value.as_array().is_none_or(|all| !all.is_empty());
    match value {
        Value::Object(pairs) => pairs.iter().any(|(key, value)| {
            KEYS.contains(&key.as_str()) && is_set(value) || names_claim(value)
        }),
        Value::Array(items) => items.iter().any(names_claim),
        _ => false,
    }
}

/// Reads YAML as leniently as Helm does. The error repeats nothing of the text.
pub(super) fn read_yaml(text: &str) -> Result<Value, String> {
    let options = serde_saphyr::options! {
        budget: None,
        duplicate_keys: DuplicateKeyPolicy::LastWins,
        legacy_octal_numbers: true,
        non_finite_float_policy: NonFiniteFloatPolicy::AsString,
        strict_indentation: false,
    };
    serde_saphyr::from_str_with_options(text, options).map_err(|error| {
        let line = error.location().map_or(0, |place| place.line());
        format!("Muster cannot read line {line} of a document of the chart")
    })
}

/// Returns the objects of a manifest. A list gives its items.
pub(super) fn parse(manifest: &str) -> Result<Vec<ChartObject>, String> {
    let mut objects = Vec::new();
    for text in manifest.strip_prefix("---").unwrap_or(manifest).split("\n---") {
        // The last line of a block scalar has its line break.
        let text = format!("{text}\n");
        let mut json = read_yaml(&text)?;
        match json.get_mut("items").and_then(Value::as_array_mut) {
            Some(items) => {
                objects
                    .extend(items.drain(..).map(|item| ChartObject::new(item.to_string(), item)));
            }
            None => objects.push(ChartObject::new(text, json)),
        }
    }
    objects.retain(|object| !object.name.kind.is_empty());
    Ok(objects)
}

/// Returns the names of the objects that stay after a run, so without the hooks.
pub(super) fn names(objects: &[ChartObject]) -> Vec<ObjectName> {
    objects.iter().filter(|object| !object.is_hook()).map(|object| object.name.clone()).collect()
}

/// Returns the name of an object that the API has sent.
pub(super) fn name_of(object: &TypedObject) -> ObjectName {
    ObjectName {
        api_version: object.api_version.clone(),
        kind: object.kind.clone(),
        namespace: object.metadata.namespace.clone(),
        name: object.metadata.name.clone(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_manifest_is_read_with_all_that_helm_accepts() {
        let manifest = "---\n# Source: a\n--- # empty\n\n---\r\nkind: A\r\nmetadata: {name: a, labels: {b: 1, b: 2}}\r\n\
                        ---\nkind: List\nitems:\n- {kind: B, metadata: {name: b, namespace: ns}}\n\
                        ---\nkind: C\nmetadata:\n  name: c\ndata:\n  a: [\n  1, .inf, =\n  ]\n  b: |\n    ---\n    text\n";
        let objects = parse(manifest).unwrap();
        let names: Vec<_> = objects.iter().map(|object| object.name.to_string()).collect();
        assert_eq!(names, ["A a", "B ns/b", "C c"]);
        assert_eq!(objects[2].json["data"]["b"], "---\ntext\n");
        assert!(!parse("a: 'hunter2\nb: [").err().unwrap().contains("hunter2"));
    }

    #[test]
    fn claims_and_upgrade_hooks_are_state() {
        let hook = |events: &str| {
            format!("kind: Job\nmetadata: {{annotations: {{helm.sh/hook: '{events}'}}}}")
        };
        for (text, expected) in [
            ("kind: PersistentVolumeClaim", true),
            ("kind: StatefulSet\nspec: {volumeClaimTemplates: [{}]}", true),
            ("kind: StatefulSet\nspec: {volumeClaimTemplates: []}", false),
            (
                "kind: Deployment\nspec: {template: {spec: {volumes: [{persistentVolumeClaim: {}}]}}}",
                true,
            ),
            (
                "kind: CustomResourceDefinition\nspec: {properties: {persistentVolumeClaim: {}}}",
                false,
            ),
            (&hook("post-install, Pre-Upgrade"), true),
            (&hook("pre-install,test"), false),
        ] {
            assert_eq!(parse(text).unwrap()[0].has_state(), expected, "{text}");
        }
    }
}
