//! `restart`: starts a rollout that restarts nodes or units.

use clap::Args;
use muster_messages::operator::disruption::{Kind, RestartNode, RestartUnit};

use super::restarted::MUSTERD;
use super::start::Start;
use crate::cli::failure::CommandFailure;
use crate::client::ApiClient;
use crate::output::Printer;

/// Restart nodes one after the other: the cluster proves that each works before it restarts the next
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  \
    musterctl restart                             musterd on all nodes, such as after an installation\n  \
    musterctl restart --watch -n role=worker      only the workers, and show it until the end\n  \
    musterctl restart --keep-units                only musterd; etcd and Kubernetes keep running\n  \
    musterctl restart etcd                        etcd on all control-plane nodes\n  \
    musterctl restart --dry-run                   the order, and what it would wait for")]
pub(crate) struct Restart {
    /// Program to restart on each node: musterd with everything it runs, or one of its units
    #[arg(value_name = "UNIT", default_value = MUSTERD)]
    unit: String,
    /// Restart musterd alone. The new one takes over the units, and restarts only one whose program has changed
    #[arg(long, conflicts_with = "unit")]
    keep_units: bool,
    #[command(flatten)]
    start: Start,
}

impl Restart {
    pub(crate) async fn run(
        self,
        api: &mut ApiClient,
        out: &mut Printer<'_>,
    ) -> Result<(), CommandFailure> {
        let kind = match self.unit.as_str() {
            MUSTERD if !self.keep_units => Kind::RestartNode(RestartNode {}),
            unit => Kind::RestartUnit(RestartUnit { unit: unit.to_owned() }),
        };
        self.start.run(kind, api, out).await
    }
}
