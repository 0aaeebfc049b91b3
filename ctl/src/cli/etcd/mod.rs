//! `etcd`: the cluster's etcd.

mod alarms;
mod client_config;
mod defrag;
mod error;
mod forfeit;
mod members;
mod remove_member;
pub(super) mod restore;
mod restore_view;
pub(super) mod restored_nodes;
mod saved;
mod snapshot;
mod status;

use std::time::Duration;

use clap::Subcommand;

pub(super) use self::snapshot::test_snapshot;
use crate::cli::failure::CommandFailure;
use crate::client::ApiClient;
use crate::output::Printer;

/// Operate the cluster's etcd
#[derive(Debug, Subcommand)]
pub(crate) enum EtcdCommand {
    #[command(after_help = "Examples:\n  musterctl etcd members")]
    Members(members::Members),
    /// Remove the node of a member of etcd from the cluster, as `node remove` does
    #[command(after_help = "Examples:\n  musterctl etcd remove-member 8e9e05c52164694d")]
    RemoveMember(remove_member::RemoveMember),
    #[command(after_help = "Examples:\n  musterctl etcd status")]
    Status(status::Status),
    Snapshot(snapshot::Snapshot),
    Restore(restore::Restore),
    #[command(after_help = "Examples:\n  musterctl etcd snapshots")]
    Snapshots(saved::Snapshots),
    #[command(after_help = "Examples:\n  musterctl etcd alarms --disarm")]
    Alarms(alarms::Alarms),
    #[command(after_help = "Examples:\n  musterctl etcd defrag -n cp-2")]
    Defrag(defrag::Defrag),
    #[command(after_help = "Examples:\n  musterctl etcd forfeit-leadership -n cp-2")]
    ForfeitLeadership(forfeit::ForfeitLeadership),
    #[command(after_help = "Examples:\n  musterctl etcd client-config --out etcd-client")]
    ClientConfig(client_config::ClientConfig),
}

impl EtcdCommand {
    /// Returns true if `--node` applies to this command.
    pub(crate) fn takes_node(&self) -> bool {
        match self {
            Self::Status(_)
            | Self::Snapshot(_)
            | Self::Restore(_)
            | Self::Defrag(_)
            | Self::ForfeitLeadership(_) => true,
            Self::Members(_)
            | Self::RemoveMember(_)
            | Self::Snapshots(_)
            | Self::Alarms(_)
            | Self::ClientConfig(_) => false,
        }
    }

    pub(crate) async fn run(
        self,
        api: &mut ApiClient,
        timeout: Option<Duration>,
        out: &mut Printer<'_>,
    ) -> Result<(), CommandFailure> {
        match self {
            Self::Members(members) => members.run(api, out).await,
            Self::RemoveMember(remove) => remove.run(api, out).await,
            Self::Status(status) => status.run(api, out).await,
            Self::Snapshot(snapshot) => snapshot.run(api, out).await,
            Self::Restore(restore) => Box::pin(restore.run(api, timeout, out)).await,
            Self::Snapshots(snapshots) => snapshots.run(api, out).await,
            Self::Alarms(alarms) => alarms.run(api, out).await,
            Self::Defrag(defrag) => defrag.run(api, timeout, out).await,
            Self::ForfeitLeadership(forfeit) => forfeit.run(api, out).await,
            Self::ClientConfig(client_config) => client_config.run(api, out).await,
        }
    }
}
