//! Sorts the fields of one machine of Talos by their place in Muster: `node.yaml`, or the cluster's configuration.
//! Every field gets a finding.

use std::time::SystemTime;

use muster_config::{NODE_FILE, SourceNode, SourcePlace, SourceValue};
use muster_pki::authority::{Authority, AuthorityKind, ImportError, ServiceAccountKey};
use muster_types::error::chain;
use muster_types::{NodeName, Role, Subnet};
use serde_json::{Value, json};

use crate::cli::config::talos::documents::{add, kind_of, role_of};
use crate::cli::config::talos::finding::{CONVERTED, Finding, NOT_NEEDED};
use crate::cli::config::talos::layer::{Layer, apply_layers, remaining};
use crate::cli::config::talos::settings::{self, Fields, items_at};

pub(super) const CLUSTER_NAME: &str = "cluster.clusterName";
pub(super) const CERT_SANS: &str = "cluster.apiServer.certSANs";
pub(super) const HOSTNAME: &str = "machine.network.hostname";
pub(super) const SCHEDULING: &str = "cluster.allowSchedulingOnControlPlanes";
const SUBNETS: &str = "machine.network.subnets";
const CNI: &str = "cluster.network.cni.name";
const SERVICE_ACCOUNT_KEY: &str = "cluster.serviceAccount.key";
const CONTROL_PLANE_TAINT: &str = "node-role.kubernetes.io/control-plane";

/// The sections of authorities, in the order of [`AuthorityKind::ALL`].
const AUTHORITIES: [&str; 4] =
    ["machine.ca", "cluster.etcd.ca", "cluster.ca", "cluster.aggregatorCA"];

/// Fields that count at the birth, with their paths in `node.yaml`.
const AT_BIRTH: [(&str, &str); 9] = [
    (CLUSTER_NAME, CLUSTER_NAME),
    (SERVICE_ACCOUNT_KEY, SERVICE_ACCOUNT_KEY),
    ("cluster.secretboxEncryptionSecret", "cluster.secretboxEncryptionSecret"),
    ("cluster.network.dnsDomain", "cluster.network.dnsDomain"),
    ("cluster.network.podSubnets", "cluster.network.podSubnet"),
    ("cluster.network.serviceSubnets", "cluster.network.serviceSubnet"),
    (CNI, CNI),
    ("cluster.proxy.disabled", "cluster.network.proxy.disabled"),
    ("cluster.coreDNS.disabled", "cluster.network.dns.disabled"),
];

/// A converted machine: one node, or without a name every node of its role.
pub(super) struct Machine {
    pub(super) file: String,
    pub(super) role: Role,
    pub(super) name: Option<NodeName>,
    /// Fields of `node.yaml`: those for all nodes, and those for this one.
    pub(super) birth: Fields,
    pub(super) local: Fields,
    /// Fields of the cluster's configuration: those for all nodes, and those for this one.
    pub(super) shared: Fields,
    pub(super) own: Fields,
    /// Names of the API servers.
    pub(super) hosts: Vec<Value>,
    pub(super) findings: Vec<Finding>,
}

