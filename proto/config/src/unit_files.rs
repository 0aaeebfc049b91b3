//! Which files of `machine.files` a unit of Kubernetes reads. They belong to that unit's settings, like its flags.
//!
//! A unit reads the files that its flags and documents name, and the files that those name in turn. They have many
//! formats: YAML, JSON, TOML and INI. So this module looks for paths among their words, and parses none of them.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Component, Path, PathBuf};

use muster_types::kubernetes::{CONTAINERD, CommandLineFlags, UNITS};
use muster_types::text::{short_lines, short_list};
use muster_types::{NodeName, Role, UnitDocuments, UnitFile, UnitFiles};

use super::cluster_config::{ClusterConfig, NodeSettings};

/// The next step after a refusal of [`ClusterConfig::check_unit_files`].
pub const UNIT_FILES_ADVICE: &str = "keep the file in machine.files, or remove what names it in the same change, \
    with `musterctl config edit`";

/// Flags and fields that name a directory whose files configure the unit. Other directories have its state or its pods.
const DIRECTORY_KEYS: [&str; 4] = [
    "config-dir",
    "image-credential-provider-bin-dir",
    "image-credential-provider-config",
    "staticManifestsDir",
];

/// Endings of the keys whose value may be a relative path, in lower case. After any other key such a word is plain text.
const PATH_KEY_ENDINGS: [&str; 7] =
    ["file", "path", "config", "dir", "certificate-authority", "client-certificate", "client-key"];

/// Working directory of every unit.
const ROOT: &str = "/";

/// The reason why a unit reads a file.
#[derive(Debug, Clone, PartialEq, Eq)]
enum FileReference {
    /// This flag, document or file has its path. The unit does not start without it.
    NamedBy(String),
    /// The unit reads whatever that directory has.
    InDirectory,
}

impl ClusterConfig {
    /// Refuses a version that takes a file from one of these nodes while a unit needs it: a file of the stored version, or
    /// a shared one that a patch drops. Allows what the stored version lacks already.
    ///
    /// # Errors
    /// A line for each such file, and the next step.
    pub fn check_unit_files(
        &self,
        stored: &Self,
        nodes: &[(NodeName, Role)],
    ) -> Result<(), String> {
        let [shared, stored_shared] = [self, stored].map(Self::without_patches);
        // Nodes that the same patches select have the same files.
        let mut groups = BTreeMap::<_, Vec<_>>::new();
        for node @ (name, role) in nodes {
            let selection =
                (role.as_str(), stored.selected(name, *role), self.selected(name, *role));
            groups.entry(selection).or_default().push(node);
        }
        let mut nodes_by_loss = BTreeMap::<_, Vec<_>>::new();
        for group in groups.values() {
            let (name, role) = group[0];
            let [new, old] = [self, stored].map(|config| config.settings(name, *role));
            let known = old.missing_files(&stored_shared.settings(name, *role), *role);
            let dropped = new.missing_files(&shared.settings(name, *role), *role);
            let mut losses: BTreeSet<_> = dropped.into_iter().collect();
            losses.retain(|loss| !known.contains(loss));
            losses.extend(new.missing_files(&old, *role));
            for loss in losses {
                let names = group.iter().map(|(name, _)| name.to_string());
                nodes_by_loss.entry(loss).or_default().extend(names);
            }
        }
        if nodes_by_loss.is_empty() {
            return Ok(());
        }
        let lines =
            nodes_by_loss.iter().map(|(loss, names)| format!("{}: {loss}", short_list(names)));
        Err(short_lines(lines))
    }

    /// The same for a first version, whose nodes are not known. A node that a patch names may be a worker.
    pub fn check_unit_files_alone(&self) -> Result<(), String> {
        let checked = self.check_unit_files(&Self::default(), &self.sample_nodes(Role::Worker));
        checked.map_err(|reason| format!("{reason}\ntry: {UNIT_FILES_ADVICE}"))
    }

