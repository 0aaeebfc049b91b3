//! The configuration that all nodes of a cluster agree on, and what it means for one node.
//!
//! It is a set of files that count as one document: their mappings and their lists with identities are merged,
//! and no value may be in two of them. Their patches follow, in the order of the files' names.

mod node_document;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::{self, Write as _};
use std::path::PathBuf;

use super::age_key_lists::{POST_QUANTUM_KEYS, has_post_quantum};
use super::api_access::ApiAccess;
use super::blanks;
use super::charts;
use super::check;
use super::components;
use super::dns;
use super::field::{BASE_LEVEL, FieldDefinition};
use super::fields::CLUSTER_CONFIG;
use super::fields::components::ETCD_FLAGS;
use super::fields::os::INSTALL_DISK;
use super::fields::patches::PATCHES;
use super::fields::settings::{
    FILE_CONTENT, FILE_MODE, FILE_PATH, FILES, GATES, LABELS, RELEASE_KEYS, RELEASE_THRESHOLD,
    SYSCTLS,
};
use super::host_lists;
use super::kubernetes::{KubernetesSettings, check_bind_addresses, refused_flags, refused_labels};
use super::limits::{MAX_BYTES, MAX_CONFIG_FILES};
use super::list_rules::{self, Deletion, KnownItems};
use super::lists::{self, ListRule, MERGED_LISTS};
use super::manifests::{self, Manifest};
use super::os::HostConfig;
use super::patches::Patches;
use super::problem::{ConfigError, ConfigProblem, Problems};
use super::registry_config;
use super::rules;
use super::snapshot_store::SnapshotStore;
use super::snapshots::SnapshotSchedule;
use super::telemetry::TelemetrySettings;
use super::tree::child_path;
use super::tree::{self, Pair, Value, YamlNode};
use muster_types::gate::Gate;
use muster_types::kubernetes::{ClusterNetwork, CommandLineFlags, HelmChart, ManifestObject};
use muster_types::text::short_lines;
use muster_types::{ConfigFiles, FeatureLevel, NodeName, Role};

/// Feature level from which nodes read anchors, merge keys, a final `---` and quoted numbers.
const SYNTAX_LEVEL: FeatureLevel = FeatureLevel(5);

/// The checked configuration of a cluster.
#[derive(Clone, Default)]
pub struct ClusterConfig {
    base: YamlNode,
    /// The name of each file with its patches, in the order of the names.
    patches: Vec<(String, Patches)>,
    has_newer_syntax: bool,
    /// The files are valid only where lists merge.
    needs_merging: bool,
    list_rule: ListRule,
    /// Each with the name of its file.
    blanks: Vec<(String, ConfigProblem)>,
    /// Each with the name of its file.
    deletions: Vec<(String, Deletion)>,
}

/// The settings of one node.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct NodeSettings {
    pub labels: BTreeMap<String, String>,
    /// Values of kernel parameters, by their path below `/proc/sys`.
    pub sysctls: BTreeMap<String, String>,
    pub files: BTreeMap<PathBuf, ManagedFile>,
    pub releases: ReleaseTrust,
    pub kubernetes: KubernetesSettings,
    pub devices: RequiredDevices,
    pub snapshots: SnapshotSchedule,
    pub snapshot_store: Option<SnapshotStore>,
    pub etcd_flags: CommandLineFlags,
    /// Settings that Muster OS applies.
    pub host: HostConfig,
    pub telemetry: TelemetrySettings,
}

/// Devices that the host manages, and that the machine must have.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RequiredDevices {
    pub disk: Option<PathBuf>,
    pub links: Vec<String>,
}

/// The keys that sign releases; the same for all nodes.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ReleaseTrust {
    /// Public keys of minisign. Without one, no release is trusted.
    pub keys: Vec<String>,
    /// Number of them that must have signed a release.
    pub threshold: usize,
}

/// A file that a node writes. Its owner is root.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ManagedFile {
    pub content: String,
    /// Permission bits.
    pub mode: u32,
}

/// The problems of each file, in the order of their names.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{}", self.lines())]
pub struct ConfigFilesError(pub Vec<(String, ConfigError)>);

impl ConfigFilesError {
    fn lines(&self) -> String {
        short_lines(self.0.iter().flat_map(|(file, error)| {
            error.problems.iter().map(move |problem| format!("{file}:{problem}"))
        }))
    }
}

