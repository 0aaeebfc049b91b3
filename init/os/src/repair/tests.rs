use std::os::unix::fs::symlink;

use rustix::fs::{Mode, mkdirat};

use super::*;

fn write(root: &Path, path: &str, bytes: usize) {
    fs::create_dir_all(root.join(path).parent().unwrap()).unwrap();
    fs::write(root.join(path), vec![1; bytes]).unwrap();
}

#[test]
fn nothing_outside_of_var_of_the_node_itself_or_with_a_mount_may_be_deleted() {
    let mounts = "/dev/vda8 /var ext4 rw 0 0\n/dev/vdb1 /var/mnt/a\\040b/disk ext4 rw 0 0\n";
    for path in [
        "",
        "var/mnt/x",
        "/config",
        "/variant",
        "/var",
        "/var/.",
        "/var/lib/",
        "/var/mnt/../lib/muster",
        "/var//lib/./muster/",
        "/var/lib/muster/raft",
        "/var/lib/muster/etcd/g0/member",
        "/var/lib/muster/identity.key",
        "/var/lib/muster/snapshots",
        "/var/lib/muster/snapshots/..",
        "/var/mnt",
        "/var/mnt/a b",
        "/var/mnt/a b/disk/",
    ] {
        assert!(check_deletion(path, mounts).is_err(), "{path}");
    }
    for path in
        ["/var/mnt/a", "/var/mnt/a b/x/", "/var/lib/muster2", "/var/lib/muster/snapshots/1.db"]
    {
        check_deletion(path, mounts).expect(path);
    }
}

#[test]
fn a_deletion_follows_no_link() {
    let root = tempfile::tempdir().unwrap();
    let (root, state) = (root.path(), StateFiles(root.path()));
    for path in ["lib/muster/raft/vote", "mnt/data/a/b/c", "mnt/data/d", "mnt/file"] {
        write(root, path, 1);
    }
    symlink("../../lib/muster", root.join("mnt/data/link")).unwrap();
    for path in
        ["/var/mnt/data/link", "/var/mnt/data/link/", "/var/mnt/data/link/raft", "/var/none"]
    {
        state.delete(path, None).unwrap_err();
    }
    assert!(state.delete("/var/mnt/data", Some(Instant::now())).unwrap());
    for path in ["/var/mnt/data/", "/var/mnt/file"] {
        assert!(!state.delete(path, None).unwrap());
    }
    assert!(names_in(root.join("mnt")).is_empty() && root.join("lib/muster/raft/vote").exists());
}

#[test]
fn a_walk_enters_no_mount() {
    assert_eq!(
        open_below(File::open("/").unwrap(), Path::new("proc/1"), OFlags::DIRECTORY).err(),
        Some(Errno::XDEV)
    );
}

#[test]
fn a_tree_of_any_depth_is_measured_and_deleted() {
    let root = tempfile::tempdir().unwrap();
    let state = StateFiles(root.path());
    let mut directory = OwnedFd::from(state.root().unwrap());
    for _ in 0..5_000 {
        mkdirat(&directory, "d", Mode::RWXU).unwrap();
        directory = open_below(&directory, Path::new("d"), OFlags::DIRECTORY).unwrap();
    }
    drop(directory);
    assert_eq!(state.measure("/var/d", None).unwrap().entries[0].files, 5_000);
    assert!(!state.delete("/var/d", None).unwrap());
    assert!(names_in(root.path()).is_empty());
}

#[test]
fn the_report_names_what_has_many_bytes_or_many_files() {
    let root = tempfile::tempdir().unwrap();
    write(root.path(), "mnt/db/large\n", 8 << 20);
    write(root.path(), "lib/small", 10);
    (0..200).for_each(|number| write(root.path(), &format!("tmp/{number}"), 0));
    symlink("mnt", root.path().join("link")).unwrap();
    let report = StateFiles(root.path()).measure("/var", None).unwrap();
    let paths: Vec<_> = report.entries.iter().map(|entry| entry.path.as_str()).collect();
    assert_eq!(paths, ["/var", "/var/mnt", "/var/mnt/db", "/var/mnt/db/large ", "/var/tmp"]);
    assert_eq!((report.entries[0].bytes >> 20, report.entries[4].files), (8, 201));
    assert_eq!(serde_json::from_str::<SpaceReport>(&encode(&report).unwrap()).unwrap(), report);
}

#[test]
fn open_logs_are_emptied_and_no_other_file_through_them() {
    let root = tempfile::tempdir().unwrap();
    let (root, state) = (root.path(), StateFiles(root.path()));
    assert!(!state.empty_logs(None).unwrap());
    for path in ["log/pods/p/c/0.log", "log/pods/p/c/0.log.1.gz", "db"] {
        write(root, path, 9);
    }
    fs::hard_link(root.join("db"), root.join("log/pods/hard.log")).unwrap();
    symlink("../../db", root.join("log/pods/soft.log")).unwrap();
    assert!(!state.empty_logs(None).unwrap());
    assert_eq!(names_in(root.join("log/pods/p/c")), ["0.log"]);
    let size = |path| root.join(path).metadata().unwrap().len();
    assert_eq!((size("log/pods/p/c/0.log"), size("db")), (0, 9));
}
