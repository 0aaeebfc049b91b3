//! Keeps the catalogue's releases on this node's disk: fetches those that are missing, deletes the others.
//! Archives of images and uploaded manifests are kept in the same way.
//! `fetch` talks to the other members, `sources` decides which one is asked for what.

mod fetch;
mod inputs;
mod sources;

use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures::future::OptionFuture;
use muster_config::ClusterConfig;
use muster_release::Digest;
use muster_types::error::chain;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

use self::fetch::Fetch;
pub use self::inputs::ReleaseController;
use super::uploads::KeptUploads;
use crate::process::tick::next_tick;
use crate::releases::{first_keys, keys_in_force, trusted_keys};
use crate::status::NodeStatus;

/// Interval at which the catalogue is compared with the disk, unless it or the configuration changes earlier.
const INTERVAL: Duration = Duration::from_secs(1);

/// Time for which a release must be missing in the catalogue before it is deleted. After a start the state
/// may be older than the last one that this node had.
const DELETE_DELAY: Duration = Duration::from_secs(10);

/// Time for which an operator's upload is kept after its last call.
const UPLOAD_TIME: Duration = Duration::from_mins(10);

/// Pause before the disk is read again after a failure.
const LOAD_PAUSE: Duration = Duration::from_secs(10);

impl ReleaseController {
    /// Runs until `stop`.
    pub async fn run(mut self, stop: CancellationToken) {
        if stop.run_until_cancelled(self.load()).await.is_none() {
            return;
        }
        let mut fetches = BTreeMap::<Digest, Fetch>::new();
        let mut unwanted = BTreeMap::<Digest, Instant>::new();
        let mut uploads = KeptUploads::default();
        let mut first = Vec::new();
        while !stop.is_cancelled() {
            self.read_keys(&mut first);
            let listed = self.status.reader().get(listed);
            if let (Some(catalogue), archives) = listed.clone() {
                // A worker keeps no uploads.
                let kept = self.status.reader().group().map(|group| uploads.update(&group.state()));
                let archives = [kept.unwrap_or_default(), archives].concat();
                let wanted: BTreeSet<_> = catalogue.iter().chain(&archives).copied().collect();
                fetches.retain(|release, _| wanted.contains(release));
                self.delete_others(&wanted, &mut unwanted).await;
                for release in &catalogue {
                    let fetch = fetches.entry(*release).or_default();
                    match stop.run_until_cancelled(fetch.run(&self, release)).await {
                        None => return,
                        Some(outcome) => self.publish(*release, outcome.err(), fetch.is_disk_full),
                    }
                }
                self.status.retain_releases(&catalogue);
                for archive in &archives {
                    let fetch = fetches.entry(*archive).or_default();
                    stop.run_until_cancelled(Box::pin(fetch.run_for_images(&self, archive))).await;
                }
            }
            stop.run_until_cancelled(self.wait(&listed)).await;
        }
    }

    /// Waits for the next tick, a new configuration, or other releases and archives than these.
    async fn wait(&self, known: &Listed) {
        let (mut own, mut config) = (self.status.reader(), self.config.clone());
        let mut states = own.group().map(|group| group.watch_state());
        let mut tick = pin!(next_tick(INTERVAL));
        while own.get_and_update(listed) == *known {
            let state = OptionFuture::from(states.as_mut().map(watch::Receiver::changed));
            tokio::select! {
                () = &mut tick => return,
                Ok(()) = config.changed() => return,
                Ok(()) = own.changed() => {}
                Some(Ok(())) = state => {}
            }
        }
    }

    /// Reads the releases on the disk. Nothing else of the node waits for it.
    async fn load(&self) {
        loop {
            let store = self.releases.store().clone();
            match tokio::task::spawn_blocking(move || store.load()).await {
                Ok(Ok(())) => return,
                Ok(Err(error)) => warn!(error = chain(&error), "cannot read the releases"),
                Err(error) => warn!(error = chain(&error), "cannot read the releases"),
            }
            sleep(LOAD_PAUSE).await;
        }
    }

    /// Reads the trusted keys, if the configuration or the cluster's first keys have changed.
    fn read_keys(&mut self, known_first: &mut Vec<String>) {
        let first = self.status.reader().get(first_release_keys);
        if !self.config.has_changed().unwrap_or_default() && first == *known_first {
            return;
        }
        known_first.clone_from(&first);
        let Some(config) = self.config.borrow_and_update().clone() else { return };
        let keys = |config: Arc<ClusterConfig>| {
            trusted_keys(&keys_in_force(config.releases(), first))
                .map_err(|error| error.to_string())
        };
        match config.config.clone().and_then(keys) {
            Ok(keys) => self.releases.set_trusted(keys),
            // A newer version may have written it. The keys stay as they are.
            Err(why) => warn!(why, "cannot read the release keys of the configuration"),
        }
    }

    /// Deletes the releases that are not in the catalogue.
    async fn delete_others(
        &self,
        catalogue: &BTreeSet<Digest>,
        unwanted: &mut BTreeMap<Digest, Instant>,
    ) {
        let now = Instant::now();
        let stored = self.releases.store().all();
        unwanted.retain(|release, _| !catalogue.contains(release));
        for release in stored.iter().filter(|one| !catalogue.contains(&one.digest())) {
            let uploaded =
                release.uploaded_at().map(|at| now.into_std().saturating_duration_since(at));
            let since = *unwanted.entry(release.digest()).or_insert(now);
            if uploaded.is_some_and(|ago| ago < UPLOAD_TIME) || now - since < DELETE_DELAY {
                continue;
            }
            let (store, digest) = (self.releases.store().clone(), release.digest());
            match tokio::task::spawn_blocking(move || store.remove(&digest)).await {
                Ok(Ok(())) => info!(release = digest.short(), "deleted a release"),
                Ok(Err(error)) => warn!(error = chain(&error), "cannot delete a release"),
                Err(error) => warn!(error = chain(&error), "cannot delete a release"),
            }
        }
    }
}

/// The catalogue, and the archives of images.
type Listed = (Option<BTreeSet<Digest>>, Vec<Digest>);

fn listed(node: &NodeStatus) -> Listed {
    (catalogue(node), node.image_archives())
}

fn first_release_keys(node: &NodeStatus) -> Vec<String> {
    match &node.group {
        Some(group) => first_keys(&group.state()),
        None => node.cluster_view.as_ref().map_or_default(|view| view.first_release_keys.clone()),
    }
}

/// The releases that every node keeps: on a control-plane node by its state, on a worker by its view of the
/// cluster. `None` until they are known.
fn catalogue(node: &NodeStatus) -> Option<BTreeSet<Digest>> {
    if let Some(group) = &node.group {
        let state = group.state();
        state.birth()?;
        return Some(state.releases().iter().map(|release| release.digest).collect());
    }
    let view = node.cluster_view.as_ref()?;
    Some(view.releases.iter().filter_map(|digest| Digest::from_slice(digest)).collect())
}
