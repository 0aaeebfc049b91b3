//! The separate documents of Talos 1.12 to 1.15, as patches of its single document `v1alpha1`.
//!
//! Each conversion takes fields out of a document. What is left is reported.

use data_encoding::BASE64;
use muster_config::{DIRECTIVE, SourceNode, SourceValue};
use muster_types::Role;
use serde_json::{Value, json};

use super::finding::{Finding, NOT_CONVERTED, NOT_NEEDED};
use super::merge::is_deletion;
use super::remarks;

/// Fields that only have another path: kind, field, and path in `v1alpha1`.
const MOVED: [(&str, &str, &str); 36] = [
    ("EnvironmentConfig", "variables", "machine.env"),
    ("EtcdMemberConfig", "advertisedSubnets", "cluster.etcd.advertisedSubnets"),
    ("EtcdMemberConfig", "extraArgs", "cluster.etcd.extraArgs"),
    ("EtcdMemberConfig", "image", "cluster.etcd.image"),
    ("HostnameConfig", "auto", "machine.features.stableHostname"),
    ("HostnameConfig", "hostname", "machine.network.hostname"),
    ("KubeAPIServerConfig", "certExtraSANs", "cluster.apiServer.certSANs"),
    ("KubeAPIServerConfig", "extraArgs", "cluster.apiServer.extraArgs"),
    ("KubeAPIServerConfig", "image", "cluster.apiServer.image"),
    ("KubeClusterConfig", "clusterName", "cluster.clusterName"),
    ("KubeClusterConfig", "endpoint", "cluster.controlPlane.endpoint"),
    ("KubeControllerManagerConfig", "extraArgs", "cluster.controllerManager.extraArgs"),
    ("KubeControllerManagerConfig", "image", "cluster.controllerManager.image"),
    ("KubeCoreDNSConfig", "image", "cluster.coreDNS.image"),
    ("KubeNetworkConfig", "dnsDomain", "cluster.network.dnsDomain"),
    ("KubeNetworkConfig", "podSubnets", "cluster.network.podSubnets"),
    ("KubeNetworkConfig", "serviceSubnets", "cluster.network.serviceSubnets"),
    ("KubeNodeConfig", "annotations", "machine.nodeAnnotations"),
    ("KubeNodeConfig", "labels", "machine.nodeLabels"),
    ("KubeNodeConfig", "nodeIP", "machine.kubelet.nodeIP"),
    ("KubeNodeConfig", "taints", "machine.nodeTaints"),
    ("KubeProxyConfig", "extraArgs", "cluster.proxy.extraArgs"),
    ("KubeProxyConfig", "image", "cluster.proxy.image"),
    ("KubeSchedulerConfig", "extraArgs", "cluster.scheduler.extraArgs"),
    ("KubeSchedulerConfig", "image", "cluster.scheduler.image"),
    ("KubeletConfig", "clusterDNS", "machine.kubelet.clusterDNS"),
    (
        "KubeletConfig",
        "defaultRuntimeSeccompProfileEnabled",
        "machine.kubelet.defaultRuntimeSeccompProfileEnabled",
    ),
    ("KubeletConfig", "extraArgs", "machine.kubelet.extraArgs"),
    ("KubeletConfig", "image", "machine.kubelet.image"),
    ("ResolverConfig", "hostDNS", "machine.features.hostDNS"),
    ("ResolverConfig", "searchDomains.domains", "machine.network.searchDomains"),
    ("SysctlConfig", "params", "machine.sysctls"),
    ("SysfsConfig", "params", "machine.sysfs"),
    ("TimeSyncConfig", "ntp.servers", "machine.time.servers"),
    ("UnattendedInstallConfig", "installer.image", "machine.install.image"),
    ("UnattendedInstallConfig", "provisioning.wipe", "machine.install.wipe"),
];

/// Options of a bond with the same name in both forms.
const BOND_OPTIONS: [&str; 8] = [
    "miimon",
    "updelay",
    "downdelay",
    "xmitHashPolicy",
    "lacpRate",
    "primary",
    "minLinks",
    "arpInterval",
];

/// Fields of the documents for a registry, and their paths below its section.
const REGISTRY_AUTH: [(&str, &str); 4] = [
    ("username", "username"),
    ("password", "password"),
    ("auth", "auth"),
    ("identityToken", "identityToken"),
];
const REGISTRY_TLS: [(&str, &str); 4] = [
    ("ca", "ca"),
    ("insecureSkipVerify", "insecureSkipVerify"),
    ("clientIdentity.cert", "clientIdentity.crt"),
    ("clientIdentity.key", "clientIdentity.key"),
];

