//! `rollback`: starts a rollout that undoes the last upgrade.

use std::time::Duration;

use clap::Args;
use muster_messages::operator::Rollout;
use muster_messages::operator::disruption::{self, Kind};
use muster_messages::operator::rollout::{Phase, Progress};
use muster_poll::Poller;

use super::start::Start;
use super::watch::list_rollouts;
use crate::cli::failure::CommandFailure;
use crate::client::ApiClient;
use crate::output::{Printer, print_notice};

/// Interval between two looks at an aborted upgrade.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Time beyond the settle time and the deadline of an upgrade in which a node falls back by itself.
const FALLBACK_MARGIN: Duration = Duration::from_mins(2);

/// Return nodes to the release that they had before the last upgrade, one after the other
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  \
    musterctl rollback --watch\n  \
    musterctl rollback -n worker-1")]
pub(crate) struct Rollback {
    /// Release to leave; needed to go further back after a rollback [default: that of the last upgrade]
    #[arg(long, value_name = "VERSION")]
    from: Option<String>,
    /// Keep the pods on a node that returns to an older major version of containerd, or that reboots into an image
    #[arg(long)]
    no_drain: bool,
    #[command(flatten)]
    start: Start,
}

impl Rollback {
    pub(crate) async fn run(
        self,
        api: &mut ApiClient,
        out: &mut Printer<'_>,
    ) -> Result<(), CommandFailure> {
        let kind =
            |version| Kind::Rollback(disruption::Rollback { version, skips_drain: self.no_drain });
        let open = list_rollouts(api)
            .await?
            .rollouts
            .pop()
            .filter(|_| !self.start.dry_run)
            .and_then(open_upgrade);
        let from = self.from.map(|version| version.trim_start_matches('v').to_owned());
        let result = self.start.clone().run(kind(from.clone().unwrap_or_default()), api, out).await;
        // The cluster aborts an upgrade, but refuses the rollback while a node of it is away.
        match open {
            Some((upgrade, version)) if result.is_err() && await_end(&upgrade, api).await => {
                self.start.run(kind(from.unwrap_or(version)), api, out).await
            }
            _ => result,
        }
    }
}

fn holder(rollout: &Rollout) -> Option<&str> {
    let found = rollout.nodes.iter().find(|node| node.progress() == Progress::Disrupted);
    found.map(|node| node.name.as_str())
}

/// Returns an upgrade that disrupts a node or may do so at any moment, with its version.
fn open_upgrade(rollout: Rollout) -> Option<(Rollout, String)> {
    let Kind::Upgrade(upgrade) = rollout.disruption.clone()?.kind? else { return None };
    let is_open = rollout.phase() == Phase::Running || holder(&rollout).is_some();
    is_open.then_some((rollout, upgrade.version))
}

/// Waits for the nodes of an aborted upgrade. Returns false if it is not aborted, or they are not back in time.
async fn await_end(upgrade: &Rollout, api: &mut ApiClient) -> bool {
    let options = upgrade.options.clone().unwrap_or_default();
    let trial = Duration::from_millis(options.settle_ms.saturating_add(options.deadline_ms));
    let poller = Poller::new(POLL_INTERVAL, trial + FALLBACK_MARGIN);
    let mut is_waiting = false;
    loop {
        match list_rollouts(api).await.ok().and_then(|mut reply| reply.rollouts.pop()) {
            Some(last) if last.id == upgrade.id && last.phase() == Phase::Aborted => {
                let Some(name) = holder(&last) else { return true };
                if !is_waiting {
                    print_notice(&format!(
                        "The upgrade is aborted. This command starts the rollback once {name} is back."
                    ));
                }
                is_waiting = true;
            }
            // The node that restarts may be the only one that answers.
            None if is_waiting => {}
            Some(_) | None => return false,
        }
        if !poller.next_attempt().await {
            return false;
        }
    }
}
