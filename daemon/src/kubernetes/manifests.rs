//! Applies the manifests of the configuration.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, bail};
use futures::FutureExt as _;
use muster_config::ClusterConfig;
use muster_kubernetes::api::KubernetesApiClient;
use muster_kubernetes::manifests::{ALL_MANIFESTS, ManifestProblems, Manifests, reconcile};
use muster_state::ClusterState;
use muster_types::ConfigVersion;
use muster_types::backoff::Backoff;
use muster_units::releases::ReleaseStore;
use tokio::task::spawn_blocking;
use tokio::time::Instant;
use tracing::warn;

use crate::config::agreed;
use crate::controller::Controller;
use crate::kubernetes::manifest_files;
use crate::raft::RaftGroup;
use crate::status::{PartStatus, StatusWriter};

/// Shortest and longest delay after a pass with a problem. In between, it is half of the problem's age.
const FIRST_RETRY_DELAY: Duration = Duration::from_millis(500);
const MAX_RETRY_DELAY: Duration = Duration::from_secs(15);

/// Longest delay while the API or a chart is awaited. A manifest may bring the pod network.
const MAX_WAITING_DELAY: Duration = Duration::from_secs(2);

/// Interval of a pass without problems.
const RESYNC_INTERVAL: Duration = Duration::from_mins(1);

/// Time for which a problem that may pass counts as pending. Then the manifest has failed, and is still tried.
const PATIENCE: Duration = Duration::from_mins(1);

pub(super) struct ManifestController {
    group: RaftGroup,
    client: KubernetesApiClient,
    uploads: ReleaseStore,
    status: StatusWriter,
    progress: ManifestProgress,
    /// True while objects may have to be applied or deleted. Otherwise it is no problem if the API is away.
    has_work: bool,
}

impl ManifestController {
    pub(super) fn new(
        group: RaftGroup,
        client: KubernetesApiClient,
        uploads: ReleaseStore,
        status: StatusWriter,
    ) -> Self {
        Self {
            has_work: had_manifests(&group.state()),
            group,
            client,
            uploads,
            status,
            progress: ManifestProgress::default(),
        }
    }
}

impl Controller for ManifestController {
    const NAME: &'static str = "manifests";
    const RETRY: Backoff = Backoff::new(FIRST_RETRY_DELAY, MAX_WAITING_DELAY);

    async fn round(&mut self) -> anyhow::Result<Duration> {
        let state = self.group.state();
        let version = state.config_version();
        let manifests = load(state, self.uploads.clone()).await;
        self.has_work |= !manifests.objects.is_empty();
        let mut untried = manifests.problems.clone();
        if self.progress.begin(version) {
            let mut problems = untried.clone();
            if self.has_work {
                problems.add(ALL_MANIFESTS, "are being applied".to_owned(), true);
            }
            self.status.set_manifests(judge(version, problems, Duration::ZERO));
        }
        // A chart may bring the kind or the webhook that an object needs.
        let awaits_charts = self.status.reader().get(|node| node.kubernetes.awaits_charts(version));
        let passed = pass(&self.group, &mut self.client, &manifests, &self.uploads, version);
        match Box::pin(passed).await {
            Ok(problems) if problems.is_empty() => {
                self.has_work = !manifests.objects.is_empty();
                Ok(self.progress.publish(&self.status, problems))
            }
            Ok(mut problems) if awaits_charts => {
                problems.passing.append(&mut problems.lasting);
                Ok(self.progress.publish_untried(&self.status, problems))
            }
            Ok(problems) => Ok(self.progress.publish(&self.status, problems)),
            Err(error) if self.has_work => {
                untried.add(ALL_MANIFESTS, format!("are not applied: {error:#}"), true);
                self.progress.publish_untried(&self.status, untried);
                Err(error)
            }
            Err(_) => Ok(self.progress.publish_untried(&self.status, untried)),
        }
    }

    fn inputs(state: &ClusterState) -> impl PartialEq + Send + Sync + use<> {
        state.config_version()
    }
}

/// Returns true if the version before the current one has manifests. An earlier term may not have deleted their objects.
fn had_manifests(state: &ClusterState) -> bool {
    let Some(previous) = state.revisions().nth_back(1) else { return false };
    ClusterConfig::parse(&previous.files).is_ok_and(|config| !config.manifests().is_empty())
}

