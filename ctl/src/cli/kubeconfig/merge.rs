//! Adds a context to a kubeconfig, and keeps everything else in it. No I/O.

use data_encoding::BASE64;
use muster_pki::bundle::TrustBundle;
use serde_json::{Value, json};

/// A cluster, a user and a context of one name.
pub(super) struct Entries {
    pub(super) name: String,
    pub(super) cluster: Value,
    pub(super) user: Value,
}

/// The reason why a file is left as it is.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum MergeError {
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
        let mut config = match text.trim() {
            "" => json!({"apiVersion": "v1", "kind": "Config"}),
            _ => serde_saphyr::from_str(text).map_err(|_| MergeError::Malformed)?,
        };
        if config["kind"] != "Config" {
            return Err(MergeError::Malformed);
        }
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