impl Machine {
    /// Converts the result of these layers. Fails for a field without which the cluster would be another one.
    pub(super) fn convert(file: &str, layers: &[&Layer], now: SystemTime) -> Result<Self, String> {
        let (mut root, mut findings) =
            (SourceNode::new(&SourcePlace::default(), &json!({})), Vec::new());
        apply_layers(&mut root, layers, &mut findings);
        let kind = root.take("machine.type");
        let place = kind
            .as_ref()
            .map_or(file.to_owned(), |kind| format!("{}:{}", kind.place.file, kind.place.line));
        let Some((role, kind)) = kind.and_then(|kind| Some((role_of(kind.text()?)?, kind))) else {
            return Err(format!("{place}: machine.type must be controlplane or worker"));
        };
        findings.push(Finding::new(&kind.place, CONVERTED, &role.to_string()));
        let [birth, local, shared, own] = Default::default();
        let (file, hosts) = (file.to_owned(), Vec::new());
        let mut machine =
            Self { file, role, name: None, birth, local, shared, own, hosts, findings };
        machine.take_name(&mut root)?;
        machine.take_authorities(&mut root, now)?;
        machine.take_birth_fields(&mut root)?;
        machine.take_addresses(&mut root);
        machine.read_absent_documents(&mut root, &remaining(layers));
        // In Talos only root reads a file without permissions.
        for file in items_at(&mut root, "machine.files").into_iter().flatten() {
            if file.at("op").is_none() && file.place.path.starts_with("machine.") {
                add(file, "op", SourceNode::new(&file.place.clone(), &"create".into()));
            }
        }
        for (path, value) in settings::convert(root, &mut machine.findings) {
            machine.sort(path, value);
        }
        Ok(machine)
    }

    fn sort(&mut self, path: String, value: Value) {
        match value {
            Value::Array(hosts) if path == CERT_SANS => self.hosts.extend(hosts),
            value if path.starts_with("machine.") => {
                // A machine needs its disk and its network before it can reach the cluster.
                if NODE_FILE.fields().any(|field| field.path().starts_with(&path)) {
                    self.local
                        .extend(without_floating(value.clone()).map(|own| (path.clone(), own)));
                }
                self.own.insert(path, value);
            }
            value => drop(self.shared.insert(path, value)),
        }
    }

    fn take_name(&mut self, root: &mut SourceNode) -> Result<(), String> {
        let Some(host) = take(root, HOSTNAME) else { return Ok(()) };
        let name = host.text().and_then(|text| text.split('.').next()).unwrap_or_default();
        self.name = Some(name.parse().map_err(|error| format!("{}: {error}", host.place))?);
        self.report(&host, Ok(format!("its settings are for the node {name}")));
        Ok(())
    }

    fn take_authorities(&mut self, root: &mut SourceNode, now: SystemTime) -> Result<(), String> {
        let mut authorities = Vec::new();
        for (path, kind) in AUTHORITIES.into_iter().zip(AuthorityKind::ALL) {
            let Some(section) = take(root, path) else { continue };
            let [certificate, key] = ["crt", "key"]
                .map(|part| section.at(part).and_then(SourceNode::text).unwrap_or_default());
            if key.is_empty() {
                let why = "it has no key; nodes learn the cluster's authorities";
                self.findings.push(Finding::new(&section.place, NOT_NEEDED, why));
                continue;
            }
            let checked = Authority::import(kind, certificate, key).and_then(|read| {
                read.check_lifetime(now)?;
                read.check_distinct(&authorities)?;
                authorities.push(read);
                Ok(())
            });
            // Talos 1.15 makes such an authority. Its clients are those of Talos's own API, so none needs it.
            if let Err(error @ ImportError::MachineAlgorithm) = &checked {
                self.report(&section, Err(format!("{error}; the cluster gets a new one")));
                continue;
            }
            checked.map_err(|error| {
                format!("{}: {}; remove it to get a new one", section.place, chain(&error))
            })?;
            self.at_birth(&section, path, json!({"crt": certificate, "key": key}));
        }
        Ok(())
    }

    fn take_birth_fields(&mut self, root: &mut SourceNode) -> Result<(), String> {
        for (from, to) in AT_BIRTH {
            let Some(node) = take(root, from) else { continue };
            let value = if from == CNI {
                json!(if node.text() == Some("flannel") { "bridge" } else { "none" })
            } else if from.ends_with("Subnets") {
                let all = subnets(&node).filter(|all| matches!(all.len(), 1 | 2));
                let why =
                    || format!("{}: Muster takes one subnet of each address family", node.place);
                all.ok_or_else(why)?.join(",").into()
            } else if from == SERVICE_ACCOUNT_KEY {
                let read = ServiceAccountKey::import(node.text().unwrap_or_default());
                read.map_err(|error| {
                    format!("{}: {}; remove it to get a new one", node.place, chain(&error))
                })?;
                node.json()
            } else {
                node.boolean()
                    .filter(|_| from.ends_with(".disabled"))
                    .map_or_else(|| node.json(), Value::Bool)
            };
            self.at_birth(&node, to, value);
        }
        Ok(())
    }

