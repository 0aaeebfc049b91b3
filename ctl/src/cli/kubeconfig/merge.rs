//! Adds a context to a kubeconfig or removes it, and keeps everything else in it. No I/O.

use data_encoding::BASE64;
use muster_pki::bundle::TrustBundle;
use serde_json::{Value, json};

/// The lists of a kubeconfig.
const LISTS: [&str; 3] = ["clusters", "users", "contexts"];

/// A cluster, a user and a context of one name.
pub(super) struct Entries {
    pub(super) name: String,
    pub(super) cluster: Value,
    pub(super) user: Value,
}

/// The reason why a file is left as it is.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum MergeError {
    // Without the parser's message, which may repeat a key.
    #[error("it is no kubeconfig\ntry: another FILE")]
    Malformed,
    #[error(
        "it has {0} for another cluster, or for this one before a rotation\ntry: --name OTHER, or --force to replace it"
    )]
    OtherCluster(String),
}

impl Entries {
    /// Returns `text` with these entries, and their context as the current one. Entries of the same name are
    /// replaced if they are for the same cluster, or with `force`.
    pub(super) fn merge_into(&self, text: &str, force: bool) -> Result<Value, MergeError> {
        let mut config = parse(text)?;
        let name = self.name.as_str();
        let find = |kind: &str| {
            let found = config[format!("{kind}s")]
                .as_array()?
                .iter()
                .find(|entry| entry["name"] == name)?;
            Some(found[kind].clone())
        };
        let authority = "certificate-authority-data";
        let is_foreign = match find("cluster") {
            Some(known) => !share_an_authority(&known[authority], &self.cluster[authority]),
            None => find("user").or(find("context")).is_some(),
        };
        if is_foreign && !force {
            return Err(MergeError::OtherCluster(name.to_owned()));
        }
        // It may have a namespace.
        let mut context = find("context").filter(Value::is_object).unwrap_or_default();
        (context["cluster"], context["user"]) = (name.into(), name.into());
        for (kind, value) in
            [("cluster", &self.cluster), ("user", &self.user), ("context", &context)]
        {
            let list = &mut config[format!("{kind}s")];
            let others =
                list.as_array().into_iter().flatten().filter(|entry| entry["name"] != name);
            *list = others.cloned().chain([json!({"name": name, kind: value})]).collect();
        }
        config["current-context"] = name.into();
        Ok(config)
    }
}

fn parse(text: &str) -> Result<Value, MergeError> {
    let config = match text.trim() {
        "" => json!({"apiVersion": "v1", "kind": "Config"}),
        _ => serde_saphyr::from_str(text).map_err(|_| MergeError::Malformed)?,
    };
    if config["kind"] == "Config" { Ok(config) } else { Err(MergeError::Malformed) }
}

fn list<'a>(config: &'a Value, name: &str) -> impl Iterator<Item = &'a Value> + use<'a> {
    config[name].as_array().into_iter().flatten()
}

/// Returns true if a cluster, a user or a context has this name.
pub(super) fn has_name(text: &str, name: &str) -> Result<bool, MergeError> {
    let config = parse(text)?;
    Ok(LISTS.iter().flat_map(|one| list(&config, one)).any(|entry| entry["name"] == name))
}

/// Returns `text` without the entries `ROLE@CLUSTER` that lead to one of `servers`, or `None` if it has none. No other
/// context becomes the current one: the next command of kubectl must not reach another cluster by surprise.
pub(super) fn without_cluster(
    text: &str,
    cluster: &str,
    servers: &[String],
) -> Result<Option<Value>, MergeError> {
    let (mut config, suffix) = (parse(text)?, format!("@{cluster}"));
    let is_own = |entry: &&Value| {
        entry["name"].as_str().is_some_and(|name| name.ends_with(&suffix))
            && servers.iter().any(|server| entry["cluster"]["server"] == *server)
    };
    let own = list(&config, "clusters").filter(is_own);
    let names: Vec<_> = own.map(|entry| entry["name"].clone()).collect();
    for one in LISTS {
        if let Some(entries) = config.get_mut(one).and_then(Value::as_array_mut) {
            entries.retain(|entry| !names.contains(&entry["name"]));
        }
    }
    if names.contains(&config["current-context"]) {
        config["current-context"] = "".into();
    }
    Ok((!names.is_empty()).then_some(config))
}

/// Returns true for a kubeconfig without entries.
pub(super) fn is_empty(config: &Value) -> bool {
    LISTS.iter().all(|one| list(config, one).next().is_none())
}

/// Compares two values of `certificate-authority-data`.
fn share_an_authority(one: &Value, other: &Value) -> bool {
    let read =
        |data: &Value| String::from_utf8(BASE64.decode(data.as_str()?.as_bytes()).ok()?).ok();
    let both = read(one).zip(read(other));
    one == other || both.is_some_and(|(one, other)| TrustBundle::pems_overlap(&one, &other))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entries(name: &str, authority: &str, token: &str) -> Entries {
        let cluster = json!({"certificate-authority-data": authority});
        Entries { name: name.to_owned(), cluster, user: json!({"token": token}) }
    }

    #[test]
    fn only_the_entries_of_a_local_cluster_are_removed() {
        let add = |text: &str, name, server: &str| {
            let entries = Entries { cluster: json!({"server": server}), ..entries(name, "", "1") };
            entries.merge_into(text, true).unwrap().to_string()
        };
        let own = ["https://127.0.0.1:20002".to_owned()];
        let others = add(&add("", "kind", &own[0]), "view@demo", "https://192.0.2.1:6443");
        assert_eq!(without_cluster(&others, "demo", &own), Ok(None));
        let all = add(&others, "admin@demo", &own[0]);
        assert_eq!([&others, &all].map(|text| has_name(text, "admin@demo")), [Ok(false), Ok(true)]);
        let mut expected = parse(&others).unwrap();
        expected["current-context"] = "".into();
        assert!(!is_empty(&expected));
        assert_eq!(without_cluster(&all, "demo", &own), Ok(Some(expected)));
        let alone = add("", "admin@demo", &own[0]);
        assert!(is_empty(&without_cluster(&alone, "demo", &own).unwrap().unwrap()));
    }

    #[test]
    fn other_entries_stay_and_those_of_another_cluster_are_not_replaced_unasked() {
        let mut first = entries("prod", "A", "1").merge_into("", false).unwrap();
        first["contexts"][0]["context"]["namespace"] = "shop".into();
        let both =
            entries("lab", "B", "2").merge_into(&first.to_string(), false).unwrap().to_string();
        let renewed = entries("prod", "A", "3").merge_into(&both, false).unwrap();
        let users = json!([{"name": "lab", "user": {"token": "2"}}, {"name": "prod", "user": {"token": "3"}}]);
        assert_eq!(renewed["users"], users);
        assert_eq!(renewed["contexts"][1]["context"]["namespace"], "shop");
        let other = entries("prod", "C", "4");
        assert_eq!(
            other.merge_into(&both, false),
            Err(MergeError::OtherCluster("prod".to_owned()))
        );
        assert!(other.merge_into(&both, true).is_ok());
        for wrong in ["[", "- a", "machine: {}"] {
            assert_eq!(other.merge_into(wrong, true), Err(MergeError::Malformed));
        }
    }
}
