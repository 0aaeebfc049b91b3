use std::fs;

use muster_types::NodeName;
use muster_types::etcd::{EtcdGeneration, EtcdPeer, InitialClusterState, url};

use super::super::binary::InstalledEtcdProgram;
use super::super::credentials::{CertificateWithKey, EtcdCredentials, TrustedAuthorities};
use super::super::spec::EtcdTuning;
use super::super::start_record::InitialCluster;
use super::*;
use crate::units::ProgramVersion;

pub(crate) fn spec(generation: u32) -> EtcdSpec {
    let credential = CertificateWithKey::new(Vec::new(), zeroize::Zeroizing::default());
    let certificate = rustls_pki_types::CertificateDer::from(vec![0]);
    let name: NodeName = "cp-1".parse().unwrap();
    let peer = "127.0.0.1:2380".parse().unwrap();
    let own = EtcdPeer { name: name.clone(), url: url(peer) };
    EtcdSpec {
        binary: InstalledEtcdProgram {
            path: "/usr/bin/etcd".into(),
            version: ProgramVersion { major: 3, minor: 4, patch: 23 },
        },
        agreed_version: None,
        generation: EtcdGeneration(generation),
        name,
        initial: InitialCluster {
            state: InitialClusterState::New,
            token: "one".to_owned(),
            members: vec![own],
        },
        known_to_cluster: false,
        recovery: None,
        peer,
        client: "127.0.0.1:2379".parse().unwrap(),
        tuning: EtcdTuning::default(),
        credentials: EtcdCredentials {
            authorities: TrustedAuthorities::new(vec![certificate]).unwrap(),
            server: credential.clone(),
            peer: credential.clone(),
            client: credential,
        },
    }
}

/// Creates the files that Muster checks for.
fn pretend_etcd_ran(dir: &EtcdDir, generation: EtcdGeneration) {
    let member = dir.data(generation).join("member");
    fs::create_dir_all(member.join("wal")).unwrap();
    fs::create_dir_all(member.join("snap")).unwrap();
    fs::write(member.join("wal/0000000000000000-0000000000000000.wal"), "").unwrap();
    fs::write(member.join("snap/db"), "").unwrap();
}

fn dir() -> (tempfile::TempDir, EtcdDir) {
    let directory = tempfile::tempdir().unwrap();
    let dir = EtcdDir::new(directory.path().join("etcd"));
    (directory, dir)
}

#[test]
fn a_member_that_never_wrote_anything_may_start_again_as_new() {
    let (_directory, dir) = dir();
    let spec = spec(1);
    dir.check_start(&spec).unwrap();
    assert!(matches!(dir.generation_state(spec.generation), Ok(GenerationState::Started(_))));
    dir.check_start(&spec).unwrap();
}

/// The bug: the etcd of a single founder never served after a kill during its first start.
#[test]
fn a_founder_whose_log_has_only_its_header_starts_again_as_new() {
    // Left by etcd 3.4.23, killed as soon as the directory of its log existed.
    let header = "0400000000000084080410000000000020000000000000000801108cd0c9e60a1a16089feed7ccbd85b1db\
                  9301108187bed09c96a2c5bb010e00000000000082080510d992b18d0e1a04080010000000";
    let header = data_encoding::HEXLOWER.decode(header.as_bytes()).unwrap();
    for (log, has_data) in [(header, false), (super::super::wal::tests::file_in(4), true)] {
        let ((_directory, dir), spec) = (dir(), spec(1));
        dir.check_start(&spec).unwrap();
        pretend_etcd_ran(&dir, spec.generation);
        let path =
            dir.data(spec.generation).join("member/wal/0000000000000000-0000000000000000.wal");
        fs::write(&path, log).unwrap();
        assert_eq!(dir.record_data(spec.generation).unwrap(), has_data);
        dir.check_start(&spec).unwrap();
        assert_eq!(path.exists(), has_data);
    }
}

/// The bug: etcd crashed at every start on a database whose first write a power cut had torn.
#[test]
fn a_database_from_before_the_first_log_is_removed() {
    let ((_directory, dir), spec) = (dir(), spec(1));
    dir.check_start(&spec).unwrap();
    pretend_etcd_ran(&dir, spec.generation);
    let member = dir.data(spec.generation).join("member");
    fs::remove_dir_all(member.join("wal")).unwrap();
    dir.check_start(&spec).unwrap();
    assert!(!member.join("snap/db").exists());
}

