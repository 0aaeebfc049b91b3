//! `service start`, `stop` and `restart`.

use std::time::Duration;

use clap::Args;
use muster_messages::operator::control_unit_request::Action;
use muster_messages::operator::unit::Phase;
use muster_messages::operator::{ControlUnitReply, ControlUnitRequest, ListUnitsReply, Unit};

use super::etcd_loss::EtcdLoss;
use super::view::UnitsView;
use crate::cli::answers::show_answers;
use crate::cli::candidates;
use crate::cli::confirm::{ConfirmError, confirm};
use crate::cli::failure::{CommandError, CommandFailure, ExitCode, Incomplete};
use crate::client::{ApiClient, NodeAnswers};
use crate::output::{Printer, print_notice};

/// Name of the unit whose loss can stop the whole cluster.
const ETCD: &str = "etcd";

/// Default time limit of a call about several nodes. Those of the control plane wait for each other.
const TURNS_TIMEOUT: Duration = Duration::from_mins(2);

/// Start a stopped unit
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  musterctl service start etcd -n cp-2")]
pub(crate) struct Start {
    /// Name of the unit, as `musterctl services` lists it
    #[arg(value_name = "UNIT", add = candidates::units())]
    unit: String,
}

/// Stop a unit until it is started again, or musterd restarts
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  \
    musterctl service stop etcd -n cp-2            asks, and says what is lost\n  \
    musterctl service stop etcd -n cp-2 --yes      in a script")]
pub(crate) struct Stop {
    /// Name of the unit, as `musterctl services` lists it
    #[arg(value_name = "UNIT", add = candidates::units())]
    unit: String,
    /// Stop it without a question
    #[arg(long)]
    yes: bool,
}

/// Restart a unit
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  musterctl service restart etcd -n cp-2")]
pub(crate) struct Restart {
    /// Name of the unit, as `musterctl services` lists it
    #[arg(value_name = "UNIT", add = candidates::units())]
    unit: String,
    /// Restart it without a question, even if etcd has no majority meanwhile
    #[arg(long)]
    yes: bool,
}

/// Refusal of a restart that the cluster would allow to only one of these nodes.
#[derive(Debug, thiserror::Error)]
#[error(
    "all members of etcd answer, so they restart one at a time; nothing was changed\n\
     try: this command for each node, or musterctl restart etcd -n {0}"
)]
struct SeveralMembers(String);

impl CommandError for SeveralMembers {
    fn exit_code(&self) -> ExitCode {
        ExitCode::Usage
    }
}

impl Start {
    pub(super) async fn run(
        self,
        api: &mut ApiClient,
        out: &mut Printer<'_>,
    ) -> Result<(), CommandFailure> {
        control(api, out, "start the unit", self.unit, Action::Start, None).await
    }
}

impl Stop {
    pub(super) async fn run(
        self,
        api: &mut ApiClient,
        limit: Option<Duration>,
        out: &mut Printer<'_>,
    ) -> Result<(), CommandFailure> {
        let what = "stop the unit";
        let mut stated = None;
        if self.unit == ETCD && !self.yes {
            let loss = EtcdLoss::ask(api, what).await?;
            let question = format!("{loss}\nStop etcd on {}?", loss.nodes());
            confirm(false, &loss.to_string(), &question)?;
            let now = EtcdLoss::ask(api, what).await?;
            if now.margin() < loss.margin() {
                return Err(ConfirmError::Outdated { loss: now.to_string() }.into());
            }
            stated = Some(loss);
        } else if self.unit == ETCD
            && let Some(loss) = confirmed_loss(api, what).await
        {
            print_notice(&loss.to_string());
            stated = Some(loss);
        }
        allow_turns(api, limit, what).await?;
        control(api, out, what, self.unit, Action::Stop, stated).await
    }
}