impl ClusterConfig {
    /// Reads the files and reports every problem in them.
    pub fn parse(files: &ConfigFiles) -> Result<Self, ConfigFilesError> {
        let mut found = Self::default();
        let mut origins = BTreeMap::new();
        let mut known = KnownItems::default();
        let mut problems_by_file = BTreeMap::new();
        let mut bytes = 0;
        for (name, text) in files {
            bytes += text.len();
            let problems: &mut Problems = problems_by_file.entry(name).or_default();
            check_bounds(name, files.len(), bytes, problems);
            let file = if problems.is_empty() { read(text, problems) } else { None };
            let Some((base, patches, blanks)) = file else { continue };
            found.blanks.extend(blanks.into_iter().map(|blank| (name.clone(), blank)));
            let deletions = known.check(&base, "", &CLUSTER_CONFIG, problems);
            found.deletions.extend(deletions.into_iter().map(|one| (name.clone(), one)));
            found.needs_merging |= lists::lists_in("")
                .any(|list| [&found.base, &base].iter().all(|it| it.at(list.path()).is_some()));
            lists::add_file(&mut found.base, &base, &mut |place, line| {
                let first = origins.get(place).cloned().unwrap_or_default();
                problems.add(line, place, format!("is set in {first} too"));
            });
            remember(&base, "", "", name, &mut origins);
            found.patches.push((name.clone(), patches));
        }
        // A patch may change an item of any file.
        for (name, patches) in &found.patches {
            let Some(problems) = problems_by_file.get_mut(name) else { continue };
            let deletions = patches.check_items(&mut known, &CLUSTER_CONFIG, problems);
            found.deletions.extend(deletions.into_iter().map(|one| (name.clone(), one)));
        }
        let mut errors = Vec::new();
        for (name, problems) in problems_by_file {
            found.has_newer_syntax |= problems.has_newer_syntax;
            found.needs_merging |= problems.needs_merging;
            if let Err(error) = problems.finish(Some(())) {
                errors.push((name.clone(), error));
            }
        }
        found.resolve_base();
        // The keys and the threshold may be in different files.
        let mut problems = Problems::default();
        rules::release_threshold(&found.base, &mut problems);
        if let (Err(error), Some(file)) =
            (problems.finish(Some(())), origins.get(RELEASE_THRESHOLD.path()))
        {
            errors.push((file.clone(), error));
        }
        // An invalid field would also be reported as a missing one.
        let incomplete = if errors.is_empty() { charts::problems(&found.base) } else { Vec::new() };
        for (path, why) in incomplete {
            let mut problems = Problems::default();
            problems.add(found.base.line_of(&path), &path, why);
            let own = origins.iter().find(|(known, _)| known.starts_with(&format!("{path}.")));
            let file = own.map(|(_, file)| file).or(files.keys().next()).cloned();
            errors.extend(file.zip(problems.finish(Some(())).err()));
        }
        if errors.is_empty() { Ok(found) } else { Err(ConfigFilesError(errors)) }
    }

    /// Removes the directives of the files, except those that reach `node.yaml`.
    fn resolve_base(&mut self) {
        for list in lists::lists_in("").filter(|list| !HostConfig::has(list.path())) {
            lists::resolve_list(&mut self.base, list);
        }
    }

    /// Returns the configuration as a cluster with this rule reads it. [`Self::parse`] gives [`ListRule::Merge`].
    #[must_use]
    pub fn with_rule(mut self, rule: ListRule) -> Self {
        self.list_rule = if self.needs_merging { ListRule::Merge } else { rule };
        self
    }

    /// Returns what all nodes share.
    pub(super) fn without_patches(&self) -> Self {
        Self { patches: Vec::new(), ..self.clone() }
    }

    /// Returns the names that patches list without a wildcard.
    pub(super) fn patched_names(&self) -> impl Iterator<Item = &NodeName> {
        self.patches.iter().flat_map(|(_, patches)| patches.names())
    }

    pub fn list_rule(&self) -> ListRule {
        self.list_rule
    }

    /// Returns a line for each deletion that finds no item, unless the stored version has that deletion too.
    pub fn new_idle_deletions(&self, stored: &Self) -> Vec<String> {
        let known: BTreeSet<_> = stored.deletions.iter().map(|(_, one)| &one.item).collect();
        let new = self.deletions.iter().filter(|(_, one)| !known.contains(&one.item));
        new.filter_map(|(file, one)| Some(format!("{file}:{}", one.problem.as_ref()?))).collect()
    }

