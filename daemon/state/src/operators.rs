//! Operators after the founding: added, changed and removed by admins.

use std::collections::BTreeSet;

use muster_messages::OperatorMethod;
use muster_types::name::is_operator_name;
use muster_types::{DurationMillis, FeatureLevel, LogIndex, OperatorKey, OperatorRole, UnixMillis};

use super::command::{Operator, PutOperator, RemoveOperator};
use super::{
    ApplyContext, AuditActor, ClusterState, CommandOutcome, CommandRefusal, Member, RefusalKind,
    limits,
};

/// Feature level from which operators can change after the founding.
pub const OPERATOR_CHANGES: FeatureLevel = FeatureLevel(2);

impl Operator {
    /// An operator of the founding: without an end, for all nodes.
    pub fn of_founding(public_key: OperatorKey, name: String, role: OperatorRole) -> Self {
        Self {
            public_key,
            name,
            role,
            nodes: BTreeSet::new(),
            ttl: None,
            changed_at: UnixMillis::default(),
            changed_index: LogIndex::default(),
        }
    }

    /// The time at which its access ends; `None` for never.
    pub fn expires_at(&self) -> Option<UnixMillis> {
        self.ttl.map(|ttl| self.changed_at.saturating_add(ttl.as_duration()))
    }

    /// Returns true if its access has ended at this time.
    pub fn is_expired(&self, now: UnixMillis) -> bool {
        self.expires_at().is_some_and(|end| end <= now)
    }

    /// Returns true if it is limited to some nodes.
    pub fn is_limited(&self) -> bool {
        !self.nodes.is_empty()
    }

    /// Returns true if it may make calls about this node.
    pub fn may_call_about(&self, node: &Member) -> bool {
        !self.is_limited() || self.nodes.iter().any(|nodes| nodes.selects(&node.name, node.role))
    }

    /// Returns true for an admin that can always repair the cluster: without an end, for all nodes.
    pub(super) fn is_permanent_admin(&self) -> bool {
        self.role == OperatorRole::Admin && self.ttl.is_none() && !self.is_limited()
    }

    /// Returns true if both give the same access to the same key.
    fn is_same_access(&self, other: &Self) -> bool {
        let undated = |operator: &Self| Self {
            changed_at: UnixMillis::default(),
            changed_index: LogIndex::default(),
            ..operator.clone()
        };
        undated(self) == undated(other)
    }
}

impl ClusterState {
    /// Every operator, also those whose access has ended.
    pub fn operators(&self) -> impl Iterator<Item = &Operator> {
        self.operators.values()
    }

    /// The operator with this key, also if its access has ended.
    pub fn operator(&self, key: &OperatorKey) -> Option<&Operator> {
        self.operators.get(key)
    }

    /// The operator with this name.
    pub fn operator_by_name(&self, name: &str) -> Option<&Operator> {
        self.operators().find(|operator| operator.name == name)
    }

    /// Dates operators from the future to `now`. They were changed while the cluster's time was wrong.
    pub(super) fn correct_operator_dates(&mut self, now: UnixMillis) {
        let future = self.operators.values_mut().filter(|operator| operator.changed_at > now);
        future.for_each(|operator| operator.changed_at = now);
    }

    pub(super) fn put_operator(
        &mut self,
        at: ApplyContext,
        put: &PutOperator,
    ) -> Result<CommandOutcome, CommandRefusal> {
        let call = match put.replaces {
            None => OperatorMethod::AddOperator,
            Some(_) => OperatorMethod::ChangeOperator,
        };
        self.authorize_actor(&put.by, call)?;
        let operator = Operator {
            public_key: put.public_key,
            name: put.name.clone(),
            role: put.role,
            nodes: put.nodes.clone(),
            ttl: put.ttl,
            changed_at: at.now,
            changed_index: at.index,
        };
        check(&operator)?;
        let known = self.operators.get(&put.public_key);
        let is_replaced = known.map(|known| known.changed_index) == put.replaces;
        if known.is_some_and(|known| !is_replaced && known.is_same_access(&operator)) {
            return Ok(CommandOutcome::Unchanged);
        }
        if !is_replaced {
            return Err(not_replaced(put, known));
        }
        if self.operators().any(|o| o.name == put.name && o.public_key != put.public_key) {
            let message = format!("another operator has the name {}; choose another", put.name);
            return Err(CommandRefusal::new(RefusalKind::Conflict, message));
        }
        if known.is_none() && self.operators.len() >= limits::MAX_OPERATORS {
            return Err(full());
        }
        self.check_end(&put.by, &operator)?;
        self.replace_operator(&put.public_key, Some(operator))
    }

