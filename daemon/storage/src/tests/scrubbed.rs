//! The scrub of an open store.

use super::*;

type Opened = RaftStorage<Config, Listed>;

async fn with_entries(dir: &tempfile::TempDir) -> (Opened, StoreScrubber) {
    let mut opened = open_in(dir).unwrap();
    for index in 0..5 {
        opened.log.blocking_append([entry(index, "marker")]).await.unwrap();
    }
    let scrubber =
        StoreScrubber::new(dir.path().join("raft"), identity(), &opened.log, &opened.machine);
    (opened, scrubber)
}

#[tokio::test]
async fn damage_under_an_open_store_is_found() {
    for (name, is_flip) in [("data/db", true), ("data/db", false), ("mark", false)] {
        let dir = tempfile::tempdir().unwrap();
        let (_opened, scrubber) = with_entries(&dir).await;
        assert_eq!(scrubber.check_log::<Config>(), LogCheck::Intact);
        let path = dir.path().join("raft").join(name);
        let mut bytes = fs::read(&path).unwrap();
        let at = bytes.windows(6).rposition(|text| text == b"marker").unwrap_or(0);
        if is_flip {
            bytes[at] ^= 1;
        } else {
            bytes.truncate(at);
        }
        fs::write(&path, bytes).unwrap();
        let LogCheck::Damaged(error) = scrubber.check_log::<Config>() else { panic!("{name}") };
        assert!(!error.contains(REINITIALISE), "{name}: {error}");
        assert!(!dir.path().join("raft/scrub").exists());
    }
}

#[tokio::test]
async fn a_store_that_is_being_written_is_not_damaged() {
    let dir = tempfile::tempdir().unwrap();
    let (mut opened, scrubber) = with_entries(&dir).await;
    let checks = std::thread::spawn(move || {
        (0..5).map(|_| scrubber.check_log::<Config>()).collect::<Vec<_>>()
    });
    for index in (5..300).take_while(|_| !checks.is_finished()) {
        opened.log.blocking_append([entry(index, "x".repeat(5000))]).await.unwrap();
    }
    assert_eq!(checks.join().unwrap(), vec![LogCheck::Intact; 5]);
}

#[tokio::test]
async fn a_copy_that_cannot_be_made_is_no_damage() {
    let dir = tempfile::tempdir().unwrap();
    let (_opened, scrubber) = with_entries(&dir).await;
    fs::write(dir.path().join("raft/scrub"), "no directory").unwrap();
    assert_eq!(scrubber.check_log::<Config>(), LogCheck::NotChecked);
}

#[test]
fn a_copy_that_a_crash_has_left_is_removed() {
    let dir = tempfile::tempdir().unwrap();
    drop(open_in(&dir).unwrap());
    let copy = dir.path().join("raft/scrub");
    fs::create_dir_all(copy.join("data")).unwrap();
    drop(open_in(&dir).unwrap());
    assert!(!copy.exists());
}
