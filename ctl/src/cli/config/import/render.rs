//! Muster's documents for a set of converted machines.

use std::collections::BTreeSet;

use muster_config::{ClusterConfig, ConfigDocument, ConfigError, ListRule, difference};
use muster_os::stored::hardware_name;
use serde_json::{Value, json};
use tonic::codegen::http::Uri;
use zeroize::Zeroizing;

use super::convert::{CERT_SANS, HOSTNAME, Machine, SCHEDULING};
use crate::cli::config::talos::merge::yaml;
use crate::cli::config::talos::settings::{Fields, nest};
use crate::cli::init::{GeneratedFiles, NODE_FILE};

const ENDPOINT: &str = "cluster.controlPlane.endpoint";

/// Returns the fields of all machines. Fails if two differ in one.
pub(super) fn agreed(
    machines: &[Machine],
    fields: impl Fn(&Machine) -> &Fields,
) -> Result<Fields, String> {
    let mut all = Fields::new();
    for machine in machines {
        for (path, value) in fields(machine) {
            // Each document may name its own machine there. The first one counts.
            if all.entry(path.clone()).or_insert_with(|| value.clone()) != value && path != ENDPOINT
            {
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
        fields.entry(SCHEDULING.to_owned()).or_insert(false.into());
    }
    let endpoints = machines.iter().filter_map(|machine| machine.shared.get(ENDPOINT));
    let others = endpoints.filter(|url| fields.get(ENDPOINT) != Some(url)).filter_map(|url| {
        Some(url.as_str()?.parse::<Uri>().ok()?.host()?.trim_matches(['[', ']']).to_owned())
    });
    let named = machines.iter().flat_map(|machine| &machine.hosts).filter_map(Value::as_str);
    let hosts: BTreeSet<_> = named.map(str::to_owned).chain(others).collect();
    fields.insert(CERT_SANS.to_owned(), json!(hosts));
    let mut seen = BTreeSet::new();
    if let Some(second) = machines.iter().find(|one| !seen.insert(selector(one).to_string())) {
        return Err(format!(
            "{}: describes the same nodes as another document; set {HOSTNAME}",
            second.file
        ));
    }
    let patches = patches(machines, |machine| &machine.own);
    let text = yaml(&nest(json!({"patches": patches}), &fields));
    ClusterConfig::parse(&[("cluster.yaml".to_owned(), text.clone())].into())
        .map_err(|error| error.to_string())?;
    Ok(text)
}

fn selector(machine: &Machine) -> Value {
    let of_role = json!({"role": machine.role.to_string()});
    machine.name.as_ref().map_or(of_role, |name| json!({"name": name}))
}

/// Returns the patches of the roles, then those of the nodes with their differences from the role's.
fn patches(machines: &[Machine], fields: impl Fn(&Machine) -> &Fields) -> Vec<Value> {
    let document = |machine: &Machine| nest(json!({}), fields(machine));
    let (named, roles): (Vec<_>, Vec<_>) = machines.iter().partition(|one| one.name.is_some());
    let patch = |machine: &&Machine| {
        let of_role = roles.iter().find(|one| machine.name.is_some() && one.role == machine.role);
        let mut own = document(machine);
        // Null in its place would remove what the documents have for all nodes.
        own["machine"]["network"] = own["machine"].get("network").cloned().unwrap_or(json!({}));
        let of_role = of_role.map_or(json!({}), |one| document(one));
        let patch = difference(&of_role, &own, ListRule::Merge)?;
        Some(json!({"match": selector(machine), "patch": patch}))
    };
    roles.iter().chain(&named).filter_map(patch).collect()
}

/// Returns the patch that gives a machine its name, if its document selects an interface by one MAC address.
fn name_by_mac(machine: &Machine) -> Option<Value> {
    let links = machine.local.get("machine.network.interfaces")?.as_array()?;
    let mac = links.iter().find_map(|link| link["deviceSelector"]["hardwareAddr"].as_str());
    let mac = mac.filter(|mac| !mac.contains(['*', '?']))?.to_lowercase();
    let name = [(HOSTNAME.to_owned(), json!(machine.name.as_ref()?))].into();
    Some(json!({"match": {"mac": mac}, "patch": nest(json!({}), &name)}))
}

/// Returns the files of both roles, from the one that `init` would write. That of workers has no key.
pub(super) fn node_files(
    template: &str,
    birth: &Fields,
    machines: &[Machine],
) -> Result<GeneratedFiles, ConfigError> {
    let mut control_plane =
        nest(serde_saphyr::from_str(template).expect("the template was checked"), birth);
    let names = machines.iter().filter_map(name_by_mac);
    control_plane["patches"] = names.chain(patches(machines, |machine| &machine.local)).collect();
    // The documents of Talos choose disks and interfaces by role, which a machine with `auto` does not have yet.
    let document = ConfigDocument::parse_without_token(&Zeroizing::new(yaml(&control_plane)))?;
    if document.check_devices_of_any_machine(&hardware_name(&[])).is_err() {
        control_plane["machine"]["type"] = "control-plane".into();
    }
    let mut worker = control_plane.clone();
    worker["machine"]["type"] = "worker".into();
    for section in ["machine", "cluster"] {
        let of_founders = [
            "ca",
            "etcd",
            "aggregatorCA",
            "serviceAccount",
            "secretboxEncryptionSecret",
            "founders",
            "bootstrapWindow",
        ];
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