/// The left sides of the CEL conditions that are converted, and their keys in a selector of `v1alpha1`.
const LINK_CONDITIONS: [(&str, &str); 4] = [
    ("mac(link.permanent_addr)", "hardwareAddr"),
    ("mac(link.hardware_addr)", "hardwareAddr"),
    ("link.driver", "driver"),
    ("link.bus_path", "busPath"),
];
const DISK_CONDITIONS: [(&str, &str); 4] = [
    ("disk.dev_path", "disk"),
    ("disk.serial", "diskSelector.serial"),
    ("disk.model", "diskSelector.model"),
    ("disk.wwid", "diskSelector.wwid"),
];

/// Returns the kind of a document; `None` for `v1alpha1`.
pub(crate) fn kind_of(document: &SourceNode) -> Option<&str> {
    document.at("kind")?.text()
}

/// Returns the role for a value of `machine.type`.
pub(crate) fn role_of(text: &str) -> Option<Role> {
    match text {
        "controlplane" | "control-plane" | "init" => Some(Role::ControlPlane),
        "worker" | "join" => Some(Role::Worker),
        _ => None,
    }
}

pub(crate) fn name_of(document: &SourceNode) -> Option<&str> {
    document.at("name")?.text()
}

/// Returns the patches of `v1alpha1` that a document stands for. `all` has the documents that it may refer to.
pub(crate) fn as_patches(
    document: &SourceNode,
    all: &[&SourceNode],
    findings: &mut Vec<Finding>,
) -> Vec<SourceNode> {
    let Some(kind) = kind_of(document) else { return vec![document.clone()] };
    if let Some(how) = remarks::built_in(kind, document) {
        findings.push(Finding::new(&document.place, NOT_NEEDED, how));
        return Vec::new();
    }
    let mut conversion = Conversion { left: document.clone(), all, patches: Vec::new() };
    for (_, from, to) in MOVED.iter().filter(|(known, ..)| *known == kind) {
        let value = conversion.left.take(from);
        conversion.put(to, value);
    }
    if !conversion.convert(kind) && MOVED.iter().all(|(known, ..)| *known != kind) {
        findings.push(Finding::unknown(&document.place, remarks::missing(kind)));
        return Vec::new();
    }
    let Conversion { mut left, patches, .. } = conversion;
    if let Some(directive) = left.take(DIRECTIVE) {
        let why = "this document cannot be deleted as a whole; delete its fields in `machine` or `cluster`";
        findings.push(Finding::new(&directive.place, NOT_CONVERTED, why));
        return Vec::new();
    }
    for key in ["apiVersion", "kind", "name"] {
        left.take(key);
    }
    report_rest(&left, findings);
    patches
}

fn report_rest(node: &SourceNode, findings: &mut Vec<Finding>) {
    match &node.value {
        _ if node.is_empty() => {}
        SourceValue::Map(pairs) => pairs.iter().for_each(|(_, child)| report_rest(child, findings)),
        SourceValue::List(items) => items.iter().for_each(|item| report_rest(item, findings)),
        _ => findings.push(Finding::unknown(&node.place, "Muster has no such setting")),
    }
}

struct Conversion<'a> {
    /// The document, without the fields that are converted.
    left: SourceNode,
    all: &'a [&'a SourceNode],
    patches: Vec<SourceNode>,
}

