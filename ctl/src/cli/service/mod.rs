//! `services` and `service`: the units of nodes, and `musterd` itself.

mod control;
mod etcd_loss;
mod view;

use std::time::Duration;

use clap::{Args, Subcommand};
use muster_messages::operator::{ListUnitsReply, ListUnitsRequest};

use self::control::{Restart, Start, Stop};
use self::view::UnitsView;
use super::answers::show_answers;
use super::candidates;
use super::failure::{CommandError, CommandFailure, ExitCode};
use super::watch::Watch;
use crate::client::{ApiClient, CallError, NodeAnswers};
use crate::output::Printer;

/// List the units of nodes: the supervised processes, and musterd itself
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  \
    musterctl services                     of the node that answers\n  \
    musterctl services -n all              of every node\n  \
    musterctl services -n role=worker --watch")]
pub(crate) struct Services {
    #[command(flatten)]
    watch: Watch,
}

/// Control one unit
#[derive(Debug, Subcommand)]
pub(crate) enum ServiceCommand {
    /// The same as `services`
    List(Services),
    Status(Status),
    Start(Start),
    Stop(Stop),
    Restart(Restart),
}

/// Show one unit: its process, what it waits for, how it ended last
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  \
    musterctl service status etcd -n cp-2\n  \
    musterctl service status musterd -n all")]
pub(crate) struct Status {
    /// Name of the unit, as `musterctl services` lists it
    #[arg(value_name = "UNIT", add = candidates::units())]
    unit: String,
}

/// Errors of the commands about one unit.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ServiceError {
    #[error("no selected node has a unit {unit:?}\nunits: {known}")]
    Unknown { unit: String, known: String },
}

impl CommandError for ServiceError {
    fn exit_code(&self) -> ExitCode {
        ExitCode::Failed
    }
}

impl ServiceCommand {
    pub(crate) async fn run(
        self,
        api: &mut ApiClient,
        timeout: Option<Duration>,
        out: &mut Printer<'_>,
    ) -> Result<(), CommandFailure> {
        match self {
            Self::List(services) => services.run(api, out).await,
            Self::Status(status) => status.run(api, out).await,
            Self::Start(start) => start.run(api, out).await,
            Self::Stop(stop) => stop.run(api, timeout, out).await,
            Self::Restart(restart) => restart.run(api, timeout, out).await,
        }
    }
}

impl Services {
    pub(crate) async fn run(
        self,
        api: &mut ApiClient,
        out: &mut Printer<'_>,
    ) -> Result<(), CommandFailure> {
        let show =
            async |out: &mut Printer<'_>| show_answers(list_units(api).await?, out, UnitsView::of);
        self.watch.run(out, show).await
    }
}

impl Status {
    async fn run(self, api: &mut ApiClient, out: &mut Printer<'_>) -> Result<(), CommandFailure> {
        let NodeAnswers { answers, failures } = list_units(api).await?;
        let names = answers.iter().flat_map(|(_, reply)| &reply.units).map(|unit| &unit.name);
        let mut known: Vec<_> = names.cloned().collect();
        known.sort();
        known.dedup();
        if failures.is_empty() && !known.contains(&self.unit) {
            let (unit, known) = (self.unit, known.join(", "));
            return Err(ServiceError::Unknown { unit, known }.into());
        }
        let only = |(node, mut reply): (String, ListUnitsReply)| {
            reply.units.retain(|unit| unit.name == self.unit);
            (node, reply)
        };
        let answers = answers.into_iter().map(only).collect();
        show_answers(NodeAnswers { answers, failures }, out, UnitsView::of)
    }
}

/// Asks each selected node for its units.
async fn list_units(api: &mut ApiClient) -> Result<NodeAnswers<ListUnitsReply>, CallError> {
    let what = "list the units";
    api.on_each_node(what, async |api| api.list_units(what, ListUnitsRequest {}).await).await
}
