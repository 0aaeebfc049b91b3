//! `debug`: what is needed to judge a cluster that does not work.

mod archive;
mod bundle;
mod capture;
mod container;
mod contents;
mod terminal;

use clap::{Args, Subcommand};

use self::bundle::Bundle;
pub(crate) use self::capture::{BoundedOutputBuffer, CapturedOutput, CommandRunner};
use self::container::Container;
use super::failure::CommandFailure;
use crate::client::ApiClient;
use crate::output::Printer;

/// Run a privileged container on a node, or collect what is needed to judge a cluster
#[derive(Debug, Args)]
#[command(
    subcommand_negates_reqs = true,
    arg_required_else_help = true,
    after_help = "Examples:\n  \
    musterctl debug worker-1 --image busybox -- ls /host/etc\n  \
    musterctl debug worker-1 --image busybox -it -- chroot /host sh\n  \
    musterctl debug bundle"
)]
pub(crate) struct DebugCommand {
    #[command(flatten)]
    container: Container,
    #[command(subcommand)]
    other: Option<Other>,
}

#[derive(Debug, Subcommand)]
enum Other {
    Bundle(Bundle),
}

/// The command lines whose outputs a bundle has.
#[cfg(test)]
pub(super) fn lines() -> impl Iterator<Item = &'static str> {
    [contents::SUMMARY, contents::CLUSTER, contents::NODE]
        .into_iter()
        .flatten()
        .map(|item| item.line)
}

impl DebugCommand {
    /// `run` runs the command lines whose outputs are collected.
    pub(crate) async fn run(
        self,
        api: &mut ApiClient,
        out: &mut Printer<'_>,
        run: CommandRunner,
    ) -> Result<(), CommandFailure> {
        match self.other {
            Some(Other::Bundle(bundle)) if self.container.is_absent() => {
                bundle.run(api, out, run).await
            }
            Some(_) => Err(container::DebugError::Usage.into()),
            None => self.container.run(api, out).await,
        }
    }
}