impl Restart {
    pub(super) async fn run(
        self,
        api: &mut ApiClient,
        limit: Option<Duration>,
        out: &mut Printer<'_>,
    ) -> Result<(), CommandFailure> {
        let what = "restart the unit";
        let loss = match (self.unit == ETCD, self.yes) {
            (false, _) => None,
            (true, false) => Some(EtcdLoss::ask(api, what).await?),
            (true, true) => confirmed_loss(api, what).await,
        };
        if let Some(members) = loss.as_ref().and_then(EtcdLoss::several_of_a_healthy_etcd) {
            return Err(SeveralMembers(members.join(",")).into());
        }
        match loss.as_ref().filter(|loss| loss.is_outage()) {
            Some(loss) if self.yes => print_notice(&loss.to_string()),
            Some(loss) => {
                let question = format!("{loss}\nRestart etcd on {}?", loss.nodes());
                confirm(false, &loss.to_string(), &question)?;
            }
            None => {}
        }
        allow_turns(api, limit, what).await?;
        control(api, out, what, self.unit, Action::Restart, loss).await
    }
}

/// Gives several nodes the time to take turns, unless the operator has set a `limit`.
async fn allow_turns(
    api: &mut ApiClient,
    limit: Option<Duration>,
    what: &'static str,
) -> Result<(), CommandFailure> {
    if limit.is_none() && api.fix_selected_nodes(what).await?.len() > 1 {
        api.set_timeout(TURNS_TIMEOUT);
    }
    Ok(())
}

/// Returns the loss that `--yes` has confirmed; `None` if it cannot be computed.
async fn confirmed_loss(api: &mut ApiClient, what: &'static str) -> Option<EtcdLoss> {
    EtcdLoss::ask(api, what).await.ok()
}

/// Orders an action at each selected node, and shows the unit as it is then. If the `accepted` loss leaves
/// a majority, or is unknown, the node checks that one remains.
async fn control(
    api: &mut ApiClient,
    out: &mut Printer<'_>,
    what: &'static str,
    unit: String,
    action: Action,
    accepted: Option<EtcdLoss>,
) -> Result<(), CommandFailure> {
    let keep_majority_without = match accepted {
        Some(loss) => loss.nodes_unless_outage(),
        None if unit == ETCD && action != Action::Start => api.fix_selected_nodes(what).await?,
        None => Vec::new(),
    };
    // A second restart of a unit is harmless, and the others change nothing.
    let request =
        ControlUnitRequest { unit, action: action.into(), keep_majority_without, log_index: 0 };
    let NodeAnswers { answers, failures } =
        api.on_each_node(what, async |api| api.control_unit(what, request.clone()).await).await?;
    let unfinished = |(node, reply): &(String, ControlUnitReply)| {
        let unit = reply.unit.as_ref().filter(|unit| !has_obeyed(unit, action))?;
        let (name, phase) = (&unit.name, unit.phase().word());
        Some(format!(
            "{name} on {node} is {phase}; see `musterctl service status {name} -n {node}`"
        ))
    };
    let unfinished: Vec<_> = answers.iter().filter_map(unfinished).collect();
    let listed = |(node, ControlUnitReply { unit })| {
        (node, ListUnitsReply { units: unit.into_iter().collect() })
    };
    let answers = answers.into_iter().map(listed).collect();
    show_answers(NodeAnswers { answers, failures }, out, UnitsView::of)?;
    Incomplete::check(&unfinished, ExitCode::NotReady)
}

/// A node answers after a few seconds, also if its unit has not done what was ordered.
fn has_obeyed(unit: &Unit, action: Action) -> bool {
    if action == Action::Stop {
        unit.pid == 0
    } else {
        unit.pid != 0 && unit.phase() != Phase::Stopping
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_unit_without_a_process_has_not_started_and_one_that_is_stopping_has_not_stopped() {
        let obeyed = |phase: Phase, pid| {
            let unit = Unit { phase: phase.into(), pid, ..Unit::default() };
            [Action::Start, Action::Restart, Action::Stop].map(|action| has_obeyed(&unit, action))
        };
        assert_eq!(obeyed(Phase::Starting, 7), [true, true, false]);
        assert_eq!(obeyed(Phase::Stopping, 7), [false; 3]);
        assert_eq!(obeyed(Phase::BackingOff, 0), [false, false, true]);
    }
}
