//! Generates the secrets, `node.yaml` and the context of a new cluster. Writes nothing.

use std::ops::Range;
use std::path::{Path, PathBuf};
use std::time::Duration;

use muster_config::{
    ConfigDocument, ConfigError, ConfigTemplate, OperatorConfig, SecretText, merge_patch,
};
use muster_pki::encryption_key::EncryptionKey;
use muster_pki::operator::OperatorIdentity;
use muster_pki::token::Token;
use muster_transport::hello::permit::BootstrapPermit;
use muster_types::{OperatorRole, UnixMillis};
use zeroize::Zeroizing;

use crate::cli::first_settings::FirstSettings;
use crate::cli::release_keys::NewReleaseKeys;
use crate::clock;
use crate::context::{
    BACKUP_KEY, ContextError, ContextFile, RECOVERY_KEY, RELEASE_KEY, RebuildSource, new_files,
};

/// Default time in which machines found a cluster by themselves.
pub(super) const BOOTSTRAP_WINDOW: Duration = Duration::from_hours(24);

pub(super) fn window_from_now(length: Duration) -> Option<Range<UnixMillis>> {
    let now = UnixMillis::from(clock::now());
    (!length.is_zero()).then(|| now..now.saturating_add(length))
}

/// New secrets and the configuration template of a cluster that does not exist yet.
pub(crate) struct NewCluster {
    pub(crate) template: ConfigTemplate,
    /// Further items of `patches`, with which the template ends.
    pub(crate) patches: String,
    pub(crate) settings: FirstSettings,
    /// Merge patches for the template, in their order.
    pub(super) changes: Vec<String>,
    pub(super) identity: OperatorIdentity,
    pub(super) token: Token,
    pub(super) release_keys: NewReleaseKeys,
    /// The file of the key for backups.
    pub(super) backup_key: Option<Zeroizing<String>>,
    /// The file of the recovery key that `changes` name.
    pub(super) recovery_key: Option<Zeroizing<String>>,
    pub(super) rebuild: Option<RebuildSource>,
    /// Addresses at which the context looks for nodes, after its endpoints.
    pub(super) guesses: Vec<String>,
}

impl NewCluster {
    /// Generates the secrets.
    pub(crate) fn new(cluster_name: &str, expect: u8, operator: &str) -> Self {
        Self::trusting(cluster_name, expect, operator, NewReleaseKeys::by_default())
    }

    pub(super) fn trusting(
        cluster_name: &str,
        expect: u8,
        operator: &str,
        release_keys: NewReleaseKeys,
    ) -> Self {
        let (identity, token) = (OperatorIdentity::generate(), Token::generate());
        let first = OperatorConfig {
            name: operator.to_owned(),
            key: identity.public_key(),
            role: OperatorRole::Admin,
        };
        let template = ConfigTemplate {
            cluster_name: cluster_name.to_owned(),
            expect,
            founders: Vec::new(),
            bootstrap_window: window_from_now(BOOTSTRAP_WINDOW),
            token: SecretText::new(token.expose().to_string()),
            operators: vec![first],
            mdns: true,
            static_peers: Vec::new(),
            kubernetes: None,
            encryption_key: None,
            rebuild_of: None,
            etcd_binary: None,
        };
        Self {
            template,
            patches: String::new(),
            settings: FirstSettings::default(),
            changes: Vec::new(),
            identity,
            token,
            release_keys,
            backup_key: Some(muster_age::generate_key().0.into()),
            recovery_key: None,
            rebuild: None,
            guesses: Vec::new(),
        }
    }

    /// Runs Kubernetes from this directory, with a new key for its Secrets.
    pub(crate) fn set_kubernetes(&mut self, binaries: Option<PathBuf>) {
        let key = || SecretText::new(EncryptionKey::generate().expose().to_string());
        self.template.encryption_key = binaries.is_some().then(key);
        self.template.kubernetes = binaries;
    }

    /// Returns the files of the private keys that stay in `directory`, beside `node.yaml`.
    pub(crate) fn key_files(&self, directory: &Path) -> Vec<(PathBuf, Zeroizing<String>)> {
        let keys = [(BACKUP_KEY, &self.backup_key), (RECOVERY_KEY, &self.recovery_key)];
        keys.into_iter()
            .filter_map(|(name, key)| Some((directory.join(name), key.clone()?)))
            .collect()
    }

    /// Returns the addresses and names by which the nodes find each other, as far as `node.yaml` has them for all.
    pub(super) fn peers(&self) -> Result<Vec<String>, ConfigError> {
        let document = ConfigDocument::parse_without_token(&self.document()?)?;
        let config = document.effective(&"any".parse().expect("a node name"))?;
        let domain =
            config.discovery.dns.map(|dns| format!("{}:{}", dns.domain, config.network.port));
        Ok(config.discovery.static_peers.into_iter().chain(domain).collect())
    }

    /// Renders `node.yaml` and checks it with the parser that nodes use.
    pub(crate) fn document(&self) -> Result<Zeroizing<String>, ConfigError> {
        let mut text = Zeroizing::new([self.template.render().as_str(), &self.patches].concat());
        for patch in self.changes.iter().map(String::as_str).chain(self.settings.node_patch()) {
            let patched = merge_patch(&[(String::new(), text.to_string())].into(), patch)?;
            text = patched.into_values().collect::<String>().into();
        }
        let check = |text: &str| text.parse::<Token>().map(drop).map_err(|e| e.to_string());
        ConfigDocument::parse(&text, &check).map(|_| text)
    }

    /// Returns the files of a context in `directory`. `home` has `node.yaml`. At most one context of a cluster has
    /// `bootstrap`.
    pub(crate) fn context(
        &self,
        (directory, home): (&Path, &Path),
        endpoints: &[String],
        local: Option<PathBuf>,
        bootstrap: Option<BootstrapPermit>,
    ) -> Result<Vec<(PathBuf, Zeroizing<String>)>, ContextError> {
        let backup_key = self.backup_key.as_ref();
        let description = ContextFile {
            format: crate::context::FORMAT,
            cluster_name: self.template.cluster_name.clone(),
            operator: self.template.operators[0].name.clone(),
            endpoints: endpoints.to_vec(),
            learned: self.guesses.clone(),
            cluster_id: None,
            local,
            bootstrap,
            release_keys: self.release_keys.trusted.clone(),
            owes_release_keys: true,
            owed_backup_key: backup_key.and_then(|key| muster_age::public_key_of(key)),
            backup_key_file: backup_key
                .and_then(|_| std::path::absolute(home.join(BACKUP_KEY)).ok()),
            rebuild: self.rebuild.clone(),
            unknown: std::collections::BTreeMap::new(),
        };
        let mut files = new_files(directory, &description, &self.identity, &self.token)?;
        files.extend(
            self.release_keys.private.clone().map(|key| (directory.join(RELEASE_KEY), key)),
        );
        Ok(files)
    }
}
