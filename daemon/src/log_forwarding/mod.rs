//! Sends the logs of `musterd` and of the units to `machine.logging.destinations`.
//!
//! Each destination reads the log files on its own, and has its own queue. So a slow one delays neither a unit nor
//! another destination.

mod encoding;
mod follow;
mod line;
mod queue;
mod sender;

use std::collections::BTreeMap;
use std::sync::Arc;

use muster_config::{LogEncoding, LogEndpoint};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use self::encoding::LineEncoder;
use self::queue::LineQueue;
use crate::process::tasks::keep_running;
use crate::status::LocalNode;
use crate::status::{LogDestinationStatus, StatusWriter};

/// Runs a task for each destination of the configuration.
#[derive(Debug, Clone)]
pub(crate) struct LogForwarder {
    pub(crate) node: Arc<LocalNode>,
    pub(crate) status: StatusWriter,
}

/// A destination that is served. Dropping it ends its task.
struct RunningDestination {
    encoding: LogEncoding,
    status: Arc<LogDestinationStatus>,
    _task: JoinSet<()>,
}

impl LogForwarder {
    /// Follows the configuration until the future is dropped. A destination that stays the same is not disturbed.
    pub(crate) async fn run(self) {
        let mut status = self.status.reader();
        let mut running = BTreeMap::<LogEndpoint, RunningDestination>::new();
        loop {
            let wanted = status.get(|node| Arc::clone(&node.config.telemetry));
            running.retain(|to, one| wanted.log_destinations.get(to) == Some(&one.encoding));
            for (to, encoding) in &wanted.log_destinations {
                running.entry(to.clone()).or_insert_with(|| self.start(to, encoding));
            }
            let current = running.iter().map(|(to, one)| (to.clone(), Arc::clone(&one.status)));
            self.status.set_log_destinations(current.collect());
            status.wait_until(|node| node.config.telemetry != wanted).await;
        }
    }

    fn start(&self, to: &LogEndpoint, encoding: &LogEncoding) -> RunningDestination {
        let status = Arc::<LogDestinationStatus>::default();
        let node = self.node.name.to_string();
        let encoder = Arc::new(LineEncoder { node, encoding: encoding.clone() });
        let queue = Arc::new(LineQueue::new(Arc::clone(&status)));
        let (to, node) = (to.clone(), Arc::clone(&self.node));
        let forward = move || {
            let (to, queue) = (to.clone(), Arc::clone(&queue));
            let follow =
                follow::all_logs(Arc::clone(&node), Arc::clone(&encoder), Arc::clone(&queue));
            async move {
                tokio::join!(follow, sender::run(&to, &queue));
            }
        };
        let task = JoinSet::from_iter([keep_running(forward, CancellationToken::new())]);
        RunningDestination { encoding: encoding.clone(), status, _task: task }
    }
}
