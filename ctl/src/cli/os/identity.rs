//! `os identity`: the decision about a machine in maintenance mode that has the disk of a member, or a copy of it.

use clap::Subcommand;
use muster_os::maintenance::messages::MaintenanceAction;
use muster_pki::token::Token;
use muster_types::{NodeName, Role};

use super::machine::MachineOutcome;
use super::repair::TargetMachine;
use crate::cli::failure::CommandFailure;
use crate::client::ApiClient;
use crate::output::{Printer, print_notice};

#[derive(Debug, Subcommand)]
pub(crate) enum IdentityCommand {
    /// Let a member start on this machine, after a new mainboard or a move of its disk
    #[command(after_help = "Examples:\n  musterctl os identity keep 10.0.0.11 --code")]
    Keep(TargetMachine),
    /// Make a clone a new worker: erase the original's keys, data and pods from it, and give it a token
    #[command(after_help = "Examples:\n  musterctl os identity new 10.0.0.27 --code")]
    New {
        #[command(flatten)]
        machine: TargetMachine,
        /// Name of the new node [default: that of its platform, its lease or its hardware]
        #[arg(long, value_name = "NAME")]
        name: Option<NodeName>,
        /// Do it without a question
        #[arg(long)]
        yes: bool,
    },
}

impl IdentityCommand {
    pub(super) async fn run(
        self,
        api: &mut ApiClient,
        out: &mut Printer<'_>,
    ) -> Result<(), CommandFailure> {
        let (machine, session, action) = match self {
            Self::Keep(target) => {
                let machine = target.reach(api.context())?;
                let described = machine.introduce()?;
                let role = if described.is_worker { Role::Worker } else { Role::ControlPlane };
                let session = machine.open_as(role)?;
                let image_key = machine.key_for(&session, role);
                (machine, session, MaintenanceAction::KeepIdentity { image_key })
            }
            Self::New { machine, name, yes } => {
                let machine = machine.reach(api.context())?;
                machine.confirm(yes, "its keys and data are erased", |name| {
                    format!("Erase the keys, etcd's data and the pods of {name}, and join as a new worker?")
                })?;
                // First: a session would time out while the cluster is asked.
                let token = worker_token(api).await?.expose().to_string();
                let session = machine.open()?;
                let image_key = machine.key_for(&session, Role::Worker);
                (machine, session, MaintenanceAction::NewIdentity { image_key, token, name })
            }
        };
        let outcome = machine.request_in(session, action, |_| Ok(()))?;
        Ok(out.show(&MachineOutcome { address: machine.address.ip(), outcome })?)
    }
}

async fn worker_token(api: &mut ApiClient) -> Result<Token, CommandFailure> {
    let token = Token::generate_join_only();
    if !api.admit_one_worker(&token).await? {
        api.admit_one_worker_later(&token)?;
        print_notice(
            "the cluster does not answer, so the machine joins after the next command of this context that reaches it",
        );
    }
    Ok(token)
}
