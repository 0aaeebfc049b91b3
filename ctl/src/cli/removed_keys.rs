//! The keys that a removed control-plane node knows: `node remove --rotate` and `--destroyed`, and `node destroyed`.

use std::time::Duration;

use clap::Args;
use muster_messages::operator::disruption::rotate::Key;
use muster_messages::operator::disruption::{Kind, Rotate};
use muster_messages::operator::{DeclareDestroyedReply, DeclareDestroyedRequest, MembersRequest};
use muster_poll::Poller;
use muster_types::error::chain;
use serde::Serialize;

use super::confirm::{confirm, has_terminal};
use super::failure::{CommandError, CommandFailure, ExitCode};
use super::parse;
use super::rollout::{MIN_REDUNDANT, Start};
use crate::client::ApiClient;
use crate::output::{Printer, Render, print_notice};

/// The keys that give access to the cluster, and the command for them. The key for Secrets needs a file of the operator.
const KEYS: [Key; 5] =
    [Key::Machine, Key::Etcd, Key::Kubernetes, Key::FrontProxy, Key::ServiceAccount];
const ROTATE: &str = "musterctl pki rotate machine etcd kubernetes front-proxy service-account";

/// Time limit for a node to learn of its removal, to stop its units and to erase its keys.
const ERASURE_TIMEOUT: Duration = Duration::from_secs(45);

const POLL_INTERVAL: Duration = Duration::from_millis(500);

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
    Erased,
}

/// The question whether the keys of a removed node are to be replaced.
#[derive(Debug, Clone, Copy)]
pub(super) struct RotationOffer<'a> {
    pub(super) name: &'a str,
    /// The number of control-plane nodes.
    pub(super) remaining: u32,
}

impl RotationOffer<'_> {
    fn is_accepted(self) -> bool {
        let outage = if is_redundant(self.remaining) {
            ""
        } else {
            " The APIs do not answer while a control-plane node restarts; to avoid that, add a node and rotate then."
        };
        let question = format!(
            "{} is removed, and still knows the CA keys. Rotate them now? Every node restarts three times; \
             pods keep running.{outage}",
            self.name
        );
        has_terminal() && confirm(false, "", &question).is_ok()
    }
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

    /// Carries the options out for a removed node. Without any, it awaits the erasure, or else makes the offer.
    pub(super) async fn carry_out(
        &self,
        id: &str,
        erases_keys: bool,
        offer: Option<RotationOffer<'_>>,
        api: &mut ApiClient,
    ) -> Result<Option<RemovedKeys>, CommandFailure> {
        if self.destroyed {
            declare(id.to_owned(), api).await?;
            return Ok(Some(RemovedKeys::Destroyed));
        }
        if !self.rotate && erases_keys && has_erased(id, api).await {
            return Ok(Some(RemovedKeys::Erased));
        }
        // The question has stated the outage.
        let is_accepted = !self.rotate && offer.is_some_and(RotationOffer::is_accepted);
        if !self.rotate && !is_accepted {
            return Ok(None);
        }
        let has_outage = is_accepted && offer.is_some_and(|offer| !is_redundant(offer.remaining));
        let rotate = Rotate { keys: KEYS.map(i32::from).into(), ..Default::default() };
        Start::with_defaults(Kind::Rotate(rotate), self.allow_outage || has_outage, api).await?;
        Ok(Some(RemovedKeys::Rotating))
    }
}

/// Waits until the cluster has the confirmation of the removed node.
async fn has_erased(id: &str, api: &mut ApiClient) -> bool {
    let poller = Poller::new(POLL_INTERVAL, ERASURE_TIMEOUT);
    loop {
        let why = match api.members("ask for the erasure", MembersRequest::default()).await {
            Ok(reply) => {
                // The node that answers may not have applied the removal yet.
                let mut known =
                    reply.members.iter().map(|member| &member.id).chain(&reply.key_holders);
                if known.all(|node| node != id) {
                    return true;
                }
                "see its log".to_owned()
            }
            // The endpoint may be the removed node.
            Err(error) => chain(&error),
        };
        if !poller.next_attempt().await {
            print_notice(&format!("The node has not confirmed that it has erased its keys: {why}"));
            return false;
        }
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
            Self::Erased => format!(
                "{name} has erased the CA keys, and keeps its backups of etcd. If you do not trust the machine, replace \
                 the keys{when}:\n  {ROTATE}"
            ),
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
