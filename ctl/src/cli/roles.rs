//! `node promote`, `node demote` and `node standby`.

use std::time::Duration;

use clap::Args;
use muster_messages::hello::NodeRole;
use muster_messages::operator::member::EtcdMemberPhase;
use muster_messages::operator::{
    ChangeRoleReply, ChangeRoleRequest, PlanStandbyRequest, RoleSettings, SetStandbyReply,
    SetStandbyRequest,
};
use muster_poll::Poller;
use muster_types::text::sanitize;
use serde::Serialize;

use super::confirm::{ConfirmError, confirm, confirm_removals, list_removals};
use super::failure::{CommandError, CommandFailure, ExitCode};
use super::{candidates, parse};
use crate::client::{ApiClient, CallError};
use crate::clock::format_span;
use crate::output::{Printer, Render, non_empty};

/// Time limit for a promoted node to vote in Raft and etcd. It gets all of etcd's data first.
const PROMOTION_TIMEOUT: Duration = Duration::from_mins(5);

/// Time limit of a call in which a worker checks itself, unless `--timeout` gives one. A busy machine gets a minute.
const CHECK_TIMEOUT: Duration = Duration::from_secs(90);

const CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// Make a worker a control-plane node, which gets the keys of the CAs; its pods keep running
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  \
    musterctl node promote node-4 --dry-run     the settings that it would gain and lose\n  \
    musterctl node promote node-4")]
pub(crate) struct Promote {
    /// Name or node id of the worker
    #[arg(value_name = "NAME", value_parser = parse::node, add = candidates::members())]
    name: String,
    /// Check it, and change nothing
    #[arg(long)]
    dry_run: bool,
    /// Do not wait until the node votes in Raft and etcd
    #[arg(long)]
    no_wait: bool,
    /// Remove the settings, disks and interfaces that the node has only as a worker, without a question
    #[arg(long)]
    yes: bool,
    #[arg(from_global)]
    timeout: Option<Duration>,
}

/// Make a control-plane node a worker, which erases its Raft and etcd data and the CA keys; its pods keep running
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  musterctl node demote node-1     also for a machine that is off"
)]
pub(crate) struct Demote {
    /// Name or node id of the control-plane node
    #[arg(value_name = "NAME", value_parser = parse::node, add = candidates::members())]
    name: String,
    /// Check it, and change nothing
    #[arg(long)]
    dry_run: bool,
    /// Do not ask if the node loses settings, disks or interfaces, or if fewer than three control-plane nodes remain
    #[arg(long)]
    yes: bool,
}

/// Let the cluster promote a worker when a control-plane node stays silent for cluster.healing.gracePeriod
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  \
    musterctl node standby node-4            `musterctl members` shows the standbys\n  \
    musterctl node standby node-4 --remove")]
pub(crate) struct Standby {
    /// Name or node id of the worker
    #[arg(value_name = "NAME", value_parser = parse::node, add = candidates::members())]
    name: String,
    /// The worker is no standby any more
    #[arg(long)]
    remove: bool,
    /// Check it, and change nothing
    #[arg(long)]
    dry_run: bool,
    /// Let a promotion remove the settings that the node has only as a worker, without a question
    #[arg(long)]
    yes: bool,
    #[arg(from_global)]
    timeout: Option<Duration>,
}

#[derive(Debug, thiserror::Error)]
#[error("{0} is promoted, but does not vote in Raft and etcd yet\ntry: musterctl health")]
struct NoVoteYet(String);

impl CommandError for NoVoteYet {
    fn exit_code(&self) -> ExitCode {
        ExitCode::NotReady
    }
}

impl Promote {
    pub(super) async fn run(
        self,
        api: &mut ApiClient,
        out: &mut Printer<'_>,
    ) -> Result<(), CommandFailure> {
        let usual_timeout = api.timeout();
        api.set_timeout(self.timeout.unwrap_or(CHECK_TIMEOUT));
        let plan = change(api, self.name, NodeRole::ControlPlane, Attempt::DryRun).await?;
        if self.dry_run {
            return Ok(out.show(&plan)?);
        }
        let version = plan.settings.ask_for_consent(self.yes, &plan.heading())?;
        let done =
            change(api, plan.id.clone(), NodeRole::ControlPlane, Attempt::At(version)).await?;
        let changed = done.after(plan);
        api.set_timeout(usual_timeout);
        let poller = Poller::new(CHECK_INTERVAL, PROMOTION_TIMEOUT);
        while !(self.no_wait || votes(api, &changed.id).await?) {
            if !poller.next_attempt().await {
                return Err(NoVoteYet(changed.name).into());
            }
        }
        Ok(out.show(&changed)?)
    }
}

