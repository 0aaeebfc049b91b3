//! The settings, charts and manifests that `init` and `cluster create` take for a new cluster.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::{Path, PathBuf};

use clap::Args;
use muster_config::{AddressRange, METALLB, PRESETS, Preset, merge_patch};
use muster_types::ConfigFiles;
use serde_json::{Value, json};

use super::config_files::{self, ConfigInputError, NODE_PATCH, UPLOADS};
use super::failure::{CommandError, ExitCode};
use super::parse;
use super::secret_sources::{ReferenceError, SecretsOption, read_text};
use crate::files::{self, FileError};

/// Name of the file with the presets, unless another file has their section.
const ADDONS_FILE: &str = "addons.yaml";

/// Name of the file with the floating address.
const FLOATING_FILE: &str = "floating-address.yaml";

/// Options for what a new cluster starts with.
#[derive(Debug, Default, Args)]
pub(crate) struct FirstSettingsOptions {
    /// Directory with the cluster's settings, as for `config apply`. Its `uploads` has manifests and charts, and its node.yaml
    /// has fields that are fixed at the bootstrap
    #[arg(long, value_name = "DIR", value_parser = parse::path)]
    from: Option<PathBuf>,
    /// Presets to install: metrics-server, local-path, metallb=FIRST-LAST
    #[arg(long, value_name = "NAME,…", value_delimiter = ',', value_parser = addon)]
    addons: Vec<(&'static str, Value)>,
    #[command(flatten)]
    secrets: SecretsOption,
}

fn addon(text: &str) -> Result<(&'static str, Value), String> {
    let (name, addresses) = text
        .trim()
        .split_once('=')
        .map_or((text.trim(), None), |(name, range)| (name, Some(range)));
    let known = || format!("expected {}", PRESETS.map(|preset| preset.name).join(", "));
    let Preset { name, .. } = Preset::named(name).ok_or_else(known)?;
    match (name == METALLB, addresses) {
        (true, Some(range)) => {
            Ok((name, json!({"addresses": [range.parse::<AddressRange>()?.to_string()]})))
        }
        (true, None) => Err(
            "it needs free addresses of the nodes' network: metallb=192.168.1.240-192.168.1.250"
                .to_owned(),
        ),
        (false, None) => Ok((name, json!({"enabled": true}))),
        (false, Some(_)) => Err(format!("{name} takes no value")),
    }
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum FirstSettingsError {
    #[error(transparent)]
    Input(#[from] ConfigInputError),
    #[error("{} is no directory\ntry: put the file into one, and name that", .0.display())]
    NoDirectory(PathBuf),
    #[error(
        "charts, presets and manifests need Kubernetes; nothing was written\ntry: add --kubernetes"
    )]
    NoKubernetes,
    #[error(
        "the directory of --from has a floating address already, or a {FLOATING_FILE}; nothing was written\n\
         try: without --floating-address"
    )]
    SecondFloatingAddress,
}

impl CommandError for FirstSettingsError {
    fn exit_code(&self) -> ExitCode {
        match self {
            Self::Input(error) => error.exit_code(),
            Self::NoDirectory(_) | Self::NoKubernetes | Self::SecondFloatingAddress => {
                ExitCode::Usage
            }
        }
    }
}

/// Checked settings.
#[derive(Default)]
pub(crate) struct FirstSettings {
    files: ConfigFiles,
    /// The directory with manifests and charts.
    uploads: Option<PathBuf>,
    /// Fields to merge into `node.yaml`.
    node_patch: Option<String>,
}

impl FirstSettingsOptions {
    fn with_addons(&self, mut files: ConfigFiles) -> ConfigFiles {
        if self.addons.is_empty() {
            return files;
        }
        if files.is_empty() {
            files.insert(ADDONS_FILE.to_owned(), String::new());
        }
        let addons: BTreeMap<_, _> = self.addons.iter().cloned().collect();
        merge_patch(&files, &json!({"cluster": {"addons": addons}}).to_string())
            .expect("the patch is a mapping")
    }

    pub(crate) fn read(&self, has_kubernetes: bool) -> Result<FirstSettings, FirstSettingsError> {
        let mut settings = FirstSettings::default();
        if let Some(directory) = &self.from {
            if !directory.is_dir() {
                return Err(FirstSettingsError::NoDirectory(directory.clone()));
            }
            let mut sources = self.secrets.sources();
            settings.files = config_files::read_completed(
                directory,
                &mut sources,
                &ConfigFiles::new(),
                |files| self.with_addons(files),
            )?;
            settings.uploads = Some(directory.join(UPLOADS)).filter(|path| path.is_dir());
            let patch = directory.join(NODE_PATCH);
            if patch.exists() {
                let name = patch.display().to_string();
                let text = read_text(&patch).map_err(ConfigInputError::from)?;
                let text = sources.resolve(&text, Some(&patch)).map_err(|error| {
                    ConfigInputError::from(ReferenceError::in_file(&name, error))
                })?;
                config_files::check_new(&name, &text)?;
                settings.node_patch = Some(text);
            }
        } else {
            settings.files = self.with_addons(ConfigFiles::new());
        }
        let config = config_files::check_first_version(&settings.files)?;
        let needs_kubernetes = !config.charts().is_empty() || !config.manifests().is_empty();
        if needs_kubernetes && !has_kubernetes {
            Err(FirstSettingsError::NoKubernetes)
        } else {
            Ok(settings)
        }
    }
}

