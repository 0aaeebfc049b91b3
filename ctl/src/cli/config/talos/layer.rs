//! Files and patches of Talos, which are applied one over the other.

use std::path::Path;

use muster_config::{SourceNode, SourceValue};

use super::documents::{as_patches, kind_of, name_of};
use super::finding::{Finding, NOT_CONVERTED};
use super::merge::{apply_operation, is_deletion, merge, remove_directives};
use crate::cli::failure::{CommandError, ExitCode};
use crate::cli::secret_sources::{ReferenceError, SecretSources};
use crate::files::{self, FileError};

/// Largest file, in bytes. A document of Talos may have manifests that exceed a configuration of Muster.
const MAX_FILE: usize = 16 << 20;

/// Most documents of a file. Talos has one for each link, route table and volume, and each is compared with the others.
const MAX_DOCUMENTS: usize = 1024;

/// Most operations of a JSON patch. Each copies the document.
const MAX_OPERATIONS: usize = 256;

/// Largest factor by which JSON patches grow their input: each `copy` can double it.
const MAX_GROWTH: usize = 100;

/// The documents of one file or patch.
#[derive(Debug, Clone)]
pub(crate) struct Layer {
    pub(crate) name: String,
    documents: Vec<SourceNode>,
    /// The bytes of memory that they take, roughly.
    pub(crate) weight: usize,
}

/// Error of reading a file or patch.
#[derive(Debug, thiserror::Error)]
pub(crate) enum LayerError {
    #[error(transparent)]
    File(#[from] FileError),
    #[error(transparent)]
    References(#[from] ReferenceError),
    #[error("cannot use the documents; nothing was changed\n{0}")]
    Invalid(String),
}

impl CommandError for LayerError {
    fn exit_code(&self) -> ExitCode {
        match self {
            Self::File(error) => error.exit_code(),
            Self::Invalid(_) | Self::References(_) => ExitCode::Config,
        }
    }
}

impl Layer {
    pub(crate) fn parse(name: &str, text: &str) -> Result<Self, LayerError> {
        let documents = SourceNode::read_all(name, text)
            .map_err(|error| LayerError::Invalid(error.in_file(name)))?;
        let is_usable = |one: &&SourceNode| match &one.value {
            SourceValue::Map(_) => true,
            SourceValue::List(operations) => operations.len() <= MAX_OPERATIONS,
            SourceValue::Blank | SourceValue::Scalar(_) => false,
        };
        if let Some(other) = documents.iter().find(|one| !is_usable(one)) {
            return Err(LayerError::Invalid(format!(
                "{}: is neither a mapping, such as `machine: {{sysctls: {{vm.swappiness: 10}}}}`, \
                 nor a JSON patch of at most {MAX_OPERATIONS} operations",
                other.place
            )));
        }
        if documents.len() > MAX_DOCUMENTS {
            return Err(LayerError::Invalid(format!(
                "{name} has {} documents, at most {MAX_DOCUMENTS} are allowed",
                documents.len()
            )));
        }
        let weight = documents.iter().map(SourceNode::weight).sum();
        Ok(Self { name: name.to_owned(), documents, weight })
    }

    /// Reads a file; `-` is the standard input.
    pub(crate) fn read(path: &Path, sources: &mut SecretSources) -> Result<Self, LayerError> {
        let is_stdin = path == Path::new("-");
        let text =
            if is_stdin { files::read_stdin(MAX_FILE) } else { files::read(path, MAX_FILE) }?;
        Self::resolve(&path.display().to_string(), &text, Some(path), sources)
    }

    fn resolve(
        name: &str,
        text: &str,
        file: Option<&Path>,
        sources: &mut SecretSources,
    ) -> Result<Self, LayerError> {
        let text =
            sources.resolve(text, file).map_err(|error| ReferenceError::in_file(name, error))?;
        Self::parse(name, &text)
    }

    /// Reads the values of `--patch`. As in talosctl, each is `@FILE`, a file's name, or the patch itself.
    pub(crate) fn of_arguments(
        arguments: &[String],
        sources: &mut SecretSources,
    ) -> Result<Vec<Self>, LayerError> {
        let layer = |(at, text): (usize, &String)| {
            let is_name = !text.is_empty() && !text.contains([' ', '\n', '{', '[', ':']);
            match text.strip_prefix('@').or(is_name.then_some(text.as_str())) {
                Some(path) => Self::read(Path::new(path), sources)?.not_empty(),
                None => {
                    Self::resolve(&format!("patch {}", at + 1), text, None, sources)?.not_empty()
                }
            }
        };
        arguments.iter().enumerate().map(layer).collect()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.documents.is_empty()
    }

    /// Rejects what a failed command leaves in a pipe or variable.
    pub(crate) fn not_empty(self) -> Result<Self, LayerError> {
        if self.is_empty() {
            Err(LayerError::Invalid(format!("{} is empty", self.name)))
        } else {
            Ok(self)
        }
    }

    pub(crate) fn documents(&self) -> &[SourceNode] {
        &self.documents
    }
}

/// Applies the layers to a document `v1alpha1`, in their order.
pub(crate) fn apply_layers(
    target: &mut SourceNode,
    layers: &[&Layer],
    findings: &mut Vec<Finding>,
) {
    apply_keeping_directives(target, layers, findings);
    remove_directives(target);
}

/// Like [`apply_layers`], for a document that Muster lays over others.
pub(crate) fn apply_keeping_directives(
    target: &mut SourceNode,
    layers: &[&Layer],
    findings: &mut Vec<Finding>,
) {
    let documents = remaining(layers);
    let size = |node: &SourceNode| node.json().to_string().len();
    let most = MAX_GROWTH * (size(target) + documents.iter().copied().map(size).sum::<usize>());
    for document in &documents {
        for operation in document.items() {
            let result = if size(target) > most {
                Err("the patch copies too much".to_owned())
            } else {
                apply_operation(target, operation)
            };
            findings.extend(
                result.err().map(|why| Finding::new(&operation.place, NOT_CONVERTED, &why)),
            );
        }
        if !document.pairs().is_empty() {
            for patch in as_patches(document, &documents, findings) {
                merge(target, patch, findings);
            }
        }
    }
}

/// Returns the documents, without those that a later one deletes.
pub(crate) fn remaining<'a>(layers: &[&'a Layer]) -> Vec<&'a SourceNode> {
    let mut kept: Vec<&SourceNode> = Vec::new();
    for document in layers.iter().flat_map(|layer| &layer.documents) {
        let before = kept.len();
        if kind_of(document).is_some() && is_deletion(document) {
            kept.retain(|one| {
                (kind_of(one), name_of(one)) != (kind_of(document), name_of(document))
            });
        }
        if kept.len() == before {
            kept.push(document);
        }
    }
    kept
}

