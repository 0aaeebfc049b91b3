//! The state of this node's metrics port, and of its log destinations.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use muster_config::LogEndpoint;
use muster_messages::operator as wire;
use tokio::sync::watch;

use super::StatusWriter;

/// Empty on a node whose configuration has neither.
#[derive(Debug, Clone, Default)]
pub struct TelemetryStatus {
    pub metrics_listener: Option<wire::TelemetryEndpoint>,
    pub log_destinations: BTreeMap<LogEndpoint, Arc<LogDestinationStatus>>,
    /// On a control-plane node with a metrics port: the conditions of `health`, at most a minute old.
    pub surveyed: Arc<[wire::Check]>,
}

/// The state of one log destination. Its task changes it without notifying the readers of the node's status.
#[derive(Debug, Default)]
pub struct LogDestinationStatus {
    pub sent_lines: AtomicU64,
    pub dropped_lines: AtomicU64,
    /// The reason why no line arrives.
    pub problem: watch::Sender<Option<String>>,
}

impl TelemetryStatus {
    /// Returns the log destinations as messages.
    pub(crate) fn log_destination_messages(&self) -> Vec<wire::TelemetryEndpoint> {
        let messages = self.log_destinations.iter().map(|(endpoint, status)| {
            let problem = status.problem.borrow().clone().unwrap_or_default();
            wire::TelemetryEndpoint { address: endpoint.to_string(), problem }
        });
        messages.collect()
    }
}

impl StatusWriter {
    /// Returns true if it has changed.
    pub fn set_metrics_listener(&self, listener: Option<wire::TelemetryEndpoint>) -> bool {
        self.set(|node| &mut node.telemetry.metrics_listener, listener)
    }

    pub fn set_surveyed(&self, checks: Vec<wire::Check>) {
        self.set(|node| &mut node.telemetry.surveyed, checks.into());
    }

    pub fn set_log_destinations(&self, all: BTreeMap<LogEndpoint, Arc<LogDestinationStatus>>) {
        self.node.send_modify(|node| node.telemetry.log_destinations = all);
    }
}