    /// Returns the settings of a node.
    pub fn settings(&self, name: &NodeName, role: Role) -> NodeSettings {
        let labels = self.labels(name, role);
        let mut tree = self.merged(name, role);
        let merged_lists = self.list_rule.merges().then(|| host_lists::merged_lists(&tree));
        lists::resolve(&mut tree);
        let items = tree.at(FILES.path()).map_or(&[][..], YamlNode::items);
        let file = |item: &YamlNode| {
            let file =
                ManagedFile { content: FILE_CONTENT.find(item)?, mode: FILE_MODE.find(item)? };
            Some((FILE_PATH.find(item)?, file))
        };
        let mut host = HostConfig { merged_lists, ..HostConfig::read(&tree) };
        // Where lists replace, one with only floating addresses leaves the interfaces of the list before it.
        if !self.list_rule.merges()
            && host.interfaces.is_none()
            && !ApiAccess::read(&tree).floating.is_empty()
        {
            let patches = self.selecting(name, role, &labels).into_iter();
            let layers = [&self.base].into_iter().chain(patches.map(|patch| &patch.change));
            host.interfaces =
                layers.fold(None, |before, layer| HostConfig::read(layer).interfaces.or(before));
        }
        let links = host.interfaces.iter().flatten().filter_map(|link| link.interface.clone());
        let links = links.collect();
        let mut kubernetes = KubernetesSettings::read(&tree);
        kubernetes.api_access.floating.retain(|_, _| role == Role::ControlPlane);
        NodeSettings {
            releases: self.releases(),
            snapshots: self.snapshots(),
            snapshot_store: self.snapshot_store(),
            etcd_flags: self.etcd_flags(),
            telemetry: TelemetrySettings::read(&tree),
            devices: RequiredDevices { disk: INSTALL_DISK.find(&tree).flatten(), links },
            kubernetes,
            sysctls: SYSCTLS.find(&tree).unwrap_or_default(),
            files: items.iter().filter_map(file).collect(),
            labels,
            host,
        }
    }
}

impl ClusterConfig {
    /// Returns true if `cluster.releases.keys` is set, even to an empty list.
    pub fn names_release_keys(&self) -> bool {
        self.base.at(RELEASE_KEYS.path()).is_some()
    }

    /// Returns the keys that sign releases. No patch changes them.
    pub fn releases(&self) -> ReleaseTrust {
        ReleaseTrust {
            keys: RELEASE_KEYS.find(&self.base).unwrap_or_default(),
            threshold: RELEASE_THRESHOLD.find(&self.base).unwrap_or(1).into(),
        }
    }

    /// Returns the feature level that a node must support to read the files.
    pub fn feature_level(&self) -> FeatureLevel {
        let patches =
            self.patches.iter().flat_map(|(_, patches)| patches.all().map(|patch| &patch.change));
        let least = if self.has_newer_syntax { SYNTAX_LEVEL } else { BASE_LEVEL };
        let mut objects = manifests::read(&self.base).flat_map(|(one, _)| one.inline_objects());
        let least =
            if objects.any(|one| one.has_newer_form()) { ManifestObject::LEVEL } else { least };
        let least = if self.needs_merging { least.max(MERGED_LISTS) } else { least };
        let least = if has_post_quantum(&self.base) { least.max(POST_QUANTUM_KEYS) } else { least };
        let has_only_backups = self.snapshot_store().is_some_and(|it| it.recipients.is_empty());
        let least = if has_only_backups { least.max(super::fields::backup::LEVEL) } else { least };
        patches.chain([&self.base]).map(|tree| level_of_keys(tree, "")).fold(least, Ord::max)
    }