#[cfg(test)]
mod tests {
    use muster_config::SourcePlace;
    use serde_json::{Value, json};

    use super::*;

    fn merged(text: &str) -> (Value, Vec<String>) {
        let mut root = SourceNode::new(&SourcePlace::default(), &json!({}));
        let mut findings = Vec::new();
        apply_layers(&mut root, &[&Layer::parse("f", text).unwrap()], &mut findings);
        (root.json(), findings.iter().map(ToString::to_string).collect())
    }

    #[test]
    fn the_documents_of_the_network_become_interfaces() {
        let (root, findings) = merged(
            r#"
{kind: LinkAliasConfig, name: up0, selector: {match: 'mac(link.permanent_addr) == "02:00:00:00:00:01"'}}
---
{kind: LinkConfig, name: up0, up: true, mtu: 9000, addresses: [{address: 10.0.0.2/24, routePriority: 5}],
  routes: [{gateway: 10.0.0.1}]}
---
{kind: BondConfig, name: bond0, links: [eth1, eth2], bondMode: 802.3ad, miimon: 100}
---
{kind: VLANConfig, name: storage, vlanID: 20, parent: bond0, mtu: 1400}
---
{kind: DHCPv4Config, name: storage}
---
{kind: LinkConfig, name: gone, mtu: 1400}
---
{kind: LinkConfig, name: gone, $patch: delete}
---
{kind: ResolverConfig, nameservers: [{address: 10.0.0.53}], searchDomains: {domains: [a.example]}}
"#,
        );
        let expected = json!({
            "interfaces": [
                {
                    "deviceSelector": {"hardwareAddr": "02:00:00:00:00:01"},
                    "mtu": 9000,
                    "addresses": ["10.0.0.2/24"],
                    "routes": [{"network": "0.0.0.0/0", "gateway": "10.0.0.1"}],
                },
                {
                    "interface": "bond0",
                    "bond": {"interfaces": ["eth1", "eth2"], "mode": "802.3ad", "miimon": 100},
                    "vlans": [{"vlanId": 20, "mtu": 1400, "dhcp": true}],
                },
            ],
            "nameservers": ["10.0.0.53"],
            "searchDomains": ["a.example"],
        });
        assert_eq!(root["machine"]["network"], expected);
        assert_eq!(
            findings,
            ["f:4: LinkConfig.addresses[0].routePriority: Muster has no such setting"]
        );
    }

    #[test]
    fn a_condition_that_is_not_understood_selects_no_disk() {
        let with = |condition: &str| {
            merged(&format!(
                "{{kind: UnattendedInstallConfig, provisioning: {{diskSelector: {{match: '{condition}'}}}}}}"
            ))
        };
        assert_eq!(
            with(r#"disk.dev_path == "/dev/vda""#).0["machine"]["install"]["disk"],
            "/dev/vda"
        );
        let both = r#"disk.model == "a" && disk.serial == "b""#;
        assert_eq!(with(both).0["machine"]["install"], json!({"diskSelector": {"match": both}}));
    }

    #[test]
    fn copies_cannot_grow_a_document_without_bound() {
        let copies = (0..60).map(|at| format!("- {{op: copy, from: /a, path: /a/{at}x}}\n"));
        let (_, findings) = merged(&format!("a: {{b: c}}\n---\n{}", copies.collect::<String>()));
        assert!(findings.last().unwrap().ends_with("copies too much"), "{findings:?}");
    }
}
