//! `context`: the clusters known to this user.

use std::path::PathBuf;

use clap::Subcommand;
use serde::Serialize;

use super::confirm::confirm;
use super::failure::{CommandFailure, summary};
use super::{candidates, parse};
use crate::client::parse_endpoint;
use crate::context::{ClusterContext, ContextError, ContextStore};
use crate::local::ClusterRecord;
use crate::output::{Printer, Render, or_dash, print_notice, table};

/// Manage the clusters known to this user
#[derive(Debug, Subcommand)]
pub(crate) enum ContextCommand {
    /// List the contexts
    #[command(after_help = "Examples:\n  musterctl context list")]
    List,
    /// Print the name of the current context
    #[command(after_help = "Examples:\n  musterctl context current")]
    Current,
    /// Make a context the current one
    #[command(after_help = "Examples:\n  musterctl context use prod")]
    Use {
        #[arg(value_name = "NAME", add = candidates::contexts())]
        name: String,
    },
    /// Show a context: the current one, or the one of --context
    #[command(after_help = "Examples:\n  musterctl context show")]
    Show,
    /// Give a context another name
    #[command(after_help = "Examples:\n  musterctl context rename lab staging")]
    Rename {
        #[arg(value_name = "NAME", add = candidates::contexts())]
        name: String,
        #[arg(value_name = "NEW_NAME")]
        to: String,
    },
    /// Import a context that `musterctl init` wrote; -e adds endpoints
    #[command(after_help = "Examples:\n  \
        musterctl context add ./prod -e 10.0.0.11       with an address of a node\n  \
        musterctl context add ./prod --name production\n  \
        musterctl context add ./bob --key bob.key       what `operator add --out` wrote, with your key")]
    Add {
        /// The directory, or the context.yaml in it
        #[arg(value_name = "DIR", value_parser = parse::path)]
        from: PathBuf,
        /// Name of the imported context [default: the cluster's name]
        #[arg(long, value_name = "NAME")]
        name: Option<String>,
        /// File with the operator key [default: operator.key in DIR]
        #[arg(long, value_name = "FILE", value_parser = parse::path)]
        key: Option<PathBuf>,
    },
    /// Set the endpoints of the current context, or of the one of --context
    #[command(after_help = "Examples:\n  musterctl context endpoints 10.0.0.11 10.0.0.12")]
    Endpoints {
        #[arg(value_name = "ADDRESS[:PORT]", required = true, value_parser = parse_endpoint)]
        addresses: Vec<String>,
    },
    /// Delete a context and its private keys
    #[command(after_help = "Examples:\n  musterctl context remove lab")]
    Remove {
        #[arg(value_name = "NAME", add = candidates::contexts())]
        name: String,
        /// Delete it without a question
        #[arg(long)]
        yes: bool,
    },
}

impl ContextCommand {
    pub(crate) fn run(
        self,
        store: &ContextStore,
        selected: Option<&str>,
        endpoints: &[String],
        out: &mut Printer<'_>,
    ) -> Result<(), CommandFailure> {
        match self {
            Self::List => return Ok(out.show(&list(store)?)?),
            Self::Current => return Ok(out.show(&Current { name: store.open(None)?.name })?),
            Self::Use { name } => {
                store.set_current(&name)?;
                out.note(&format!("The current context is {name}."));
            }
            Self::Show => {
                let context = store.open(selected)?;
                return Ok(out.show(&Shown::of(&context)?)?);
            }
            Self::Rename { name, to } => {
                store.rename(&name, &to)?;
                out.note(&format!("The context {name} is now {to}. If kubectl uses it, run `musterctl kubeconfig --context {to}` again."));
            }
            Self::Add { from, name, key } => {
                let given = from.to_string_lossy().into_owned();
                let context = ClusterContext::load(&from, &given)?;
                let name = name.unwrap_or_else(|| context.description.cluster_name.clone());
                store.add(&context, &name, endpoints, key.as_deref())?;
                let previous = store.set_current(&name)?;
                out.note(&format!("Added the context {name}, now the current one."));
                report_context_switch(&name, previous.as_deref());
            }
            Self::Endpoints { addresses } => {
                let mut context = store.open(selected)?;
                context.set_endpoints(addresses)?;
                out.note(&format!("Set the endpoints of {}.", context.name));
            }
            Self::Remove { name, yes } => {
                let directory = store.existing_directory(&name)?;
                // A copy, a damaged context, or one whose cluster is gone, can be removed.
                let local = store.open(Some(&name)).ok().and_then(|known| known.description.local);
                let record = local.and_then(|local| ClusterRecord::read(&local).ok());
                if record.is_some_and(|record| record.name == name) {
                    return Err(ContextError::Local { name }.into());
                }
                let reason = format!("the context {name} holds an operator key");
                let question = format!(
                    "{reason}. Delete {}? Without a copy of the key, or another operator's, the \
                     cluster cannot be operated.",
                    directory.display()
                );
                confirm(yes, &reason, &question)?;
                remove_context(store, &name)?;
                out.note(&format!("Removed the context {name}."));
            }
        }
        Ok(())
    }
}

