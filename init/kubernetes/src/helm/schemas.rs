//! What a new form of a CRD does to the objects of its kind. Pure.

use muster_kubernetes_objects::{Definition, DefinitionVersion};
use serde::Deserialize as _;
use serde_json::{Value, json};

use super::diff::{self, FieldChange};

/// The schema that the stored objects of a kind get, if it lacks something of the present one.
pub(super) struct Narrowing {
    /// The path of all these objects.
    pub(super) collection: String,
    schema: Value,
}

/// Adds the versions that the new definition lacks and in which objects may be stored. The API refuses their removal,
/// which would block every way back to an older chart. Returns `None` if there are none.
pub(super) fn with_stored_versions(new: &Value, present: &Value) -> Option<Value> {
    let mut versions = Definition::deserialize(new).ok()?.spec.versions;
    let Definition { spec, status, .. } = Definition::deserialize(present).ok()?;
    let is_needed = |old: &DefinitionVersion| {
        status.stored_versions.contains(&old.name)
            && versions.iter().all(|new| new.name != old.name)
    };
    let needed: Vec<_> = spec.versions.into_iter().filter(is_needed).collect();
    if needed.is_empty() || versions.is_empty() {
        return None;
    }
    for mut version in needed {
        version.other_fields.insert("storage".to_owned(), false.into());
        versions.push(version);
    }
    let mut merged = new.clone();
    merged["spec"]["versions"] = json!(versions);
    Some(merged)
}

/// Compares the fields that the API fills with no defaults. It drops those that are empty.
pub(super) fn changed_fields(present: &Value, new: &Value) -> Vec<FieldChange> {
    let is_empty = |value: &Value| {
        [Value::Null, json!(false), json!(""), json!([]), json!({})].contains(value)
    };
    let part = |object: &Value| json!({"spec": {"versions": object.get("spec").and_then(|spec| spec.get("versions"))}});
    let mut fields = diff::fields(&part(present), &part(new));
    fields.retain(|field| field.before.is_some() || !field.after.as_ref().is_some_and(is_empty));
    fields
}

pub(super) fn narrowing(present: &Value, new: &Value) -> Option<Narrowing> {
    let Definition { metadata, spec, .. } = Definition::deserialize(present).ok()?;
    let is_set = |version: &DefinitionVersion, key: &str| {
        version.other_fields.get(key) == Some(&Value::Bool(true))
    };
    let stored = spec
        .versions
        .iter()
        .find(|version| is_set(version, "storage") && is_set(version, "served"))?;
    let versions = Definition::deserialize(new).ok()?.spec.versions;
    let schema = |version: &DefinitionVersion| {
        version.other_fields.get("schema")?.get("openAPIV3Schema").cloned()
    };
    let after = schema(versions.iter().find(|version| version.name == stored.name)?)?;
    let is_narrower =
        diff::fields(&schema(stored)?, &after).iter().any(|field| field.after.is_none());
    let (plural, _) = metadata.name.split_once('.')?;
    is_narrower.then(|| Narrowing {
        collection: format!("/apis/{}/{}/{plural}", spec.group, stored.name),
        schema: after,
    })
}

impl Narrowing {
    /// Returns a field that the API would drop from this object. A controller writes the status again.
    pub(super) fn dropped_field(&self, object: &Value) -> Option<String> {
        let mut own = object.as_object()?.clone();
        own.retain(|key, _| !["apiVersion", "kind", "metadata", "status"].contains(&key.as_str()));
        dropped(&self.schema, &own.into()).map(|path| path.trim_start_matches('.').to_owned())
    }
}

/// Follows <https://kubernetes.io/docs/tasks/extend-kubernetes/custom-resources/custom-resource-definitions/#field-pruning>.
fn dropped(schema: &Value, value: &Value) -> Option<String> {
    let is_set = |key: &str| schema.get(key) == Some(&Value::Bool(true));
    let of_field = |(key, value): (&String, &Value)| {
        if is_set("x-kubernetes-embedded-resource")
            && ["apiVersion", "kind", "metadata"].contains(&key.as_str())
        {
            return None;
        }
        match schema
            .get("properties")
            .and_then(|all| all.get(key))
            .or(schema.get("additionalProperties"))
        {
            Some(Value::Bool(true)) => None,
            Some(own) => dropped(own, value).map(|rest| format!(".{key}{rest}")),
            None => (!is_set("x-kubernetes-preserve-unknown-fields")).then(|| format!(".{key}")),
        }
    };
    match value {
        Value::Object(fields) => fields.iter().find_map(of_field),
        Value::Array(items) => items.iter().find_map(|item| dropped(schema.get("items")?, item)),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_version_stays_only_while_objects_may_be_stored_in_it() {
        let version = |name: &str, is_stored: bool| json!({"name": name, "storage": is_stored, "schema": {"a": 1}});
        let older = json!({"spec": {"versions": [version("v1", true)]}});
        let versions = [version("v1", false), version("v2", true), version("v3", false)];
        let present = |stored: &[&str]| json!({"spec": {"versions": versions}, "status": {"storedVersions": stored}});
        let merged = with_stored_versions(&older, &present(&["v1", "v2"])).unwrap();
        assert_eq!(merged["spec"]["versions"], json!([version("v1", true), version("v2", false)]));
        assert_eq!(with_stored_versions(&older, &present(&["v1"])), None);
    }

    #[test]
    fn only_a_field_that_an_object_has_is_lost() {
        let definition = |fields: Value| {
            let schema =
                json!({"openAPIV3Schema": {"properties": {"spec": {"properties": fields}}}});
            let version = json!({"name": "v1", "served": true, "storage": true, "schema": schema});
            json!({"metadata": {"name": "routes.example.com"}, "spec": {"group": "example.com", "versions": [version]}})
        };
        let mut fields = json!({
            "list": {"items": {"properties": {"a": {}}}},
            "map": {"additionalProperties": {}},
            "free": {"x-kubernetes-preserve-unknown-fields": true},
        });
        let older = definition(fields.clone());
        fields["tls"] = json!({});
        let newer = definition(fields);
        assert!(narrowing(&older, &newer).is_none());
        let back = narrowing(&newer, &older).unwrap();
        assert_eq!(back.collection, "/apis/example.com/v1/routes");
        for (spec, expected) in [
            (json!({"list": [{"a": 1}], "map": {"b": 1}, "free": {"c": {"d": 1}}}), None),
            (json!({"tls": true}), Some("spec.tls")),
            (json!({"list": [{"a": 1}, {"b": 1}]}), Some("spec.list.b")),
        ] {
            let object = json!({"kind": "Route", "metadata": {"name": "a"}, "spec": spec, "status": {"a": 1}});
            assert_eq!(back.dropped_field(&object).as_deref(), expected);
        }
    }
}
