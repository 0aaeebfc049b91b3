//! The settings of the cluster's configuration in a document `v1alpha1`. The table of fields decides which they are.

use std::collections::BTreeMap;

use muster_config::{
    CLUSTER_CONFIG, ClusterConfig, DIRECTIVE, MAX_BYTES, NODE_FILE, SourceNode, SourceValue,
    managed_elsewhere,
};
use serde_json::{Value, json};

use super::documents::add;
use super::finding::{Finding, NOT_CONVERTED, NOT_NEEDED};
use super::merge::merge;

/// Values by their path in a document of Muster.
pub(crate) type Fields = BTreeMap<String, Value>;

/// Fields whose purpose Muster serves in its own way.
const BUILT_IN: [(&str, &str); 23] = [
    ("version", "Muster's documents have none"),
    ("persist", "the configuration is always kept"),
    ("machine.token", "node.yaml has a new, longer token"),
    ("machine.features.rbac", "operators always have roles"),
    ("machine.features.kubePrism", "every node has the API at 127.0.0.1:7445"),
    ("machine.kubelet.extraArgs.rotate-server-certificates", "Muster always renews them"),
    ("cluster.id", "the birth makes one"),
    ("cluster.secret", "nodes find each other without a service"),
    ("cluster.discovery", "nodes find each other without a service"),
    ("cluster.token", "kubelet gets its certificates from Muster"),
    ("machine.certSANs", "musterctl knows a node by its key, under any name"),
    ("machine.features.apidCheckExtKeyUsage", "Muster always checks it"),
    ("machine.features.trustdCheckExtKeyUsage", "nodes get their certificates without trustd"),
    ("machine.features.stableHostname", "a node keeps its name"),
    ("machine.features.diskQuotaSupport", "kubelet measures the disk space of pods without it"),
    ("machine.features.hostDNS", "every node runs a DNS cache for its pods"),
    ("machine.install.grubUseUKICmdline", "Muster OS has no GRUB"),
    ("machine.install.bootloader", "Muster OS always installs its own"),
    ("machine.kubelet.defaultRuntimeSeccompProfileEnabled", "Muster always sets that profile"),
    ("machine.kubelet.disableManifestsDirectory", "kubelet reads no static pods"),
    ("cluster.apiServer.disablePodSecurityPolicy", "Kubernetes no longer has it"),
    ("cluster.adminKubeconfig", "`musterctl kubeconfig` renews its certificates"),
    ("cluster.coreDNS.image", "musterd itself answers DNS"),
];

/// Sections with the image of a part of Kubernetes, which Talos writes into every document.
const WITH_IMAGE: [&str; 6] = [
    "machine.kubelet",
    "cluster.apiServer",
    "cluster.controllerManager",
    "cluster.scheduler",
    "cluster.proxy",
    "cluster.etcd",
];

/// The repositories of those images, unless somebody has chosen another build.
const USUAL_IMAGES: [&str; 3] =
    ["ghcr.io/siderolabs/kubelet:", "registry.k8s.io/", "gcr.io/etcd-development/etcd:"];

/// Fields that `node.yaml` has under another name.
const RENAMED_IN_NODE_FILE: [&str; 4] = [
    "machine.kubelet.nodeIP.validSubnets",
    "cluster.etcd.advertisedSubnets",
    "cluster.proxy.disabled",
    "cluster.coreDNS.disabled",
];

/// Directories whose files only the services of Talos read.
const TALOS_DIRECTORIES: [&str; 2] = ["/etc/cri/", "/var/cri/"];

/// Directory of the drop-ins of containerd.
const DROP_IN_DIRECTORY: &str = "/etc/cri/conf.d/";

const AUDIT_POLICY: &str = "cluster.apiServer.auditPolicy";

const DISK_SELECTOR: &str = "machine.install.diskSelector";

/// Returns the document that has these values.
pub(crate) fn nest(mut root: Value, fields: &Fields) -> Value {
    for (path, value) in fields {
        *path.split('.').fold(&mut root, |node, key| &mut node[key]) = value.clone();
    }
    root
}

