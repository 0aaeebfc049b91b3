//! A release file as its commands show it.

use std::path::{Path, PathBuf};

use muster_release::{ReleaseComponent, SignedManifest};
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
}

impl ReleaseView {
    pub(super) fn new(file: &Path, signed: &SignedManifest) -> Self {
        let manifest = signed.manifest();
        let component = |component: &ReleaseComponent| ComponentView {
            name: component.name.to_string(),
            size: component.size,
            digest: component.digest.to_string(),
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
        let rows = self.components.iter();
        let rows = rows.map(|one| [one.name.clone(), format_size(one.size), one.digest.clone()]);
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
