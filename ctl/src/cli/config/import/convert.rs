//! Sorts the fields of one machine document of Talos by their place in Muster. Every field gets a finding, and no
//! finding has a secret.

use std::collections::BTreeMap;
use std::time::SystemTime;

use muster_config::{CLUSTER_CONFIG, ClusterConfig, invisible_cause, managed_elsewhere};
use muster_pki::authority::{Authority, AuthorityKind};
use muster_types::error::chain;
use muster_types::text::sanitize;
use muster_types::{NodeName, Role, Subnet};
use serde::Serialize;
use serde_json::{Value, json};
use tonic::codegen::http::Uri;

pub(super) const NOT_CONVERTED: &str = "NOT converted";
pub(super) const CLUSTER_NAME: &str = "cluster.clusterName";
pub(super) const CERT_SANS: &str = "cluster.apiServer.certSANs";

/// The sections of authorities, in the order of [`AuthorityKind::ALL`].
const AUTHORITIES: [&str; 4] =
    ["machine.ca", "cluster.etcd.ca", "cluster.ca", "cluster.aggregatorCA"];

/// Fields whose purpose Muster serves in its own way.
const BUILT_IN: [(&str, &str); 10] = [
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
];

/// Values by their path in a document of Muster.
pub(super) type Fields = BTreeMap<String, Value>;

/// The file that is converted, and the time.
#[derive(Clone, Copy)]
struct Source<'a> {
    text: &'a str,
    now: SystemTime,
}

impl Source<'_> {
    /// Returns true if the file has this value in another form, such as `1.10`, `010`, `True` or none. Talos keeps its text.
    fn changes_text(self, key: &str, value: &Value) -> bool {
        let text = value.to_string();
        let follows = |after: &str| {
            let after = after.trim_start_matches(['"', '\'', ':', ' ', '\t']);
            after.split([' ', '\t', '\r', '\n', ',', '}']).next() == Some(&text)
        };
        value.is_f64()
            || value.is_null()
            || ((value.is_number() || value.is_boolean())
                && !self.text.split(key).skip(1).any(follows))
    }
}

/// A converted document.
pub(super) struct Machine {
    pub(super) file: String,
    pub(super) role: Role,
    pub(super) name: Option<NodeName>,
    /// Fields of `node.yaml`.
    pub(super) birth: Fields,
    /// Fields of the cluster's configuration: those for all nodes, and those for this one.
    pub(super) shared: Fields,
    pub(super) own: Fields,
    /// Names of the API servers.
    pub(super) hosts: Vec<Value>,
    pub(super) findings: Vec<Finding>,
    authorities: Vec<Authority>,
}

/// The result for one field.
#[derive(Debug, Serialize)]
pub(super) struct Finding {
    pub(super) file: String,
    pub(super) path: String,
    pub(super) result: &'static str,
    pub(super) remark: String,
}

/// Returns the document that has these values.
pub(super) fn nest(mut root: Value, fields: &Fields) -> Value {
    for (path, value) in fields {
        *path.split('.').fold(&mut root, |node, key| &mut node[key]) = value.clone();
    }
    root
}

/// Returns the documents of a file. The parser's own message would show lines with secrets.
fn parse(text: &str) -> Result<Vec<Value>, String> {
    let options = serde_saphyr::options! { legacy_octal_numbers: true, strict_booleans: true };
    serde_saphyr::from_str_multiple_with_options(text, options).map_err(|error| {
        let line = error.location().map_or(1, |at| at.line());
        format!("is not YAML, at line {line}{}", invisible_cause(text, 1))
    })
}

impl Machine {
    pub(super) fn convert(file: &str, text: &str, now: SystemTime) -> Result<Self, String> {
        let (others, main): (Vec<_>, Vec<_>) =
            parse(text)?.into_iter().partition(|document| document["kind"].is_string());
        let [root] = main.as_slice() else {
            return Err("must have one machine document".to_owned());
        };
        let role = match root["machine"]["type"].as_str() {
            Some("controlplane" | "init") => Role::ControlPlane,
            Some("worker" | "join") => Role::Worker,
            _ => return Err("machine.type must be controlplane or worker".to_owned()),
        };
        let source = Source { text, now };
        let [birth, shared, own] = Default::default();
        let mut machine = Self {
            file: file.to_owned(),
            role,
            name: None,
            birth,
            shared,
            own,
            hosts: Vec::new(),
            findings: Vec::new(),
            authorities: Vec::new(),
        };
        for (key, value) in root.as_object().into_iter().flatten() {
            machine.visit(key, value, source)?;
        }
        for other in others {
            match other["kind"].as_str().unwrap_or_default() {
                "HostnameConfig" if other["hostname"].is_string() => {
                    machine.visit("machine.network.hostname", &other["hostname"], source)?;
                }
                kind => machine.report(kind, Err("Muster has no such document".to_owned())),
            }
        }
        Ok(machine)
    }

