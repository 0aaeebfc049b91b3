//! What a node gains and loses with the other role: through the patches by role in the cluster's configuration, and through
//! those in its own `node.yaml`.

use std::collections::BTreeSet;

use muster_config::{
    Addressing, ClusterConfig, ConfigDocument, ConfigError, HostConfig, InterfaceConfig,
    removed_values,
};
use muster_os::paths::is_muster_os;
use muster_state::{ClusterState, Member};
use muster_types::text::short_list;
use muster_types::{NodeId, NodeName, Role};
use serde::{Deserialize, Serialize};
use serde_json::Value as Json;

use super::agreed::{self, AgreedConfig};

/// The lists of which healing removes nothing.
const DEVICES: [&str; 2] = ["machine.disks", "machine.network.interfaces"];

/// What the `node.yaml` of a node gives it in each role. It has no secret. The state keeps it as JSON, for the time when the
/// node is silent. Fields are only added.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct NodeFileSummary {
    control_plane: RoleSummary,
    worker: RoleSummary,
    /// Paths of the settings that have another value in each role.
    differing: Vec<String>,
    /// The network of the machine's platform. A field of either document replaces it.
    #[serde(skip_serializing_if = "Option::is_none")]
    platform: Option<HostConfig>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
struct RoleSummary {
    /// The settings that those of the cluster are laid over.
    host: HostConfig,
    /// Paths of the settings that the other role lacks.
    only: Vec<String>,
}

impl NodeFileSummary {
    /// Reads the document, which is that of `text` on the node's machine.
    pub(crate) fn read(
        document: &ConfigDocument,
        text: &str,
        name: &NodeName,
        platform: &HostConfig,
    ) -> Result<Self, ConfigError> {
        let of = |role| document.clone().for_member(Some(role));
        let written = |role| of(role).machine_section(text, name);
        let summary = |role| -> Result<_, ConfigError> {
            let mut host = of(role).effective(name)?.host;
            // The URL of a proxy may have a password.
            host.env.iter_mut().flat_map(|env| env.values_mut()).for_each(String::clear);
            let only = removed_values("machine", &written(role), &written(other(role)));
            Ok(RoleSummary { host, only })
        };
        Ok(Self {
            control_plane: summary(Role::ControlPlane)?,
            worker: summary(Role::Worker)?,
            differing: differing("machine", &written(Role::ControlPlane), &written(Role::Worker)),
            platform: Some(platform.clone()).filter(|network| *network != HostConfig::default()),
        })
    }

    /// Returns what the state knows about a node's file. Only Muster OS applies disks and interfaces, so there a missing
    /// record means "unknown". Elsewhere, a file that has nothing to say is not recorded.
    pub(crate) fn recorded(state: &ClusterState, node: &NodeId) -> Option<Self> {
        match state.node_file(node) {
            Some(text) => Self::decode(text),
            None => (!is_muster_os()).then(Self::default),
        }
    }

    pub(crate) fn decode(text: &str) -> Option<Self> {
        serde_json::from_str(text).ok()
    }

    pub(crate) fn encode(&self) -> String {
        serde_json::json!(self).to_string()
    }

    const fn of(&self, role: Role) -> &RoleSummary {
        match role {
            Role::ControlPlane => &self.control_plane,
            Role::Worker => &self.worker,
        }
    }
}

const fn other(role: Role) -> Role {
    match role {
        Role::ControlPlane => Role::Worker,
        Role::Worker => Role::ControlPlane,
    }
}

/// Returns the paths of the values that both have and that differ, unless one of them only has more.
fn differing(path: &str, one: &Json, other: &Json) -> Vec<String> {
    if let Some(pairs) = one.as_object() {
        let below = |(key, value)| differing(&format!("{path}.{key}"), value, &other[key]);
        return pairs.iter().flat_map(|pair: (&String, &Json)| below(pair)).collect();
    }
    let has_same_parts =
        removed_values(path, one, other).is_empty() && removed_values(path, other, one).is_empty();
    if one != other && has_same_parts { vec![path.to_owned()] } else { Vec::new() }
}

/// The settings that change with a member's role, by their paths.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct RoleSettings {
    pub(crate) gained: BTreeSet<String>,
    pub(crate) changed: BTreeSet<String>,
    pub(crate) lost: BTreeSet<String>,
}

