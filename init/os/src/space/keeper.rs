//! Keeps a node running when the reserve does not hold: ext4 reserves no inodes, and containerd and privileged pods reach the
//! reserved blocks. The pods are then paused, and spare files are deleted for `musterd` and etcd.

use std::fs::{self, File};
use std::io;
use std::path::Path;
use std::thread::sleep;
use std::time::Duration;

use anyhow::{Context as _, Result};
use muster_files::PRIVATE_MODE;
use rustix::fs::{FallocateFlags, fallocate};

use super::StateRoom;
use crate::run::{read_text, reason, remove_file, run, write_file};

const INTERVAL: Duration = Duration::from_secs(1);

/// Has the spare files, and the mark that the pods are paused.
const SPARE: &str = "/var/lib/muster-spare";
const STOCK: &str = "stock";
const PAUSED: &str = "paused";

const SPARE_INODES: u32 = 1024;

const PODS: &str = "/sys/fs/cgroup/kubepods.slice";

/// Keeps `systemd-journal-flush.service` from moving the journal to the disk.
const JOURNAL_IN_MEMORY: &str = "/run/muster-os/journal-in-memory";

/// What holds while the disk lacks room. Both end only once an admin or kubelet has made enough.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Measures {
    pauses_pods: bool,
    /// journald cannot reach the reserve, and would lose the lines that explain the fault.
    has_journal_in_memory: bool,
}

impl Measures {
    fn next(self, room: StateRoom) -> Self {
        Self {
            pauses_pods: room.is_exhausted() || self.pauses_pods && room.is_low(),
            has_journal_in_memory: room.is_full() || self.has_journal_in_memory && room.is_low(),
        }
    }
}

/// Returns true if the pods are paused, or will be when they start.
pub fn has_paused_pods() -> bool {
    Path::new(SPARE).join(PAUSED).exists() || is_frozen(Path::new(PODS))
}

/// Repeats [`adjust`] for as long as the machine runs.
pub fn watch(log: impl Fn(&str)) {
    let mut last = Ok(());
    loop {
        let result = adjust(&log).map_err(|error| reason(&error));
        if let Err(why) = &result
            && result != last
        {
            log(why);
        }
        last = result;
        sleep(INTERVAL);
    }
}

/// Takes or ends the measures that the free space calls for.
pub fn adjust(log: impl Fn(&str)) -> Result<()> {
    let Some(room) = StateRoom::read() else { return Ok(()) };
    let before = Measures {
        pauses_pods: has_paused_pods(),
        has_journal_in_memory: Path::new(JOURNAL_IN_MEMORY).exists(),
    };
    let wanted = before.next(room);
    let kept = keep_spare((Path::new(SPARE), Path::new(PODS)), room, wanted.pauses_pods);
    let mut moved = Ok(());
    if wanted.has_journal_in_memory != before.has_journal_in_memory {
        moved = move_journal(wanted.has_journal_in_memory);
    }
    match (before.pauses_pods, has_paused_pods()) {
        (false, true) => {
            log("the disk is full, so the pods are paused; see `musterctl os space ADDRESS`");
        }
        (true, false) => log("the disk has room again, so the pods go on"),
        _ => {}
    }
    kept.and(moved)
}

fn move_journal(is_to_memory: bool) -> Result<()> {
    if is_to_memory {
        write_file(JOURNAL_IN_MEMORY, "", PRIVATE_MODE)?;
        run("journalctl", &["--relinquish-var"]).map(drop)
    } else {
        remove_file(JOURNAL_IN_MEMORY)?;
        run("systemctl", &["restart", "--no-block", "systemd-journal-flush"]).map(drop)
    }
}

fn keep_spare((spare, pods): (&Path, &Path), room: StateRoom, pauses_pods: bool) -> Result<()> {
    let (stock, mark) = (spare.join(STOCK), spare.join(PAUSED));
    // First, or the pod that has filled the disk would take the spare too.
    let frozen = set_frozen(pods, pauses_pods);
    if room.is_exhausted() && stock.exists() {
        fs::remove_dir_all(&stock).context("cannot delete the spare files")?;
    } else if room.has_room_for_spare() {
        fill(&stock, room.spare()).context("cannot create the spare files")?;
    }
    if !pauses_pods {
        remove_file(mark)?;
    } else if !mark.exists() {
        write_file(mark, "", PRIVATE_MODE)?;
    }
    frozen
}

