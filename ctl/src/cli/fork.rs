//! `recover --keep`: chooses between two histories, after a disk was restored.

use muster_messages::operator::{PlanRecoveryRequest, RecoverRequest, RecoveryPlan};
use muster_types::text::sanitize;
use serde::Serialize;

use super::confirm::confirm;
use super::failure::{CommandError, CommandFailure, ExitCode};
use crate::client::ApiClient;
use crate::clock;
use crate::output::{Printer, Render};

/// The node has ignored the choice.
#[derive(Debug, thiserror::Error)]
#[error(
    "the node that has answered is too old for --keep, so nothing was changed\n\
     try: the same with the --endpoint of a newer node"
)]
struct TooOld;

impl CommandError for TooOld {
    fn exit_code(&self) -> ExitCode {
        ExitCode::Failed
    }
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct Choice {
    kept: String,
    /// The nodes that set their data aside.
    giving_up: Vec<String>,
    /// `None` if a node of 0.2.0 has the other history.
    loss: Option<Loss>,
    dry_run: bool,
}

/// The counts are lower bounds.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct Loss {
    etcd_writes: u32,
    actions: u32,
    changed_at: Option<String>,
}

pub(super) async fn keep(
    keep: String,
    dry_run: bool,
    yes: bool,
    api: &mut ApiClient,
    out: &mut Printer<'_>,
) -> Result<(), CommandFailure> {
    let request = PlanRecoveryRequest { keep: keep.clone() };
    let plan = api.plan_recovery("plan the choice", request).await?.plan;
    let RecoveryPlan { code, giving_up, loss, .. } =
        plan.filter(|plan| !plan.giving_up.is_empty()).ok_or(TooOld)?;
    let loss = loss.map(|loss| Loss {
        etcd_writes: loss.etcd_writes,
        actions: loss.actions,
        changed_at: clock::rfc3339(loss.changed_ms),
    });
    let choice = Choice { kept: keep.clone(), giving_up, loss, dry_run };
    if !dry_run {
        let loss = choice.loss();
        let question = format!("If you keep the data of {keep}, {loss}. Continue?");
        confirm(yes, &loss, &question)?;
        api.recover("keep those data", RecoverRequest { code, keep }).await?;
    }
    Ok(out.show(&choice)?)
}

impl Choice {
    fn loss(&self) -> String {
        let counts =
            self.loss.as_ref().map_or_default(|Loss { etcd_writes, actions, changed_at }| {
                let until = changed_at.as_ref().map_or_default(|time| format!(", until {time}"));
                format!(" (at least {etcd_writes} writes to etcd and {actions} actions{until})")
            });
        let nodes = sanitize(&self.giving_up.join(", "));
        format!("the cluster loses the changes that are only on {nodes}{counts}")
    }
}

impl Render for Choice {
    fn prose(&self) -> String {
        let (kept, loss) = (&self.kept, self.loss());
        if self.dry_run {
            return format!("With the data of {kept}, {loss}.\nNothing was changed.");
        }
        format!(
            "The data of {kept} continue, and {loss}.\n\
             Those nodes keep their former data in `etcd/set-aside-*` and `raft/set-aside-*` of their state \
             directories. Next:\n\
             - `musterctl health --wait`\n\
             - Compare `musterctl audit` with your last changes, and repeat the missing ones, above all revocations."
        )
    }
}
