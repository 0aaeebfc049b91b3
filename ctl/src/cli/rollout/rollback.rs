//! `rollback`: starts a rollout that undoes the last upgrade.

use clap::Args;
use muster_messages::operator::disruption::{self, Kind};

use super::start::Start;
use crate::cli::failure::CommandFailure;
use crate::client::ApiClient;
use crate::output::Printer;

/// Return nodes to the release that they had before the last upgrade, one after the other
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  \
    musterctl rollback --watch\n  \
    musterctl rollback -n worker-1")]
pub(crate) struct Rollback {
    #[command(flatten)]
    start: Start,
}

impl Rollback {
    pub(crate) async fn run(
        self,
        api: &mut ApiClient,
        out: &mut Printer<'_>,
    ) -> Result<(), CommandFailure> {
        self.start.run(Kind::Rollback(disruption::Rollback::default()), api, out).await
    }
}
