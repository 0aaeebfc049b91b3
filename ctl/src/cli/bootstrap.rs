//! `bootstrap`: permits machines to found the cluster, and waits until they have.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use muster_config::{ConfigDocument, MAX_BYTES};
use muster_pki::token::Token;
use muster_poll::Poller;
use muster_types::NodeId;
use serde::Serialize;
use tokio::time::Instant;

use super::confirm::{confirm, has_terminal};
use super::failure::{CommandError, CommandFailure, ExitCode};
use super::init::NODE_FILE;
use super::parse;
use crate::client::permit::{self, PermitObstacle};
use crate::client::{ApiClient, CALL_TIMEOUT, CallError, FirstContact};
use crate::context::{BACKUP_KEY, ClusterContext, TrustAnchor};
use crate::output::{Printer, ProgressDisplay, Render};
use crate::{clock, files};

/// Default limit: machines may still be booting.
const WAIT_TIMEOUT: Duration = Duration::from_mins(2);

const CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// Time for a node of the pinned cluster to show that it exists.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(3);

/// Permit waiting machines to found the cluster, and wait for it. The first contact of any command permits that too
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  \
    musterctl bootstrap\n  \
    musterctl bootstrap --again                 the cluster is gone for good; found a new one")]
pub(crate) struct Bootstrap {
    /// Found a cluster although this context, or a machine, has had one
    #[arg(long)]
    again: bool,
    /// The machines' node.yaml, if the context no longer has their token
    #[arg(long, value_name = "FILE", value_parser = parse::path)]
    config: Option<PathBuf>,
    /// Do not ask on a terminal
    #[arg(long)]
    yes: bool,
}

#[derive(Debug, thiserror::Error)]
enum BootstrapError {
    #[error(
        "no cluster was founded, because it could be a second one: {0}\n\
         try: start the cluster's machines; if that cluster is gone for good, or has never existed, \
         `musterctl bootstrap --again`"
    )]
    MayExist(PermitObstacle),
    #[error(
        "the cluster exists, and a node of it answers; nothing was founded\n\
         try: `musterctl status`; to found a new one, first wipe or switch off all of its machines"
    )]
    Exists,
    #[error(
        "the context no longer has the machines' token\ntry: --config FILE, with their node.yaml"
    )]
    NoToken,
    #[error("{0}")]
    Config(String),
}

impl CommandError for BootstrapError {
    fn exit_code(&self) -> ExitCode {
        match self {
            Self::MayExist(_) | Self::Exists => ExitCode::Failed,
            Self::NoToken | Self::Config(_) => ExitCode::Config,
        }
    }
}

impl Bootstrap {
    pub(crate) async fn run(
        self,
        api: &mut ApiClient,
        timeout: Option<Duration>,
        out: &mut Printer<'_>,
    ) -> Result<(), CommandFailure> {
        let deadline = Instant::now() + timeout.unwrap_or(WAIT_TIMEOUT);
        if let Some(pinned) = api.context().anchor()? {
            match (api.any_node_answers(ANSWER_TIMEOUT).await, self.again) {
                (true, true) => return Err(BootstrapError::Exists.into()),
                (true, false) => return Ok(out.show(&Founded::of(api.context(), &pinned))?),
                (false, false) => {
                    return Err(BootstrapError::MayExist(PermitObstacle::NoRight).into());
                }
                (false, true) => {}
            }
        }
        let token = self.token(api.context())?;
        let anchor = if self.again {
            self.rebuild(api, &token, deadline).await?
        } else {
            until_founded(api, &token, None, deadline).await?
        };
        api.context_mut().pin(&anchor)?;
        if self.again {
            let backup_key = self.first_backup_key(api.context());
            api.context_mut().update(|description| {
                description.owes_release_keys = !description.release_keys.is_empty();
                description.owed_backup_key = backup_key.or(description.owed_backup_key.take());
            })?;
        }
        Ok(out.show(&Founded::of(api.context(), &anchor))?)
    }

    /// Returns the public part of the key of `init`. If its file is gone, `health` names the command that sets one.
    fn first_backup_key(&self, context: &ClusterContext) -> Option<String> {
        let beside = self.config.as_ref().map(|config| config.with_file_name(BACKUP_KEY));
        let own = context.directory.join(BACKUP_KEY);
        let places = [beside, Some(own), context.description.backup_key_file.clone()];
        let read = |path: PathBuf| muster_age::public_key_of(&files::read(&path, MAX_BYTES).ok()?);
        places.into_iter().flatten().find_map(read)
    }

