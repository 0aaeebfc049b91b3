//! Tells the fallback that an order has caused from an older one, which it tries again. `musterd` may be restarted at
//! any time, so the answer is on the disk. All functions block.

use std::fs;
use std::path::Path;

use muster_files::{PRIVATE_MODE, WriteError};
use muster_types::UnixMillis;

use super::job::Attempt;

/// File in the state directory with the last attempt that has asked for a switch, and the time of the fallback before
/// it. Later lines are ignored.
const RECORD: &str = "retry";

/// Records that an attempt is about to ask for its switch. `before`: the time of the last fallback.
pub(super) fn begin(
    state_dir: &Path,
    (rollout, granted): Attempt,
    before: Option<UnixMillis>,
) -> Result<(), WriteError> {
    let line = format!("{rollout} {granted} {}\n", before.map_or(0, UnixMillis::as_millis));
    muster_files::replace(&state_dir.join(RECORD), line.as_bytes(), PRIVATE_MODE)
}

/// Returns true if the fallback at this time has followed the switch of this attempt.
pub(super) fn has_caused(
    state_dir: &Path,
    (rollout, granted): Attempt,
    fallback: UnixMillis,
) -> bool {
    // Without the record, the release gets one more trial.
    let text = fs::read_to_string(state_dir.join(RECORD)).unwrap_or_default();
    let own = format!("{rollout} {granted} ");
    let before = text.lines().next().and_then(|line| line.strip_prefix(&own));
    before.is_some_and(|before| before != fallback.as_millis().to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_fallback_from_before_an_attempt_is_not_its_result() {
        let root = tempfile::tempdir().unwrap();
        let has_caused =
            |attempt, at| has_caused(root.path(), attempt, UnixMillis::from_millis(at));
        assert!(!has_caused((9, 12), 5), "musterd has restarted before the first order");
        begin(root.path(), (9, 12), Some(UnixMillis::from_millis(5))).unwrap();
        assert!(!has_caused((9, 12), 5), "musterd has restarted before the switch");
        assert!(has_caused((9, 12), 50));
        assert!(!has_caused((9, 13), 50));
        muster_compat::check("node/retry.txt", &fs::read(root.path().join(RECORD)).unwrap());
    }
}
