//! `operator`: manages the people and machines that may use the cluster.

mod add;
mod keygen;
mod limits;
mod view;

use clap::{Args, Subcommand};
use muster_messages::operator::access::Role;
use muster_messages::operator::change_operator_request::NodeLimit;
use muster_messages::operator::{
    ChangeOperatorRequest, ListOperatorsRequest, RemoveOperatorRequest,
};
use muster_types::OperatorRole;

use self::add::Add;
use self::keygen::Keygen;
use self::limits::{Lifetime, Nodes, ROLES, lifetime, nodes};
use self::view::{Changed, OperatorView, OperatorsView, Removed, operator_of};
use super::failure::CommandFailure;
use super::{candidates, parse};
use crate::client::ApiClient;
use crate::clock::now;
use crate::context::{ClusterContext, ContextError};
use crate::output::Printer;

/// Manage the operators of the cluster: who may use it, and for what
#[derive(Debug, Subcommand)]
pub(crate) enum OperatorCommand {
    Keygen(Keygen),
    Add(Add),
    /// List the operators with their public keys
    #[command(after_help = "Examples:\n  musterctl operator list")]
    List,
    Change(Change),
    /// Remove an operator at once; its open calls end
    #[command(after_help = "Examples:\n  musterctl operator remove bob")]
    Remove {
        #[arg(value_name = "NAME", value_parser = parse::operator, add = candidates::operators())]
        name: String,
    },
}

/// Change the role, the nodes or the lifetime of an operator at once, also for its open calls
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  \
    musterctl operator change bob --role operator\n  \
    musterctl operator change bob --nodes cp-1,role=worker --expires 8h\n  \
    musterctl operator change bob --nodes all --expires never")]
#[group(id = "change", required = true, multiple = true, args = ["role", "limit", "expires"])]
pub(crate) struct Change {
    #[arg(value_name = "NAME", value_parser = parse::operator, add = candidates::operators())]
    name: String,
    /// New role: admin, operator, reader, backup or shutdown
    #[arg(long, value_name = "ROLE", add = candidates::words(ROLES))]
    role: Option<OperatorRole>,
    /// The only nodes that it may make calls about: names or role=ROLE; `all` ends the limit
    #[arg(long = "nodes", value_name = "NODE,…", value_parser = nodes)]
    limit: Option<Nodes>,
    /// Time from now on after which its access ends; `never` for none
    #[arg(long, value_name = "DURATION", value_parser = lifetime, allow_hyphen_values = true)]
    expires: Option<Lifetime>,
}

impl OperatorCommand {
    /// Runs the command. `context` opens the selected context, `api` its cluster.
    pub(crate) async fn run(
        self,
        context: impl FnOnce() -> Result<ClusterContext, ContextError>,
        api: impl FnOnce() -> Result<ApiClient, ContextError>,
        out: &mut Printer<'_>,
    ) -> Result<(), CommandFailure> {
        match self {
            Self::Keygen(keygen) => keygen.run(context, out),
            Self::Add(add) => add.run(&mut api()?, out).await,
            Self::List => {
                let what = "list the operators";
                let reply = api()?.list_operators(what, ListOperatorsRequest {}).await?;
                let operators = reply.operators.into_iter().map(OperatorView::from).collect();
                Ok(out.show(&OperatorsView { now: now(), operators })?)
            }
            Self::Change(change) => change.run(&mut api()?, out).await,
            Self::Remove { name } => {
                let (api, what) = (&mut api()?, "remove the operator");
                let message = RemoveOperatorRequest { name };
                let reply = api.remove_operator(what, message).await?;
                Ok(out.show(&Removed { removed: operator_of(api, reply.operator)? })?)
            }
        }
    }
}

impl Change {
    async fn run(self, api: &mut ApiClient, out: &mut Printer<'_>) -> Result<(), CommandFailure> {
        let message = ChangeOperatorRequest {
            name: self.name,
            role: self.role.map_or(Role::Unspecified, Role::from).into(),
            limit: self.limit.map(|nodes| NodeLimit { nodes: nodes.into_message() }),
            ttl_ms: self.expires.map(Lifetime::as_millis),
        };
        let reply = api.change_operator("change the operator", message).await?;
        Ok(out.show(&Changed { operator: operator_of(api, reply.operator)? })?)
    }
}
