//! The files on the configuration partition. It outlives the state, and every boot begins with it.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, anyhow, bail};
use muster_boot::Digest;
use muster_config::{
    ConfigDocument, DEFAULT_STATE_DIR, DataDisk, HostConfig, ListRule, NodeConfig, removed_values,
};
use muster_files::PRIVATE_MODE;
use muster_pki::token::{Token, TokenId};
use muster_types::{NodeName, OperatorKey, OperatorRole};
use serde::{Deserialize, Serialize};

use crate::hardware::{links, machine_ids};
use crate::paths::{BUNDLED, CONFIG};
use crate::protection_choice::check_beside_encryption;
use crate::run::{read_optional, read_text, write_file};

pub const NODE_FILE: &str = "node.yaml";
/// The node's name, once it is chosen.
pub const NAME: &str = "name";
/// The MAC addresses of the machine that has stored [`NAME`]. The copy of a template chooses its own name.
const NAMED_FOR: &str = "named-for";
/// The last settings of the cluster's configuration that did not cut the node off.
const CLUSTER_SETTINGS: &str = "cluster.json";
/// The digest of the settings that did.
pub const REVERTED: &str = "reverted";
/// The kernel's arguments with which the machine did not boot.
pub const FAILED_ARGUMENTS: &str = "failed-arguments";
/// The accepted slot that has got its tries a second time, and has not read its root since.
pub const RETRIED_SLOT: &str = "retried-slot";
/// Exists if the machine was reset, and has the token of that cluster again.
pub const JOIN_ONLY: &str = "join-only";
/// Id of the token that a worker has joined with. `node.yaml` may lack the token from then on, also once the state is lost.
const TOKEN_ID: &str = "token-id";
/// Exists once the machine has taken settings from its cluster.
pub const CONVERGED: &str = "converged";
/// Key and name of a new admin, to which this machine consents.
pub const NEW_ADMIN: &str = "new-admin";
/// Exists if a rescue medium has written [`NEW_ADMIN`]. Any medium of 0.1.0 writes that for the console's code alone.
pub const RESCUED: &str = "rescued";
/// The last [`PlatformFacts`], so that a member boots without its metadata service.
const PLATFORM_FACTS: &str = "platform.json";

pub fn path(name: &str) -> PathBuf {
    Path::new(CONFIG).join(name)
}

pub fn write(name: &str, text: &str) -> Result<()> {
    write_file(path(name), text, PRIVATE_MODE)
}

/// Stores the name of this machine.
pub fn keep_name(name: &NodeName) -> Result<()> {
    write(NAME, name.as_str())?;
    write(NAMED_FOR, &own_macs().join("\n"))
}

fn own_macs() -> Vec<String> {
    links().into_iter().map(|link| link.mac).collect()
}

/// Returns true if both machines have MAC addresses, and share none.
fn is_named_for_another(recorded: &str, own: &[String]) -> bool {
    let is_own = |mac: &str| own.iter().any(|own| own == mac);
    !recorded.is_empty() && !own.is_empty() && !recorded.lines().any(is_own)
}

/// Returns true if the node has joined a cluster. A state that cannot be read may be that of a member.
pub fn is_member() -> bool {
    membership_file().try_exists().unwrap_or(true)
}

fn membership_file() -> PathBuf {
    Path::new(DEFAULT_STATE_DIR).join("membership.json")
}

/// Returns the role that the cluster has given this machine. It may differ from `machine.type`.
fn member_role() -> Option<muster_types::Role> {
    #[derive(Deserialize)]
    struct Membership {
        role: muster_types::Role,
    }
    serde_json::from_str(&read_text(membership_file())).ok().map(|own: Membership| own.role)
}

/// What a platform says about this machine, apart from the user data.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct PlatformFacts {
    pub hostname: Option<NodeName>,
    /// Of the Node in Kubernetes.
    pub labels: BTreeMap<String, String>,
    /// By which the cloud's controllers and storage drivers find the machine.
    #[serde(rename = "providerID", skip_serializing_if = "Option::is_none")]
    pub provider_id: Option<String>,
    pub network: HostConfig,
    /// Why its description of the network is unusable.
    pub network_problem: Option<String>,
}

impl PlatformFacts {
    pub fn read() -> Self {
        serde_json::from_str(&read_text(path(PLATFORM_FACTS))).unwrap_or_default()
    }

    pub(crate) fn store(self) -> Result<()> {
        let facts = self.replacing(Self::read(), is_member());
        write(PLATFORM_FACTS, &serde_json::to_string(&facts).context("cannot encode the metadata")?)
    }

    /// A member keeps the network that it has joined with: nothing would revert another one that cuts it off.
    pub(crate) fn replacing(self, before: Self, is_member: bool) -> Self {
        if is_member {
            Self { labels: self.labels, provider_id: self.provider_id, ..before }
        } else {
            self
        }
    }

