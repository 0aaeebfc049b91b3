//! Tests with files that are made here. tests/e2e/etcd/recovery.rs has those of etcd itself.

use muster_fuzz::{FuzzVerdict, refused, target};
use muster_types::etcd::EtcdPeer;

use super::*;

fn file() -> Vec<u8> {
    file_in(4)
}

/// A file of a member in this term, with entries 7 to 9 of term 3, of which 7 is committed.
pub(crate) fn file_in(term: u64) -> Vec<u8> {
    let entry = |index| (ENTRY, Entry { term: 3, index }.encode_to_vec());
    let state = (HARD_STATE, HardState { term, vote: 5, commit: 7 }.encode_to_vec());
    let metadata = (METADATA, Metadata { member_id: 5, cluster_id: 6 }.encode_to_vec());
    frames(99, [(PREVIOUS_CRC, Vec::new()), metadata, entry(7), state, entry(8), entry(9)])
}

fn directory(last: &[u8]) -> tempfile::TempDir {
    let data = tempfile::tempdir().unwrap();
    let wal = data.path().join("member/wal");
    fs::create_dir_all(&wal).unwrap();
    fs::write(wal.join("0000000000000009-0000000000000001.wal"), "not read").unwrap();
    fs::write(wal.join("000000000000000a-0000000000000007.wal"), last).unwrap();
    fs::write(wal.join("0.tmp"), "").unwrap();
    data
}

#[test]
fn a_log_that_is_cut_anywhere_ends_with_its_last_complete_entry_which_can_be_committed() {
    let whole = file();
    let mut indices = Vec::new();
    for length in 0..=whole.len() {
        let data = directory(&whole[..length]);
        let end = WalEnd::read(data.path()).unwrap();
        end.commit_all().unwrap();
        let again = WalEnd::read(data.path()).unwrap();
        assert_eq!((again.term, again.index), (end.term, end.index), "{length}");
        assert_eq!(again.records.state.commit, end.index, "{length}");
        assert_eq!(again.current_term(), end.current_term(), "{length}");
        indices.push(end.index);
    }
    indices.dedup();
    assert_eq!(indices, [6, 7, 8, 9]);
}

#[test]
fn a_torn_write_is_the_end_and_a_changed_bit_is_an_error() {
    let torn = [file(), 600_u64.to_le_bytes().to_vec(), vec![1; 20], vec![0; 2000]].concat();
    let end = WalEnd::read(directory(&torn).path()).unwrap();
    assert_eq!((end.term, end.index, end.current_term()), (3, 9, 4));

    let mut damaged = file();
    damaged[28] ^= 1;
    let error = WalEnd::read(directory(&damaged).path()).unwrap_err();
    assert_eq!(error.source.to_string(), "the record at byte 16 is damaged");
}

#[test]
fn a_new_log_is_of_the_same_member_in_another_cluster_also_after_an_interruption() {
    let data = directory(&file());
    let member = data.path().join("member");
    let leftover = muster_files::temporary_path(&member.join("wal"));
    fs::create_dir(member.join("snap")).unwrap();
    for name in ["db", "3-7.snap", "7.snap.db"] {
        fs::write(member.join("snap").join(name), "").unwrap();
    }
    fs::create_dir(&leftover).unwrap();
    fs::write(leftover.join("000000000000000b-0000000000000008.wal"), file()).unwrap();
    let own = EtcdPeer { name: "cp-1".parse().unwrap(), url: "https://cp-1:2380".to_owned() };
    WalEnd::read(data.path()).unwrap().start_over(data.path(), &own, 4).unwrap();

    let end = WalEnd::read(data.path()).unwrap();
    assert_eq!((end.term, end.index, end.records.state.commit), (4, 1, 1));
    let Metadata { member_id, cluster_id } = end.records.metadata.unwrap();
    assert!(member_id == 5 && cluster_id != 6);
    let count = |path: &str| fs::read_dir(member.join(path)).unwrap().count();
    assert_eq!([count(""), count("wal"), count("snap")], [2, 1, 1]);
    assert!(member.join("snap/db").exists());
}

/// The fuzz target; `muster_fuzz` defines a target.
#[test]
fn etcd_wal() {
    target("etcd_wal").seed(file()).run(|bytes| match Records::read(bytes) {
        Ok(records) => {
            assert!(records.length <= bytes.len() as u64);
            FuzzVerdict::Accepted
        }
        Err(error) => refused(error),
    });
}