#[test]
fn a_member_whose_data_vanished_is_lost_whatever_of_it_vanished() {
    for gone in ["", "member", "member/wal", "member/snap/db"] {
        let (_directory, dir) = dir();
        let spec = spec(1);
        dir.check_start(&spec).unwrap();
        pretend_etcd_ran(&dir, spec.generation);
        dir.check_start(&spec).unwrap();
        let gone = dir.data(spec.generation).join(gone);
        if gone.is_dir() {
            fs::remove_dir_all(&gone).unwrap();
        } else {
            fs::remove_file(&gone).unwrap();
        }
        let refused = dir.check_start(&spec).unwrap_err();
        assert!(
            matches!(refused, StartCheckError::DataLost { .. }),
            "{}: {refused}",
            gone.display()
        );
    }
}

#[test]
fn a_member_the_cluster_knows_is_lost_when_the_whole_disk_is() {
    let (_directory, dir) = dir();
    let mut spec = spec(1);
    spec.known_to_cluster = true;
    assert!(matches!(dir.check_start(&spec), Err(StartCheckError::DataLost { .. })));
}

#[test]
fn the_next_generation_starts_and_the_old_ones_are_forgotten() {
    let (_directory, dir) = dir();
    for generation in [1, 2, 10] {
        dir.check_start(&spec(generation)).unwrap();
        pretend_etcd_ran(&dir, EtcdGeneration(generation));
    }
    dir.remove_generations_before(EtcdGeneration(10)).unwrap();
    let mut left: Vec<_> =
        fs::read_dir(dir.root()).unwrap().map(|entry| entry.unwrap().file_name()).collect();
    left.sort();
    assert_eq!(left, ["g10", "g10.started"]);
}

#[test]
fn data_of_another_origin_or_cluster_is_not_touched() {
    let (_directory, dir) = dir();
    pretend_etcd_ran(&dir, EtcdGeneration(1));
    assert!(matches!(dir.check_start(&spec(1)), Err(StartCheckError::Unmanaged { .. })));
    dir.check_start(&spec(2)).unwrap();
    pretend_etcd_ran(&dir, EtcdGeneration(2));
    let mut other = spec(2);
    other.initial.token = "two".to_owned();
    assert!(matches!(dir.check_start(&other), Err(StartCheckError::OtherCluster { .. })));
}

/// 3.6 started on the data of 3.4 when the package was replaced.
#[test]
fn an_etcd_that_skips_a_minor_version_leaves_the_data_alone() {
    let (_directory, dir) = dir();
    let mut spec = spec(1);
    dir.check_start(&spec).unwrap();
    pretend_etcd_ran(&dir, spec.generation);
    dir.check_start(&spec).unwrap();
    let before = dir.generation_state(spec.generation).unwrap();
    let last = |dir: &EtcdDir| dir.newest_record().unwrap().and_then(|record| record.version);
    assert_eq!(last(&dir), Some(spec.binary.version));
    spec.binary.version = ProgramVersion { major: 3, minor: 6, patch: 0 };
    let refused = dir.check_start(&spec).unwrap_err();
    assert!(matches!(refused, StartCheckError::Version(_)), "{refused}");
    assert_eq!(dir.generation_state(spec.generation).unwrap(), before);
    spec.binary.version = ProgramVersion { major: 3, minor: 5, patch: 30 };
    dir.check_start(&spec).unwrap();
    assert_eq!(last(&dir), Some(spec.binary.version));
}

#[test]
fn a_damaged_or_newer_record_stops_the_start() {
    let (_directory, dir) = dir();
    dir.check_start(&spec(1)).unwrap();
    let path = dir.root().join("g1.started");
    for (text, newer) in [("", false), ("{}", false), (r#"{"format":2,"more":1}"#, true)] {
        fs::write(&path, text).unwrap();
        let refused = dir.check_start(&spec(1)).unwrap_err();
        let is_newer = matches!(refused, StartCheckError::EtcdDir(EtcdDirError::Newer { .. }));
        assert_eq!(is_newer, newer, "{refused}");
    }
}

#[test]
fn a_recovery_is_repeated_until_etcd_may_have_served() {
    let is_over = |(from_term, revision, term)| {
        let timeline = muster_types::Timeline(1);
        crate::units::etcd::start_record::RecoveryRecord { timeline, from_term, revision }
            .is_over(term)
    };
    let starts = [(Some(4), Some(9), 5), (None, None, 4), (Some(4), None, 4), (Some(4), None, 5)];
    assert_eq!(starts.map(is_over), [false, true, false, true]);
}
