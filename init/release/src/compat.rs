//! Encoded samples of the manifest, a signature, and the file and the head of a release. See `muster_compat`.

use muster_compat::{BLESS, check, sample, with_new_fields_json, write_once};

use crate::testing::{PROGRAMS, archive, key, manifest, read};
use crate::{
    ArchiveReader, MinisignKey, ReleaseManifest, SignedManifest, TrustedKeys, Version,
    write_archive,
};

#[test]
fn a_manifest_is_read_as_it_was_written() {
    let mut manifest = manifest(&PROGRAMS);
    manifest.blocked = vec![Version::new(0, 1, 3)];
    let stored = check("release/manifest.json", &manifest.to_bytes().unwrap());
    assert_eq!(ReleaseManifest::parse(&stored).unwrap(), manifest);
    assert_eq!(ReleaseManifest::parse(&with_new_fields_json(&stored, &[])).unwrap(), manifest);
}

#[test]
fn a_manifest_with_kubernetes_is_read_as_it_was_written_and_has_all_programs() {
    let with = |names: &[&str], version| {
        let names = ["musterd"].iter().chain(names);
        let mut manifest =
            manifest(&names.map(|name| (*name, name.as_bytes())).collect::<Vec<_>>());
        manifest.kubernetes = version;
        manifest
    };
    let (all, version) = (muster_types::kubernetes::PROGRAMS, Some(Version::new(1, 34, 3)));
    let manifest = with(&all, version.clone());
    let stored = check("release/manifest-with-kubernetes.json", &manifest.to_bytes().unwrap());
    assert_eq!(ReleaseManifest::parse(&stored).unwrap(), manifest);
    let refusal = |manifest: ReleaseManifest| manifest.to_bytes().unwrap_err().to_string();
    assert!(refusal(with(&all[1..], version)).contains("Kubernetes without kube-apiserver"));
    assert!(refusal(with(&all, None)).contains("without a version of Kubernetes"));
}

/// A released file stays valid: its form, its key and its signature.
#[test]
fn a_release_is_read_as_it_was_written() {
    if std::env::var_os(BLESS).is_some() {
        write_once("release/muster.release", &archive(&PROGRAMS, &[1]));
        write_once("release/key.txt", key(1).public().as_str().as_bytes());
    }
    let stored = sample("release/muster.release");
    let signed = ArchiveReader::new(&stored[..]).unwrap().signed().clone();
    let public = String::from_utf8(sample("release/key.txt")).unwrap();
    let public: MinisignKey = public.parse().unwrap();
    signed.verify(&TrustedKeys::new(vec![public], 1).unwrap()).unwrap();
    let mut again = Vec::new();
    write_archive(&mut again, &signed, |chunk, bytes| read(&PROGRAMS, chunk, bytes)).unwrap();
    assert!(again == stored, "this build writes another form");
}

#[test]
fn a_head_is_read_as_it_was_written() {
    let release = sample("release/muster.release");
    let signed = ArchiveReader::new(&release[..]).unwrap().signed().clone();
    let stored = check("release/head.tar", &signed.to_head());
    assert_eq!(SignedManifest::from_head(&stored).unwrap(), signed);
}

/// The programs of a release stand for files that a later version adds to the head.
#[test]
fn a_head_with_further_files_and_a_higher_format_is_newer_and_not_damaged() {
    let mut head = sample("release/muster.release");
    let field = head.windows(8).position(|bytes| bytes == b"\"format\"").unwrap();
    *head[field..].iter_mut().find(|byte| byte.is_ascii_digit()).unwrap() = b'9';
    let refusal = muster_types::error::chain(&SignedManifest::from_head(&head).unwrap_err());
    assert!(refusal.contains("newer Muster"), "{refusal}");
}
