//! Power cuts after the operations of sled that a random cut seldom meets.

use std::path::Path;

use anyhow::{Result, ensure};
use muster_tests::power_cut::{SimulatedDisk, SyscallEvent};
use muster_tests::report;
use muster_tests::store::engines::MUSTER;
use muster_tests::store::script::OPS_PER_PROCESS;

use super::{Known, Run, Summary, cuts};

/// Size of a segment of sled's file, in bytes.
pub(super) const SEGMENT: u64 = 512 << 10;

/// Returns true if sled begins a segment, shortens its file, or replaces the snapshot of its index.
fn is_rare(event: &SyscallEvent) -> bool {
    match event {
        SyscallEvent::Write { path, offset, .. } => {
            path == Path::new("raft/data/db") && offset.is_multiple_of(SEGMENT)
        }
        SyscallEvent::SetLength { path, .. } | SyscallEvent::Remove(path) => {
            path.parent() == Some(Path::new("raft/data"))
        }
        _ => false,
    }
}

/// The bug: at a start, sled erased a segment before the snapshot that replaced it had a durable name.
#[tokio::test]
async fn no_cut_loses_anything_while_sled_reuses_or_shortens_its_files() -> Result<()> {
    let mut summary = Summary::empty(MUSTER);
    while summary.cuts < cuts(1) {
        let run = Run::record(MUSTER, summary.recordings as u64, 3 * OPS_PER_PROCESS)?;
        summary.recordings += 1;
        let events = &run.trace.events;
        let points: Vec<_> = (1..events.len()).filter(|at| is_rare(&events[at - 1])).collect();
        ensure!(!points.is_empty(), "sled made no such operation");
        let disk = SimulatedDisk::default().with_names_in_any_order();
        run.check_points((disk, Known::default()), &run.trace, points, 8, &mut summary).await?;
    }
    report(format_args!("{summary}"));
    ensure!(summary.failures.is_empty(), "{summary}");
    Ok(())
}