impl FirstSettings {
    pub(crate) fn is_empty(&self) -> bool {
        self.files.is_empty()
    }

    /// Gives the API a floating address. It gets a file of its own, so other files keep their lists of interfaces.
    pub(crate) fn add_floating_address(
        &mut self,
        address: IpAddr,
    ) -> Result<(), FirstSettingsError> {
        let before = config_files::check_first_version(&self.files)?;
        if !before.api_access().floating.is_empty() || self.files.contains_key(FLOATING_FILE) {
            return Err(FirstSettingsError::SecondFloatingAddress);
        }
        let text = format!(
            "machine:\n  network:\n    interfaces:\n      - vip:\n          ip: '{address}'\n"
        );
        self.files.insert(FLOATING_FILE.to_owned(), text);
        Ok(config_files::check_first_version(&self.files).map(drop)?)
    }

    /// Returns the fields to merge into a new `node.yaml`.
    pub(crate) fn node_patch(&self) -> Option<&str> {
        self.node_patch.as_deref()
    }

    /// Writes a new directory that `config apply` takes, unless there are no settings.
    pub(crate) fn write(&self, directory: &Path) -> Result<(), FileError> {
        if self.is_empty() {
            return Ok(());
        }
        files::create_private_directory(directory)?;
        let texts = self.files.iter().map(|(name, text)| (directory.join(name), text.as_bytes()));
        files::create_all(&texts.collect::<Vec<_>>())?;
        self.uploads
            .iter()
            .try_for_each(|uploads| files::copy_directory(uploads, &directory.join(UPLOADS)))
    }
}

#[cfg(test)]
mod tests {
    use muster_config::ClusterConfig;

    use super::*;

    /// The bug: the cluster got the default, which is fixed at the bootstrap.
    #[test]
    fn a_key_without_a_value_is_refused_in_every_file() {
        for (name, text) in [
            (NODE_PATCH, "cluster:\n  network:\n    podSubnet:\n"),
            ("a.yaml", "cluster:\n  network:\n    mtu:\n"),
        ] {
            let directory = tempfile::tempdir().unwrap();
            std::fs::write(directory.path().join(name), text).unwrap();
            let options = FirstSettingsOptions {
                from: Some(directory.path().into()),
                ..FirstSettingsOptions::default()
            };
            let result = options.read(true);
            assert!(
                matches!(result, Err(FirstSettingsError::Input(ConfigInputError::Blanks(_)))),
                "{name}"
            );
        }
    }

    #[test]
    fn a_floating_address_leaves_the_interfaces_of_other_files_and_is_the_only_one() {
        let text = "machine: {network: {interfaces: [{interface: eth0, mtu: 9000}]}}";
        let files = [("a.yaml".to_owned(), text.to_owned())].into();
        let mut settings = FirstSettings { files, ..FirstSettings::default() };
        let address = "fd00::9".parse().unwrap();
        settings.add_floating_address(address).unwrap();
        let config = ClusterConfig::parse(&settings.files).unwrap();
        let node = config.settings(&"a".parse().unwrap(), muster_types::Role::ControlPlane);
        assert_eq!(node.host.interfaces.unwrap().len(), 1);
        assert!(node.kubernetes.api_access.floating.contains_key(&address));
        let again = settings.add_floating_address(address);
        assert!(matches!(again, Err(FirstSettingsError::SecondFloatingAddress)));
    }

    #[test]
    fn a_file_may_override_a_preset_whose_addresses_the_option_has() {
        let directory = tempfile::tempdir().unwrap();
        std::fs::write(
            directory.path().join("a.yaml"),
            "cluster: {addons: {metallb: {version: 0.17.0}}}",
        )
        .unwrap();
        let options = FirstSettingsOptions {
            from: Some(directory.path().into()),
            addons: vec![addon("metallb=10.0.0.0/28").unwrap()],
            secrets: SecretsOption::default(),
        };
        let copy = directory.path().join("copy");
        options.read(true).unwrap().write(&copy).unwrap();
        let files = config_files::read_changed(&copy, &ConfigFiles::new()).unwrap();
        let config = ClusterConfig::parse(&files).unwrap();
        assert!(
            config.charts()[0].source.as_ref().unwrap().to_string().contains("0.17.0")
                && config.manifests().len() == 1
        );
        assert!(matches!(options.read(false), Err(FirstSettingsError::NoKubernetes)));
    }
}
