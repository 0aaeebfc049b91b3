//! The releases on this node, as the rest of `musterd` uses them: the store, the keys that the configuration
//! trusts, and the choice of the chunks that other nodes get.

pub mod controller;
pub(crate) mod first_keys;
pub mod sent;
pub mod uploads;

use std::collections::BTreeSet;
use std::env;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use muster_boot::{BootSlot, SlotDirectory};
use muster_config::ReleaseTrust;
use muster_os::image::{DESCRIPTION, OsImage};
use muster_poll::Poller;
use muster_release::{Digest, SignedManifest, TrustedKeys, TrustedKeysError};
use muster_types::error::chain;
use muster_units::releases::{ReleaseError, ReleaseStore, StoredRelease};
use tokio::sync::watch;

use self::sent::SentChunks;
use crate::machine::node_paths::NodePaths;

/// Bytes of the disk that releases leave free, for Raft, etcd and logs.
const RESERVE: u64 = 512 << 20;

/// Time for a node that has just started to verify its releases and to learn the trusted keys.
const STAGING_TIMEOUT: Duration = Duration::from_mins(1);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Time after which a search on the disk pauses, so that its caller can answer or publish its progress.
const REUSE_TIME: Duration = Duration::from_secs(1);

/// Handle to this node's releases.
#[derive(Debug, Clone)]
pub struct NodeReleases {
    store: ReleaseStore,
    /// `None` while the configuration has no keys, or is not known yet.
    trusted: Arc<watch::Sender<Option<TrustedKeys>>>,
    sent: Arc<Mutex<SentChunks>>,
    /// The directories with the programs of this node.
    installed: Arc<[PathBuf]>,
}

/// Failure to use a program of a release.
#[derive(Debug, thiserror::Error)]
pub enum ReleaseProgramError {
    #[error("{NO_KEYS}")]
    NoKeys,
    #[error(transparent)]
    Release(#[from] ReleaseError),
    #[error("the check of the release was interrupted")]
    Interrupted,
}

/// The next step where the configuration trusts no key.
pub const NO_KEYS: &str = "this cluster trusts no release key; `musterctl release public-key` prints \
    yours; add it to cluster.releases.keys with `musterctl config edit`";

impl NodeReleases {
    /// Creates the handle for a state directory. Reads nothing yet.
    pub fn new(state_dir: &Path) -> Self {
        Self {
            store: ReleaseStore::new(state_dir.join("releases"), RESERVE),
            trusted: Arc::new(watch::Sender::new(None)),
            sent: Arc::default(),
            installed: Arc::default(),
        }
    }

    /// Like [`Self::new`], for a node whose programs may be parts of a release: those of its slots and of its package.
    pub fn of_node(paths: &NodePaths) -> Self {
        let slots = SlotDirectory::of(&paths.state_dir);
        let mut installed = vec![slots.slot(BootSlot::A), slots.slot(BootSlot::B)];
        installed.extend(paths.kubernetes.clone());
        let programs = paths.etcd.clone().into_iter().chain(env::current_exe().ok());
        installed.extend(programs.filter_map(|program| program.parent().map(Path::to_owned)));
        installed.extend(env::split_paths(&env::var_os("PATH").unwrap_or_default()));
        let mut seen = BTreeSet::new();
        installed.retain(|directory| seen.insert(directory.clone()));
        Self { installed: installed.into(), ..Self::new(&paths.state_dir) }
    }

    /// Takes the parts of a release that are on this node's disk already. Blocks for about a second at most. Returns
    /// false if it has to be called again for the rest.
    pub fn reuse(&self, release: &StoredRelease) -> Result<bool, ReleaseError> {
        self.store.reuse(release, &self.installed, REUSE_TIME)
    }

    pub fn store(&self) -> &ReleaseStore {
        &self.store
    }

    /// Returns the keys whose signatures this node trusts.
    pub fn trusted(&self) -> Option<TrustedKeys> {
        self.trusted.borrow().clone()
    }

    /// Sets the keys of the configuration in force.
    pub fn set_trusted(&self, trusted: Option<TrustedKeys>) {
        self.trusted.send_if_modified(|known| {
            let is_new = *known != trusted;
            *known = trusted;
            is_new
        });
    }