    fn token(&self, context: &ClusterContext) -> Result<Token, CommandFailure> {
        let beside = || Some(context.directory.join(NODE_FILE)).filter(|path| path.exists());
        let path = match (self.config.clone(), context.founding_token()?) {
            (None, Some(token)) => return Ok(token),
            (given, _) => given.or_else(beside).ok_or(BootstrapError::NoToken)?,
        };
        let text = files::read(&path, MAX_BYTES)?;
        let check = |text: &str| text.trim().parse::<Token>().map(drop).map_err(|e| e.to_string());
        let any_name = "any".parse().expect("a node name");
        let config = ConfigDocument::parse(&text, &check)
            .and_then(|document| document.effective(&any_name))
            .map_err(|error| BootstrapError::Config(error.in_file(&path.display().to_string())))?;
        Ok(config.token.expose().trim().parse().expect("the document's check has parsed it"))
    }

    async fn rebuild(
        &self,
        api: &mut ApiClient,
        token: &Token,
        deadline: Instant,
    ) -> Result<TrustAnchor, CommandFailure> {
        let before = api.context().description.clone();
        let is_under_way = before.bootstrap.as_ref().is_some_and(|permit| permit.is_rebuild);
        confirm(
            self.yes || !has_terminal(),
            "it founds a new cluster",
            "This founds a new, empty cluster, and the context forgets the former one. If machines of the former \
             cluster return, there are two clusters. Is it gone for good?",
        )?;
        match api.first_contact(token, Instant::now() + CALL_TIMEOUT).await? {
            // The machines may have founded it inside their window, or after an earlier call.
            FirstContact::Cluster(anchor)
                if before.cluster_id.map_or(is_under_way, |pinned| pinned != anchor.cluster_id) =>
            {
                return Ok(anchor);
            }
            FirstContact::Cluster(_) => return Err(BootstrapError::Exists.into()),
            FirstContact::Pending(survey) if survey.has_cluster && !is_under_way => {
                return Err(BootstrapError::Exists.into());
            }
            FirstContact::Pending(_) => {}
        }
        api.context_mut().update(|description| {
            let permit = description.bootstrap.get_or_insert_default();
            permit.is_rebuild = true;
            permit::renew(permit, clock::now().into());
        })?;
        let given_up = before.bootstrap.map(|permit| permit.founders);
        let anchor = until_founded(api, token, given_up, deadline).await?;
        if before.cluster_id == Some(anchor.cluster_id) {
            api.context_mut().update(|description| description.bootstrap = None)?;
            return Err(BootstrapError::Exists.into());
        }
        Ok(anchor)
    }
}

/// `given_up` are the founders of an earlier permit, which are forgotten if they stand in the way.
async fn until_founded(
    api: &mut ApiClient,
    token: &Token,
    given_up: Option<BTreeSet<NodeId>>,
    deadline: Instant,
) -> Result<TrustAnchor, CommandFailure> {
    let mut progress = ProgressDisplay::new();
    let poller = Poller::until(CHECK_INTERVAL, deadline);
    let outcome = loop {
        let survey = match api.first_contact(token, Instant::now() + CALL_TIMEOUT).await {
            Ok(FirstContact::Cluster(anchor)) => break Ok(anchor),
            Ok(FirstContact::Pending(survey)) => survey,
            Err(error) => break Err(error.into()),
        };
        let named = api.context().description.bootstrap.as_ref().map(|permit| &permit.founders);
        match survey.obstacle {
            Some(PermitObstacle::UsedUp) if named == given_up.as_ref() => {
                api.context_mut().update(|description| {
                    description.bootstrap.iter_mut().for_each(|permit| permit.founders.clear());
                })?;
            }
            Some(obstacle) => break Err(BootstrapError::MayExist(obstacle).into()),
            None => {}
        }
        for node in &survey.nodes {
            progress.update(&node.name, &format!("waits for {}", node.waiting_for));
        }
        let error = CallError::from(survey);
        if !error.is_transient() || !poller.next_attempt().await {
            break Err(error.into());
        }
    };
    progress.finish();
    outcome
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct Founded {
    cluster_name: String,
    cluster_id: String,
    #[serde(skip)]
    is_from_backup: bool,
}

impl Founded {
    fn of(context: &ClusterContext, anchor: &TrustAnchor) -> Self {
        let cluster_name = context.description.cluster_name.clone();
        let is_from_backup = context.description.rebuild.is_some();
        Self { cluster_name, cluster_id: anchor.cluster_id.to_string(), is_from_backup }
    }
}

impl Render for Founded {
    fn prose(&self) -> String {
        let Self { cluster_name, cluster_id, is_from_backup } = self;
        let next = if *is_from_backup { "musterctl restore" } else { "musterctl health --wait" };
        format!("The cluster {cluster_name} ({cluster_id}) exists. Next: {next}")
    }
}
