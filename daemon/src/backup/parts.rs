//! Gathers all of a backup but etcd's data.

use std::fs::File;
use std::time::Duration;

use muster_backup::{BackupParts, BackupUpload};
use muster_config::ClusterConfig;
use muster_messages::operator::{BackupDescription, BackupMember};
use muster_pki::Zeroizing;
use muster_poll::Poller;
use muster_state::{ClusterState, Member, codec};
use muster_types::ConfigFiles;
use muster_types::error::chain;
use muster_units::releases::ReleaseStore;
use tokio::task::spawn_blocking;
use tracing::warn;

use crate::backup::server_version;
use crate::config::agreed;
use crate::process::clock::cluster_now;
use crate::process::version::VERSION;
use crate::releases::uploads;
use crate::status::LocalNode;

/// Time in which this node fetches an upload that another one has just taken.
const FETCH_TIME: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// An upload that this node lacks is the description's problem. It must not end all backups.
pub(super) async fn gather(
    state: &ClusterState,
    node: &LocalNode,
    store: &ReleaseStore,
) -> anyhow::Result<BackupParts> {
    let files = confirmed_files(state);
    let config = agreed::parse(&files, agreed::list_rule(state)).map_err(anyhow::Error::msg)?;
    let poller = Poller::new(POLL_INTERVAL, FETCH_TIME);
    while uploads::of_config(&config).any(|(_, digest)| !uploads::is_held(store, &digest))
        && poller.next_attempt().await
    {}
    let (store, path) = (store.clone(), node.config_file.clone());
    let read = move || (open_uploads(&config, &store), std::fs::read(path).map(Zeroizing::new));
    let ((uploads, missing), node_file) = spawn_blocking(read).await?;
    let node_file = node_file
        .inspect_err(|error| warn!(error = chain(error), "the backup lacks node.yaml"))
        .ok()
        .and_then(|bytes| muster_config::decode_text(&bytes).ok().map(Zeroizing::new))
        .and_then(|text| muster_config::without_secrets(&text));
    let kubernetes = server_version::of_node(node).await;
    let lacks = || format!("it lacks {}; repeat `musterctl config upload`", missing.join(", "));
    let description = BackupDescription {
        node: node.name.to_string(),
        kubernetes_version: kubernetes.map_or_default(|version| version.to_string()),
        node_file: node_file.unwrap_or_default(),
        problem: if missing.is_empty() { String::new() } else { lacks() },
        config_files: files.into_iter().collect(),
        ..describe(state).ok_or_else(|| anyhow::anyhow!("the cluster has no authorities yet"))?
    };
    Ok(BackupParts { description, uploads })
}

/// A version on trial may be the one that has cut the cluster off.
fn confirmed_files(state: &ClusterState) -> ConfigFiles {
    let version = state.config_trial().map_or(state.config_version(), |trial| trial.previous);
    let revision = state.revisions().rfind(|revision| revision.version == version);
    revision.map_or_default(|revision| revision.files.clone())
}

/// Also returns the settings whose uploads this node lacks. Blocks.
fn open_uploads(config: &ClusterConfig, store: &ReleaseStore) -> (Vec<BackupUpload>, Vec<String>) {
    let (mut opened, mut missing) = (Vec::new(), Vec::new());
    for (setting, digest) in uploads::of_config(config) {
        let upload = store.get(&digest).and_then(|stored| {
            let file = File::open(stored.objects().ok()?).ok()?;
            Some(BackupUpload { description: stored.signed().as_bytes().to_vec(), file })
        });
        match upload {
            Some(upload) => opened.push(upload),
            None => missing.push(setting),
        }
    }
    (opened, missing)
}

fn describe(state: &ClusterState) -> Option<BackupDescription> {
    let birth = state.birth()?;
    let member = |member: &Member| BackupMember {
        id: member.id.to_vec(),
        name: member.name.to_string(),
        is_control_plane: member.is_control_plane(),
        addresses: member.addresses.iter().map(ToString::to_string).collect(),
    };
    let release_keys = state.first_release_keys().unwrap_or_default().iter();
    let secrets_keys = state.encryption_keys().into_iter();
    Some(BackupDescription {
        muster_version: VERSION.to_owned(),
        cluster_id: birth.cluster_id.to_vec(),
        cluster_name: birth.cluster_name.clone(),
        taken_ms: cluster_now(state).as_millis(),
        members: state.members().map(member).collect(),
        operator_names: state.operators().map(|operator| operator.name.clone()).collect(),
        release_keys: release_keys.map(ToString::to_string).collect(),
        images: state.image_archives().iter().flat_map(|one| one.images.clone()).collect(),
        secrets_keys: secrets_keys.map(|(name, key)| (name, key.expose_bytes().to_vec())).collect(),
        state: codec::encode(&state.backed_up()?),
        ..BackupDescription::default()
    })
}