impl RoleSettings {
    /// Compares a member's role with the other one. `file` is `None` if its `node.yaml` is unknown.
    pub(crate) fn of(
        state: &ClusterState,
        member: &Member,
        file: Option<&NodeFileSummary>,
    ) -> Result<Self, String> {
        let (name, from, to) = (&member.name, member.role, other(member.role));
        let config = agreed::of_state(state)?;
        let files = state.current_revision().map_or_default(|revision| revision.files.clone());
        let cluster = muster_config::role_change(&files, state.feature_level(), name, from, to);
        let mut settings = Self {
            gained: cluster.gained.into_iter().collect(),
            changed: cluster.changed.into_iter().collect(),
            lost: cluster.lost.into_iter().collect(),
        };
        if let Some(file) = file {
            settings.add_file(&config, name, from, file);
        } else {
            let any =
                "any setting that node.yaml has only for this role (the node cannot list them)";
            settings.lost.insert(any.to_owned());
        }
        Ok(settings)
    }

    fn add_file(
        &mut self,
        config: &ClusterConfig,
        name: &NodeName,
        from: Role,
        file: &NodeFileSummary,
    ) {
        let of_file = |path: &String| format!("{path} of node.yaml");
        self.gained.extend(file.of(other(from)).only.iter().map(of_file));
        self.changed.extend(file.differing.iter().map(of_file));
        // The cluster's configuration may give the node such a setting too, or take one of the file away.
        let mut lost = match hosts(config, name, from, file) {
            Ok([before, after]) => lost_of_host(&before, &after),
            Err(why) => {
                self.lost.insert(format!("any disk or interface, because {why}"));
                Vec::new()
            }
        };
        lost.retain(|path| !self.lost.contains(path));
        let is_of_host = |path: &str| {
            let mut fields = file.of(from).host.as_written().into_keys();
            fields.any(|field| path.starts_with(&field))
        };
        lost.extend(file.of(from).only.iter().filter(|path| !is_of_host(path)).cloned());
        self.lost.extend(lost.iter().map(of_file));
    }
}

/// Returns a sentence for each file that a unit would lose with the other role, although its settings still name it.
pub(crate) fn missing_unit_files(state: &ClusterState, member: &Member) -> Vec<String> {
    // `RoleSettings::of` reports a configuration that cannot be read.
    let Ok(config) = agreed::of_state(state) else { return Vec::new() };
    let to = other(member.role);
    let before = config.settings(&member.name, member.role);
    config.settings(&member.name, to).missing_files(&before, to)
}

/// Returns the settings that Muster OS applies in the role `from`, and those in the other role.
fn hosts(
    config: &ClusterConfig,
    name: &NodeName,
    from: Role,
    file: &NodeFileSummary,
) -> Result<[HostConfig; 2], String> {
    let host = |role| file.of(role).host.clone().with_cluster(&config.settings(name, role).host);
    let platform = file.platform.clone().unwrap_or_default();
    Ok([host(from)?, host(other(from))?].map(|own| platform.clone().with(own)))
}

fn lost_of_host(before: &HostConfig, after: &HostConfig) -> Vec<String> {
    let after = after.as_written();
    let lost = |(path, value): (String, Json)| {
        removed_values(&path, &value, after.get(&path).unwrap_or(&Json::Null))
    };
    before.as_written().into_iter().flat_map(lost).collect()
}

/// Returns the disks and interfaces, and the parts of them, that a node loses with the other role.
fn lost_devices(
    config: &ClusterConfig,
    name: &NodeName,
    from: Role,
    file: &NodeFileSummary,
) -> Result<Vec<String>, String> {
    let [mut before, after] = hosts(config, name, from, file)?;
    // An interface that is listed only for its floating address uses DHCP without that entry too.
    let floating = config.settings(name, from).kubernetes.api_access.floating;
    let only_floats = |link: &InterfaceConfig| {
        floating.values().any(|holder| *holder == link.interface)
            && link.addressing == Addressing { dhcp: Some(true), ..Addressing::default() }
            && link.vlans.is_empty()
            && link.members().is_empty()
    };
    before.interfaces.iter_mut().for_each(|links| links.retain(|link| !only_floats(link)));
    let mut lost = lost_of_host(&before, &after);
    lost.retain(|path| DEVICES.iter().any(|list| path.starts_with(list)));
    Ok(lost)
}

/// Returns the reason why healing must not change this member's role. `file` is `None` if its `node.yaml` is unknown.
pub(crate) fn healing_obstacle(
    state: &ClusterState,
    member: &Member,
    file: Option<&NodeFileSummary>,
) -> Option<String> {
    let name = &member.name;
    let Some(file) = file else {
        return Some(format!("the disks and interfaces in the node.yaml of {name} are unknown"));
    };
    // The version before a trial may return.
    let AgreedConfig { config, fallback, .. } = AgreedConfig::of_state(state, state.now());
    let mut lost = BTreeSet::new();
    for config in [config].into_iter().chain(fallback.map(|fallback| fallback.config)) {
        match config.and_then(|config| lost_devices(&config, name, member.role, file)) {
            Ok(paths) => lost.extend(paths),
            Err(why) => return Some(format!("the settings of {name} are unknown: {why}")),
        }
    }
    let lost = Vec::from_iter(lost);
    (!lost.is_empty()).then(|| format!("{name} would lose {}", short_list(&lost)))
}