/// The passes over one version of the configuration.
#[derive(Default)]
pub(super) struct ManifestProgress {
    version: ConfigVersion,
    failing_since: Option<Instant>,
}

impl ManifestProgress {
    /// Returns true in the first pass over a version.
    pub(super) fn begin(&mut self, version: ConfigVersion) -> bool {
        let is_new = self.version != version;
        if is_new {
            *self = Self { version, failing_since: None };
        }
        is_new
    }

    /// Publishes the result of a pass. Returns the time until the next one.
    pub(super) fn publish(
        &mut self,
        status: &StatusWriter,
        problems: ManifestProblems,
    ) -> Duration {
        if problems.is_empty() {
            self.publish_untried(status, problems);
            return RESYNC_INTERVAL;
        }
        let failing_for = self.failing_since.get_or_insert_with(Instant::now).elapsed();
        set_status(status, judge(self.version, problems, failing_for));
        (failing_for / 2).clamp(FIRST_RETRY_DELAY, MAX_RETRY_DELAY)
    }

    /// Like [`Self::publish`], for a pass that has waited for something else. Its problems do not age.
    pub(super) fn publish_untried(
        &mut self,
        status: &StatusWriter,
        problems: ManifestProblems,
    ) -> Duration {
        self.failing_since = None;
        set_status(status, judge(self.version, problems, Duration::ZERO));
        MAX_WAITING_DELAY
    }
}

fn set_status(status: &StatusWriter, part: PartStatus) {
    if status.set_manifests(part.clone()) {
        for (manifest, reason) in part.failed.into_iter().chain(part.pending) {
            warn!(manifest, reason, "a manifest is not applied");
        }
    }
}

/// Returns the state of manifests that have had problems for this time.
fn judge(version: ConfigVersion, problems: ManifestProblems, failing_for: Duration) -> PartStatus {
    let ManifestProblems { passing: mut pending, lasting: mut failed } = problems;
    if failing_for > PATIENCE {
        failed.append(&mut pending);
    }
    PartStatus { version, pending, failed }
}

/// Reads the manifests of a state.
pub(super) async fn load(state: Arc<ClusterState>, uploads: ReleaseStore) -> Manifests {
    let read = move || Ok(manifest_files::load(&agreed::of_state(&state)?.manifests(), &uploads));
    let read = spawn_blocking(read).await.map_err(|error| error.to_string()).flatten();
    read.unwrap_or_else(|why: String| {
        let mut none = Manifests::default();
        none.problems.add(ALL_MANIFESTS, why, false);
        none
    })
}

/// Applies the manifests of a version.
async fn pass(
    group: &RaftGroup,
    client: &mut KubernetesApiClient,
    manifests: &Manifests,
    uploads: &ReleaseStore,
    version: ConfigVersion,
) -> anyhow::Result<ManifestProblems> {
    // A new leader may not have applied its log yet, and would delete the objects of a later version.
    let state = group.catch_up().await?;
    let birth = state.birth().filter(|_| state.config_version() == version);
    let cluster = birth.context("the configuration has changed")?.cluster_id.to_string();
    let former = state.rebuild().map(|rebuild| rebuild.former.to_string());
    let begun_in = epoch(&state);
    let listed = agreed::of_state(&state).map_err(anyhow::Error::msg)?.manifests();
    let read = |setting: &str| {
        let manifest = listed.iter().find(|one| one.setting == setting).cloned();
        let uploads = uploads.clone();
        let read =
            move || manifest_files::text(&manifest.ok_or("it is not listed")?.source, &uploads);
        spawn_blocking(read).map(|read| read.map_err(|error| error.to_string()).flatten()).boxed()
    };
    let mut states = group.watch_state();
    tokio::select! {
        biased;
        // A pass that outlasts a restore would take the restored inventory for its own.
        _ = states.wait_for(|now| epoch(now) != begun_in) => bail!("etcd was restored"),
        result = reconcile(client, (&cluster, former.as_deref(), &begun_in), manifests, &read) => Ok(result?),
    }
}

/// Names the last restore and the last recovery; empty if there was neither.
fn epoch(state: &ClusterState) -> String {
    match (state.restored_revision(), state.timeline().0) {
        (0, 0) => String::new(),
        (revision, timeline) => format!("{revision}/{timeline}"),
    }
}