    /// Returns the platform's network with each field of `own` in its place.
    pub(crate) fn under(self, own: HostConfig, is_member: bool) -> Result<HostConfig> {
        match self.network_problem {
            Some(why) if own.interfaces.is_none() && !is_member => Err(anyhow!(
                "the platform's network is unusable: {why}; correct it, or set machine.network.interfaces"
            )),
            _ => Ok(self.network.with(own)),
        }
    }
}

/// All that defines this machine.
#[derive(Clone, PartialEq, Eq)]
pub struct MachineDefinition {
    pub node_file: String,
    pub cluster: HostConfig,
}

/// Omits `node.yaml`, which has the token.
impl std::fmt::Debug for MachineDefinition {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("MachineDefinition").field("cluster", &self.cluster).finish_non_exhaustive()
    }
}

impl MachineDefinition {
    /// That of a machine that has no cluster yet.
    pub fn new(node_file: String) -> Self {
        Self { node_file, cluster: HostConfig::empty(ListRule::Merge) }
    }

    /// Returns the definition with only `node.yaml`, whose lists keep the meaning that they have in the cluster.
    #[must_use]
    pub fn without_cluster(&self) -> Self {
        let cluster = HostConfig::empty(self.cluster.list_rule());
        Self { node_file: self.node_file.clone(), cluster }
    }

    /// Returns `None` for a machine without `node.yaml`.
    pub fn read() -> Result<Option<Self>> {
        let Some(node_file) = read_optional(path(NODE_FILE))? else { return Ok(None) };
        let parse = |text: String| {
            serde_json::from_str(&text).with_context(|| format!("cannot read {CLUSTER_SETTINGS}"))
        };
        let cluster = read_optional(path(CLUSTER_SETTINGS))?.map(parse).transpose()?;
        Ok(Some(Self { node_file, cluster: cluster.unwrap_or_default() }))
    }

    /// Like [`Self::read`], for a machine that must have one.
    pub fn stored() -> Result<Self> {
        Self::read()?.with_context(|| format!("the machine has no {NODE_FILE}"))
    }

    pub fn store(&self) -> Result<()> {
        write(
            CLUSTER_SETTINGS,
            &serde_json::to_string(&self.cluster).context("cannot encode the settings")?,
        )?;
        write(NODE_FILE, &self.node_file)
    }

    pub fn digest(&self) -> String {
        Digest::of(serde_json::json!([self.node_file, self.cluster]).to_string().as_bytes())
            .to_string()
    }

    /// Parses `node.yaml` for this machine. A member needs no token.
    pub fn document(&self) -> Result<ConfigDocument> {
        let check = |text: &str| text.trim().parse::<Token>().map(drop).map_err(|e| e.to_string());
        let parsed = ConfigDocument::parse(&self.node_file, &check).or_else(|error| {
            if is_member() || path(TOKEN_ID).exists() {
                ConfigDocument::parse_without_token(&self.node_file)
            } else {
                Err(error)
            }
        });
        let document = parsed.map_err(|error| anyhow!(error.in_file(NODE_FILE)))?;
        let document = document.with_rule(self.cluster.list_rule());
        Ok(document.on_machine(&machine_ids()).for_member(member_role()))
    }

    /// Returns the name that the machine has or is given; `None` if it is still to be chosen.
    pub fn name(&self) -> Result<Option<NodeName>> {
        let stored = read_optional(path(NAME))?.and_then(|name| name.trim().parse().ok());
        let given = self.document()?.hostname();
        if is_member() {
            return Ok(stored.or(given));
        }
        let is_copy = is_named_for_another(&read_text(path(NAMED_FOR)), &own_macs());
        Ok(given.or(stored.filter(|_| !is_copy)))
    }

    /// Returns the configuration under its name, or else under that of its hardware.
    pub fn config(&self) -> Result<NodeConfig> {
        let name = self.name()?.unwrap_or_else(|| hardware_name(&machine_ids()));
        let config =
            self.document()?.effective(&name).map_err(|error| anyhow!(error.in_file(NODE_FILE)))?;
        check_for_os(&config)?;
        let own = config.host.clone().with_cluster(&self.cluster).map_err(anyhow::Error::msg)?;
        Ok(NodeConfig { host: PlatformFacts::read().under(own, is_member())?, ..config })
    }

    /// Returns the paths of the settings, disks and interfaces that this machine loses with another `node.yaml`.
    pub fn removals(&self, wanted: &Self) -> Result<Vec<String>> {
        let read = |definition: &Self| -> Result<_> {
            let definition =
                Self { node_file: definition.node_file.clone(), ..self.without_cluster() };
            let config = definition.config()?;
            let written =
                definition.document()?.machine_section(&definition.node_file, &config.name);
            Ok((written, serde_json::json!(config.host.as_written())))
        };
        let (before, after) = (read(self)?, read(wanted)?);
        let mut paths = BTreeSet::from_iter(removed_values("machine", &before.0, &after.0));
        // The file may replace the network of the platform.
        paths.extend(removed_values("", &before.1, &after.1));
        Ok(paths.into_iter().collect())
    }
}

