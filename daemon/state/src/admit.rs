//! Admission: a node that proved a token becomes a member.

use std::collections::BTreeSet;

use muster_types::{ConfigVersion, FeatureLevel, NodeId, Role, UnixMillis};

use super::command::AdmitMember;
use super::members::{check_addresses, check_version};
use super::{
    ApplyContext, ClusterState, CommandOutcome, CommandRefusal, Member, RefusalKind, limits,
};

/// Effect of an admission that is not refused.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AdmissionEffect {
    /// The node becomes a member.
    Joins,
    /// The node is a member, with another address or version.
    Updates,
    /// The node is a member, exactly so. There is nothing to write.
    Unchanged,
}

impl ClusterState {
    /// Checks whether this admission would succeed at `now`, and its effect. Called before anything is
    /// written, so that neither unknown nodes nor members can fill the log.
    pub fn check_admit(
        &self,
        admit: &AdmitMember,
        now: UnixMillis,
    ) -> Result<AdmissionEffect, CommandRefusal> {
        if self.birth.is_none() {
            return Err(super::not_founded());
        }
        let (node, _) = self.check_admission(admit, now.max(self.now))?;
        Ok(match self.members.get(&node) {
            None => AdmissionEffect::Joins,
            Some(member)
                if member.addresses == admit.addresses
                    && member.version == admit.version
                    && member.feature_level == reported_level(admit) =>
            {
                AdmissionEffect::Unchanged
            }
            Some(_) => AdmissionEffect::Updates,
        })
    }

    pub(super) fn admit(
        &mut self,
        at: ApplyContext,
        admit: &AdmitMember,
    ) -> Result<CommandOutcome, CommandRefusal> {
        let (node, already_member) = self.check_admission(admit, at.now)?;
        let feature_level = reported_level(admit);
        if already_member {
            self.record_address_change(at, node, &admit.addresses);
            if let Some(member) = self.members.get_mut(&node) {
                member.addresses.clone_from(&admit.addresses);
                member.version.clone_from(&admit.version);
                member.feature_level = feature_level;
            }
            return Ok(CommandOutcome::Admitted { node, already_member });
        }
        self.tokens.count_use(&admit.token);
        self.applicants.remove(&node);
        let member = Member {
            id: node,
            public_key: admit.public_key,
            name: admit.name.clone(),
            role: admit.role,
            addresses: admit.addresses.clone(),
            version: admit.version.clone(),
            feature_level,
            config_version: ConfigVersion::NONE,
            token: admit.token.clone(),
            verified_by: Some(admit.verified_by),
            admitted_index: at.index,
            admitted_at: at.now,
            etcd: None,
            releases: BTreeSet::new(),
        };
        if member.is_control_plane() {
            self.etcd.add_node(at, &member);
        }
        self.members.insert(member);
        Ok(CommandOutcome::Admitted { node, already_member })
    }

    /// Returns the node's id, and whether it is a member already.
    fn check_admission(
        &self,
        admit: &AdmitMember,
        now: UnixMillis,
    ) -> Result<(NodeId, bool), CommandRefusal> {
        let node = super::node_id(&admit.public_key);
        if let Some(tombstone) = self.members.tombstone(&node) {
            return Err(CommandRefusal::new(
                RefusalKind::Removed,
                format!(
                    "this machine's identity {} was removed from the cluster (as {}) and cannot \
                     return; wipe its state directory to join as a new node",
                    node.short(),
                    tombstone.name
                ),
            ));
        }
        self.check_not_given_way()?;
        check_addresses(&admit.addresses)?;
        check_version(&admit.version)?;
        self.require_control_plane(&admit.verified_by)?;
        self.check_supported_level(admit)?;
        if let Some(member) = self.members.get(&node) {
            return same_node(member, admit).map(|()| (node, true));
        }
        if let Some(holder) = self.members.by_name(&admit.name) {
            return Err(name_taken(holder));
        }
        self.check_token(admit, now)?;
        if !self.members.has_capacity() {
            return Err(CommandRefusal::new(
                RefusalKind::Full,
                format!(
                    "the cluster is full ({} members, {} identities ever); remove members that \
                     are gone with `musterctl node remove`",
                    limits::MAX_MEMBERS,
                    limits::MAX_IDENTITIES
                ),
            ));
        }
        Ok((node, false))
    }
}

/// The feature level that the registry keeps: only that of a control-plane node matters.
fn reported_level(admit: &AdmitMember) -> Option<FeatureLevel> {
    (admit.role == Role::ControlPlane).then_some(admit.feature_level)
}

/// Refuses a member that joins again under another name or role.
fn same_node(member: &Member, admit: &AdmitMember) -> Result<(), CommandRefusal> {
    if member.name == admit.name && member.role == admit.role {
        return Ok(());
    }
    Err(CommandRefusal::new(
        RefusalKind::Invalid,
        format!(
            "this machine is a member as {} {} and cannot become {} {}; start it with `--name {}` \
             and the machine.type of that name",
            member.role, member.name, admit.role, admit.name, member.name
        ),
    ))
}

fn name_taken(holder: &Member) -> CommandRefusal {
    CommandRefusal::new(
        RefusalKind::NameTaken,
        format!(
            "the name {0} is taken by node {1}; give this machine another name, or, if that one is \
             gone or was wiped, run `musterctl node remove {0}`",
            holder.name,
            holder.id.short()
        ),
    )
}