    /// Refuses flags that replace a key of Muster or conflict with its flags, and labels that Kubernetes rejects. Allows
    /// those that the stored version has already.
    /// `network` is `None` for a cluster without Kubernetes.
    ///
    /// # Errors
    /// A line for each of them.
    pub fn check_additions(
        &self,
        stored: &Self,
        network: Option<&ClusterNetwork>,
    ) -> Result<(), String> {
        let patches = self.patches.iter().flat_map(|(_, patches)| patches.all());
        registry_config::check_pairs(patches.map(|patch| &patch.change).chain([&self.base]))?;
        charts::check_pool(&self.base, self.api_access().floating.into_keys())?;
        let [new, old] = [self, stored].map(|config| {
            let patches = config.patches.iter().flat_map(|(_, patches)| patches.all());
            let trees = patches.map(|patch| &patch.change).chain([&config.base]);
            let refused = |tree| [refused_flags(tree, network), refused_labels(tree)].concat();
            let refused = |tree| [refused(tree), dns::refused_settings(tree, network)].concat();
            trees
                .flat_map(refused)
                .chain(components::refused_flags(&config.base))
                .collect::<BTreeSet<_>>()
        });
        let lines: Vec<_> = new.difference(&old).map(|(line, _)| line.as_str()).collect();
        if lines.is_empty() { Ok(()) } else { Err(lines.join("\n")) }
    }

    /// Returns the schedule of etcd's snapshots. No patch changes it.
    pub fn snapshots(&self) -> SnapshotSchedule {
        SnapshotSchedule::read(&self.base)
    }

    /// Returns the bucket for those snapshots. No patch changes it.
    pub fn snapshot_store(&self) -> Option<SnapshotStore> {
        SnapshotStore::read(&self.base)
    }

    /// Returns the keys that backups are sealed for; `None` unless the field is set, even to an empty list.
    pub fn backup_recipients(&self) -> Option<Vec<String>> {
        let field = &super::fields::backup::BACKUP_RECIPIENTS;
        self.base.at(field.path()).and_then(|_| field.find(&self.base))
    }

    /// Returns the operator's flags of etcd. No patch changes them.
    pub fn etcd_flags(&self) -> CommandLineFlags {
        ETCD_FLAGS.find(&self.base).unwrap_or_default()
    }

    /// Returns the manifests, in the order in which they are applied. No patch changes them.
    pub fn manifests(&self) -> Vec<Manifest> {
        KubernetesSettings::read(&self.base).manifests
    }

    /// Returns the gates of all rollouts. No patch changes them.
    pub fn gates(&self) -> Vec<Gate> {
        GATES.find(&self.base).unwrap_or_default()
    }

    /// Returns the time after which a silent control-plane node is replaced; `None` for never.
    pub fn healing_grace_period(&self) -> Option<std::time::Duration> {
        super::fields::settings::HEALING_GRACE.find(&self.base).flatten()
    }

    /// Returns true if the cluster follows its object in Kubernetes.
    pub fn has_gitops(&self) -> bool {
        super::fields::settings::GITOPS.find(&self.base) == Some(true)
    }

    /// Returns the charts, with those of the presets. No patch changes them.
    pub fn charts(&self) -> Vec<HelmChart> {
        charts::read(&self.base)
    }

    /// Returns the digests of the uploaded archives of charts, by their names.
    pub fn uploaded_charts(&self) -> BTreeMap<String, String> {
        charts::uploads(&self.base)
    }

    /// Returns a line for each release that this version begins to uninstall.
    pub(super) fn uninstalled_since(&self, before: &Self) -> Vec<String> {
        charts::uninstalled(&before.base, &self.base)
    }

    /// Returns the value of `cluster.networkPolicy.enabled`. No patch changes it.
    pub fn network_policy(&self) -> Option<bool> {
        KubernetesSettings::read(&self.base).network_policy
    }

    /// Returns the value of `cluster.fastFailover`. No patch changes it.
    pub fn has_fast_failover(&self) -> bool {
        super::fields::kubernetes_settings::FAST_FAILOVER.find(&self.base) != Some(false)
    }

    /// Returns the additional names of all API servers, with the endpoint and every floating address.
    pub fn cert_sans(&self) -> Vec<String> {
        let mut names = KubernetesSettings::read(&self.base).cert_sans;
        for host in self.api_access().hosts() {
            if !names.contains(&host) {
                names.push(host);
            }
        }
        names
    }

    /// Returns the endpoint, and the floating addresses of the document and of all its patches.
    pub fn api_access(&self) -> ApiAccess {
        let mut all = ApiAccess::read(&self.base);
        for patch in self.patches.iter().flat_map(|(_, patches)| patches.all()) {
            all.floating.extend(ApiAccess::read(&patch.change).floating);
        }
        all
    }

