//! The controller of releases next to a member that sends wrong bytes.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use muster_kit::{TestNode, form_cluster, until};
use muster_messages::node::ClusterView;
use muster_release::{
    Architecture, ChunkHasher, ReleaseComponent, ReleaseManifest, SignedManifest, Version,
};
use muster_types::FeatureLevel;
use musterd::releases::NodeReleases;
use musterd::releases::controller::ReleaseController;
use musterd::status::{NodeStatus, StatusWriter};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

/// A release with one chunk.
fn manifest() -> SignedManifest {
    let mut hasher = ChunkHasher::default();
    hasher.update(b"right");
    let component = ReleaseComponent::new("musterd".parse().unwrap(), hasher);
    let of = (Version::new(0, 2, 0), Architecture::X86_64);
    let manifest =
        ReleaseManifest::new(of, FeatureLevel(2), Version::new(0, 1, 0), vec![component]);
    SignedManifest::unsigned(manifest).unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_that_sends_wrong_bytes_is_asked_once() {
    let (node, liar) = (TestNode::start("127.0.0.1:0"), TestNode::start("127.0.0.1:0"));
    form_cluster(&[&node, &liar]);
    let directory = tempfile::tempdir().unwrap();
    let releases = NodeReleases::new(directory.path());
    releases.store().load().unwrap();
    let release = releases.store().create(&manifest()).unwrap().digest();
    let status = StatusWriter::new(None, Vec::new());
    let view =
        ClusterView { releases: vec![release.as_bytes().to_vec()], ..ClusterView::default() };
    status.set_cluster_view(Arc::new(view));
    let (_config, config) = watch::channel(None);
    let controller = ReleaseController {
        me: node.id(),
        endpoint: node.endpoint.clone(),
        trust: node.trust.subscribe(),
        releases: releases.clone(),
        config,
        status: status.clone(),
    };
    let (stop, mut tasks) = (CancellationToken::new(), JoinSet::new());
    tasks.spawn(controller.run(stop.clone()));
    // It has tried for some seconds then.
    until("the node to report that it lacks the release", async || {
        let problem = |node: &NodeStatus| Some(node.releases.get(&release)?.problem.clone());
        status
            .reader()
            .get(problem)
            .filter(|why| why.contains("no member that answers has the rest"))
    })
    .await;
    assert_eq!(liar.wrong_chunks.load(Ordering::Relaxed), 1);
    assert!(!releases.store().get(&release).unwrap().is_complete());
    stop.cancel();
    tasks.join_all().await;
}