/// Returns the settings that the configuration accepts. Every field gets a finding.
pub(crate) fn convert(mut root: SourceNode, findings: &mut Vec<Finding>) -> Fields {
    if let Some(patches) = root.take("patches") {
        findings.push(Finding::new(&patches.place, NOT_CONVERTED, "Talos has no such field"));
    }
    let has_selector = root.at(DISK_SELECTOR).is_some_and(|selector| !selector.is_empty());
    reduce(&mut root, findings);
    let is_valid = |one: &SourceNode| set(&mut Fields::new(), DISK_SELECTOR, one.json()).is_ok();
    if has_selector && !root.at(DISK_SELECTOR).is_some_and(is_valid) {
        let why = "Talos takes the disk of diskSelector, which is not converted; another disk could be erased";
        for path in ["machine.install.disk", "machine.install.wipe"] {
            findings
                .extend(root.take(path).map(|node| Finding::new(&node.place, NOT_CONVERTED, why)));
        }
    }
    let mut fields = Fields::new();
    collect(&root, "", &mut fields, findings);
    fields
}

/// Gives the fields Muster's form, and removes and reports those that it lacks. Values are not checked.
pub(crate) fn reduce(root: &mut SourceNode, findings: &mut Vec<Finding>) {
    // A stored value has no line, and stays.
    let mut not_needed = |root: &mut SourceNode, path: &str, how: &str| {
        if root.at(path).is_some_and(|found| found.place.line != 0) {
            findings.extend(root.take(path).map(|node| Finding::new(&node.place, NOT_NEEDED, how)));
        }
    };
    for (path, how) in BUILT_IN {
        not_needed(root, path, how);
    }
    let image = root.at("machine.install.image").and_then(SourceNode::text);
    if image.is_some_and(|image| image.contains("installer")) {
        not_needed(root, "machine.install.image", "it installs Talos");
    }
    for path in WITH_IMAGE.map(|section| format!("{section}.image")) {
        let image = root.at(&path).and_then(SourceNode::text).unwrap_or_default();
        if USUAL_IMAGES.iter().any(|usual| image.starts_with(usual)) {
            not_needed(
                root,
                &path,
                "Muster runs installed programs; choose this version with --kubernetes of the image or package",
            );
        }
    }
    for field in ["apiVersion", "kind", "serverTLSBootstrap", "rotateCertificates"] {
        not_needed(
            root,
            &format!("machine.kubelet.extraConfig.{field}"),
            "Muster sets it, and renews the certificates",
        );
    }
    move_drop_ins(root);
    if root.at("debug").is_some_and(|debug| debug.boolean() == Some(false)) {
        not_needed(root, "debug", "it is off");
    }
    if let Some(cluster) = root.at_mut("cluster")
        && let Some(allowed) = cluster.take("allowSchedulingOnMasters")
    {
        add(cluster, "allowSchedulingOnControlPlanes", allowed);
    }
    if let Some(files) = items_at(root, "machine.files") {
        files.retain_mut(|file| {
            let why = adapt_file(file).err();
            findings.extend(why.map(|why| Finding::new(&file.place, NOT_CONVERTED, why)));
            why.is_none()
        });
    }
    items_at(root, "machine.network.interfaces").into_iter().flatten().for_each(adapt_link);
    retain_known(root, "", findings);
    items_at(root, "machine.network.interfaces").into_iter().for_each(keep_floating);
}

/// Makes the floating address of a link that has lost its selector an item of its own. Its subnet selects the link.
fn keep_floating(links: &mut Vec<SourceNode>) {
    let mut items = Vec::new();
    for link in links.iter_mut() {
        if link.at("interface").or(link.at("deviceSelector")).is_none()
            && link.pairs().len() > 1
            && let Some(vip) = link.take("vip")
        {
            let mut item = SourceNode::new(&vip.place, &json!({}));
            add(&mut item, "vip", vip);
            items.push(item);
        }
    }
    links.extend(items);
}

/// Turns the files that Talos merges into containerd's configuration into drop-ins.
fn move_drop_ins(root: &mut SourceNode) {
    let mut moved = Vec::new();
    if let Some(files) = items_at(root, "machine.files") {
        files.retain(|file| {
            let name = file.at("path").and_then(|path| {
                path.text()?.strip_prefix(DROP_IN_DIRECTORY)?.strip_suffix(".part")
            });
            let found = name.zip(file.at("content")).filter(|_| file.at("op").is_some());
            moved.extend(found.map(|(name, content)| (name.to_owned(), content.clone())));
            found.is_none()
        });
    }
    for (name, content) in moved {
        let place = content.place.clone();
        let patch =
            ["machine", "containerd", "dropIns", &name].iter().rev().fold(content, |node, key| {
                SourceNode {
                    place: place.clone(),
                    value: SourceValue::Map(vec![((*key).to_owned(), node)]),
                }
            });
        merge(root, patch, &mut Vec::new());
    }
}

