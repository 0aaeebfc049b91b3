//! `os` and `discover`: media of Muster OS, machines in maintenance mode, and the `node.yaml` of members.

mod adopt;
mod discover;
mod error;
mod identity;
mod image;
mod machine;
mod node_file;
mod recovery;
mod repair;
mod space;
mod worker_file;

use clap::Subcommand;

pub(crate) use self::adopt::Adopt;
pub(crate) use self::discover::{Discover, FoundMachine};
pub(crate) use self::image::{find_image, write_disk};
pub(crate) use self::machine::{MachineAccessOptions, needs_adoption};
pub(crate) use self::recovery::add_encryption;
use super::failure::CommandFailure;
use crate::client::ApiClient;
use crate::context::ContextError;
use crate::output::Printer;

/// Make media of Muster OS, and adopt or repair its machines
#[derive(Debug, Subcommand)]
pub(crate) enum OsCommand {
    Image(image::Image),
    Adopt(Adopt),
    Config(node_file::ReplaceNodeFile),
    /// Decide about a machine that has the disk of a member, or a copy of it
    #[command(subcommand)]
    Identity(identity::IdentityCommand),
    RecoveryKey(recovery::NewRecoveryKey),
    Unlock(recovery::Unlock),
    #[command(flatten)]
    Repair(repair::RepairCommand),
    #[command(flatten)]
    Space(space::SpaceCommand),
}

impl OsCommand {
    pub(crate) const fn takes_node(&self) -> bool {
        matches!(self, Self::Config(_))
    }

    pub(crate) async fn run(
        self,
        context: impl FnOnce() -> Result<crate::context::ClusterContext, ContextError>,
        api: impl FnOnce() -> Result<ApiClient, ContextError>,
        out: &mut Printer<'_>,
    ) -> Result<(), CommandFailure> {
        match self {
            Self::Image(image) => image.run(context(), api, out).await,
            Self::Adopt(adopt) => adopt.run(&mut api()?, out).await,
            Self::Config(replace) => replace.run(&mut api()?, out).await,
            Self::Identity(identity) => identity.run(&mut api()?, out).await,
            Self::RecoveryKey(new) => new.run(out),
            Self::Unlock(unlock) => unlock.run(out),
            Self::Repair(repair) => repair.run(&context()?, out),
            Self::Space(space) => space.run(&context()?, out),
        }
    }
}
