//! `node`: commands on one member.

use clap::{Args, Subcommand};
use muster_messages::hello::NodeRole;
use muster_messages::operator::member::State;
use muster_messages::operator::{
    KubernetesStatusRequest, PlanRemovalReply, PlanRemovalRequest, RemovalCost, RemoveNodeReply,
    RemoveNodeRequest,
};
use serde::Serialize;

use super::admit::Admit;
use super::confirm::{ConfirmError, confirm};
use super::describe::Describe;
use super::failure::CommandFailure;
use super::failure_tolerance::ToleranceChange;
use super::fence::Fence;
use super::members::Members;
use super::removed_keys::{Destroyed, KeyOptions, RemovedKeys, RotationOffer, is_redundant};
use super::roles::{Demote, Promote, Standby};
use super::rollout::CanGo;
use super::{candidates, parse};
use crate::client::ApiClient;
use crate::output::{Printer, Render, non_empty, print_notice, table};

/// List, show, admit, promote, demote, fence and remove members
#[derive(Debug, Subcommand)]
pub(crate) enum NodeCommand {
    /// The same as `members`
    List(Members),
    /// The same as `describe`
    Show(Describe),
    Admit(Admit),
    Promote(Promote),
    Demote(Demote),
    Standby(Standby),
    Fence(Fence),
    Remove(Remove),
    Destroyed(Destroyed),
    CanGo(CanGo),
}

/// Remove a member: closes its sessions, removes it from Raft and etcd, never admits it again
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  \
    musterctl node remove worker-2              a machine that is gone for good\n  \
    musterctl node remove cp-3 --dry-run        what its removal would leave\n  \
    musterctl node remove cp-4 --rotate         and replace the CA keys that it knows\n  \
    musterctl drain worker-1                    first, if it still runs pods\n  \
    musterctl node remove cp-3 --yes            a healthy member, in a script")]
pub(crate) struct Remove {
    /// Name or node id of the member
    #[arg(value_name = "NAME", value_parser = parse::node, add = candidates::members())]
    pub(super) name: String,
    /// Remove it even if etcd is left without a majority, after showing what is lost; refused if
    /// that would end Raft or etcd
    #[arg(long)]
    force: bool,
    /// Show what the removal would leave, or why it would be refused; change nothing
    #[arg(long)]
    dry_run: bool,
    /// Remove it without a question: a member that may be alive, or what --force would lose
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    keys: KeyOptions,
}

impl NodeCommand {
    pub(crate) async fn run(
        self,
        api: &mut ApiClient,
        out: &mut Printer<'_>,
    ) -> Result<(), CommandFailure> {
        match self {
            Self::List(members) => members.run(api, out).await,
            Self::Show(describe) => describe.run(api, out).await,
            Self::Admit(admit) => admit.run(api, out).await,
            Self::Promote(promote) => promote.run(api, out).await,
            Self::Demote(demote) => demote.run(api, out).await,
            Self::Standby(standby) => standby.run(api, out).await,
            Self::Fence(fence) => fence.run(api, out).await,
            Self::Remove(remove) => remove.run(api, out).await,
            Self::Destroyed(destroyed) => destroyed.run(api, out).await,
            Self::CanGo(can_go) => can_go.run(api, out).await,
        }
    }
}

impl Remove {
    pub(super) async fn run(
        self,
        api: &mut ApiClient,
        out: &mut Printer<'_>,
    ) -> Result<(), CommandFailure> {
        let Self { name, force, dry_run, yes, keys } = self;
        let what = "remove the node";
        let mut plan = Plan::ask(api, what, PlanRemovalRequest { node: name, force }).await?;
        if let Some(advice) = advice_to_drain(api, &plan).await {
            out.note(&advice);
        }
        let remaining = plan.failure_tolerance.after.control_planes;
        keys.check(remaining)?;
        if dry_run {
            return Ok(out.show(&plan)?);
        }
        if let Some(reason) = plan.reason_to_confirm() {
            confirm(yes, &reason, &plan.question())?;
        }
        // A node that has stated a cost refuses a greater one by itself.
        if force && !yes && plan.cost.is_none() {
            let now = Plan::ask(api, what, PlanRemovalRequest { node: plan.id, force }).await?;
            if let Some(loss) = now.loss.clone().filter(|_| now.loss != plan.loss) {
                return Err(ConfirmError::Outdated { loss }.into());
            }
            plan = now;
        } else if let Some(loss) = plan.loss.as_ref().filter(|_| yes) {
            print_notice(&format!("With --force: {loss}."));
        }
        // Without a stated loss, the cluster must refuse one that arises from now on.
        let force = plan.loss.is_some();
        let confirmed_loss = plan.loss.unwrap_or_default();
        // Removal by id is idempotent, so it may be repeated when the reply is lost.
        let message =
            RemoveNodeRequest { node: plan.id, force, confirmed_loss, accepted_cost: plan.cost };
        let RemoveNodeReply { name, id, erases_keys } = api.remove_node(what, message).await?;
        let failure_tolerance = plan.failure_tolerance;
        let has_keys = plan.role == NodeRole::ControlPlane.word();
        // An outage is offered only for a lost machine, and no rotation runs after a loss of etcd.
        let is_lost = plan.state != State::Alive.word() && !force;
        let is_offered = has_keys && !yes && (is_redundant(remaining) || is_lost);
        let offer = is_offered.then_some(RotationOffer { name: &name, remaining });
        // The removal is shown also if this step fails.
        let outcome = keys.carry_out(&id, erases_keys, offer, api).await;
        let keys =
            outcome.as_ref().ok().copied().flatten().or(has_keys.then_some(RemovedKeys::Exposed));
        out.show(&Removed { node: RemovedNode { name, id }, failure_tolerance, keys })?;
        outcome.map(drop)
    }
}

