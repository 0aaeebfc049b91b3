use muster_release::Digest;
use muster_types::FeatureLevel;

use crate::command::{AddImageArchive, ImageArchive, RemoveImageArchive};
use crate::fixtures::*;
use crate::{ClusterState, Command, CommandOutcome, MemberReport, RefusalKind, limits, view};

fn cluster(level: FeatureLevel) -> TestReplica {
    let mut replica = TestReplica::founded(1);
    replica.done(Command::Report(MemberReport { feature_level: Some(level), ..report(1) }));
    replica
}

/// An archive of this size, which also identifies it.
fn archive(size: u64, images: &str) -> ImageArchive {
    let images = images.split(' ').map(str::to_owned).collect();
    ImageArchive { digest: Digest::of(&size.to_be_bytes()), size, images }
}

fn add(size: u64, images: &str) -> Command {
    Command::AddImageArchive(AddImageArchive { archive: archive(size, images), by: by(ADMIN) })
}

fn remove(size: u64, operator: u8) -> Command {
    let digest = archive(size, "").digest;
    Command::RemoveImageArchive(RemoveImageArchive { digest, by: by(operator) })
}

fn sizes(replica: &TestReplica) -> Vec<u64> {
    replica.state.image_archives().iter().map(|archive| archive.size).collect()
}

pub(crate) fn samples() -> [(&'static str, Command); 2] {
    [
        ("add-image-archive", add(1, "a.b/db:1 a.b/web:1")),
        ("remove-image-archive", remove(1, ADMIN)),
    ]
}

pub(crate) fn sample_state() -> ClusterState {
    let mut replica = cluster(FeatureLevel(3));
    replica.done(add(1, "a.b/web:1"));
    replica.state
}

#[test]
fn an_archive_replaces_those_whose_images_it_all_has() {
    let mut replica = cluster(FeatureLevel(3));
    replica.done(add(1, "db web"));
    replica.done(add(2, "web"));
    assert_eq!(replica.run(add(2, "web")), CommandOutcome::Unchanged);
    replica.done(add(3, "web"));
    replica.done(add(4, "cache"));
    assert_eq!(sizes(&replica), [1, 3, 4]);
    replica.done(add(1, "db web"));
    assert_eq!(sizes(&replica), [4, 1]);
    let digests = [4, 1].map(|size| archive(size, "").digest.as_bytes().to_vec());
    assert_eq!(view::cluster_view(&replica.state).image_archives, digests);
}

#[test]
fn archives_are_bounded_in_number_size_and_names() {
    let mut replica = cluster(FeatureLevel(3));
    for number in 1..=limits::MAX_IMAGE_ARCHIVES as u64 {
        replica.done(add(number, &format!("web:{number}")));
    }
    let before = sizes(&replica);
    let long = "a".repeat(limits::MAX_IMAGE_NAMES + 1);
    for (command, kind) in [
        (add(99, "db"), RefusalKind::Full),
        (add(limits::MAX_IMAGE_ARCHIVE_BYTES, "web:1"), RefusalKind::Full),
        (add(u64::MAX, "web:1"), RefusalKind::Full),
        (add(99, ""), RefusalKind::Invalid),
        (add(99, &long), RefusalKind::Invalid),
        (remove(1, READER), RefusalKind::NotAllowed),
    ] {
        assert_eq!(replica.refused(command).kind, kind);
    }
    assert_eq!(sizes(&replica), before);
    replica.done(add(99, "web:1"));
    replica.done(remove(2, ADMIN));
    assert_eq!(replica.run(remove(2, ADMIN)), CommandOutcome::Unchanged);
    replica.done(add(100, "db"));
}

#[test]
fn archives_need_their_feature_level() {
    let mut replica = cluster(FeatureLevel(2));
    for (_, command) in samples() {
        assert_eq!(replica.refused(command).kind, RefusalKind::NotEnabled);
    }
}