/// Returns a disk of `node.yaml` that is in use with the cluster's settings `before`, and no longer with `after`.
pub fn dropped_disk<'a>(
    own: &'a HostConfig,
    before: &HostConfig,
    after: &HostConfig,
) -> Option<&'a DataDisk> {
    let has = |cluster: &HostConfig, disk: &DataDisk| {
        cluster.disks.as_ref().is_none_or(|all| all.iter().any(|one| one.device == disk.device))
    };
    own.disks.iter().flatten().find(|disk| has(before, disk) && !has(after, disk))
}

/// Refuses paths that Muster OS does not have, or that would run programs from outside of its image.
pub fn check_for_os(config: &NodeConfig) -> Result<()> {
    let kubernetes = config.kubernetes.as_ref();
    let is_bundled =
        kubernetes.is_none_or(|one| one.binaries.as_os_str() == muster_config::BUNDLED);
    let refused = [
        (config.state_dir != Path::new(DEFAULT_STATE_DIR), "remove machine.stateDir"),
        (config.etcd.binary.is_some(), "remove machine.etcd.binary"),
        (!is_bundled, "set machine.kubernetes.binaries to `bundled`"),
        (
            kubernetes.is_some_and(|one| one.cri_socket.is_some()),
            "remove machine.kubernetes.criSocket",
        ),
    ];
    match refused.iter().find(|(is_refused, _)| *is_refused) {
        Some((_, remedy)) => {
            Err(anyhow!("Muster OS has its own programs and directories; {remedy}"))
        }
        None if config.install.recovery_keys.is_empty() => Ok(()),
        None => config
            .host
            .disks
            .iter()
            .flatten()
            .try_for_each(|disk| check_beside_encryption(disk).context("machine.disks")),
    }
}

/// Refuses a configuration that needs more than the running image has.
pub fn check_image(config: &NodeConfig) -> Result<()> {
    if config.kubernetes.is_some() && !Path::new(BUNDLED).join("kubelet").exists() {
        bail!("this image has no Kubernetes; use another, or remove machine.kubernetes");
    }
    Ok(())
}

/// Returns a name that is the same at each boot. All ids count, because some boards share their UUID.
pub fn hardware_name(ids: &[String]) -> NodeName {
    let digest = Digest::of(ids.join(" ").as_bytes()).to_string();
    format!("muster-{}", &digest[..8]).parse().expect("a word and digits are a node name")
}

/// Returns the id of the token in a configuration, or of the one that a worker has deleted from it.
pub fn token_id(config: &NodeConfig) -> String {
    let given = config.token.expose().trim().split_once('.');
    given.map_or_else(|| read_text(path(TOKEN_ID)), |(id, _)| id.to_owned())
}

/// Records the id of a worker's token, before the token is deleted.
pub fn keep_token_id(id: &TokenId) -> Result<()> {
    if read_text(path(TOKEN_ID)) == id.as_str() { Ok(()) } else { write(TOKEN_ID, id.as_str()) }
}

/// Returns the keys of the admins in a configuration.
pub fn admins(config: &NodeConfig) -> Vec<OperatorKey> {
    let admins = config.cluster.operators.iter().filter(|one| one.role == OperatorRole::Admin);
    admins.map(|admin| admin.key).collect()
}

/// Refuses a file that would give a member another role or cluster.
pub fn check_same_member(before: &NodeConfig, after: &NodeConfig) -> Result<()> {
    let declared = after.declared_role.filter(|_| after.declared_role != before.declared_role);
    if let Some(role) = declared.filter(|role| *role != before.role) {
        bail!(
            "the file makes it a {role}; to change its role, use `musterctl node promote` or `demote`"
        );
    }
    if before.cluster.name != after.cluster.name {
        bail!("the file is for the cluster {}", after.cluster.name);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_machine_without_any_of_the_recorded_cards_gives_up_the_stored_name() {
        let own = ["a", "b"].map(str::to_owned);
        assert!(is_named_for_another("c\nd", &own));
        assert!(!is_named_for_another("c\nb", &own));
        assert!(!is_named_for_another("", &own) && !is_named_for_another("c", &[]));
    }

    #[test]
    fn a_disk_is_dropped_only_by_a_list_that_begins_to_omit_it() {
        let disk = |name: &&str| DataDisk { device: name.into(), ..DataDisk::default() };
        let with = |names: &[&str]| HostConfig {
            disks: Some(names.iter().map(disk).collect()),
            ..HostConfig::default()
        };
        let (own, none) = (with(&["a"]), HostConfig::default());
        let drops =
            |before: &HostConfig, after: &HostConfig| dropped_disk(&own, before, after).is_some();
        assert!(drops(&none, &with(&["b"])) && drops(&with(&["a"]), &with(&[])));
        assert!(
            !drops(&none, &none)
                && !drops(&none, &with(&["b", "a"]))
                && !drops(&with(&["b"]), &with(&["c"]))
        );
    }
}