pub(crate) fn items_at<'a>(
    root: &'a mut SourceNode,
    path: &str,
) -> Option<&'a mut Vec<SourceNode>> {
    if let SourceValue::List(items) = &mut root.at_mut(path)?.value { Some(items) } else { None }
}

/// Converts an item of `machine.files`. One of Talos has `op`, and without permissions only root reads it.
fn adapt_file(file: &mut SourceNode) -> Result<(), &'static str> {
    let operation = file.take("op");
    if let Some(operation) = &operation {
        if !matches!(operation.text(), Some("create" | "overwrite")) {
            return Err("Muster writes whole files, and appends to none");
        }
        let path = file.at("path").and_then(SourceNode::text).unwrap_or_default();
        if TALOS_DIRECTORIES.iter().any(|directory| path.starts_with(directory)) {
            return Err("only Talos reads this path; for mirrors see machine.registries.mirrors");
        }
    }
    // A number without a prefix is decimal.
    let mode = match file.at("permissions").map(|mode| mode.json().as_u64()) {
        Some(Some(0)) => 0o600,
        None if operation.is_some() => 0o600,
        Some(Some(mode @ ..=0o777)) if operation.is_some() => mode,
        _ => return Ok(()),
    };
    let mode = SourceNode::new(&file.place, &format!("{mode:04o}").into());
    add(file, "permissions", mode);
    Ok(())
}

/// Replaces `cidr`, the old form of `addresses`, in a link and its VLANs.
fn adapt_link(link: &mut SourceNode) {
    if link.at("addresses").is_none()
        && let Some(address) = link.take("cidr")
    {
        add(link, "addresses", SourceNode::new(&address.place, &json!([address.json()])));
    }
    items_at(link, "vlans").into_iter().flatten().for_each(adapt_link);
}

fn is_field(path: &str) -> bool {
    CLUSTER_CONFIG.fields().any(|field| field.path() == path)
}

fn has_fields_below(path: &str) -> bool {
    let is_below = |field: &str| field.strip_prefix(path).is_some_and(|rest| rest.starts_with('.'));
    path.is_empty() || CLUSTER_CONFIG.fields().any(|field| is_below(field.path()))
}

/// A selector is converted as a whole: with a condition less it would select other devices.
fn is_selector(path: &str) -> bool {
    path.ends_with("Selector") || path.ends_with("Selectors")
}

fn child_path(above: &str, key: &str) -> String {
    if above.is_empty() { key.to_owned() } else { format!("{above}.{key}") }
}

/// Removes and reports the keys that are no fields.
fn retain_known(node: &mut SourceNode, path: &str, findings: &mut Vec<Finding>) {
    match &mut node.value {
        SourceValue::Map(pairs) if has_fields_below(path) => pairs.retain_mut(|(key, child)| {
            if key == DIRECTIVE && path.ends_with("[]") {
                return true;
            }
            let path = child_path(path, key);
            if key.contains(['.', '[']) || !is_field(&path) && !has_fields_below(&path) {
                explain(child, &path, findings);
                return false;
            }
            let before = findings.len();
            retain_known(child, &path, findings);
            let is_partial = is_selector(&path) && findings.len() > before;
            if is_partial {
                let why = "without that condition it would select other devices";
                findings.push(Finding::new(&child.place, NOT_CONVERTED, why));
            }
            !is_partial
        }),
        SourceValue::List(items) => {
            for item in items {
                retain_known(item, &format!("{path}[]"), findings);
            }
        }
        _ => {}
    }
}