/// Removes a context. Reports on standard error if the next commands go to another cluster.
pub(super) fn remove_context(store: &ContextStore, name: &str) -> Result<(), ContextError> {
    let current = || store.open(None).ok().map(|context| context.name);
    let before = current();
    store.remove(name)?;
    if let Some(now) = current().filter(|now| Some(now) != before.as_ref()) {
        print_notice(&format!("the current context is now {now}"));
    }
    Ok(())
}

/// Reports on standard error that the current context changed, and how to switch back.
pub(super) fn report_context_switch(now: &str, previous: Option<&str>) {
    if let Some(previous) = previous {
        print_notice(&format!(
            "the current context is now {now} (was {previous}); `musterctl context use {previous}` goes \
             back"
        ));
    }
}

fn list(store: &ContextStore) -> Result<Contexts, CommandFailure> {
    let current = store.open(None).ok().map(|context| context.name);
    let mut contexts = Vec::new();
    for name in store.names()? {
        match store.open(Some(&name)) {
            Ok(ClusterContext { name, description, .. }) => contexts.push(Listed {
                current: current.as_ref() == Some(&name),
                name,
                cluster_name: description.cluster_name,
                operator: description.operator,
                endpoints: description.endpoints,
                pinned: description.cluster_id.is_some(),
            }),
            Err(error) => {
                print_notice(&format!("warning: {name} is left out: {}", summary(&error)));
            }
        }
    }
    Ok(Contexts { contexts })
}

#[derive(Debug, Serialize)]
struct Current {
    name: String,
}

impl Render for Current {
    fn text(&self) -> String {
        self.name.clone()
    }
}

#[derive(Debug, Serialize)]
struct Contexts {
    contexts: Vec<Listed>,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct Listed {
    name: String,
    current: bool,
    cluster_name: String,
    operator: String,
    endpoints: Vec<String>,
    pinned: bool,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct Shown {
    name: String,
    directory: PathBuf,
    cluster_name: String,
    cluster_id: Option<String>,
    operator: String,
    public_key: String,
    endpoints: Vec<String>,
    learned: Vec<String>,
    pinned: bool,
    local: Option<PathBuf>,
}

impl Shown {
    fn of(context: &ClusterContext) -> Result<Self, CommandFailure> {
        let public_key = context.identity()?.public_key().to_string();
        let description = context.description.clone();
        Ok(Self {
            name: context.name.clone(),
            directory: context.directory.clone(),
            cluster_name: description.cluster_name,
            cluster_id: description.cluster_id.map(|id| id.to_string()),
            operator: description.operator,
            public_key,
            endpoints: description.endpoints,
            learned: description.learned,
            pinned: description.cluster_id.is_some(),
            local: description.local,
        })
    }
}

impl Render for Contexts {
    fn text(&self) -> String {
        if self.contexts.is_empty() {
            return String::new();
        }
        let rows = self.contexts.iter().map(|c| {
            [
                if c.current { "*" } else { "" }.to_owned(),
                c.name.clone(),
                c.cluster_name.clone(),
                c.operator.clone(),
                or_dash(c.endpoints.join(" ")),
                if c.pinned { "pinned" } else { "not pinned yet" }.to_owned(),
            ]
        });
        table(["", "NAME", "CLUSTER", "OPERATOR", "ENDPOINTS", "TRUST"], rows)
    }

    fn prose(&self) -> String {
        if self.contexts.is_empty() {
            return "There is no context yet: `musterctl init` or `musterctl context add` creates one."
                .to_owned();
        }
        String::new()
    }
}

impl Render for Shown {
    fn text(&self) -> String {
        let trust = self.cluster_id.clone().unwrap_or_else(|| "not pinned yet".to_owned());
        let rows = [
            ["context", self.name.as_str()],
            ["directory", &self.directory.display().to_string()],
            ["cluster", &self.cluster_name],
            ["cluster id", &trust],
            ["operator", &self.operator],
            ["public key", &self.public_key],
            ["endpoints", &or_dash(self.endpoints.join(" "))],
            ["learned", &or_dash(self.learned.join(" "))],
        ]
        .map(|[name, value]| format!("{name:<10}  {value}"));
        rows.join("\n")
    }
}
