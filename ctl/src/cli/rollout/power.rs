//! `reboot`, `shutdown` and `reset`: rollouts that drain nodes and then call the drivers of their machines.

use clap::{Args, Parser, Subcommand};
use muster_messages::operator::disruption::{Kind, Reboot, Reset, Shutdown};

use super::cluster_shutdown::ClusterShutdown;
use super::start::{DrainPolicy, Start};
use crate::cli::confirm::confirm;
use crate::cli::failure::{CommandError, CommandFailure, ExitCode};
use crate::cli::{candidates, parse};
use crate::client::ApiClient;
use crate::output::{Printer, print_notice};

#[derive(Debug, Subcommand)]
pub(crate) enum PowerCommand {
    /// Drain nodes and reboot their machines, one after the other; each needs a driver
    #[command(after_help = "Examples:\n  \
        musterctl reboot worker-1 --watch\n  \
        musterctl reboot -n all --deadline 20m --drain-policy skip")]
    Reboot(Drained),
    /// Drain a node and switch its machine off; it stays cordoned, and holds back other rollouts, until it is back. With --cluster, switch all machines off
    #[command(after_help = "Examples:\n  \
        musterctl shutdown worker-1 --watch\n  \
        musterctl shutdown -n role=control-plane      each one once the one before is back\n  \
        musterctl shutdown --cluster --within 3m      all at once, as for a power cut")]
    Shutdown {
        #[command(flatten)]
        all: ClusterShutdown,
        #[command(flatten)]
        drained: Drained,
    },
    /// Drain a node, remove it and delete its state; after its reboot it joins as a new node, or on Muster OS waits for adoption
    #[command(after_help = "Examples:\n  \
        musterctl reset worker-1 --watch\n  \
        musterctl reset cp-3 --power-off --yes        it stays off; at a boot it joins again")]
    Reset {
        /// Switch the machine off in place of the reboot
        #[arg(long)]
        power_off: bool,
        /// Reset without a question
        #[arg(long)]
        yes: bool,
        #[command(flatten)]
        drained: Drained,
    },
}

#[derive(Debug, Args)]
pub(crate) struct Drained {
    /// Name or node id of the member; several by --node
    #[arg(value_name = "NODE", value_parser = parse::node, add = candidates::members())]
    name: Option<String>,
    /// Treatment of a node that is not drained after half of the deadline
    #[arg(long, value_enum, value_name = "POLICY", default_value_t)]
    drain_policy: DrainPolicy,
    #[command(flatten)]
    start: Start,
}

#[derive(Debug, thiserror::Error)]
enum SelectionError {
    #[error("no node is selected\ntry: musterctl {0} NAME, or -n SELECTOR")]
    Missing(&'static str),
    #[error("nodes are selected twice\ntry: either NAME or -n SELECTOR")]
    Twice,
    #[error("--cluster switches all nodes off\ntry: either --cluster or -n SELECTOR")]
    WithCluster,
}

impl CommandError for SelectionError {
    fn exit_code(&self) -> ExitCode {
        ExitCode::Usage
    }
}

impl PowerCommand {
    /// Returns `reboot` without options.
    pub(crate) fn plain_reboot() -> Self {
        #[derive(Parser)]
        struct Line {
            #[command(subcommand)]
            command: PowerCommand,
        }
        Line::parse_from(["musterctl", "reboot"]).command
    }

    pub(crate) async fn run(
        self,
        api: &mut ApiClient,
        out: &mut Printer<'_>,
    ) -> Result<(), CommandFailure> {
        let (command, kind, is_confirmed, drained) = match self {
            Self::Reboot(drained) => ("reboot", Kind::Reboot(Reboot::default()), true, drained),
            Self::Shutdown { all, drained } if all.cluster => {
                if api.has_target_node() {
                    return Err(SelectionError::WithCluster.into());
                }
                return all.run(drained.start.dry_run, api, out).await;
            }
            Self::Shutdown { drained, .. } => {
                ("shutdown", Kind::Shutdown(Shutdown {}), true, drained)
            }
            Self::Reset { power_off, yes, drained } => {
                ("reset", Kind::Reset(Reset { powers_off: power_off }), yes, drained)
            }
        };
        let Drained { name, drain_policy, mut start } = drained;
        match (name, api.has_target_node()) {
            (None, false) => return Err(SelectionError::Missing(command).into()),
            (Some(_), true) => return Err(SelectionError::Twice.into()),
            (Some(name), false) => api.select_node(name),
            (None, true) => {}
        }
        let members = api.selected_members("start the rollout").await?;
        let names: Vec<_> = members.iter().map(|member| member.name.as_str()).collect();
        let names = names.join(", ");
        if matches!(kind, Kind::Reset(Reset { powers_off: false })) {
            print_notice(
                "After a reset, a node joins again only if the token in its node.yaml is still valid; see `musterctl token list`. \
                 A worker has deleted a founding token, and needs the file of `musterctl token create --role worker --node-config`. \
                 On Muster OS it waits for `musterctl apply-config`.",
            );
        }
        confirm(
            is_confirmed || start.dry_run,
            &format!("a reset deletes the data of {names}, with its snapshots of etcd"),
            &format!(
                "Remove {names} from the cluster, and delete its state, its snapshots of etcd and the data of its pods? node.yaml stays. \
                 Muster OS erases that too, and every volume on its system disk."
            ),
        )?;
        start.drain_policy = drain_policy;
        // Another node may have taken a name while the question was open.
        let nodes = members.into_iter().map(|member| member.id).collect();
        start.run_on(nodes, kind, api, out).await
    }
}