/// Reports a value for which the cluster's configuration has no field.
fn explain(node: &SourceNode, path: &str, findings: &mut Vec<Finding>) {
    let is_in_node_file = RENAMED_IN_NODE_FILE.contains(&path)
        || NODE_FILE
            .fields()
            .any(|field| field.path() == path.trim_end_matches('s') || field.path() == path);
    let key = path.rsplit('.').next().unwrap_or_default();
    let remark = match managed_elsewhere(path).filter(|_| !path.starts_with("machine.")) {
        _ if node.is_empty() => return,
        _ if is_in_node_file => {
            "it is set in node.yaml, before the node starts; see `musterctl config import --help`"
        }
        _ if !node.pairs().is_empty() => {
            for (key, child) in node.pairs() {
                explain(child, &child_path(path, key), findings);
            }
            return;
        }
        Some(why) => why,
        None if key == "extraManifests" => "Muster downloads none; use `musterctl config upload`",
        None if path.starts_with("machine.systemDiskEncryption") => {
            "Muster OS encrypts with the TPM; a new cluster gets that from `musterctl init --encrypt`"
        }
        None if path.starts_with("cluster.network.cni.") => {
            "Muster downloads no manifest; install the pod network with cluster.helmCharts"
        }
        None if key == "image" => "Muster runs installed programs; see --kubernetes",
        None => "Muster has no such setting",
    };
    findings.push(Finding::unknown(&node.place, remark));
}

/// Converts each key of a table and each item of a list alone, so that one mistake costs no other.
fn collect(node: &SourceNode, path: &str, fields: &mut Fields, findings: &mut Vec<Finding>) {
    match &node.value {
        _ if node.is_empty() => {}
        // With a rule less, it would record other requests.
        _ if path == AUDIT_POLICY => {
            findings.push(Finding::of(&node.place, set(fields, path, node.json())));
        }
        SourceValue::Map(pairs) if is_field(path) && !is_selector(path) => {
            for (key, child) in pairs {
                let result = match child.json() {
                    Value::Null => Err("has no value; for an empty one write \"\"".to_owned()),
                    value => set(fields, path, json!({key: value})),
                };
                findings.push(Finding::of(&child.place, result));
            }
        }
        SourceValue::Map(pairs) if !is_selector(path) => {
            for (key, child) in pairs {
                collect(child, &child_path(path, key), fields, findings);
            }
        }
        SourceValue::List(items) => {
            for item in items {
                findings.push(Finding::of(&item.place, set(fields, path, json!([item.json()]))));
            }
        }
        _ => findings.push(Finding::of(&node.place, set(fields, path, node.json()))),
    }
}

/// Adds a value, an item or a key to a field, if the configuration accepts it.
pub(crate) fn set(fields: &mut Fields, path: &str, mut value: Value) -> Result<String, String> {
    // kubelet checks these values only on a node, and has no text that is spelt so.
    if path == "machine.kubelet.extraConfig" {
        read_booleans(&mut value, &["true", "false"]);
    }
    if let Err(why) = check(path, &value) {
        read_booleans(&mut value, &["true", "false", "yes", "no", "on", "off"]);
        check(path, &value).map_err(|_| why)?;
    }
    match (fields.get_mut(path), value) {
        (Some(Value::Object(known)), Value::Object(new)) => known.extend(new),
        (Some(Value::Array(known)), Value::Array(new)) => known.extend(new),
        (_, value) => drop(fields.insert(path.to_owned(), value)),
    }
    Ok("in cluster.yaml".to_owned())
}

/// Checks a value alone. What it needs of other fields is left to the check of the whole configuration.
fn check(path: &str, value: &Value) -> Result<(), String> {
    let text = nest(Value::Null, &[(path.to_owned(), value.clone())].into()).to_string();
    if text.len() > MAX_BYTES {
        return Err(format!(
            "it has over {MAX_BYTES} bytes; for a manifest use `musterctl config upload`"
        ));
    }
    match ClusterConfig::parse(&[("a".to_owned(), text)].into()) {
        Ok(config) if !config.blanks().is_empty() => {
            Err("has an empty condition, and would select regardless of it".to_owned())
        }
        Ok(config) => config.check_additions(&ClusterConfig::default(), None),
        Err(error) => {
            let mut problems = error.0.into_iter().flat_map(|(_, error)| error.problems);
            let own = problems.find(|one| one.path.starts_with(path) || one.path.is_empty());
            own.map_or(Ok(()), |problem| match problem.path.rsplit_once("].") {
                Some((_, key)) => Err(format!("{key}: {}", problem.message)),
                None => Err(problem.message),
            })
        }
    }
}

