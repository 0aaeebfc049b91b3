//! `reboot`: starts a rollout that drains nodes and reboots their machines.

use clap::Args;
use muster_messages::operator::disruption::{self, Kind};

use super::start::{DrainPolicy, Start};
use crate::cli::failure::{CommandError, ExitCode, Failure};
use crate::client::Api;
use crate::output::Output;

/// Drain nodes and reboot their machines, one after the other; each needs a driver
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  \
    musterctl reboot -n worker-1 --watch\n  \
    musterctl reboot -n all --deadline 20m --drain-policy skip")]
pub(crate) struct Reboot {
    /// Treatment of a node that is not drained after half of the deadline
    #[arg(long, value_enum, value_name = "POLICY", default_value_t)]
    drain_policy: DrainPolicy,
    #[command(flatten)]
    start: Start,
}

#[derive(Debug, thiserror::Error)]
#[error("no node is selected\ntry: musterctl reboot -n NAME, or -n all")]
struct NoNode;

impl CommandError for NoNode {
    fn exit_code(&self) -> ExitCode {
        ExitCode::Usage
    }
}

impl Reboot {
    pub(crate) async fn run(mut self, api: &mut Api, out: &mut Output<'_>) -> Result<(), Failure> {
        if !api.has_target_node() {
            return Err(NoNode.into());
        }
        self.start.drain_policy = self.drain_policy;
        self.start.run(Kind::Reboot(disruption::Reboot::default()), api, out).await
    }
}
