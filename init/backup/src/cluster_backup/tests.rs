use std::io::Seek as _;

use super::*;

/// A node of 0.3.0 has written the sample. Its key protects nothing else.
fn sample() -> ClusterBackup {
    let key = include_str!("../../samples/cluster.identity");
    open(include_bytes!("../../samples/cluster.backup"), key).unwrap()
}

fn snapshot() -> Vec<u8> {
    let file = tempfile::NamedTempFile::new().unwrap();
    sample().etcd.write_snapshot(file.path(), None).unwrap();
    std::fs::read(file).unwrap()
}

fn parts(version: &str) -> BackupParts {
    let mut file = tempfile::tempfile().unwrap();
    // More than one chunk of age, which compression does not shorten.
    let noise = (0_u32..5000)
        .map(|n| aws_lc_rs::digest::digest(&aws_lc_rs::digest::SHA256, &n.to_be_bytes()));
    noise.for_each(|bytes| file.write_all(bytes.as_ref()).unwrap());
    file.rewind().unwrap();
    let description = BackupDescription {
        muster_version: version.to_owned(),
        cluster_name: "prod".to_owned(),
        ..Default::default()
    };
    BackupParts { description, uploads: vec![BackupUpload { description: vec![1, 2], file }] }
}

fn sealed(version: &str, recipient: &str) -> Vec<u8> {
    let (snapshot, mut sealed) = (snapshot(), Vec::new());
    let sized = (snapshot.len() as u64, &snapshot[..]);
    parts(version).seal(sized, &[recipient.to_owned()], &mut sealed).unwrap();
    sealed
}

fn open(sealed: &[u8], key: &str) -> Result<ClusterBackup, OpenBackupError> {
    ClusterBackup::open(sealed, key, &std::env::temp_dir())
}

#[test]
fn a_backup_opens_with_its_key_only_and_also_as_a_backup_of_etcd() {
    let (key, recipient) = muster_age::generate_key();
    let sealed = sealed("0.3.0+build", &recipient);
    let mut backup = open(&sealed, &key).unwrap();
    assert_eq!(backup.parts.description.cluster_name, "prod");
    let [BackupUpload { description, file }] = &mut backup.parts.uploads[..] else { panic!() };
    assert_eq!(*description, [1, 2]);
    assert_eq!(io::copy(file, &mut io::sink()).unwrap(), 160_000);

    let plain = tempfile::NamedTempFile::new().unwrap();
    muster_age::decrypt(&sealed[..], &key, plain.as_file()).unwrap();
    let alone = EtcdBackup::open(plain.path(), &std::env::temp_dir(), ChecksumRule::Required);
    assert_eq!(alone.unwrap().digest, backup.etcd.digest);

    let other = muster_age::generate_key().0;
    assert!(matches!(open(&sealed, &other), Err(OpenBackupError::OtherKeys)));
    assert!(matches!(open(&sealed, &recipient), Err(OpenBackupError::NoKey)));
}

#[test]
fn a_cut_altered_or_extended_backup_is_refused() {
    let (key, recipient) = muster_age::generate_key();
    let sealed = sealed("0.3.0", &recipient);
    let is_damaged = |bytes: &[u8]| matches!(open(bytes, &key), Err(OpenBackupError::Damaged(_)));
    for at in (2000..sealed.len()).step_by(9973).chain([sealed.len() - 1]) {
        assert!(is_damaged(&sealed[..at]), "cut at {at}");
        let mut altered = sealed.clone();
        altered[at] ^= 1;
        assert!(is_damaged(&altered), "altered at {at}");
    }
    assert!(is_damaged(&sealed[..100]));
    assert!(is_damaged(&[&sealed[..], b"\n"].concat()));
}

#[test]
fn other_files_and_newer_backups_are_told_apart() {
    let (key, recipient) = muster_age::generate_key();
    assert!(matches!(open(&sealed("99.0.0", &recipient), &key), Err(OpenBackupError::Newer(_))));
    assert!(matches!(open(&snapshot(), &key), Err(OpenBackupError::NotSealed)));
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, snapshot()).unwrap();
    let mut upload = Vec::new();
    let recipients = [recipient];
    let of_hook = Recipients::parse(&recipients).unwrap().encrypt(&snapshot()).unwrap();
    assert!(matches!(open(&of_hook, &key), Err(OpenBackupError::OnlySnapshot)));
    crate::seal(file.path(), &recipients).unwrap().read_to_end(&mut upload).unwrap();
    assert!(matches!(open(&upload, &key), Err(OpenBackupError::OnlySnapshot)));
    assert!(is_newer("0.3.1", "0.3.0") && !is_newer("0.3.0+next", "0.3.0"));
}

#[test]
fn a_snapshot_of_another_size_than_announced_gives_no_backup() {
    let recipients = [muster_age::generate_key().1];
    for size in [3, 5] {
        assert!(parts("0.3.0").seal((size, &b"four"[..]), &recipients, io::sink()).is_err());
    }
}

#[test]
fn a_backup_that_lacks_the_key_of_a_secret_is_refused() {
    let snapshot = zstd::decode_all(&include_bytes!("../../samples/snapshot.zst")[..]).unwrap();
    let ((key, recipient), mut sealed) = (muster_age::generate_key(), Vec::new());
    parts("0.3.0").seal((snapshot.len() as u64, &snapshot[..]), &[recipient], &mut sealed).unwrap();
    assert!(matches!(open(&sealed, &key), Err(OpenBackupError::Secrets(_))));
}

#[test]
fn a_backup_of_the_first_release_with_backups_opens() {
    let backup = sample();
    let BackupParts { description, uploads } = &backup.parts;
    assert_eq!((description.cluster_name.as_str(), uploads.len()), ("sample", 1));
    assert_eq!(description.operator_names, ["admin"]);
    assert!(
        description.node_file.contains("clusterName") && !description.node_file.contains("token")
    );
}