impl Conversion<'_> {
    /// Converts the fields that have another form. Returns false for a kind without any.
    fn convert(&mut self, kind: &str) -> bool {
        match kind {
            "LinkConfig" | "BondConfig" | "BridgeConfig" | "VLANConfig" | "DHCPv4Config" => {
                self.link(kind);
            }
            "LinkAliasConfig" => {
                self.take_if("selector.match", |found| equality(found, &LINK_CONDITIONS).is_some());
            }
            "Layer2VIPConfig" => {
                // The subnet selects the link, so aliases need no conversion and a link can have several.
                self.left.take("link");
                let vip = self.mapping(&[("name", "ip")]);
                self.put_item("machine.network.interfaces", below(vip, "vip"));
            }
            "ResolverConfig" => {
                let servers = self.pluck("nameservers", "address");
                self.put("machine.network.nameservers", servers);
            }
            "TimeSyncConfig" => self.take_if("enabled", |found| found.boolean() == Some(true)),
            "RegistryMirrorConfig" => self.mirror(),
            "RegistryAuthConfig" => self.registry("auth", &REGISTRY_AUTH),
            "RegistryTLSConfig" => self.registry("tls", &REGISTRY_TLS),
            "KernelModuleConfig" => {
                let module = self.mapping(&[("name", "name"), ("parameters", "parameters")]);
                self.put_item("machine.kernel.modules", module);
            }
            "KubeInlineManifestConfig" => {
                let manifest = self.mapping(&[("name", "name"), ("manifest", "contents")]);
                self.put_item("cluster.inlineManifests", manifest);
            }
            "EtcFileConfig" => {
                let mut file = self.mapping(&[("contents", "content"), ("mode", "permissions")]);
                let path = format!("/etc/{}", name_of(&self.left).unwrap_or_default());
                add(&mut file, "path", self.constant(&path.into()));
                self.put_item("machine.files", file);
            }
            "KubeletConfig" => self.relocate("config", "machine.kubelet.extraConfig"),
            "KubeAuditPolicyConfig" => {
                self.relocate("configuration", "cluster.apiServer.auditPolicy");
            }
            "KubeAdmissionControlConfig" => {
                let plugin = self.mapping(&[("name", "name"), ("configuration", "configuration")]);
                self.put_item("cluster.apiServer.admissionControl", plugin);
            }
            "CRICustomizationConfig" => self.drop_in(),
            "UnattendedInstallConfig" => self.disk(),
            "KubeProxyConfig" => self.switch("cluster.proxy.disabled"),
            "KubeCoreDNSConfig" => self.switch("cluster.coreDNS.disabled"),
            "KubeFlannelCNIConfig" => {
                self.put("cluster.network.cni.name", Some(self.constant(&"flannel".into())));
            }
            "EtcdCAConfig" => self.authority("cluster.etcd.ca"),
            "KubeAPIServerCAConfig" => self.authority("cluster.ca"),
            "KubeAggregatorCAConfig" => self.authority("cluster.aggregatorCA"),
            "KubeServiceAccountConfig" => {
                let key = self.left.take("issuer.privateKey");
                let encoded = key.map(|key| {
                    SourceNode::new(
                        &key.place,
                        &BASE64.encode(key.text().unwrap_or_default().as_bytes()).into(),
                    )
                });
                self.put("cluster.serviceAccount.key", encoded);
            }
            "KubeEtcdEncryptionConfig" => self.encryption_key(),
            _ => return false,
        }
        true
    }

    fn put(&mut self, path: &str, value: Option<SourceNode>) {
        self.patches.extend(value.map(|value| path.rsplit('.').fold(value, below)));
    }

    fn relocate(&mut self, from: &str, to: &str) {
        let value = self.left.take(from);
        self.put(to, value);
    }

    fn drop_in(&mut self) {
        let name = name_of(&self.left).unwrap_or_default().to_owned();
        let content = if is_deletion(&self.left) {
            Some(self.mapping(&[(DIRECTIVE, DIRECTIVE)]))
        } else {
            self.left.take("content")
        };
        self.put("machine.containerd.dropIns", content.map(|content| below(content, &name)));
    }

    /// Adds an item to a list, or deletes it if the document says so.
    fn put_item(&mut self, path: &str, mut item: SourceNode) {
        if let Some(directive) = self.left.take(DIRECTIVE) {
            add(&mut item, DIRECTIVE, directive);
        }
        self.put(path, Some(list_of(item)));
    }

    fn constant(&self, value: &Value) -> SourceNode {
        SourceNode::new(&self.left.place, value)
    }

    /// Takes a field that needs no setting.
    fn take_if(&mut self, path: &str, is_implied: impl Fn(&SourceNode) -> bool) {
        if self.left.at(path).is_some_and(is_implied) {
            self.left.take(path);
        }
    }

    /// Takes fields, and returns a mapping that has them under new names.
    fn mapping(&mut self, names: &[(&str, &str)]) -> SourceNode {
        let pairs =
            names.iter().filter_map(|(from, to)| Some(((*to).to_owned(), self.left.take(from)?)));
        let value = SourceValue::Map(pairs.collect());
        SourceNode { place: self.left.place.clone(), value }
    }

    /// Takes one field of each item of a list, and returns the list of their values.
    fn pluck(&mut self, list: &str, key: &str) -> Option<SourceNode> {
        let SourceNode { place, value: SourceValue::List(items) } = self.left.at_mut(list)? else {
            return None;
        };
        let values = items.iter_mut().filter(|item| !is_deletion(item));
        let values = values.filter_map(|item| item.take(key)).collect();
        Some(SourceNode { place: place.clone(), value: SourceValue::List(values) })
    }

    fn mirror(&mut self) {
        let Some(name) = name_of(&self.left).map(str::to_owned) else { return };
        let mut mirror = self.mapping(&[(DIRECTIVE, DIRECTIVE), ("skipFallback", "skipFallback")]);
        // Muster has one switch for all endpoints of a registry.
        let all = self.left.at("endpoints").map_or(&[][..], SourceNode::items);
        if !all.is_empty()
            && all
                .iter()
                .all(|one| one.at("overridePath").and_then(SourceNode::boolean) == Some(true))
        {
            self.pluck("endpoints", "overridePath");
            add(&mut mirror, "overridePath", self.constant(&true.into()));
        }
        if let Some(endpoints) = self.pluck("endpoints", "url") {
            add(&mut mirror, "endpoints", endpoints);
        }
        self.put("machine.registries.mirrors", Some(below(mirror, &name)));
    }

    fn registry(&mut self, section: &str, fields: &[(&str, &str)]) {
        let Some(name) = name_of(&self.left).map(str::to_owned) else { return };
        for (from, to) in fields.iter().chain(&[(DIRECTIVE, DIRECTIVE)]) {
            let keys = to.rsplit('.').chain([section, &name]);
            let value = self.left.take(from).map(|value| keys.fold(value, below));
            self.put("machine.registries.config", value);
        }
    }

    fn switch(&mut self, disabled: &str) {
        let Some(enabled) = self.left.at("enabled").and_then(SourceNode::boolean) else {
            return;
        };
        let value =
            self.left.take("enabled").map(|node| SourceNode::new(&node.place, &json!(!enabled)));
        self.put(disabled, value);
    }

    /// These documents have PEM as it is, and `v1alpha1` has it in base64.
    fn authority(&mut self, path: &str) {
        for (from, to) in [("issuingCA.cert", "crt"), ("issuingCA.key", "key")] {
            let encoded = self.left.take(from).map(|pem| {
                self.constant(&BASE64.encode(pem.text().unwrap_or_default().as_bytes()).into())
            });
            self.put(&format!("{path}.{to}"), encoded);
        }
    }

    /// Converts a configuration whose only key is one of secretbox, for Secrets. Muster reads plain ones too.
    fn encryption_key(&mut self) {
        let config = self.left.at("config.resources").map_or_default(SourceNode::json);
        let secret = &config[0]["providers"][0]["secretbox"]["keys"][0]["secret"];
        let providers = config[0]["providers"].as_array().map_or(&[][..], Vec::as_slice);
        let is_only = config[1].is_null()
            && config[0]["providers"][0]["secretbox"]["keys"][1].is_null()
            && providers.iter().skip(1).all(|other| other.get("identity").is_some());
        if is_only && secret.is_string() && config[0]["resources"] == json!(["secrets"]) {
            self.left.take("config");
            self.put("cluster.secretboxEncryptionSecret", Some(self.constant(secret)));
        }
    }

    fn disk(&mut self) {
        let Some(condition) = self.left.take("provisioning.diskSelector.match") else { return };
        // Any other condition stays as a selector that Muster lacks, so that no other disk takes its place.
        let (field, value) =
            equality(&condition, &DISK_CONDITIONS).unwrap_or(("diskSelector.match", condition));
        self.put(&format!("machine.install.{field}"), Some(value));
    }

    fn link(&mut self, kind: &str) {
        let Some(name) = name_of(&self.left).map(str::to_owned) else { return };
        self.take_if("up", |found| found.boolean() == Some(true));
        let mut link = self.mapping(&[("mtu", "mtu"), ("routes", "routes")]);
        if let Some(SourceNode { value: SourceValue::List(routes), .. }) = link.at_mut("routes") {
            routes.iter_mut().for_each(name_network);
        }
        if let Some(addresses) = self.pluck("addresses", "address") {
            add(&mut link, "addresses", addresses);
        }
        match kind {
            "DHCPv4Config" => {
                // A deletion of this document leaves the link.
                let is_on = self.left.take(DIRECTIVE).is_none();
                add(&mut link, "dhcp", self.constant(&is_on.into()));
            }
            "BondConfig" => {
                let names: Vec<_> = BOND_OPTIONS.iter().map(|name| (*name, *name)).collect();
                let bond = self.mapping(&[&names[..], &[("bondMode", "mode")]].concat());
                add(&mut link, "bond", self.with_members(bond));
            }
            "BridgeConfig" => {
                let bridge = self.mapping(&[("stp", "stp")]);
                add(&mut link, "bridge", self.with_members(bridge));
            }
            _ => {}
        }
        let vlan =
            self.find("VLANConfig", &name, "vlanID").zip(self.find("VLANConfig", &name, "parent"));
        let mut parent = name;
        if let Some((id, of)) = vlan {
            self.mapping(&[("vlanID", ""), ("parent", "")]);
            add(&mut link, "vlanId", id);
            if let Some(directive) = self.left.take(DIRECTIVE) {
                add(&mut link, DIRECTIVE, directive);
            }
            link = below(list_of(link), "vlans");
            of.text().unwrap_or_default().clone_into(&mut parent);
        }
        match self.selector(&parent) {
            Some(selector) => add(&mut link, "deviceSelector", selector),
            None => add(&mut link, "interface", self.constant(&parent.into())),
        }
        self.put_item("machine.network.interfaces", link);
    }

    /// Adds the links of a bond or bridge to its mapping.
    fn with_members(&mut self, mut master: SourceNode) -> SourceNode {
        let Some(mut links) = self.left.take("links") else { return master };
        let selectors = links.items().iter().map(|link| self.selector(link.text()?));
        match selectors.collect::<Option<Vec<_>>>().filter(|all| !all.is_empty()) {
            Some(selectors) => {
                links.value = SourceValue::List(selectors);
                add(&mut master, "deviceSelectors", links);
            }
            None => add(&mut master, "interfaces", links),
        }
        master
    }

    /// Returns the selector of the link with this alias.
    fn selector(&self, alias: &str) -> Option<SourceNode> {
        let condition = self.find("LinkAliasConfig", alias, "selector.match")?;
        equality(&condition, &LINK_CONDITIONS).map(|(key, value)| below(value, key))
    }

    /// Returns a field of another document, or of this one.
    fn find(&self, kind: &str, name: &str, path: &str) -> Option<SourceNode> {
        let is_it = |one: &&&SourceNode| kind_of(one) == Some(kind) && name_of(one) == Some(name);
        self.all.iter().rev().filter(is_it).find_map(|one| one.at(path)).cloned()
    }
}