    /// The same, with only the floating addresses that one of these nodes can hold.
    pub fn api_access_of<'a>(
        &self,
        nodes: impl IntoIterator<Item = (&'a NodeName, Role)>,
    ) -> ApiAccess {
        let mut access = self.api_access();
        let holders = nodes.into_iter().filter(|(_, role)| *role == Role::ControlPlane);
        access.floating = holders
            .flat_map(|(name, role)| self.settings(name, role).kubernetes.api_access.floating)
            .collect();
        access
    }

    /// Returns a line for each blank condition of a selector, and for each key without a value.
    pub fn blanks(&self) -> Vec<String> {
        self.new_blanks(&Self::default())
    }

    /// The same, without those that the stored version has already, at whichever line.
    pub fn new_blanks(&self, stored: &Self) -> Vec<String> {
        fn field(blank: &ConfigProblem) -> &str {
            blanks::below_patches(&blank.path).unwrap_or(&blank.path)
        }
        let mut known: Vec<_> = stored.blanks.iter().map(|(_, blank)| field(blank)).collect();
        let new = self.blanks.iter().filter(|(_, blank)| {
            let at = known.iter().position(|other| *other == field(blank));
            // A client that edits lines leaves the key of a section whose last value it has removed.
            let is_emptied = stored.base.at(&blank.path).is_some_and(YamlNode::is_map);
            at.map(|at| known.swap_remove(at)).is_none() && !is_emptied
        });
        new.map(|(file, blank)| format!("{file}:{blank}")).collect()
    }

    /// Reads the valid parts of files, which may be redacted.
    pub fn unchecked(files: &ConfigFiles) -> Self {
        let mut config = Self::default();
        for (file, text) in files {
            let (base, patches, _) = read(text, &mut Problems::default()).unwrap_or_default();
            lists::add_file(&mut config.base, &base, &mut |_, _| {});
            config.patches.push((file.clone(), patches));
        }
        config.resolve_base();
        config
    }

    /// Returns, for each file, which of its patches select a node.
    pub(super) fn selected(&self, name: &NodeName, role: Role) -> Vec<Vec<bool>> {
        let labels = self.labels(name, role);
        let of_file = |(_, patches): &(String, Patches)| {
            let selecting: Vec<_> =
                patches.of_name(name).filter(|patch| patch.selects(role, &labels)).collect();
            patches
                .all()
                .map(|patch| selecting.iter().any(|one| std::ptr::eq(*one, patch)))
                .collect()
        };
        self.patches.iter().map(of_file).collect()
    }

    /// Returns the place, `FILE:LINE`, of each patch that selects none of these nodes.
    pub fn unused_patches(&self, nodes: &[(NodeName, Role)]) -> Vec<String> {
        let mut used = BTreeSet::new();
        for (name, role) in nodes {
            let labels = self.labels(name, *role);
            for (file, patches) in &self.patches {
                let selecting = patches.of_name(name).filter(|patch| patch.selects(*role, &labels));
                used.extend(selecting.map(|patch| (file, patch.change.line)));
            }
        }
        let all = self.patches.iter();
        let all = all.flat_map(|(file, patches)| patches.all().map(move |p| (file, p.change.line)));
        let unused = all.filter(|place| !used.contains(place));
        unused.map(|(file, line)| format!("{file}:{line}")).collect()
    }
}

/// Omits the values: a file may hold a secret.
impl fmt::Debug for ClusterConfig {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ClusterConfig").field("files", &self.patches.len()).finish_non_exhaustive()
    }
}

impl NodeSettings {
    /// Every setting as text, by its path in the document.
    pub fn values(&self) -> BTreeMap<String, String> {
        let below = |field: &str, key: &str| child_path(field, key);
        let labels =
            self.labels.iter().map(|(key, value)| (below(LABELS.path(), key), value.clone()));
        let sysctls = self
            .sysctls
            .iter()
            .map(|(key, value)| (below(SYSCTLS.path(), &key.replace('/', ".")), value.clone()));
        let files = self.files.iter().map(|(path, file)| {
            let mut text = format!("permissions {:04o}", file.mode);
            write!(text, "\n{}", file.content).expect("writing to memory does not fail");
            (below(FILES.path(), &path.display().to_string()), text)
        });
        let ReleaseTrust { keys, threshold } = &self.releases;
        let releases = [
            (RELEASE_KEYS.path().to_owned(), keys.join("\n")),
            (RELEASE_THRESHOLD.path().to_owned(), threshold.to_string()),
        ];
        let releases = releases.into_iter().filter(|_| !keys.is_empty());
        let RequiredDevices { disk, .. } = &self.devices;
        let disk =
            disk.as_ref().map(|disk| (INSTALL_DISK.path().to_owned(), disk.display().to_string()));
        let etcd = self
            .etcd_flags
            .iter()
            .map(|(flag, value)| (below(ETCD_FLAGS.path(), flag), value.clone()));
        labels
            .chain(etcd)
            .chain(sysctls)
            .chain(disk)
            .chain(self.host.values())
            .chain(files)
            .chain(releases)
            .chain(self.snapshots.values())
            .chain(self.snapshot_store.iter().flat_map(SnapshotStore::values))
            .chain(self.telemetry.values())
            .chain(self.kubernetes.values())
            .collect()
    }
}