/// Replaces these words, in any case, by the booleans that Talos reads them as.
fn read_booleans(value: &mut Value, words: &[&str]) {
    match value {
        Value::String(text) if words.contains(&text.to_lowercase().as_str()) => {
            *value = ["true", "yes", "on"].contains(&text.to_lowercase().as_str()).into();
        }
        Value::Array(items) => items.iter_mut().for_each(|item| read_booleans(item, words)),
        Value::Object(pairs) => pairs.values_mut().for_each(|item| read_booleans(item, words)),
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::config::talos::layer::{Layer, apply_layers};

    #[test]
    fn the_settings_of_the_components_are_converted_from_both_forms() {
        let policy = json!({"apiVersion": "audit.k8s.io/v1", "kind": "Policy", "rules": [{"level": "Metadata"}]});
        let security = json!({
            "apiVersion": "pod-security.admission.config.k8s.io/v1alpha1", "kind": "PodSecurityConfiguration",
            "defaults": {"enforce": "baseline"}, "exemptions": {"namespaces": ["kube-system"], "usernames": []},
        });
        let kubelet = "{serverTLSBootstrap: true, maxPods: 7, memoryThrottlingFactor: 0.8}";
        let etcd = "etcd: {extraArgs: {election-timeout: '5000'}}";
        let single = format!(
            "machine: {{kubelet: {{extraConfig: {kubelet}}}, nodeTaints: {{a: 'b:NoSchedule'}}, nodeAnnotations: {{c: d}},
  files: [{{op: create, path: /etc/cri/conf.d/20-own.part, content: 'a = 1'}}]}}
cluster: {{{etcd}, apiServer: {{auditPolicy: {policy}, admissionControl: [{{name: PodSecurity, configuration: {security}}}]}}}}"
        );
        let separate = [
            format!("cluster: {{{etcd}}}"),
            format!("{{kind: KubeletConfig, config: {kubelet}}}"),
            "{kind: KubeNodeConfig, taints: {a: 'b:NoSchedule'}, annotations: {c: d}}".to_owned(),
            "{kind: CRICustomizationConfig, name: 20-own, content: 'a = 1'}".to_owned(),
            format!("{{kind: KubeAuditPolicyConfig, configuration: {policy}}}"),
            format!(
                "{{kind: KubeAdmissionControlConfig, name: PodSecurity, configuration: {security}}}"
            ),
        ];
        let expected = json!({
            "machine": {
                "kubelet": {"extraConfig": {"maxPods": 7, "memoryThrottlingFactor": 0.8}},
                "containerd": {"dropIns": {"20-own": "a = 1"}},
                "nodeTaints": {"a": "b:NoSchedule"},
                "nodeAnnotations": {"c": "d"},
            },
            "cluster": {
                "etcd": {"extraArgs": {"election-timeout": "5000"}},
                "apiServer": {"auditPolicy": policy, "admissionControl": [{"name": "PodSecurity", "configuration": security}]},
            },
        });
        for text in [single, separate.join("\n---\n")] {
            let mut root = SourceNode::new(&muster_config::SourcePlace::default(), &json!({}));
            let mut findings = Vec::new();
            apply_layers(&mut root, &[&Layer::parse("f", &text).unwrap()], &mut findings);
            assert_eq!(nest(Value::Null, &convert(root, &mut findings)), expected);
            assert!(!findings.iter().any(Finding::is_loss), "{findings:?}");
        }
    }

    /// The bug: Muster would have erased `/dev/sda`, which Talos leaves alone.
    #[test]
    fn a_lost_selector_takes_the_disk_and_the_wipe_with_it() {
        let document = "{kind: UnattendedInstallConfig, provisioning: {diskSelector: {match: disk.rotational}}}";
        for (more, is_kept) in [
            ("machine: {install: {diskSelector: {type: nvme}}}", false),
            ("machine: {install: {diskSelector: {busPath: /pci0, model: a}}}", false),
            ("machine: {install: {diskSelector: {size: large}}}", false),
            (document, false),
            ("machine: {install: {diskSelector: {model: a}}}", true),
            ("machine: {install: {diskSelector: {}}}", true),
        ] {
            let text = format!("machine: {{install: {{disk: /dev/sda, wipe: true}}}}\n---\n{more}");
            let mut root = SourceNode::new(&muster_config::SourcePlace::default(), &json!({}));
            let mut findings = Vec::new();
            apply_layers(&mut root, &[&Layer::parse("f", &text).unwrap()], &mut findings);
            let fields = convert(root, &mut findings);
            for path in ["machine.install.disk", "machine.install.wipe"] {
                let is_reported = findings.iter().any(|one| one.path == path && one.is_loss());
                assert_eq!((fields.contains_key(path), is_reported), (is_kept, !is_kept), "{more}");
            }
        }
    }
}