/// The large file comes last, so its size shows that all are there.
fn fill(stock: &Path, bytes: u64) -> io::Result<()> {
    let large = stock.join("blocks");
    if large.metadata().is_ok_and(|found| found.len() >= bytes) {
        return Ok(());
    }
    fs::create_dir_all(stock)?;
    (0..SPARE_INODES).try_for_each(|name| File::create(stock.join(name.to_string())).map(drop))?;
    Ok(fallocate(File::create(large)?, FallocateFlags::empty(), 0, bytes)?)
}

fn is_frozen(cgroup: &Path) -> bool {
    read_text(cgroup.join("cgroup.freeze")) == "1"
}

/// A frozen process can still be killed, so kubelet goes on evicting.
fn set_frozen(cgroup: &Path, is_wanted: bool) -> Result<()> {
    if !cgroup.exists() || is_frozen(cgroup) == is_wanted {
        return Ok(());
    }
    fs::write(cgroup.join("cgroup.freeze"), if is_wanted { "1" } else { "0" })
        .context("cannot pause or resume the pods")?;
    // A write that is under way ends first.
    for _ in 0..20 {
        if !is_wanted || read_text(cgroup.join("cgroup.events")).contains("frozen 1") {
            break;
        }
        sleep(INTERVAL / 10);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::MetadataExt as _;

    use super::*;
    use crate::run::names_in;
    use crate::space::MIB;

    /// Of a disk with a reserve of 500 MiB.
    fn room(free: u64, free_inodes: u64) -> StateRoom {
        let (free, available) = (free * MIB, free.saturating_sub(500) * MIB);
        StateRoom { size: 10_000 * MIB, free, available, inodes: 600_000, free_inodes }
    }

    #[test]
    fn pods_are_paused_only_when_the_reserve_fails_and_until_there_is_room() {
        let mut measures = Measures { pauses_pods: false, has_journal_in_memory: false };
        for (case, free, inodes, expected) in [
            ("little room", 600, 5_000, (false, false)),
            ("an ordinary pod has filled it", 500, 500_000, (false, true)),
            ("a privileged one goes on", 100, 500_000, (true, true)),
            ("the spare is free", 228, 500_000, (true, true)),
            ("a little is deleted", 900, 500_000, (true, true)),
            ("enough is deleted", 1_600, 500_000, (false, false)),
            ("a pod has taken the inodes", 9_000, 0, (true, true)),
            ("the spare ones are free", 9_000, 1_025, (true, true)),
            ("its files are deleted", 9_000, 500_000, (false, false)),
        ] {
            measures = measures.next(room(free, inodes));
            assert_eq!((measures.pauses_pods, measures.has_journal_in_memory), expected, "{case}");
        }
    }

    #[test]
    fn the_spare_is_held_in_good_times_and_freed_behind_paused_pods() {
        let [spare, pods] = [(); 2].map(|()| tempfile::tempdir().unwrap());
        let (spare, pods) = (spare.path(), pods.path());
        let keep = |free, pauses| keep_spare((spare, pods), room(free, 500_000), pauses).unwrap();
        fs::write(pods.join("cgroup.events"), "frozen 1").unwrap();
        keep(2_000, false);
        assert!(names_in(spare).is_empty(), "it would bring kubelet near an eviction");
        keep(9_000, false);
        keep(500, false);
        assert!(spare.join("stock/blocks").metadata().unwrap().blocks() * 512 >= 128 * MIB);
        assert!(names_in(spare.join(STOCK)).len() > 1_000 && !is_frozen(pods));
        keep(0, true);
        assert!(names_in(spare) == [PAUSED] && is_frozen(pods));
        keep(9_000, false);
        assert!(names_in(spare) == [STOCK] && !is_frozen(pods));
    }
}
