//! Template for a new `node.yaml`, with comments.
//!
//! The order of the fields, their comments and examples come from the table in `fields`. This module
//! decides only which fields get a value.

use std::fmt::{self, Write as _};
use std::ops::Range;
use std::path::{Path, PathBuf};

use muster_types::{ClusterId, NodeName, UnixMillis};
use zeroize::Zeroizing;

use super::field::FieldDefinition;
use super::fields::NODE_FILE;
use super::fields::{cluster, kubernetes, machine, patches};
use super::shape::{Map, Shape};
use super::{OperatorConfig, SecretText};

/// Contents of a new document. [`render`](Self::render) returns text that `ConfigDocument::parse`
/// accepts if each part is valid.
#[derive(Debug, Clone)]
pub struct ConfigTemplate {
    pub cluster_name: String,
    /// 1, 3, 5 or 7.
    pub expect: u8,
    /// Names of the founders; if empty, an example is written as a comment.
    pub founders: Vec<NodeName>,
    pub bootstrap_window: Option<Range<UnixMillis>>,
    pub token: SecretText,
    pub operators: Vec<OperatorConfig>,
    pub mdns: bool,
    /// Static peers as `host:port`; if empty, an example is written as a comment.
    pub static_peers: Vec<String>,
    pub etcd_binary: Option<PathBuf>,
    /// Directory of Kubernetes' programs.
    pub kubernetes: Option<PathBuf>,
    /// The key for Secrets.
    pub encryption_key: Option<SecretText>,
    /// The lost cluster whose backup the new one waits for.
    pub rebuild_of: Option<ClusterId>,
}

impl ConfigTemplate {
    /// Returns the document. It contains the token: write it to a file of mode 0600.
    ///
    /// # Panics
    /// Never: writing to memory does not fail.
    pub fn render(&self) -> Zeroizing<String> {
        // Large enough never to grow: a reallocation would leave a copy of the token in memory.
        let mut text = Zeroizing::new(String::with_capacity(16 << 10));
        self.write(&mut text).expect("writing to memory does not fail");
        text
    }

    fn write(&self, out: &mut String) -> fmt::Result {
        writeln!(
            out,
            "# Configuration of every node of the cluster {}: the same file on each.\n\
             # It contains the shared token: keep it readable by root only (mode 0600).",
            self.cluster_name
        )?;
        for (name, shape) in NODE_FILE.shape().iter() {
            writeln!(out)?;
            self.write_field(out, "", name, shape)?;
        }
        Ok(())
    }

    /// Writes a field with its comment. A field without a value becomes a comment with an example,
    /// or nothing.
    fn write_field(
        &self,
        out: &mut String,
        indent: &str,
        name: &str,
        shape: &Shape,
    ) -> fmt::Result {
        let entry = match shape {
            Shape::Map(map) => return self.write_section(out, indent, name, map),
            Shape::Value(entry)
            | Shape::MappingList { entry, .. }
            | Shape::PatchMapping { entry, .. } => entry,
        };
        match self.value(entry) {
            Some(value) => {
                writeln!(out, "{indent}# {}", entry.doc())?;
                write!(out, "{indent}{name}:")?;
                value.write(out, indent)
            }
            None => write_example(out, &format!("{indent}# "), name, entry),
        }
    }

    fn write_section(&self, out: &mut String, indent: &str, name: &str, map: &Map) -> fmt::Result {
        if self.has_value(map) {
            writeln!(out, "{indent}{name}:")?;
            let indent = format!("{indent}  ");
            return map
                .iter()
                .try_for_each(|(name, shape)| self.write_field(out, &indent, name, shape));
        }
        write_example_section(out, &format!("{indent}# "), name, map)
    }

    fn has_value(&self, map: &Map) -> bool {
        map.iter().any(|(_, shape)| match shape {
            Shape::Map(map) => self.has_value(map),
            Shape::Value(entry)
            | Shape::MappingList { entry, .. }
            | Shape::PatchMapping { entry, .. } => self.value(entry).is_some(),
        })
    }