    /// Returns a node for each role, and one with the role `of_named` for each name in a patch.
    pub fn sample_nodes(&self, of_named: Role) -> Vec<(NodeName, Role)> {
        let named = self.patched_names().map(|name| (name.clone(), of_named));
        let of_role = [("any-control-plane", Role::ControlPlane), ("any-worker", Role::Worker)];
        let of_role = of_role.map(|(name, role)| (name.parse().expect("a valid name"), role));
        named.chain(of_role).collect()
    }
}

impl NodeSettings {
    /// Returns the documents of the units, with the files that each unit reads.
    pub fn unit_documents(&self) -> UnitDocuments {
        let mut documents = self.kubernetes.documents.clone();
        let all = self.all_files();
        for unit in UNITS {
            let read = self.references(unit.name, &all);
            let mut own = all.clone();
            own.retain(|path, _| read.contains_key(path));
            if !own.is_empty() {
                documents.files.insert(unit.name.to_owned(), own);
            }
        }
        documents
    }

    /// Returns the unit that must restart for each file that one reads. Of several units it is the first.
    pub(super) fn units_by_file(&self, role: Role) -> BTreeMap<PathBuf, &'static str> {
        let all = self.all_files();
        let mut units = BTreeMap::new();
        for unit in units_of(role) {
            for path in self.references(unit, &all).into_keys() {
                units.entry(path).or_insert(unit);
            }
        }
        units
    }

    /// Returns a sentence for each file of `before` that these settings lack, although a unit still needs it.
    pub fn missing_files(&self, before: &Self, role: Role) -> Vec<String> {
        let mut all = before.all_files();
        // A file that is gone names no other.
        for file in all.values_mut() {
            file.content.clear();
        }
        all.extend(self.all_files());
        let mut sentences = Vec::new();
        for unit in units_of(role) {
            for (path, reference) in self.references(unit, &all) {
                if let FileReference::NamedBy(source) = reference
                    && !self.files.contains_key(&path)
                {
                    let path = path.display();
                    sentences.push(format!("{unit} would lose {path}, which {source} names"));
                }
            }
        }
        sentences
    }

    /// Returns the files that must stay as they are, because a unit keeps earlier settings. `None` is for a file that
    /// must not appear yet. `kept` returns the flags and documents of such a unit.
    pub fn held_files<'a>(
        &self,
        kept: impl Fn(&str) -> Option<(&'a CommandLineFlags, &'a UnitDocuments)>,
    ) -> BTreeMap<PathBuf, Option<UnitFile>> {
        let mut held = BTreeMap::new();
        for unit in UNITS {
            let Some((flags, documents)) = kept(unit.name) else { continue };
            let former = documents.files_of(unit.name);
            let mut all = self.all_files();
            all.extend(former.clone());
            let read = references(unit.name, flags, documents, &all).into_keys();
            for path in read.chain(former.keys().cloned()) {
                let file = former.get(&path).cloned();
                held.entry(path).or_insert(file);
            }
        }
        // A file has one content. If two units read it, it changes with the first of them.
        for (unit, files) in self.unit_documents().files {
            let former = kept(&unit).map(|(_, documents)| documents.files_of(&unit));
            for (path, file) in files {
                if former.is_none_or(|former| former.get(&path) == Some(&file)) {
                    held.remove(&path);
                }
            }
        }
        held
    }

    fn all_files(&self) -> UnitFiles {
        let files = self.files.iter().map(|(path, file)| {
            (path.clone(), UnitFile { content: file.content.clone(), mode: file.mode })
        });
        files.collect()
    }

    fn references(&self, unit: &str, files: &UnitFiles) -> BTreeMap<PathBuf, FileReference> {
        let flags = self.kubernetes.flags.get(unit).cloned().unwrap_or_default();
        references(unit, &flags, &self.kubernetes.documents, files)
    }
}

fn units_of(role: Role) -> impl Iterator<Item = &'static str> {
    let units = UNITS.iter().filter(move |unit| role == Role::ControlPlane || unit.is_on_workers);
    units.map(|unit| unit.name)
}