    /// Converts a field or a section. Fails for one without which the cluster would be another one.
    fn visit(&mut self, path: &str, value: &Value, source: Source<'_>) -> Result<(), String> {
        let text = value.as_str().unwrap_or_default();
        let result = match path {
            _ if value.is_null() || *value == json!([]) || *value == json!({}) => return Ok(()),
            "machine.type" => Ok(self.role.to_string()),
            "machine.network.hostname" => {
                let name = text.split('.').next().unwrap_or_default();
                self.name = Some(name.parse().map_err(|error| format!("{path}: {error}"))?);
                Ok(format!("its settings are for the node {name}"))
            }
            _ if let Some(at) = AUTHORITIES.iter().position(|known| *known == path) => {
                let [certificate, key] =
                    ["crt", "key"].map(|part| value[part].as_str().unwrap_or_default());
                if key.is_empty() {
                    self.note(
                        path,
                        "not needed",
                        "it has no key; nodes learn the cluster's authorities",
                    );
                    return Ok(());
                }
                let checked =
                    Authority::import(AuthorityKind::ALL[at], certificate, key).and_then(|read| {
                        read.check_lifetime(source.now)?;
                        read.check_distinct(&self.authorities)?;
                        self.authorities.push(read);
                        Ok(())
                    });
                checked.map_err(|error| {
                    format!("{path}: {}; remove it to get a new one", chain(&error))
                })?;
                Ok(self.at_birth(path, json!({"crt": certificate, "key": key})))
            }
            CLUSTER_NAME | "cluster.secretboxEncryptionSecret" | "cluster.network.dnsDomain" => {
                Ok(self.at_birth(path, value.clone()))
            }
            "cluster.network.podSubnets" | "cluster.network.serviceSubnets" => {
                let subnet =
                    |item: &Value| Some(item.as_str()?.parse::<Subnet>().ok()?.to_string());
                let all: Option<Vec<_>> =
                    value.as_array().into_iter().flatten().map(subnet).collect();
                let all = all.filter(|all| matches!(all.len(), 1 | 2));
                let all = all.ok_or("Muster takes one subnet of each address family")?;
                Ok(self.at_birth(path.trim_end_matches('s'), all.join(",").into()))
            }
            "cluster.network.cni.name" => {
                Ok(self.at_birth(path, json!(if text == "flannel" { "bridge" } else { "none" })))
            }
            "cluster.proxy.disabled" => {
                Ok(self.at_birth("cluster.network.proxy.disabled", value.clone()))
            }
            "cluster.coreDNS.disabled" => {
                Ok(self.at_birth("cluster.network.dns.disabled", value.clone()))
            }
            "cluster.controlPlane.endpoint" => {
                let url = text.parse::<Uri>().unwrap_or_default();
                let set = self.set(
                    CERT_SANS,
                    json!([url.host().unwrap_or_default().trim_matches(['[', ']'])]),
                );
                set.map(|_| {
                    format!("{CERT_SANS}; nodes need no shared address, and Muster provides none")
                })
            }
            _ => return self.visit_other(path, value, source),
        };
        self.report(path, result);
        Ok(())
    }