/// Gives a route the key `network`. Without a destination it is a default route.
fn name_network(route: &mut SourceNode) {
    let is_v6 = route.at("gateway").and_then(SourceNode::text).is_some_and(|to| to.contains(':'));
    let any = SourceNode::new(&route.place, &json!(if is_v6 { "::/0" } else { "0.0.0.0/0" }));
    let network = route.take("destination").unwrap_or(any);
    add(route, "network", network);
}

/// Reads a CEL expression of the form `NAME == "TEXT"`. Returns the key for the name, and the text.
fn equality(
    condition: &SourceNode,
    known: &[(&str, &'static str)],
) -> Option<(&'static str, SourceNode)> {
    let (name, value) = condition.text()?.split_once("==")?;
    let (_, key) = known.iter().find(|(known, _)| *known == name.trim())?;
    let value = value.trim().strip_prefix(['"', '\''])?.strip_suffix(['"', '\''])?;
    let is_literal = !value.contains(['"', '\'', '\\']);
    is_literal.then(|| (*key, SourceNode::new(&condition.place, &value.into())))
}

/// Returns a mapping with this one entry.
fn below(node: SourceNode, key: &str) -> SourceNode {
    SourceNode { place: node.place.clone(), value: SourceValue::Map(vec![(key.to_owned(), node)]) }
}

fn list_of(item: SourceNode) -> SourceNode {
    SourceNode { place: item.place.clone(), value: SourceValue::List(vec![item]) }
}

/// Adds an entry to a mapping, in place of one with the same key.
pub(crate) fn add(mapping: &mut SourceNode, key: &str, node: SourceNode) {
    if let SourceValue::Map(pairs) = &mut mapping.value {
        pairs.retain(|(known, _)| known != key);
        pairs.push((key.to_owned(), node));
    }
}