/// Returns the feature level that knows all keys below `path`. An older reader rejects a key also without a
/// value. The key of a section is as old as its oldest field.
fn level_of_keys(node: &YamlNode, path: &str) -> FeatureLevel {
    let Value::Map(pairs) = &node.value else {
        let items = node.items().iter().map(|item| level_of_keys(item, &format!("{path}[]")));
        return items.fold(BASE_LEVEL, Ord::max);
    };
    let levels = pairs.iter().filter_map(|pair| {
        let path = child_path(path, &pair.key);
        let level = CLUSTER_CONFIG.fields_at(&path).map(FieldDefinition::level).min()?;
        let field = CLUSTER_CONFIG.fields_at(&path).find(|field| field.path() == path);
        let of_records = field.map_or(BASE_LEVEL, |field| field.level_of_records(&pair.node));
        Some(level.max(of_records).max(level_of_keys(&pair.node, &path)))
    });
    levels.fold(BASE_LEVEL, Ord::max)
}

fn check_bounds(name: &str, files: usize, bytes: usize, problems: &mut Problems) {
    let is_name = |b: u8| b.is_ascii_alphanumeric() || matches!(b, b'-' | b'_' | b'.');
    if !(1..=128).contains(&name.len()) || !name.bytes().all(is_name) || name.starts_with('.') {
        problems.add(1, "", "its name must have only letters, digits, `-`, `_` and `.`");
    }
    if files > MAX_CONFIG_FILES {
        problems.add(
            1,
            "",
            format!("is one of {files} files, at most {MAX_CONFIG_FILES} are allowed"),
        );
    }
    if bytes > MAX_BYTES {
        let message =
            format!("ends after {bytes} bytes of all files, at most {MAX_BYTES} are allowed");
        problems.add(1, "", message);
    }
}

/// Reads one file: the document without its patches, the patches, and the blanks.
fn read(text: &str, problems: &mut Problems) -> Option<(YamlNode, Patches, Vec<ConfigProblem>)> {
    let mut root = tree::load(text, problems)?;
    let blanks = blanks::find(&root, problems);
    check::document(&mut root, &CLUSTER_CONFIG, &|_| Ok(()), problems);
    let patches = Patches::read(&root, &CLUSTER_CONFIG, problems);
    rules::missing_in_patches(&CLUSTER_CONFIG, &root, problems);
    check_bind_addresses(&root, problems);
    let items = list_rules::without_instructions(&root);
    manifests::check_names(&items, problems);
    components::check(&items, problems);
    root.remove(PATCHES.path());
    Some((root, patches, blanks))
}

/// Records the file that has each value, by the place that [`lists::add_file`] names.
fn remember(
    node: &YamlNode,
    path: &str,
    place: &str,
    file: &str,
    origins: &mut BTreeMap<String, String>,
) {
    match &node.value {
        Value::Null => {}
        Value::Map(pairs) => {
            for Pair { key, node, .. } in pairs {
                remember(node, &child_path(path, key), &child_path(place, key), file, origins);
            }
        }
        Value::List(items) if let Some(list) = lists::list_at(path) => {
            for item in items {
                let place = format!("{place}[{}]", lists::identity(list, item).unwrap_or_default());
                remember(item, &lists::item_scope(list), &place, file, origins);
            }
        }
        Value::Scalar { .. } | Value::Leaf(_) | Value::List(_) => {
            origins.entry(place.to_owned()).or_insert_with(|| file.to_owned());
        }
    }
}

#[cfg(test)]
mod tests;