/// Returns advice about a running member that takes pods. A cluster that cannot say so gets none.
async fn advice_to_drain(api: &ApiClient, plan: &Plan) -> Option<String> {
    let Plan { name, state, .. } = plan;
    if *state != State::Alive.word() {
        return None;
    }
    let request = KubernetesStatusRequest::default();
    let mut api = api.clone();
    let node = api
        .kubernetes_status("ask for the status of Kubernetes", request)
        .await
        .ok()?
        .nodes
        .into_iter()
        .find(|node| node.name == *name)?;
    node.object?.cordon.is_none().then(|| {
        format!("The removal kills the pods of {name}. Move them first: `musterctl drain {name}`.")
    })
}

/// A removal that the cluster would allow.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct Plan {
    name: String,
    id: String,
    role: String,
    state: String,
    failure_tolerance: ToleranceChange,
    /// The node would erase the cluster's keys.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    erases_keys: bool,
    /// The other voters of Raft, by whether they answer its leader.
    answering: Vec<String>,
    silent: Vec<String>,
    /// The cost of `--force`. None if the removal needs no force.
    loss: Option<String>,
    #[serde(skip)]
    cost: Option<RemovalCost>,
}

impl From<PlanRemovalReply> for Plan {
    fn from(reply: PlanRemovalReply) -> Self {
        let PlanRemovalReply {
            name,
            id,
            erases_keys,
            role,
            state,
            before,
            after,
            answering,
            silent,
            loss,
            cost,
        } = reply;
        let (before, after) = (before.unwrap_or_default(), after.unwrap_or_default());
        let failure_tolerance = ToleranceChange { before: before.into(), after: after.into() };
        Self {
            name,
            id,
            role: NodeRole::word_of(role),
            state: State::word_of(state),
            erases_keys,
            failure_tolerance,
            answering,
            silent,
            loss: non_empty(loss),
            cost,
        }
    }
}

impl Plan {
    async fn ask(
        api: &mut ApiClient,
        what: &'static str,
        message: PlanRemovalRequest,
    ) -> Result<Self, CommandFailure> {
        let reply = api.plan_removal(what, message).await?;
        Ok(reply.into())
    }

    /// Returns the reason for a question before the removal. `None` if there is nothing to lose: the
    /// node is down or was removed before, and no force is needed.
    fn reason_to_confirm(&self) -> Option<String> {
        let Self { name, state, loss, .. } = self;
        let is = |known: State| *state == State::word_of(known.into());
        match loss {
            Some(loss) => Some(loss.clone()),
            None if is(State::Alive) => Some(format!("{name} is a healthy member")),
            None if is(State::Suspect) || is(State::Unknown) => {
                Some(format!("{name} may still run: its state is {state}"))
            }
            None => None,
        }
    }

    fn question(&self) -> String {
        let Self { name, role, state, .. } = self;
        let loss = self.loss.iter().map(|loss| format!("{loss}\n"));
        let left = self.failure_tolerance.describe().map(|text| format!("{text}\n"));
        let erasure = self
            .erases_keys
            .then(|| format!("{name} erases the CA keys and its member of etcd.\n"));
        let before: String = loss.chain(left).chain(erasure).collect();
        format!("{before}Remove {name} ({role}, {state}) permanently?")
    }
}

impl Render for Plan {
    fn text(&self) -> String {
        let Self { name, role, state, failure_tolerance, .. } = self;
        let [control_planes, tolerance] = failure_tolerance.cells();
        let row = [name.clone(), role.clone(), state.clone(), control_planes, tolerance];
        table(["NAME", "ROLE", "STATE", "CONTROL PLANES", "FAILURE TOLERANCE"], [row])
    }

    fn prose(&self) -> String {
        let Self { failure_tolerance, silent, loss, .. } = self;
        let loss = loss.iter().map(|loss| format!("With --force: {loss}. "));
        let silent =
            (!silent.is_empty()).then(|| format!("No answer from {}. ", silent.join(", ")));
        let warning = failure_tolerance.after.warning.iter().map(|why| format!("{why}. "));
        let all: String = loss.chain(silent).chain(warning).collect();
        format!("{all}Nothing was changed.")
    }
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct Removed {
    #[serde(rename = "removed")]
    node: RemovedNode,
    failure_tolerance: ToleranceChange,
    /// None for a worker.
    keys: Option<RemovedKeys>,
}

#[derive(Debug, Serialize)]
struct RemovedNode {
    name: String,
    id: String,
}

impl Render for Removed {
    fn prose(&self) -> String {
        let RemovedNode { name, id } = &self.node;
        let left = self.failure_tolerance.describe().map(|text| format!("\n{text}"));
        let remaining = self.failure_tolerance.after.control_planes;
        let keys = self.keys.map(|keys| format!("\n{}", keys.advice(name, remaining)));
        format!(
            "Removed {name} ({id}). The name is free; the machine must be wiped to join again.{}{}",
            left.unwrap_or_default(),
            keys.unwrap_or_default()
        )
    }
}
