//! The results of this node's controllers. They have their own lock, so that a round wakes no reader of the status.

use std::collections::BTreeMap;
use std::time::Duration;

use muster_messages::operator as wire;
use muster_types::time::whole_millis;
use tokio::sync::watch;
use tokio::time::Instant;

/// Time after which failed rounds are a problem. An election or a restart of an API server is over sooner.
pub const FAILURE_PATIENCE: Duration = Duration::from_secs(30);

/// The results of one controller.
#[derive(Debug, Default)]
pub struct ControllerStatus {
    pub is_running: bool,
    pub failures: u64,
    /// End of the first failed round since the last success.
    pub failing_since: Option<Instant>,
    pub last_error: String,
    pub last_error_ms: i64,
}

/// The results of all controllers, by name. Clones share them.
#[derive(Debug, Clone, Default)]
pub struct ControllerStatuses(watch::Sender<BTreeMap<&'static str, ControllerStatus>>);

impl ControllerStatuses {
    pub fn update(&self, name: &'static str, change: impl FnOnce(&mut ControllerStatus)) {
        self.0.send_modify(|all| change(all.entry(name).or_default()));
    }

    pub fn messages(&self) -> Vec<wire::ControllerStatus> {
        let all = self.0.borrow();
        let messages = all.iter().map(|(name, status)| wire::ControllerStatus {
            name: (*name).to_owned(),
            running: status.is_running,
            failures: status.failures,
            failing_ms: status.failing_since.map(|since| whole_millis(since.elapsed())),
            last_error: status.last_error.clone(),
            last_error_ms: status.last_error_ms,
        });
        messages.collect()
    }
}

/// Returns true if every round of a controller has failed for [`FAILURE_PATIENCE`].
pub fn keeps_failing(controller: &wire::ControllerStatus) -> bool {
    controller.failing_ms.is_some_and(|millis| millis >= whole_millis(FAILURE_PATIENCE))
}
