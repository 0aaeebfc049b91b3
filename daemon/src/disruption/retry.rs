//! The fallback that an order tries again. `musterd` may be restarted before the new trial, such as during the drain.
//! It must not take that fallback for the result of the order then.

use std::fs;
use std::path::Path;

use muster_types::UnixMillis;

use super::job::Attempt;

/// File in the state directory with an attempt, and the time of the fallback before it. Later lines are ignored.
const RECORD: &str = "retry";

/// Returns true if the fallback at this time is older than the attempt. Blocks.
/// `is_new`: this `musterd` runs since before the attempt.
pub(super) fn precedes(
    state_dir: &Path,
    fallback: UnixMillis,
    (rollout, granted): Attempt,
    is_new: bool,
) -> bool {
    let path = state_dir.join(RECORD);
    let line = format!("{rollout} {granted} {}\n", fallback.as_millis());
    let is_recorded = fs::read_to_string(&path).is_ok_and(|text| text.starts_with(&line));
    if is_new && !is_recorded {
        // Without the record, a restart only pauses the rollout.
        muster_files::replace(&path, line.as_bytes(), muster_files::PRIVATE_MODE).ok();
    }
    is_new || is_recorded
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_fallback_from_before_an_attempt_is_not_its_result_after_a_restart() {
        let root = tempfile::tempdir().unwrap();
        let precedes = |at, attempt, is_new| {
            precedes(root.path(), UnixMillis::from_millis(at), attempt, is_new)
        };
        assert!(!precedes(5, (9, 12), false));
        assert!(precedes(5, (9, 12), true));
        assert!(precedes(5, (9, 12), false));
        assert!(!precedes(50, (9, 12), false), "the new trial has failed too");
        assert!(!precedes(5, (9, 13), false));
        muster_compat::check("node/retry.txt", &fs::read(root.path().join(RECORD)).unwrap());
    }
}
