//! Commands about the nodes of Kubernetes. They need no kubectl.

mod scheduling;
mod status;

use clap::Subcommand;

pub(crate) use self::scheduling::SchedulingCommand;
use super::failure::CommandFailure;
use crate::client::ApiClient;
use crate::output::Printer;

/// Show Kubernetes on the nodes
#[derive(Debug, Subcommand)]
pub(crate) enum KubernetesCommand {
    Status(status::Status),
}

impl KubernetesCommand {
    pub(crate) async fn run(
        self,
        api: &mut ApiClient,
        out: &mut Printer<'_>,
    ) -> Result<(), CommandFailure> {
        let Self::Status(status) = self;
        status.run(api, out).await
    }
}