async fn votes(api: &mut ApiClient, id: &str) -> Result<bool, CallError> {
    let members = api.list_members().await?.members;
    Ok(members
        .iter()
        .any(|one| one.id == id && one.raft_voter && one.etcd() == EtcdMemberPhase::Voter))
}

impl Demote {
    pub(super) async fn run(
        self,
        api: &mut ApiClient,
        out: &mut Printer<'_>,
    ) -> Result<(), CommandFailure> {
        let plan = change(api, self.name, NodeRole::Worker, Attempt::DryRun).await?;
        if self.dry_run {
            return Ok(out.show(&plan)?);
        }
        let version = plan.settings.ask_for_consent(self.yes, &plan.heading())?;
        if plan.changed && plan.control_planes < 3 {
            let reason = format!("without {}, the control plane tolerates no failure", plan.name);
            confirm(
                self.yes,
                &reason,
                &format!(
                    "Without {}, the control plane tolerates no failure. Demote it?",
                    plan.name
                ),
            )?;
        }
        let done = change(api, plan.id.clone(), NodeRole::Worker, Attempt::At(version)).await?;
        Ok(out.show(&done.after(plan))?)
    }
}

/// What a node gains and loses with the other role.
#[derive(Debug, Default, Serialize)]
struct SettingsChange {
    gains: Vec<String>,
    changes: Vec<String>,
    /// All that needs consent.
    removals: Vec<String>,
    #[serde(skip)]
    config_version: u64,
}

impl From<RoleSettings> for SettingsChange {
    fn from(RoleSettings { gains, changes, removals, config_version }: RoleSettings) -> Self {
        Self { gains, changes, removals, config_version }
    }
}

impl SettingsChange {
    /// Asks if the node loses anything. Returns the version of the configuration that the answer is for; 0 for any.
    fn ask_for_consent(&self, yes: bool, heading: &str) -> Result<u64, ConfirmError> {
        if yes {
            return Ok(0);
        }
        let context: Vec<_> = [heading.to_owned()].into_iter().chain(self.additions()).collect();
        confirm_removals(&self.removals, &context.join("\n"))?;
        Ok(self.config_version)
    }

    fn additions(&self) -> impl Iterator<Item = String> {
        let gains = self.gains.iter().map(|path| format!("adds {}", sanitize(path)));
        gains.chain(self.changes.iter().map(|path| format!("changes {}", sanitize(path))))
    }

    /// Returns the heading and a line for each setting. Empty if no setting changes.
    fn text(&self, heading: &str) -> String {
        let mut lines: Vec<_> = self.additions().collect();
        lines.extend(non_empty(list_removals(&self.removals)));
        if lines.is_empty() { String::new() } else { format!("{heading}\n{}", lines.join("\n")) }
    }
}

#[derive(Debug, Clone, Copy)]
enum Attempt {
    DryRun,
    /// The change, if this version of the configuration is current; 0 for any.
    At(u64),
}

