//! Power cuts at every moment of a start, in which sled erases the segments that it no longer needs.

use std::fs;
use std::path::Path;

use anyhow::{Context, Result, bail, ensure};
use muster_storage::{StoreChange, StoreTable};
use muster_tests::exclusive::MachineLock;
use muster_tests::power_cut::{SimulatedDisk, SyscallEvent, SyscallTrace, scratch};
use muster_tests::store::StoreNode;
use muster_tests::store::engines::MUSTER;
use muster_tests::store::script::{StoreContents, script};
use rustix::mount::{MountFlags, UnmountFlags, mount, unmount};

use super::rare_operations::SEGMENT;
use super::{Known, Run, Summary, victim};

const SEED: u64 = 1;

/// Number of operations that the store has acknowledged before the start.
const OPS: usize = 4;

/// Makes a store in `dir` whose log ends about `missing` bytes before the end of its third segment. All pages of the
/// second segment have been replaced, so a start erases it. Returns the length of the log's file.
async fn make_store(dir: &Path, missing: u64, filler: usize) -> Result<u64> {
    /// Bytes that sled adds to a value, give or take ten.
    const OVERHEAD: u64 = 50;
    let mut node = StoreNode::open(dir, MUSTER)?;
    let mut contents = StoreContents::default();
    for op in script(SEED, OPS) {
        node.perform(&op, &contents).await?;
        contents.perform(&op);
    }
    drop(node);
    let data = dir.join("raft/data");
    let store = (MUSTER.open)(&data)?;
    let length = || anyhow::Ok(data.join("db").metadata()?.len());
    // sled does not write an unchanged value.
    let mut fill = 0_u8;
    let mut write = |length| {
        fill = fill.wrapping_add(1);
        let (table, key) = (StoreTable::Meta, b"filler".to_vec());
        store.commit(&[StoreChange::Put { table, key, value: vec![fill; length] }])
    };
    let wanted = 3 * SEGMENT - missing;
    while length()? + 4000 < wanted {
        write(filler)?;
    }
    write(usize::try_from(wanted.saturating_sub(length()? + OVERHEAD))?)?;
    length()
}

/// Records a start on `dir`, and cuts the power after each of its operations.
async fn check_start(dir: &Path) -> Result<()> {
    let disk = SimulatedDisk::load(dir)?.with_names_in_any_order();
    let mut trace = SyscallTrace::default();
    trace.record(dir, &mut victim(dir, MUSTER, SEED, (OPS, OPS)))?;
    let erases_the_second_segment = |event: &SyscallEvent| match event {
        SyscallEvent::Write { path, offset, bytes } => {
            path == Path::new("raft/data/db") && *offset == SEGMENT && bytes.len() as u64 == SEGMENT
        }
        _ => false,
    };
    ensure!(trace.events.iter().any(erases_the_second_segment), "the start has erased nothing");

    let run = Run::of(MUSTER, SEED, OPS, trace, MachineLock::shared()?);
    let known = Known { log: OPS, snapshots: OPS, begun: OPS };
    let mut summary = Summary::empty(MUSTER);
    let points = (0..run.trace.events.len()).collect();
    run.check_points((disk, known), &run.trace, points, 8, &mut summary).await?;
    ensure!(summary.failures.is_empty(), "{summary}");
    Ok(())
}

#[tokio::test]
async fn no_cut_of_a_start_loses_a_log_that_ends_at_the_border_of_a_segment() -> Result<()> {
    // An attempt misses the border if sled rewrites a page in the last commit.
    for filler in (2500..3500).step_by(37) {
        let dir = scratch()?;
        // sled pads a segment whose rest is too short for a message.
        if make_store(dir.path(), 16, filler).await? == 3 * SEGMENT {
            return check_start(dir.path()).await;
        }
    }
    bail!("no log has ended at the border")
}

#[tokio::test]
async fn no_cut_of_a_start_loses_a_log_on_a_disk_without_room_for_a_copy() -> Result<()> {
    let disk = scratch()?;
    mount("disk", disk.path(), "tmpfs", MountFlags::empty(), c"size=2m,mode=700")
        .context("mount a small disk")?;
    let checked = async {
        make_store(disk.path(), SEGMENT / 2, 3000).await?;
        let copied = fs::copy(disk.path().join("raft/data/db"), disk.path().join("copy"));
        ensure!(copied.is_err(), "the disk has room for a copy");
        fs::remove_file(disk.path().join("copy"))?;
        check_start(disk.path()).await
    }
    .await;
    unmount(disk.path(), UnmountFlags::DETACH)?;
    checked
}