    /// The value that a new document has for the field.
    fn value(&self, entry: &FieldDefinition) -> Option<Given<'_>> {
        let is = |path: &str| entry.path() == path;
        if is(machine::ROLE.path()) {
            Some(Given::Word("auto"))
        } else if is(machine::TOKEN.path()) {
            Some(Given::Text(self.token.expose()))
        } else if is(machine::MDNS.path()) {
            Some(Given::Word(if self.mdns { "true" } else { "false" }))
        } else if is(machine::STATIC_PEERS.path()) && !self.static_peers.is_empty() {
            Some(Given::Texts(&self.static_peers))
        } else if is(machine::ETCD_BINARY.path()) {
            self.etcd_binary.as_deref().map(Given::Path)
        } else if is(kubernetes::BINARIES.path()) {
            self.kubernetes.as_deref().map(Given::Path)
        } else if is(kubernetes::ENCRYPTION_KEY.path()) {
            self.encryption_key.as_ref().map(|key| Given::Text(key.expose()))
        } else if is(cluster::CLUSTER_NAME.path()) {
            Some(Given::Text(&self.cluster_name))
        } else if is(cluster::EXPECT.path()) {
            Some(Given::Number(self.expect))
        } else if is(cluster::FOUNDERS.path()) && !self.founders.is_empty() {
            Some(Given::Names(&self.founders))
        } else if is(cluster::WINDOW_START.path()) {
            self.bootstrap_window.as_ref().map(|window| Given::Time(window.start))
        } else if is(cluster::WINDOW_END.path()) {
            self.bootstrap_window.as_ref().map(|window| Given::Time(window.end))
        } else if is(cluster::REBUILD_OF.path()) {
            self.rebuild_of.map(Given::Cluster)
        } else if is(cluster::OPERATORS.path()) {
            Some(Given::Operators(&self.operators))
        } else if is(patches::PATCHES.path()) {
            Some(Given::WorkersByName)
        } else {
            None
        }
    }
}

/// A value of a new document. Written directly, so that no copy of the token is made.
enum Given<'a> {
    Word(&'static str),
    Number(u8),
    Time(UnixMillis),
    Cluster(ClusterId),
    Text(&'a str),
    Path(&'a Path),
    Texts(&'a [String]),
    Names(&'a [NodeName]),
    Operators(&'a [OperatorConfig]),
    /// The patch that turns nodes called `worker-…` into workers.
    WorkersByName,
}

impl Given<'_> {
    /// Writes the value after its key, which has the given indentation.
    fn write(&self, out: &mut String, indent: &str) -> fmt::Result {
        match self {
            Self::Word(word) => writeln!(out, " {word}"),
            Self::Number(number) => writeln!(out, " {number}"),
            Self::Time(time) => writeln!(out, " \"{}\"", time.to_rfc3339()),
            Self::Cluster(id) => writeln!(out, " \"{id}\""),
            Self::Text(text) => writeln!(out, " \"{text}\""),
            Self::Path(path) => writeln!(out, " \"{}\"", escaped(path)),
            Self::Texts(texts) => {
                writeln!(out)?;
                texts.iter().try_for_each(|text| writeln!(out, "{indent}  - \"{text}\""))
            }
            Self::Names(names) => {
                writeln!(out)?;
                names.iter().try_for_each(|name| writeln!(out, "{indent}  - \"{name}\""))
            }
            Self::Operators(operators) => {
                writeln!(out)?;
                operators.iter().try_for_each(|OperatorConfig { name, key, role }| {
                    writeln!(
                        out,
                        "{indent}  - name: \"{name}\"\n\
                         {indent}    publicKey: \"{key}\"\n\
                         {indent}    role: {role}"
                    )
                })
            }
            Self::WorkersByName => writeln!(
                out,
                "\n{indent}  - match:\n\
                 {indent}      name: worker-*\n\
                 {indent}    patch:\n\
                 {indent}      machine:\n\
                 {indent}        type: worker"
            ),
        }
    }
}

/// Writes a section of which only examples are known, as a comment.
fn write_example_section(out: &mut String, prefix: &str, name: &str, map: &Map) -> fmt::Result {
    let mut below = String::new();
    for (name, shape) in map.iter() {
        let prefix = format!("{prefix}  ");
        match shape {
            Shape::Map(map) => write_example_section(&mut below, &prefix, name, map)?,
            Shape::Value(entry)
            | Shape::MappingList { entry, .. }
            | Shape::PatchMapping { entry, .. } => {
                write_example(&mut below, &prefix, name, entry)?;
            }
        }
    }
    if below.is_empty() { Ok(()) } else { write!(out, "{prefix}{name}:\n{below}") }
}

/// Writes `# name: example   # doc`, if the field has an example.
fn write_example(
    out: &mut String,
    prefix: &str,
    name: &str,
    entry: &FieldDefinition,
) -> fmt::Result {
    if entry.example().is_empty() {
        return Ok(());
    }
    let field = format!("{prefix}{name}: {}", entry.example());
    writeln!(out, "{field:<36} # {}", entry.doc())
}

/// Escapes a path for a double-quoted YAML scalar.
fn escaped(path: &Path) -> String {
    path.to_string_lossy().replace('\\', "\\\\").replace('"', "\\\"")
}
