//! `operator add`: adds an operator, and writes a context for it.

use std::path::PathBuf;

use clap::Args;
use muster_messages::operator::AddOperatorRequest;
use muster_messages::operator::access::Role;
use muster_types::{OperatorKey, OperatorRole};
use serde::Serialize;

use super::limits::{Lifetime, Nodes, ROLES, lifetime, nodes};
use super::view::{OperatorView, operator_of};
use crate::cli::failure::CommandFailure;
use crate::cli::{candidates, parse};
use crate::client::ApiClient;
use crate::output::{Printer, Render};

/// Add an operator: a name for the audit log, a public key and a role
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  \
    musterctl operator add bob --key PUBLIC --role reader --out for-bob\n  \
    musterctl operator add bob --key PUBLIC --role operator --nodes role=worker --expires 8h")]
pub(crate) struct Add {
    #[arg(value_name = "NAME", value_parser = parse::operator)]
    name: String,
    /// Public key, as `musterctl operator keygen` prints it
    #[arg(long, value_name = "PUBLIC")]
    key: OperatorKey,
    /// Calls that it may make: admin, operator, reader, backup or shutdown
    #[arg(long, value_name = "ROLE", add = candidates::words(ROLES))]
    role: OperatorRole,
    /// The only nodes that it may make calls about: names or role=ROLE. It cannot change the cluster then
    #[arg(long = "nodes", value_name = "NODE,…", value_parser = nodes, default_value = "all")]
    limit: Nodes,
    /// Time after which its access ends
    #[arg(long, value_name = "DURATION", value_parser = lifetime, default_value = "never",
        allow_hyphen_values = true)]
    expires: Lifetime,
    /// Also write a new directory for the operator: a context without a secret, for `context add`
    #[arg(long, value_name = "DIR", value_parser = parse::path)]
    out: Option<PathBuf>,
}

impl Add {
    pub(super) async fn run(
        self,
        api: &mut ApiClient,
        out: &mut Printer<'_>,
    ) -> Result<(), CommandFailure> {
        let message = AddOperatorRequest {
            name: self.name.clone(),
            public_key: self.key.to_string(),
            role: Role::from(self.role).into(),
            nodes: self.limit.into_message(),
            ttl_ms: self.expires.as_millis(),
        };
        let reply = api.add_operator("add the operator", message).await?;
        let operator = operator_of(api, reply.operator)?;
        if let Some(directory) = &self.out {
            api.write_context_for(directory, &self.name)?;
        }
        Ok(out.show(&Added { operator, context: self.out })?)
    }
}

#[derive(Debug, Serialize)]
struct Added {
    operator: OperatorView,
    /// Directory of the new context.
    context: Option<PathBuf>,
}

impl Render for Added {
    fn prose(&self) -> String {
        let OperatorView { name, role, .. } = &self.operator;
        let added = format!("Added the operator {name} as {role}.");
        match &self.context {
            None => added,
            Some(directory) => format!(
                "{added} Give {name} the directory {}, which holds no secret, for `musterctl context add \
                 {} --key FILE`.",
                directory.display(),
                directory.display()
            ),
        }
    }
}