    pub(super) fn remove_operator(
        &mut self,
        remove: &RemoveOperator,
    ) -> Result<CommandOutcome, CommandRefusal> {
        self.authorize_actor(&remove.by, OperatorMethod::RemoveOperator)?;
        if !self.operators.contains_key(&remove.public_key) {
            return Ok(CommandOutcome::Unchanged);
        }
        self.replace_operator(&remove.public_key, None)
    }

    /// Refuses access that lasts longer than that of the operator who gives it.
    fn check_end(&self, by: &AuditActor, operator: &Operator) -> Result<(), CommandRefusal> {
        let by = by.operator().and_then(|by| self.operator(by));
        let Some(end) = by.and_then(Operator::expires_at) else { return Ok(()) };
        if operator.expires_at().is_some_and(|given| given <= end) {
            return Ok(());
        }
        Err(CommandRefusal::new(
            RefusalKind::NotAllowed,
            "your own access ends earlier than that; give a shorter time, or ask an admin whose access \
             does not end",
        ))
    }

    /// Replaces or removes an operator, unless no permanent admin would be left.
    fn replace_operator(
        &mut self,
        key: &OperatorKey,
        with: Option<Operator>,
    ) -> Result<CommandOutcome, CommandRefusal> {
        let is_left = with.as_ref().is_some_and(Operator::is_permanent_admin);
        let is_other = |other: &Operator| other.public_key != *key && other.is_permanent_admin();
        let known = self.operator(key).filter(|known| known.is_permanent_admin());
        if let Some(known) = known
            && !is_left
            && !self.operators().any(is_other)
        {
            return Err(CommandRefusal::new(
                RefusalKind::LastAdmin,
                format!(
                    "{} is the last admin for all nodes that does not expire, and without one nobody could \
                     manage operators; add another with `musterctl operator add NAME --key PUBLIC --role \
                     admin` first",
                    known.name
                ),
            ));
        }
        match with {
            Some(operator) => self.operators.insert(*key, operator),
            None => self.operators.remove(key),
        };
        Ok(CommandOutcome::Done)
    }
}

/// Refuses a name that is not one, and a limit or a lifetime out of bounds.
fn check(operator: &Operator) -> Result<(), CommandRefusal> {
    let refuse = |message: String| Err(CommandRefusal::new(RefusalKind::Invalid, message));
    if !is_operator_name(&operator.name) {
        return refuse(format!(
            "the name of an operator has 1 to {} letters, digits, '-', '_', '.' or '@'",
            limits::MAX_NAME
        ));
    }
    if operator.nodes.len() > limits::MAX_OPERATOR_NODES {
        return refuse(format!(
            "an operator is limited to at most {} names and roles of nodes, not {}",
            limits::MAX_OPERATOR_NODES,
            operator.nodes.len()
        ));
    }
    match operator.ttl.map(DurationMillis::as_duration) {
        Some(ttl) if ttl.is_zero() || ttl > limits::MAX_TTL => {
            refuse("access lasts from a millisecond to ten years; or give no time".to_owned())
        }
        _ => Ok(()),
    }
}

fn not_replaced(put: &PutOperator, known: Option<&Operator>) -> CommandRefusal {
    let (kind, message) = match (put.replaces, known) {
        (None, Some(known)) => (
            RefusalKind::Conflict,
            format!(
                "this key is that of the operator {} already; change it with `musterctl operator change \
                 {}`",
                known.name, known.name
            ),
        ),
        _ => (
            RefusalKind::Stale,
            format!(
                "the operator {} was changed meanwhile; look at `musterctl operator list` and try again",
                put.name
            ),
        ),
    };
    CommandRefusal::new(kind, message)
}

fn full() -> CommandRefusal {
    CommandRefusal::new(
        RefusalKind::Full,
        format!(
            "the cluster has {} operators, the maximum; remove some with `musterctl operator remove`",
            limits::MAX_OPERATORS
        ),
    )
}