async fn change(
    api: &mut ApiClient,
    node: String,
    role: NodeRole,
    attempt: Attempt,
) -> Result<RoleChange, CallError> {
    let dry_run = matches!(attempt, Attempt::DryRun);
    let if_config_version = match attempt {
        Attempt::DryRun => 0,
        Attempt::At(version) => version,
    };
    let message = ChangeRoleRequest { node, role: role.into(), dry_run, if_config_version };
    let ChangeRoleReply { name, id, changed, control_planes, settings } =
        api.change_role("change the role", message).await?;
    let unknown = || {
        let any =
            "any setting that the node has only for its role (musterd is too old to list them)";
        let removals = changed.then(|| any.to_owned()).into_iter().collect();
        SettingsChange { removals, ..SettingsChange::default() }
    };
    Ok(RoleChange {
        name,
        id,
        role: NodeRole::word_of(role.into()),
        changed,
        dry_run,
        control_planes,
        settings: settings.map_or_else(unknown, SettingsChange::from),
    })
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct RoleChange {
    name: String,
    id: String,
    role: String,
    changed: bool,
    dry_run: bool,
    control_planes: u32,
    #[serde(flatten)]
    settings: SettingsChange,
}

impl RoleChange {
    fn heading(&self) -> String {
        format!("{} as a {} node:", self.name, self.role)
    }

    /// The node that has answered may be the demoted one, and then the reply is that of a repetition.
    fn after(self, plan: Self) -> Self {
        if self.changed {
            self
        } else {
            Self { changed: plan.changed, settings: plan.settings, ..self }
        }
    }
}

impl Render for RoleChange {
    fn text(&self) -> String {
        self.settings.text(&self.heading())
    }

    fn prose(&self) -> String {
        let Self { name, role, changed, dry_run, control_planes, .. } = self;
        let size = muster_types::text::counted(*control_planes as usize, "node");
        match (changed, dry_run) {
            (false, _) => format!("Nothing to do: {name} is a {role} node."),
            (true, true) => format!(
                "{name} can become a {role} node. The control plane would have {size}. Nothing was changed."
            ),
            (true, false) => format!("{name} is a {role} node now. The control plane has {size}."),
        }
    }
}

impl Standby {
    pub(super) async fn run(
        self,
        api: &mut ApiClient,
        out: &mut Printer<'_>,
    ) -> Result<(), CommandFailure> {
        api.set_timeout(self.timeout.unwrap_or(CHECK_TIMEOUT));
        let (node, is_standby) = (self.name.clone(), !self.remove);
        let mut message = SetStandbyRequest { node, is_standby, if_config_version: 0 };
        if self.dry_run || is_standby && !self.yes {
            let request = PlanStandbyRequest { change: Some(message.clone()) };
            let reply = api.plan_standby("check the standby", request).await?;
            let plan = self.view(reply.outcome.unwrap_or_default());
            if self.dry_run {
                return Ok(out.show(&plan)?);
            }
            message.if_config_version = plan.settings.ask_for_consent(self.yes, &plan.heading)?;
        }
        let reply = api.set_standby("change the standbys", message).await?;
        Ok(out.show(&self.view(reply))?)
    }

    fn view(&self, reply: SetStandbyReply) -> StandbyChange {
        let SetStandbyReply { standbys, grace_period_ms, settings, obstacle } = reply;
        StandbyChange {
            standbys,
            grace_period_ms: Some(grace_period_ms).filter(|millis| *millis != 0),
            dry_run: self.dry_run,
            heading: format!(
                "{} as a control-plane node, once the cluster promotes it:",
                self.name
            ),
            settings: settings.map_or_default(SettingsChange::from),
            obstacle: non_empty(obstacle),
        }
    }
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct StandbyChange {
    standbys: Vec<String>,
    grace_period_ms: Option<u64>,
    dry_run: bool,
    #[serde(skip)]
    heading: String,
    #[serde(flatten)]
    settings: SettingsChange,
    /// The reason why the cluster does not promote the new standby.
    obstacle: Option<String>,
}

impl Render for StandbyChange {
    fn text(&self) -> String {
        self.settings.text(&self.heading)
    }

    fn prose(&self) -> String {
        let warning = self.obstacle.as_ref().map_or_default(|why| {
            format!(
                "Warning: the cluster does not promote this standby as long as {}.\n",
                sanitize(why)
            )
        });
        let names = self.standbys.join(", ");
        let outcome = match self.grace_period_ms {
            _ if self.dry_run && names.is_empty() => {
                "The cluster would have no standby. Nothing was changed.".to_owned()
            }
            _ if self.dry_run => format!("The standbys would be: {names}. Nothing was changed."),
            _ if names.is_empty() => "The cluster has no standby.".to_owned(),
            Some(grace) => format!(
                "Standbys: {names}. One of them replaces a control-plane node that is silent for {}.",
                format_span(grace)
            ),
            None => format!(
                "Standbys: {names}. The cluster uses them once cluster.healing.gracePeriod is set.\nNext: musterctl \
                 config patch -p '{{cluster: {{healing: {{gracePeriod: 15m}}}}}}'"
            ),
        };
        warning + &outcome
    }
}