    fn take_addresses(&mut self, root: &mut SourceNode) {
        for path in ["machine.kubelet.nodeIP.validSubnets", "cluster.etcd.advertisedSubnets"] {
            let Some(node) = take(root, path) else { continue };
            let result = match subnets(&node).map(Value::from) {
                None => Err("Muster takes subnets, and no exclusions".to_owned()),
                Some(all)
                    if *self.local.entry(SUBNETS.to_owned()).or_insert(all.clone()) == all =>
                {
                    Ok(format!("{SUBNETS} in node.yaml"))
                }
                Some(_) => {
                    Err("etcd and kubelet use the same address; those of kubelet count".to_owned())
                }
            };
            self.report(&node, result);
        }
    }

    /// Since Talos 1.14 the pod network and the taint of control-plane nodes exist only if the documents have them.
    fn read_absent_documents(&mut self, root: &mut SourceNode, documents: &[&SourceNode]) {
        let find = |kind: &str| documents.iter().find(|one| kind_of(one) == Some(kind));
        if self.role != Role::ControlPlane {
            return;
        }
        if let Some(network) = find("KubeNetworkConfig").filter(|_| !self.birth.contains_key(CNI)) {
            self.birth.insert(CNI.to_owned(), "none".into());
            self.report(
                network,
                Ok(format!("{CNI}: none, because no KubeFlannelCNIConfig follows")),
            );
        }
        let taints = root.at_mut("machine.nodeTaints");
        let mut taint = None;
        if let Some(SourceNode { value: SourceValue::Map(pairs), .. }) = taints {
            let at = pairs.iter().position(|(key, _)| key == CONTROL_PLANE_TAINT);
            taint = at.map(|at| pairs.remove(at).1);
        }
        if let Some(source) = taint.as_ref().or(find("KubeNodeConfig").copied()) {
            self.shared.insert(SCHEDULING.to_owned(), taint.is_none().into());
            self.report(source, Ok(format!("{SCHEDULING}: {}", taint.is_none())));
        }
    }

    fn at_birth(&mut self, source: &SourceNode, path: &str, value: Value) {
        self.birth.insert(path.to_owned(), value);
        self.report(source, Ok(format!("{path} in node.yaml")));
    }

    fn report(&mut self, source: &SourceNode, result: Result<String, String>) {
        self.findings.push(Finding::of(&source.place, result));
    }
}

/// Removes the floating addresses from a list of links: only the cluster's configuration has them. Returns `None` if
/// the list had nothing else.
fn without_floating(mut value: Value) -> Option<Value> {
    let Some(links) = value.as_array_mut() else { return Some(value) };
    links.retain_mut(|link| {
        let vlans = link.get_mut("vlans").and_then(Value::as_array_mut).into_iter().flatten();
        for vlan in vlans.filter_map(Value::as_object_mut) {
            vlan.remove("vip");
        }
        link.as_object_mut().is_none_or(|link| link.remove("vip").is_none() || !link.is_empty())
    });
    (!links.is_empty()).then_some(value)
}

fn take(root: &mut SourceNode, path: &str) -> Option<SourceNode> {
    root.take(path).filter(|node| !node.is_empty())
}

fn subnets(list: &SourceNode) -> Option<Vec<String>> {
    let subnet = |item: &SourceNode| Some(item.text()?.parse::<Subnet>().ok()?.to_string());
    list.items().iter().map(subnet).collect::<Option<Vec<_>>>().filter(|all| !all.is_empty())
}
