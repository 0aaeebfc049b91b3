//! Machines that ask to join the control plane with the founding token, and an admin's approval of them.
//!
//! That token is in the file of every machine, and a control-plane node gets the keys of the CAs. So the token admits
//! only workers once the founders have made the cluster.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use muster_messages::OperatorMethod;
use muster_types::text::quoted;
use muster_types::{FeatureLevel, NodeId, NodeName, Role, UnixMillis};
use serde::{Deserialize, Serialize};

use super::command::{AdmitMember, ApproveApplicant};
use super::{ApplyContext, ClusterState, CommandOutcome, CommandRefusal, RefusalKind};

/// Number of applicants that are kept. Every holder of the token can add them.
const MAX_APPLICANTS: usize = 256;

/// Age at which the entry of a machine that still asks is renewed.
const RENEWAL: Duration = Duration::from_mins(10);

/// Age at which an entry, or its approval, no longer counts.
const LIFETIME: Duration = Duration::from_mins(11);

pub(super) type Applicants = BTreeMap<NodeId, Applicant>;

/// A machine that waits for an admin.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Applicant {
    pub name: NodeName,
    pub address: SocketAddr,
    /// Time of the last entry, or of the approval.
    #[serde(rename = "renewed_ms")]
    renewed_at: UnixMillis,
    pub is_approved: bool,
}

impl Applicant {
    fn age(&self, now: UnixMillis) -> Duration {
        now.abs_diff(self.renewed_at)
    }
}

impl ClusterState {
    /// The machines that have asked recently, and whose names are free.
    pub fn applicants(&self, now: UnixMillis) -> impl Iterator<Item = (&NodeId, &Applicant)> {
        self.applicants.iter().filter(move |(_, applicant)| {
            applicant.age(now) < LIFETIME && self.members.by_name(&applicant.name).is_none()
        })
    }

    /// Returns true if [`Command::ListApplicant`](crate::Command::ListApplicant) would change the state. A machine
    /// asks every few seconds, and must not fill the log.
    pub fn is_new_applicant(&self, admit: &AdmitMember, now: UnixMillis) -> bool {
        let node = super::node_id(&admit.public_key);
        match self.applicants(now).find(|(id, _)| **id == node) {
            Some((_, known)) => known.age(now) >= RENEWAL,
            None => self.applicants(now).count() < MAX_APPLICANTS,
        }
    }

    /// Finds an applicant by its name or its id.
    pub fn find_applicant(
        &self,
        text: &str,
        now: UnixMillis,
    ) -> Result<(&NodeId, &Applicant), CommandRefusal> {
        let is_meant = |(id, applicant): &(&NodeId, &Applicant)| {
            applicant.name.as_str() == text || id.short() == text || id.to_string() == text
        };
        let found: Vec<_> = self.applicants(now).filter(is_meant).collect();
        let message = match *found {
            [one] => return Ok(one),
            [] => format!(
                "no machine {} waits for admission; start it, and see `musterctl status`",
                quoted(text)
            ),
            _ => format!(
                "{} machines ask as {text}; give the id of the right one, which `musterctl status` shows",
                found.len()
            ),
        };
        Err(CommandRefusal::new(RefusalKind::NotAMember, message))
    }

    /// A new cluster has the rules of the first level until every founder has reported, and those admit any
    /// control-plane node with the founding token. So a proposer checks this before it proposes a new member.
    pub fn check_before_first_level(&self, admit: &AdmitMember) -> Result<(), CommandRefusal> {
        let is_founding = self.token(&admit.token).is_some_and(|token| token.founding);
        if self.feature_level.is_some() || !is_founding || admit.role == Role::Worker {
            return Ok(());
        }
        Err(CommandRefusal::new(
            RefusalKind::AwaitsAdmin,
            format!(
                "an admin can admit {} to the control plane once every founder has run; start {}, and see \
                 `musterctl status` if it stays down",
                admit.name,
                self.members_below(FeatureLevel::FIRST).join(", ")
            ),
        ))
    }

    /// Refuses a control-plane node with the founding token, unless an admin has approved it under this name.
    pub(super) fn check_approval(
        &self,
        admit: &AdmitMember,
        now: UnixMillis,
    ) -> Result<(), CommandRefusal> {
        let (node, name) = (super::node_id(&admit.public_key), &admit.name);
        if self.applicants(now).any(|(id, one)| *id == node && one.is_approved && one.name == *name)
        {
            return Ok(());
        }
        Err(CommandRefusal::new(
            RefusalKind::AwaitsAdmin,
            format!(
                "the founding token admits only workers, and {name} ({}) asks for the control plane; \
                 an admin admits it with `musterctl node admit {name}`",
                node.short()
            ),
        ))
    }

    pub(super) fn list_applicant(
        &mut self,
        at: ApplyContext,
        admit: &AdmitMember,
    ) -> CommandOutcome {
        let waits = self
            .check_admit(admit, at.now)
            .is_err_and(|refusal| refusal.kind == RefusalKind::AwaitsAdmin);
        let Some(address) =
            admit.addresses.first().filter(|_| waits && self.is_new_applicant(admit, at.now))
        else {
            return CommandOutcome::Unchanged;
        };
        self.applicants = self.applicants(at.now).map(|(id, one)| (*id, one.clone())).collect();
        let (name, address) = (admit.name.clone(), *address);
        let applicant = Applicant { name, address, renewed_at: at.now, is_approved: false };
        self.applicants.insert(super::node_id(&admit.public_key), applicant);
        CommandOutcome::Done
    }

    pub(super) fn approve_applicant(
        &mut self,
        at: ApplyContext,
        approve: &ApproveApplicant,
    ) -> Result<CommandOutcome, CommandRefusal> {
        self.authorize_actor(&approve.by, OperatorMethod::AdmitNode)?;
        if self.members.get(&approve.node).is_some() {
            return Ok(CommandOutcome::Unchanged);
        }
        let (_, known) = self.find_applicant(&approve.node.to_string(), at.now)?;
        let approved = Applicant { renewed_at: at.now, is_approved: true, ..known.clone() };
        self.applicants.insert(approve.node, approved);
        Ok(CommandOutcome::Done)
    }

    /// The name of an applicant in the audit log.
    pub(super) fn applicant_name(&self, node: &NodeId) -> String {
        let name = self.applicants.get(node).map(|applicant| format!("{} ", applicant.name));
        format!("node {}({})", name.unwrap_or_default(), node.short())
    }
}
