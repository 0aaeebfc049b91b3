//! A release file as its commands show it.

use std::path::{Path, PathBuf};

use muster_release::{PackedProgram, ReleaseComponent, SignedManifest};
use serde::Serialize;

use crate::output::{Render, format_size, table};

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct ReleaseView {
    file: PathBuf,
    version: String,
    architecture: String,
    feature_level: u8,
    upgrade_from: String,
    blocked: Vec<String>,
    kubernetes: Option<String>,
    digest: String,
    components: Vec<ComponentView>,
    /// Ids of the keys that signed it.
    signed_by: Vec<String>,
}

#[derive(Debug, Serialize)]
struct ComponentView {
    name: String,
    size: u64,
    digest: String,
    /// The programs inside it.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    packed: Vec<Self>,
}

impl ReleaseView {
    pub(super) fn new(file: &Path, signed: &SignedManifest) -> Self {
        let manifest = signed.manifest();
        let packed = |program: &PackedProgram| ComponentView {
            name: program.name.to_string(),
            size: program.size,
            digest: program.digest.to_string(),
            packed: Vec::new(),
        };
        let component = |component: &ReleaseComponent| ComponentView {
            name: component.name.to_string(),
            size: component.size,
            digest: component.digest.to_string(),
            packed: component.packed.iter().map(packed).collect(),
        };
        Self {
            file: file.to_owned(),
            version: manifest.version.to_string(),
            architecture: manifest.architecture.to_string(),
            feature_level: manifest.feature_level.0,
            upgrade_from: manifest.upgrade_from.to_string(),
            blocked: manifest.blocked.iter().map(ToString::to_string).collect(),
            kubernetes: manifest.kubernetes.as_ref().map(ToString::to_string),
            digest: signed.digest().to_string(),
            components: manifest.components().iter().map(component).collect(),
            signed_by: signed.signatures().iter().map(|one| one.key().to_string()).collect(),
        }
    }
}

impl Render for ReleaseView {
    fn text(&self) -> String {
        let row = |name, one: &ComponentView| [name, format_size(one.size), one.digest.clone()];
        let rows = self.components.iter().flat_map(|outer| {
            let packed = outer.packed.iter();
            let packed = packed.map(move |one| row(format!("{}/{}", outer.name, one.name), one));
            std::iter::once(row(outer.name.clone(), outer)).chain(packed)
        });
        table(["COMPONENT", "SIZE", "DIGEST"], rows)
    }

    fn prose(&self) -> String {
        let Self { file, version, architecture, feature_level, upgrade_from, .. } = self;
        let (file, signed) = (file.display(), self.signed_by.join(", "));
        let signed = if signed.is_empty() {
            format!("Not signed yet: `musterctl release sign {file} --key KEY`.")
        } else {
            format!("Signed by {signed}.")
        };
        format!(
            "{file} is Muster {version} for {architecture}, with feature level {feature_level}. It can follow \
             version {upgrade_from} and later ones. {signed}"
        )
    }
}
