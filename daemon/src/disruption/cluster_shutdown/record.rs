//! The file by which a shutdown of the cluster outlasts `musterd`, and by which the next boot knows of it. It is not in the
//! replicated state, because a shutdown needs no quorum.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Result;
use muster_files::{PRIVATE_MODE, boot_id, replace};
use tokio::task::spawn_blocking;

use crate::status::shutdown::Schedule;

/// Has the boot id and the schedule in milliseconds, and is empty once the steps are over. Further words are ignored.
const FILE: &str = "cluster-shutdown";

pub(super) fn path(state_dir: &Path) -> PathBuf {
    state_dir.join(FILE)
}

/// `None` records that no step is left.
pub(super) async fn write(state_dir: &Path, schedule: Option<Schedule>) -> Result<()> {
    let text = match schedule {
        Some(schedule) => encode(&boot_id()?, schedule),
        None => String::new(),
    };
    let path = path(state_dir);
    Ok(spawn_blocking(move || replace(&path, text.as_bytes(), PRIVATE_MODE)).await??)
}

fn encode(boot: &str, Schedule(ends): Schedule) -> String {
    format!("{boot} {}\n", ends.map(|end| end.as_millis().to_string()).join(" "))
}

/// Returns the schedule of a shutdown that is to go on. After its deadline, the power may be back.
pub(super) fn unfinished(text: &str, boot: &str, now: Duration) -> Option<Schedule> {
    let mut words = text.split_whitespace();
    words.next().filter(|first| *first == boot)?;
    let mut end = || words.next()?.parse().ok().map(Duration::from_millis);
    Some(Schedule([end()?, end()?, end()?, end()?])).filter(|found| now < found.deadline())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_shutdown_goes_on_only_in_its_boot_and_before_its_deadline() {
        let at = Duration::from_secs;
        let schedule = Schedule::new(at(7), at(100), Duration::ZERO);
        let written = encode("a-b", schedule);
        let sample = muster_compat::check("node/cluster-shutdown.txt", written.as_bytes());
        let text = String::from_utf8(sample).unwrap() + "newer";
        assert_eq!(unfinished(&text, "a-b", at(106)), Some(schedule));
        assert_eq!(unfinished(&text, "a-b", at(107)), None);
        assert_eq!(unfinished(&text, "c-d", at(8)), None);
        assert_eq!(unfinished("", "a-b", at(8)), None);
    }
}