/// A text of a unit's settings that may name files.
struct Source {
    /// For messages.
    name: String,
    text: String,
    /// Relative paths begin here.
    directory: PathBuf,
}

/// Returns those of `files` that a unit with these flags and documents reads.
fn references(
    unit: &str,
    flags: &CommandLineFlags,
    documents: &UnitDocuments,
    files: &UnitFiles,
) -> BTreeMap<PathBuf, FileReference> {
    let source = |name: String, text: String| Source { name, text, directory: ROOT.into() };
    let of_file = |path: &Path| Source {
        name: path.display().to_string(),
        text: files[path].content.clone(),
        directory: path.parent().unwrap_or(path).to_owned(),
    };
    let mut sources = Vec::new();
    for (flag, value) in flags {
        sources.push(source(format!("its flag {flag}"), format!("{flag}={value}")));
    }
    let own = documents.of_unit(unit);
    sources.extend(own.kubelet.map(|text| source("its extraConfig".to_owned(), text)));
    for (name, text) in own.admission {
        sources.push(source(format!("its admission plugin {name}"), text));
    }
    for (name, text) in own.containerd {
        sources.push(source(format!("its drop-in {name}"), text));
    }
    let mut found = BTreeMap::new();
    if unit == CONTAINERD {
        for path in files.keys().filter(|path| documents.is_host_drop_in(path)) {
            found.insert(path.clone(), FileReference::InDirectory);
            sources.push(of_file(path));
        }
    }
    while let Some(source) = sources.pop() {
        for (path, reference) in source.references(files) {
            if !found.contains_key(&path) {
                sources.push(of_file(&path));
            }
            let known = found.entry(path).or_insert(FileReference::InDirectory);
            if *known == FileReference::InDirectory {
                *known = reference;
            }
        }
    }
    found
}

impl Source {
    /// Returns those of `files` that the text names, itself or by their directory.
    fn references(&self, files: &UnitFiles) -> Vec<(PathBuf, FileReference)> {
        let named = |path: &PathBuf| (path.clone(), FileReference::NamedBy(self.name.clone()));
        let lines = self.text.lines().filter(|line| !line.trim_start().starts_with(['#', ';']));
        let lines = lines.map(|line| line.split_once(" #").map_or(line, |(before, _)| before));
        let text = lines.collect::<Vec<_>>().join("\n");
        let mut found = Vec::new();
        let mut key = "";
        for word in text.split(is_separator).filter(|word| !word.is_empty()) {
            let key = std::mem::replace(&mut key, word);
            if !word.starts_with('/') && !is_path_key(key) {
                continue;
            }
            let path = normalize(&self.directory.join(word));
            if files.contains_key(&path) {
                found.push(named(&path));
            } else if DIRECTORY_KEYS.contains(&key) {
                let inside = files.keys().filter(|file| file.starts_with(&path));
                found.extend(inside.map(|file| (file.clone(), FileReference::InDirectory)));
            }
        }
        // A path with a space or a colon is several words.
        let is_quoted = |path: &str| path.contains(is_separator) && text.contains(path);
        found.extend(files.keys().filter(|path| path.to_str().is_some_and(is_quoted)).map(named));
        found
    }
}

fn is_separator(c: char) -> bool {
    c.is_whitespace() || "\"',:=[]{}".contains(c)
}

fn is_path_key(key: &str) -> bool {
    let key = key.to_ascii_lowercase();
    PATH_KEY_ENDINGS.iter().any(|ending| key.ends_with(ending))
}

/// Removes `.` and `..` from an absolute path, as the paths of `machine.files` have none.
fn normalize(path: &Path) -> PathBuf {
    let mut plain = PathBuf::new();
    for component in path.components() {
        if component == Component::ParentDir {
            plain.pop();
        } else {
            plain.push(component);
        }
    }
    plain
}

#[cfg(test)]
mod tests;