    fn visit_other(&mut self, path: &str, value: &Value, source: Source<'_>) -> Result<(), String> {
        let is_setting = !path.starts_with("patches")
            && CLUSTER_CONFIG.fields().any(|entry| entry.path() == path);
        match (value, managed_elsewhere(path).filter(|_| path.starts_with("machine."))) {
            (_, Some(place)) => {
                let checked = if self.require_devices(path, value) {
                    "; the node checks that the device exists"
                } else {
                    ""
                };
                self.note(path, "managed by the host", &format!("{place}{checked}"));
            }
            (Value::Object(table), _) if is_setting => {
                for (key, value) in table {
                    let result = if source.changes_text(key, value) {
                        Err("put the value in quotes".to_owned())
                    } else {
                        self.set(path, json!({key: value}))
                    };
                    self.report(&format!("{path}.{key}"), result);
                }
            }
            (Value::Array(items), _) if is_setting => {
                for (at, item) in items.iter().enumerate() {
                    let item = if path == "machine.files" { file(item) } else { Ok(item.clone()) };
                    let result = item.and_then(|item| self.set(path, json!([item])));
                    self.report(&format!("{path}[{at}]"), result);
                }
            }
            _ if is_setting => {
                let result = self.set(path, value.clone());
                self.report(path, result);
            }
            (Value::Object(section), _) if built_in(path).is_none() => {
                for (key, value) in section {
                    self.visit(&format!("{path}.{key}"), value, source)?;
                }
            }
            _ if path.rsplit('.').next() == Some("image") => self
                .report(path, Err("Muster runs installed programs; see --kubernetes".to_owned())),
            _ => self.report(path, Err("Muster has no such setting".to_owned())),
        }
        Ok(())
    }

    /// Keeps the disk and the links of a section that the host manages. Returns true if it has any.
    fn require_devices(&mut self, path: &str, value: &Value) -> bool {
        let links = value.as_array().into_iter().flatten().filter_map(|link| link.get("interface"));
        let links: Vec<_> = links.map(|name| json!({"interface": name})).collect();
        match (path, value.get("disk")) {
            ("machine.install", Some(disk)) => {
                self.set("machine.install.disk", disk.clone()).is_ok()
            }
            ("machine.network.interfaces", _) => {
                !links.is_empty() && self.set(path, links.into()).is_ok()
            }
            _ => false,
        }
    }

    fn at_birth(&mut self, path: &str, value: Value) -> String {
        self.birth.insert(path.to_owned(), value);
        format!("{path} in node.yaml")
    }

    /// Adds a value, an item or a key to a field of the cluster's configuration, if that accepts it.
    fn set(&mut self, path: &str, value: Value) -> Result<String, String> {
        let alone = nest(Value::Null, &[(path.to_owned(), value.clone())].into());
        if let Err(error) = ClusterConfig::parse(&[("a".to_owned(), alone.to_string())].into()) {
            return Err(error
                .0
                .into_iter()
                .flat_map(|(_, error)| error.problems)
                .take(1)
                .map(|problem| problem.message)
                .collect());
        }
        let fields = if path.starts_with("machine.") { &mut self.own } else { &mut self.shared };
        match (fields.get_mut(path), value) {
            (_, Value::Array(hosts)) if path == CERT_SANS => self.hosts.extend(hosts),
            (Some(Value::Object(known)), Value::Object(new)) => known.extend(new),
            (Some(Value::Array(known)), Value::Array(new)) => known.extend(new),
            (_, value) => drop(fields.insert(path.to_owned(), value)),
        }
        Ok("in cluster.yaml".to_owned())
    }

    fn report(&mut self, path: &str, result: Result<String, String>) {
        match (built_in(path), result) {
            (Some(how), _) => self.note(path, "not needed", how),
            (None, Ok(place)) => self.note(path, "converted", &place),
            (None, Err(why)) => self.note(path, NOT_CONVERTED, &why),
        }
    }

    fn note(&mut self, path: &str, result: &'static str, remark: &str) {
        self.findings.push(Finding {
            file: self.file.clone(),
            path: sanitize(path),
            result,
            remark: remark.to_owned(),
        });
    }
}

fn built_in(path: &str) -> Option<&'static str> {
    BUILT_IN.iter().find(|(known, _)| *known == path).map(|(_, how)| *how)
}

/// Converts an item of `machine.files`. Without permissions only root reads it, as in Talos.
fn file(item: &Value) -> Result<Value, String> {
    if item["op"] == "append" {
        return Err("Muster writes whole files, and appends to none".to_owned());
    }
    if item["permissions"].is_string() {
        return Err("its permissions must be a number, such as 0o644".to_owned());
    }
    let mode = item["permissions"].as_u64().filter(|mode| *mode != 0).unwrap_or(0o600);
    Ok(
        json!({"path": item["path"], "content": item["content"], "permissions": format!("{mode:04o}")}),
    )
}
