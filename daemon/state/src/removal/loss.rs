//! The cost of a forced removal, in a form that can be compared.

use std::collections::BTreeSet;

use muster_messages::operator::RemovalCost;
use muster_messages::operator::removal_cost::Kind;
use muster_types::NodeId;

use crate::ClusterState;

/// The effect of a forced removal on etcd.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RemovalLoss {
    /// No majority until these nodes return.
    Outage(BTreeSet<NodeId>),
    /// No majority until a recovery.
    Recovery,
    /// Never a majority again.
    Data,
}

impl RemovalLoss {
    /// Returns true if an operator who has accepted that loss has not accepted this one.
    pub fn exceeds(&self, accepted: &Self) -> bool {
        match (self, accepted) {
            (Self::Outage(awaited), Self::Outage(known)) => !awaited.is_subset(known),
            _ => self.kind() > accepted.kind(),
        }
    }

    const fn kind(&self) -> Kind {
        match self {
            Self::Outage(_) => Kind::Outage,
            Self::Recovery => Kind::Recovery,
            Self::Data => Kind::Data,
        }
    }

    /// Describes it for an operator.
    pub fn describe(&self, state: &ClusterState) -> String {
        match self {
            Self::Outage(awaited) => {
                let names: Vec<_> = awaited.iter().map(|node| state.name_or_id(node)).collect();
                format!(
                    "etcd will have no majority until the return of {}; if that is impossible, \
                     it needs `musterctl recover` or a snapshot",
                    names.join(", ")
                )
            }
            Self::Recovery => "etcd will have no majority until `musterctl recover`".to_owned(),
            Self::Data => {
                "etcd will never have a majority again: its data is lost except for snapshots"
                    .to_owned()
            }
        }
    }

    pub fn to_wire(&self) -> RemovalCost {
        let awaited = match self {
            Self::Outage(awaited) => awaited.iter().map(ToString::to_string).collect(),
            Self::Recovery | Self::Data => Vec::new(),
        };
        RemovalCost { kind: self.kind().into(), awaited }
    }

    /// A part that this version cannot read counts as not accepted.
    pub fn from_wire(cost: &RemovalCost) -> Self {
        match cost.kind() {
            Kind::Unspecified | Kind::Outage => {
                Self::Outage(cost.awaited.iter().filter_map(|id| id.parse().ok()).collect())
            }
            Kind::Recovery => Self::Recovery,
            Kind::Data => Self::Data,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::id;

    #[test]
    fn only_a_loss_that_has_grown_exceeds_the_accepted_one() {
        let outage =
            |numbers: &[u8]| RemovalLoss::Outage(numbers.iter().copied().map(id).collect());
        let rising = [outage(&[1]), outage(&[1, 2]), RemovalLoss::Recovery, RemovalLoss::Data];
        for (rank, loss) in rising.iter().enumerate() {
            assert_eq!(RemovalLoss::from_wire(&loss.to_wire()), *loss);
            for (accepted_rank, accepted) in rising.iter().enumerate() {
                assert_eq!(loss.exceeds(accepted), rank > accepted_rank, "{loss:?} {accepted:?}");
            }
        }
        assert!(outage(&[2]).exceeds(&outage(&[1])), "another node is awaited");
    }
}
