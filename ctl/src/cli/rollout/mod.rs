//! `rollout`: what the cluster does to one node after the other. `restart` starts one.

mod boot_settings;
mod can_go;
mod changes;
mod cluster_shutdown;
pub(crate) mod components;
mod power;
mod restart;
mod restarted;
mod rollback;
mod start;
mod view;
mod watch;

use clap::{Args, Subcommand};
use muster_messages::OperatorMethod;
use muster_messages::operator::control_rollout_request::Action;
use muster_messages::operator::rollout::{Phase, Stage};
use muster_messages::operator::{ControlRolloutReply, ControlRolloutRequest, Idempotency, Rollout};

use self::view::{RolloutListView, RolloutView};
use self::watch::{Goal, follow};
use super::failure::CommandFailure;
use super::{candidates, parse};
use crate::client::ApiClient;
use crate::output::{Printer, print_notice};

pub(crate) use self::boot_settings::reboot_outdated;
pub(crate) use self::can_go::CanGo;
pub(crate) use self::power::PowerCommand;
pub(crate) use self::restart::Restart;
pub(crate) use self::rollback::Rollback;
pub(crate) use self::start::{DrainPolicy, MIN_REDUNDANT, Start};
pub(crate) use self::view::explain_last;
pub(crate) use self::watch::list_rollouts;

/// Show and control rollouts: the cluster restarts one node after the other
#[derive(Debug, Subcommand)]
pub(crate) enum RolloutCommand {
    Status(Status),
    /// List the last rollouts
    #[command(visible_alias = "history")]
    #[command(after_help = "Examples:\n  musterctl rollout list")]
    List,
    /// Disrupt no further node until the rollout is resumed
    #[command(after_help = "Examples:\n  musterctl rollout pause")]
    Pause(Which),
    /// Continue a paused rollout; nodes that have failed stay as they are
    #[command(after_help = "Examples:\n  musterctl rollout resume")]
    Resume,
    /// Continue a paused rollout, and disrupt the nodes that have failed again
    #[command(after_help = "Examples:\n  musterctl rollout retry")]
    Retry,
    Skip(Skip),
    Abort(Abort),
}

/// Show the current rollout, or the last one: each node, and what the rollout waits for
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  \
    musterctl rollout status              the state now\n  \
    musterctl rollout status --watch      until the rollout is over or paused")]
pub(crate) struct Status {
    /// Show its changes until it is over or paused; then exit with 0 if all nodes are done
    #[arg(long, short)]
    watch: bool,
}

/// Leave a node out that waits or has failed, or stop waiting for pods
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  \
    musterctl rollout skip worker-2       the node; if it is returning, all its pods\n  \
    musterctl rollout skip shop/db-0      one pod that does not return")]
pub(crate) struct Skip {
    /// Name or id of a node, or NAMESPACE/NAME of a pod
    #[arg(value_name = "NAME", value_parser = node_or_pod, add = candidates::members())]
    name: String,
}

fn node_or_pod(text: &str) -> Result<String, String> {
    match text.split('/').collect::<Vec<_>>()[..] {
        [node] => parse::node(node),
        [namespace, pod] if !namespace.is_empty() && !pod.is_empty() => Ok(text.to_owned()),
        _ => Err("a pod is named NAMESPACE/NAME, as in `musterctl rollout status`".to_owned()),
    }
}

/// End the rollout; a node that is disrupted now still returns
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  musterctl rollout abort")]
pub(crate) struct Abort {
    /// Do not wait for nodes that have not returned: another rollout may then disrupt a second node
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    which: Which,
}

#[derive(Debug, Args)]
pub(crate) struct Which {
    /// A rollout that a later one has overtaken, as `musterctl rollout list` shows it [default: the latest]
    #[arg(long, value_name = "ID", value_parser = clap::value_parser!(u64).range(1..))]
    id: Option<u64>,
}

impl RolloutCommand {
    pub(crate) async fn run(
        self,
        api: &mut ApiClient,
        out: &mut Printer<'_>,
    ) -> Result<(), CommandFailure> {
        let named = match &self {
            Self::Pause(which) | Self::Abort(Abort { which, .. }) => which.id,
            _ => None,
        };
        let (action, node, force) = match self {
            Self::Status(Status { watch: true }) => {
                return follow(None, Goal::AllNodes, api, out).await;
            }
            Self::Status(Status { watch: false }) => {
                let reply = list_rollouts(api).await?;
                return Ok(
                    out.show(&RolloutView::of_reply(reply.rollouts.last().cloned(), &reply))?
                );
            }
            Self::List => {
                let reply = list_rollouts(api).await?;
                return Ok(out.show(&RolloutListView::from(reply))?);
            }
            Self::Pause(_) => (Action::Pause, String::new(), false),
            Self::Resume => (Action::Resume, String::new(), false),
            Self::Retry => (Action::Retry, String::new(), false),
            Self::Skip(Skip { name }) => (Action::Skip, name, false),
            Self::Abort(Abort { force, .. }) => (Action::Abort, String::new(), force),
        };
        // With its id, the request can be repeated: it never means a later rollout.
        let before = list_rollouts(api).await?;
        let id = named.unwrap_or_else(|| before.rollouts.last().map_or(0, |rollout| rollout.id));
        let idempotency = idempotency(action, before.rollouts.last());
        let (node, pod) =
            if node.contains('/') { (String::new(), node) } else { (node, String::new()) };
        let request = ControlRolloutRequest { id, action: action.into(), node, force, pod };
        let what = "control the rollout";
        let ControlRolloutReply { rollout } = api
            .call(idempotency, what, request, async |client, request| {
                client.control_rollout(request).await
            })
            .await?;
        let is_open = |other: &&Rollout| other.id < id && other.phase() == Phase::Running;
        for other in before.rollouts.iter().filter(is_open) {
            print_notice(&format!(
                "Rollout {0} is unchanged, and continues after this one; `--id {0}` pauses or aborts it.",
                other.id
            ));
        }
        let now = rollout.as_ref().map_or(0, view::last_change).max(before.now_ms);
        Ok(out.show(&RolloutView::new(rollout, Vec::new(), now))?)
    }
}

/// In an upgrade of Kubernetes, a resume or a retry can lead straight to the pause for an old API server. A
/// repetition would confirm that one unseen.
fn idempotency(action: Action, rollout: Option<&Rollout>) -> Idempotency {
    let continues = matches!(action, Action::Resume | Action::Retry);
    if continues && rollout.is_some_and(|one| one.stage() != Stage::Unspecified) {
        Idempotency::NonIdempotent
    } else {
        OperatorMethod::ControlRollout.idempotency()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_resume_of_an_upgrade_in_stages_is_not_repeated() {
        let of = |stage: Stage| {
            let rollout = Rollout { stage: stage.into(), ..Rollout::default() };
            [Action::Resume, Action::Retry].map(|action| idempotency(action, Some(&rollout)))
        };
        assert_eq!(of(Stage::ApiServers), [Idempotency::NonIdempotent; 2]);
        assert_eq!(of(Stage::Unspecified), [Idempotency::IdempotentChange; 2]);
    }
}
