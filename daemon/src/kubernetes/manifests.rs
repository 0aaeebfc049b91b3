//! Applies the manifests of the configuration while this node leads. The other control-plane nodes check their files,
//! so that an operator learns of a missing one before it is needed.

use std::collections::BTreeMap;
use std::time::Duration;

use muster_kubernetes::api::KubernetesApiClient;
use muster_kubernetes::manifests::{ALL_MANIFESTS, Manifests, reconcile};
use muster_state::ClusterState;
use muster_types::ConfigVersion;
use muster_types::error::chain;
use muster_units::releases::ReleaseStore;
use tokio::time::sleep;
use tracing::warn;

use crate::config::agreed;
use crate::kubernetes::manifest_files;
use crate::raft::RaftGroup;
use crate::status::StatusWriter;

/// Delay after the first pass with a problem. It grows by half each time, up to the second value.
const FIRST_RETRY_DELAY: Duration = Duration::from_millis(500);
const MAX_RETRY_DELAY: Duration = Duration::from_secs(15);

/// Interval of a pass without problems.
const RESYNC_INTERVAL: Duration = Duration::from_mins(1);

type Problems = BTreeMap<String, String>;

/// Runs until it is dropped.
pub(super) async fn run(
    group: RaftGroup,
    mut client: KubernetesApiClient,
    uploads: ReleaseStore,
    status: StatusWriter,
) {
    let (mut changes, mut metrics) = (group.watch_state(), group.metrics());
    let (mut last, mut delay) = (None, FIRST_RETRY_DELAY);
    // A cluster without manifests has no problem with them while its API is away.
    let mut has_any = false;
    loop {
        let (version, leader) = (group.state().config_version(), metrics.borrow().current_leader);
        let manifests = load(&group, uploads.clone()).await;
        has_any |= !manifests.objects.is_empty();
        if last.replace((version, leader)) != Some((version, leader)) {
            delay = FIRST_RETRY_DELAY;
            if has_any && group.is_leader() {
                status.set_manifest_problems(for_all("are being applied".to_owned()));
            }
        }
        let result = tokio::select! {
            result = pass(&group, &mut client, &manifests, version) => result,
            Ok(()) = async { metrics.wait_for(|now| now.current_leader != leader).await.map(drop) } => continue,
        };
        let is_done = result.as_ref().is_ok_and(Problems::is_empty);
        has_any &= !is_done || !manifests.objects.is_empty();
        let problems = result.unwrap_or_else(|why| {
            let mut problems = manifests.problems;
            if has_any {
                problems.extend(for_all(format!("are not applied: {why}")));
            }
            problems
        });
        if status.set_manifest_problems(problems.clone()) {
            for (manifest, reason) in problems {
                warn!(manifest, reason, "a manifest is not applied");
            }
        }
        tokio::select! {
            Ok(()) = async { changes.wait_for(|state| state.config_version() != version).await.map(drop) } => {}
            Ok(()) = async { metrics.wait_for(|now| now.current_leader != leader).await.map(drop) } => {}
            () = sleep(if is_done { RESYNC_INTERVAL } else { delay }) => {}
        }
        delay = (delay + delay / 2).min(MAX_RETRY_DELAY);
    }
}

fn for_all(problem: String) -> Problems {
    [(ALL_MANIFESTS.to_owned(), problem)].into()
}

/// Reads the manifests of this node's state.
async fn load(group: &RaftGroup, uploads: ReleaseStore) -> Manifests {
    let state = group.state();
    let read = move || Ok(manifest_files::load(&agreed::of_state(&state)?.manifests(), &uploads));
    let read = tokio::task::spawn_blocking(read).await.map_err(|error| error.to_string()).flatten();
    read.unwrap_or_else(|why: String| Manifests { objects: Vec::new(), problems: for_all(why) })
}

/// Applies the manifests of a version, if this node leads.
async fn pass(
    group: &RaftGroup,
    client: &mut KubernetesApiClient,
    manifests: &Manifests,
    version: ConfigVersion,
) -> Result<Problems, String> {
    if !group.is_leader() {
        return Ok(manifests.problems.clone());
    }
    // A new leader may not have applied its log yet, and would delete the objects of a later version.
    let state = group.catch_up().await.map_err(|error| chain(&error))?;
    let birth = state.birth().filter(|_| state.config_version() == version);
    let cluster = birth.ok_or("the configuration has changed")?.cluster_id.to_string();
    let (begun_in, mut states) = (epoch(&state), group.watch_state());
    tokio::select! {
        biased;
        // A pass that outlasts a restore would take the restored inventory for its own.
        _ = states.wait_for(|now| epoch(now) != begun_in) => Err("etcd was restored".to_owned()),
        result = reconcile(client, (&cluster, &begun_in), manifests) => result.map_err(|error| error.to_string()),
    }
}

/// Names the last restore and the last recovery; empty if there was neither.
fn epoch(state: &ClusterState) -> String {
    match (state.restored_revision(), state.timeline().0) {
        (0, 0) => String::new(),
        (revision, timeline) => format!("{revision}/{timeline}"),
    }
}
