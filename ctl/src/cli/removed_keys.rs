//! The keys that a removed control-plane node knows: `node remove --rotate` and `--destroyed`, and `node destroyed`.

use clap::Args;
use muster_messages::operator::disruption::rotate::Key;
use muster_messages::operator::disruption::{Kind, Rotate};
use muster_messages::operator::{DeclareDestroyedReply, DeclareDestroyedRequest};
use serde::Serialize;

use super::confirm::{confirm, has_terminal};
use super::failure::{CommandError, CommandFailure, ExitCode};
use super::parse;
use super::rollout::{MIN_REDUNDANT, Start};
use crate::client::ApiClient;
use crate::output::{Printer, Render};

/// The keys that give access to the cluster, and the command for them. The key for Secrets needs a file of the operator.
const KEYS: [Key; 5] =
    [Key::Machine, Key::Etcd, Key::Kubernetes, Key::FrontProxy, Key::ServiceAccount];
const ROTATE: &str = "musterctl pki rotate machine etcd kubernetes front-proxy service-account";

/// What follows a removal.
#[derive(Debug, Args)]
pub(super) struct KeyOptions {
    /// Then start a rotation of the CAs and the service-account key, which a control-plane node knows
    #[arg(long, conflicts_with = "destroyed")]
    rotate: bool,
    /// Rotate although fewer than three control-plane nodes remain; the APIs do not answer while one restarts
    #[arg(long, requires = "rotate")]
    allow_outage: bool,
    /// The machine's disk is destroyed or securely erased, so its keys need no rotation
    #[arg(long)]
    destroyed: bool,
}

/// The state of the keys that a removed node knew.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) enum RemovedKeys {
    Exposed,
    Rotating,
    Destroyed,
}

#[derive(Debug, thiserror::Error)]
#[error(
    "fewer than three control-plane nodes would remain, so the APIs would not answer while the rotation restarts one\n\
     nothing was changed\n\
     try: the same with --allow-outage; or without --rotate, then add a node and run `{ROTATE}`"
)]
pub(super) struct RotationNeedsOutage;

impl CommandError for RotationNeedsOutage {
    fn exit_code(&self) -> ExitCode {
        ExitCode::Failed
    }
}

impl KeyOptions {
    /// Refuses a removal whose rotation could not proceed with this number of control-plane nodes.
    pub(super) fn check(&self, remaining: u32) -> Result<(), RotationNeedsOutage> {
        let is_blocked = self.rotate && !self.allow_outage && !is_redundant(remaining);
        if is_blocked { Err(RotationNeedsOutage) } else { Ok(()) }
    }

    /// Carries the options out for a removed node. Without any, it offers the rotation for the node in `offer`.
    pub(super) async fn carry_out(
        &self,
        id: &str,
        offer: Option<&str>,
        api: &mut ApiClient,
    ) -> Result<Option<RemovedKeys>, CommandFailure> {
        if self.destroyed {
            declare(id.to_owned(), api).await?;
            return Ok(Some(RemovedKeys::Destroyed));
        }
        let is_accepted = |name: &str| {
            let question = format!(
                "{name} is removed, and still knows the CA keys. Rotate them now? Every node restarts three times; \
                 pods keep running."
            );
            has_terminal() && confirm(false, "", &question).is_ok()
        };
        if !self.rotate && !offer.is_some_and(is_accepted) {
            return Ok(None);
        }
        let rotate = Rotate { keys: KEYS.map(i32::from).into(), ..Default::default() };
        Start::with_defaults(Kind::Rotate(rotate), self.allow_outage, api).await?;
        Ok(Some(RemovedKeys::Rotating))
    }
}

/// Returns true if this number of control-plane nodes can rotate without an outage.
pub(super) fn is_redundant(control_planes: u32) -> bool {
    control_planes as usize >= MIN_REDUNDANT
}

impl RemovedKeys {
    /// Returns the next step for the operator.
    pub(super) fn advice(self, name: &str, remaining: u32) -> String {
        let when = if is_redundant(remaining) {
            ""
        } else {
            " once there are three control-plane nodes, or with --allow-outage"
        };
        match self {
            Self::Exposed => format!(
                "{name} still knows the CA keys. Replace them{when}:\n  {ROTATE}\n\
                 If its disk is destroyed, run `musterctl node destroyed {name}` instead."
            ),
            Self::Rotating => {
                "The rotation of its keys has begun; follow it with `musterctl rollout status --watch`.".to_owned()
            }
            Self::Destroyed => "Its machine is recorded as destroyed.".to_owned(),
        }
    }
}

/// Record that the disk of a removed control-plane node is destroyed, so `health` no longer asks for a rotation
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  musterctl node destroyed cp-3")]
pub(crate) struct Destroyed {
    /// Name or node id of the removed node
    #[arg(value_name = "NAME", value_parser = parse::node)]
    name: String,
}

impl Destroyed {
    pub(super) async fn run(
        self,
        api: &mut ApiClient,
        out: &mut Printer<'_>,
    ) -> Result<(), CommandFailure> {
        let DeclareDestroyedReply { name, id } = declare(self.name, api).await?;
        Ok(out.show(&DestroyedNode { name, id })?)
    }
}

async fn declare(
    node: String,
    api: &mut ApiClient,
) -> Result<DeclareDestroyedReply, CommandFailure> {
    let message = DeclareDestroyedRequest { node };
    Ok(api.declare_destroyed("record the machine as destroyed", message).await?)
}

#[derive(Debug, Serialize)]
struct DestroyedNode {
    name: String,
    id: String,
}

impl Render for DestroyedNode {
    fn prose(&self) -> String {
        format!("The machine of the removed {} ({}) is recorded as destroyed.", self.name, self.id)
    }
}
