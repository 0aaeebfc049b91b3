//! Muster's documents for a set of converted machines.

use std::collections::BTreeSet;

use muster_config::{ClusterConfig, ConfigDocument, ConfigError};
use serde_json::{Value, json};
use zeroize::Zeroizing;

use super::convert::{CERT_SANS, Fields, Machine, nest};
use crate::cli::init::{GeneratedFiles, NODE_FILE};

/// Returns the fields of all machines. Fails if two differ in one.
pub(super) fn agreed(
    machines: &[Machine],
    fields: impl Fn(&Machine) -> &Fields,
) -> Result<Fields, String> {
    let mut all = Fields::new();
    for machine in machines {
        for (path, value) in fields(machine) {
            if all.insert(path.clone(), value.clone()).is_some_and(|other| other != *value) {
                return Err(format!(
                    "{}: {path} differs from an earlier document; a cluster has one",
                    machine.file
                ));
            }
        }
    }
    Ok(all)
}

/// Returns the cluster's configuration, with a patch for each machine that has settings.
pub(super) fn cluster_file(machines: &[Machine], has_kubernetes: bool) -> Result<String, String> {
    let mut fields = agreed(machines, |machine| &machine.shared)?;
    // The default of Talos is the opposite of Muster's.
    if has_kubernetes {
        fields.entry("cluster.allowSchedulingOnControlPlanes".to_owned()).or_insert(false.into());
    }
    let hosts: BTreeSet<_> =
        machines.iter().flat_map(|machine| &machine.hosts).filter_map(Value::as_str).collect();
    fields.insert(CERT_SANS.to_owned(), json!(hosts));
    let mut sorted: Vec<_> = machines.iter().collect();
    sorted.sort_by_key(|machine| machine.name.is_some());
    let (mut patches, mut seen) = (Vec::new(), BTreeSet::new());
    for Machine { file, name, role, own, .. } in sorted {
        let selector =
            name.as_ref().map_or(json!({"role": role.to_string()}), |name| json!({"name": name}));
        if !seen.insert(selector.to_string()) {
            return Err(format!(
                "{file}: describes the same nodes as another document; set machine.network.hostname"
            ));
        }
        let mut patch = nest(json!({}), own);
        if let Some(of_role) =
            machines.iter().find(|other| other.name.is_none() && other.role == *role)
        {
            remove_inherited(&mut patch, &nest(json!({}), &of_role.own));
        }
        patches.extend((patch != json!({})).then(|| json!({"match": selector, "patch": patch})));
    }
    let text = yaml(&nest(json!({"patches": patches}), &fields));
    ClusterConfig::parse(&[("cluster.yaml".to_owned(), text.clone())].into())
        .map_err(|error| error.to_string())?;
    Ok(text)
}

/// Lets a patch remove what only the one before it has. A document of Talos is complete by itself.
fn remove_inherited(patch: &mut Value, inherited: &Value) {
    let (Value::Object(own), Value::Object(inherited)) = (patch, inherited) else { return };
    for (key, value) in inherited {
        remove_inherited(own.entry(key).or_insert(Value::Null), value);
    }
}

/// Returns the files of both roles, from the one that `init` would write. That of workers has no key.
pub(super) fn node_files(template: &str, birth: &Fields) -> Result<GeneratedFiles, ConfigError> {
    let mut control_plane =
        nest(serde_saphyr::from_str(template).expect("the template was checked"), birth);
    control_plane["patches"] = json!([]);
    let mut worker = control_plane.clone();
    worker["machine"]["type"] = "worker".into();
    for section in ["machine", "cluster"] {
        let of_founders = ["ca", "etcd", "aggregatorCA", "secretboxEncryptionSecret", "founders"];
        if let Some(fields) = worker[section].as_object_mut() {
            fields.retain(|key, _| !of_founders.contains(&key.as_str()));
        }
    }
    let check = |(name, document)| {
        let text = Zeroizing::new(yaml(&document));
        ConfigDocument::parse_without_token(&text).map(|_| (name, text))
    };
    [(NODE_FILE, control_plane), ("worker.yaml", worker)].into_iter().map(check).collect()
}

fn yaml(document: &Value) -> String {
    serde_saphyr::to_string(document).expect("a JSON value has text keys")
}