    /// Returns a release once it is complete and the trusted keys are known, or as it is after a minute.
    pub async fn staged(&self, release: &Digest) -> Option<Arc<StoredRelease>> {
        let poller = Poller::new(POLL_INTERVAL, STAGING_TIMEOUT);
        loop {
            let stored = self.store.get(release);
            let is_complete = stored.as_ref().is_some_and(|stored| stored.is_complete());
            if is_complete && self.trusted().is_some() || !poller.next_attempt().await {
                return stored;
            }
        }
    }

    /// Returns the path of a program of a release, after verifying the signatures and every byte of it.
    /// The file is not executable, and disappears with the release: copy it.
    pub async fn program(
        &self,
        release: &Digest,
        name: &str,
    ) -> Result<PathBuf, ReleaseProgramError> {
        let trusted = self.trusted().ok_or(ReleaseProgramError::NoKeys)?;
        let stored = self.store.get(release);
        let stored = stored.ok_or_else(|| ReleaseError::Unknown(release.short()))?;
        let name = name.to_owned();
        let verified = tokio::task::spawn_blocking(move || stored.program(&name, &trusted));
        Ok(verified.await.map_err(|_| ReleaseProgramError::Interrupted)??)
    }

    /// Returns whether a release is an image of Muster OS; `None` if this node does not have it.
    pub fn has_image(&self, release: &Digest) -> Option<bool> {
        Some(self.store.get(release)?.manifest().has_program(DESCRIPTION))
    }

    /// Returns the verified description of a release's image, if it has one.
    pub async fn image(&self, release: &Digest) -> Result<Option<OsImage>, String> {
        if self.has_image(release) == Some(false) {
            return Ok(None);
        }
        let path = self.program(release, DESCRIPTION).await;
        OsImage::read(&path.map_err(|error| chain(&error))?)
            .map(Some)
            .map_err(|error| chain(&*error))
    }

    /// Notes that this node gets a release from others, so it may send each chunk to several at once.
    fn set_fetched(&self, release: Digest) {
        self.sent.lock().unwrap_or_else(PoisonError::into_inner).set_fetched(release);
    }

    /// Chooses one of these chunks for another node. `None` if it should get them elsewhere, or later.
    pub fn choose(
        &self,
        release: &StoredRelease,
        wanted: impl Iterator<Item = usize>,
        now: Instant,
    ) -> Option<usize> {
        let held = release.held();
        let mut sent = self.sent.lock().unwrap_or_else(PoisonError::into_inner);
        sent.choose(release.digest(), wanted.filter(|number| held.contains(*number)), now)
    }
}

/// Parses the manifest of an archive of images. Refuses that of a release, which needs signatures.
pub fn manifest_of_images(bytes: Vec<u8>) -> Result<SignedManifest, String> {
    let signed = SignedManifest::parse(bytes).map_err(|error| chain(&error))?;
    if !signed.manifest().is_of_images() {
        return Err("the manifest is not that of an archive of images".to_owned());
    }
    Ok(signed)
}

/// Returns the keys of a configuration or, if it has none, those that `musterctl init` has chosen.
pub fn keys_in_force(configured: ReleaseTrust, first: Vec<String>) -> ReleaseTrust {
    if configured.keys.is_empty() { ReleaseTrust { keys: first, threshold: 1 } } else { configured }
}

/// Returns the state's first keys as text.
pub fn first_keys(state: &muster_state::ClusterState) -> Vec<String> {
    state.first_release_keys().into_iter().flatten().map(ToString::to_string).collect()
}

/// Converts the keys of a configuration. `None` if it has none.
pub fn trusted_keys(trust: &ReleaseTrust) -> Result<Option<TrustedKeys>, TrustedKeysError> {
    if trust.keys.is_empty() {
        return Ok(None);
    }
    // The configuration has checked the form of each key.
    let keys = trust.keys.iter().filter_map(|key| key.parse().ok()).collect();
    TrustedKeys::new(keys, trust.threshold).map(Some)
}