#[cfg(test)]
mod tests {
    use super::*;

    const DISK: &str = "disks: [{device: /dev/sdb, partitions: [{mountpoint: /var/mnt/b}]}]";

    fn by_role(role: Role, machine: &str) -> String {
        format!("patches: [{{match: {{role: {role}}}, patch: {{machine: {{{machine}}}}}}}]\n")
    }

    fn name() -> NodeName {
        "a".parse().unwrap()
    }

    fn cluster(text: &str) -> ClusterConfig {
        ClusterConfig::parse(&[("a.yaml".to_owned(), text.to_owned())].into()).unwrap()
    }

    fn file(machine: &str, patches: &str) -> NodeFileSummary {
        let text = format!(
            "machine: {{type: auto, {machine}}}\ncluster: {{clusterName: a, expect: 1, operators: [{{name: a, role: admin, \
             publicKey: 'ecdsa-p256:AgcHBwcHBwcHBwcHBwcHBwcHBwcHBwcHBwcHBwcHBwcH'}}]}}\n{patches}"
        );
        let document = ConfigDocument::parse_without_token(&text).unwrap();
        NodeFileSummary::read(&document, &text, &name(), &HostConfig::default()).unwrap()
    }

    #[test]
    fn a_disk_is_lost_only_if_neither_document_gives_it_to_the_other_role() {
        for role in [Role::ControlPlane, Role::Worker] {
            let lost = |config: &str, file: NodeFileSummary| {
                lost_devices(&cluster(config), &name(), role, &file).unwrap().join(" ")
            };
            let (own, others) = (by_role(role, DISK), by_role(other(role), DISK));
            assert_eq!(lost(&own, file("", "")), "machine.disks[/dev/sdb]");
            assert_eq!(lost("{}", file("", &own)), "machine.disks[/dev/sdb]");
            let none = by_role(other(role), "disks: [{$patch: replace}]");
            assert_eq!(lost(&none, file(DISK, "")), "machine.disks[/dev/sdb]");
            assert_eq!(lost(&others, file("", &own)), "");
            assert_eq!(lost(&own, file(DISK, "")), "");
            assert_eq!(lost(&others, file("", "")), "");
        }
    }

    #[test]
    fn an_interface_that_is_listed_only_for_its_floating_address_is_no_loss() {
        let lost = |rest: &str| {
            let links = format!("network: {{interfaces: [{{interface: eth0, {rest}}}]}}");
            let config = cluster(&by_role(Role::ControlPlane, &links));
            lost_devices(&config, &name(), Role::ControlPlane, &file("", "")).unwrap().join(" ")
        };
        assert_eq!(lost("dhcp: true, vip: {ip: 10.0.0.9}"), "");
        for rest in ["dhcp: true", "addresses: [10.0.0.2/24], vip: {ip: 10.0.0.9}"] {
            assert_eq!(lost(rest), "machine.network.interfaces[eth0]");
        }
    }

    #[test]
    fn the_settings_of_a_node_file_are_listed_and_kept_without_their_secrets() {
        let patches = format!(
            "patches:\n\
             - {{match: {{role: worker}}, patch: {{machine: {{fleetLock: {{port: 8}}, {DISK}}}}}}}\n\
             - {{match: {{role: control-plane}}, patch: {{machine: {{audit: {{file: /a}}, network: {{port: 9}}}}}}}}"
        );
        let file = file("network: {port: 7}, env: {http_proxy: 'http://a:secret@b'}", &patches);
        assert!(!file.encode().contains("secret"));
        let sample = muster_compat::check("state/node-file.json", file.encode().as_bytes());
        let file = NodeFileSummary::decode(str::from_utf8(&sample).unwrap()).unwrap();
        let mut settings = RoleSettings::default();
        settings.add_file(&cluster("{}"), &name(), Role::Worker, &file);
        let of_file =
            |paths: &[&str]| paths.iter().map(|path| format!("{path} of node.yaml")).collect();
        let expected = RoleSettings {
            gained: of_file(&["machine.audit.file"]),
            changed: of_file(&["machine.network.port"]),
            lost: of_file(&["machine.disks[/dev/sdb]", "machine.fleetLock.port"]),
        };
        assert_eq!(settings, expected);
    }
}
