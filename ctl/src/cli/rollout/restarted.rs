//! What a planned rollout restarts on each of its nodes.

use std::collections::BTreeMap;

use muster_messages::operator::disruption::Kind;
use muster_messages::operator::{NodeStatusReply, Rollout};
use serde::Serialize;

use crate::cli::failure::CommandFailure;
use crate::client::ApiClient;

/// Name of `musterd` among the units.
pub(super) const MUSTERD: &str = "musterd";

/// Nodes that one line names.
const MAX_NAMED: usize = 8;

/// What restarts on a node, and why.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "camelCase")]
enum Extent {
    ColdStart,
    OldVersion,
    MusterOs,
    AllUnits,
    ChangedUnits,
    Unknown,
}

impl Extent {
    const fn describe(self) -> &'static str {
        match self {
            Self::ColdStart => "musterd and all units, to prove that the release can start them",
            Self::OldVersion => {
                "musterd and all units, because only musterd and muster-init of 0.3.0 or later keep units running"
            }
            Self::MusterOs => "musterd, all units and the pods, as always on Muster OS",
            Self::AllUnits => "musterd and all units",
            Self::ChangedUnits => "musterd, and only the units whose program or settings change",
            Self::Unknown => "unknown, because the node does not answer",
        }
    }
}

/// The nodes of a plan on which the same restarts.
#[derive(Debug, PartialEq, Eq, Serialize)]
pub(super) struct Restarted {
    what: Extent,
    nodes: Vec<String>,
}

impl Restarted {
    /// Asks the nodes of a plan. Empty for one whose name says what restarts.
    pub(super) async fn of(plan: &Rollout, api: &ApiClient) -> Result<Vec<Self>, CommandFailure> {
        let kind = plan.disruption.as_ref().and_then(|disruption| disruption.kind.as_ref());
        let statuses = if matches!(kind, Some(Kind::Upgrade(_) | Kind::Rollback(_))) {
            let mut api = api.clone();
            api.select_all_by_default();
            api.status_of_selected("check the nodes").await?.answers.into_iter().collect()
        } else {
            BTreeMap::new()
        };
        let mut groups = BTreeMap::<_, Vec<_>>::new();
        for (place, node) in plan.nodes.iter().enumerate() {
            if let Some(what) = kind.and_then(|kind| extent(kind, place, statuses.get(&node.name)))
            {
                groups.entry(what).or_default().push(node.name.clone());
            }
        }
        Ok(groups.into_iter().map(|(what, nodes)| Self { what, nodes }).collect())
    }

    /// Returns the list for people.
    pub(super) fn list(groups: &[Self]) -> String {
        let mut lines = vec!["What restarts:".to_owned()];
        for Self { what, nodes } in groups {
            let (named, others) = nodes.split_at(nodes.len().min(MAX_NAMED));
            let more = if others.is_empty() {
                String::new()
            } else {
                format!(" and {} more", others.len())
            };
            lines.push(format!("- on {}{more}: {}", named.join(", "), what.describe()));
        }
        lines.join("\n")
    }
}

/// `place`: that of the node in the plan.
fn extent(kind: &Kind, place: usize, node: Option<&NodeStatusReply>) -> Option<Extent> {
    let is_rollback = matches!(kind, Kind::Rollback(_));
    let keeps_units = |node: &NodeStatusReply| {
        let boot = node.boot.as_ref();
        boot.is_some_and(|boot| boot.keeps_units && !(is_rollback && boot.rollback_restarts_units))
    };
    match kind {
        Kind::RestartNode(_) | Kind::Rotate(_) => Some(Extent::AllUnits),
        Kind::RestartUnit(restart) if restart.unit == MUSTERD => Some(Extent::ChangedUnits),
        Kind::Upgrade(_) | Kind::Rollback(_) => Some(match node {
            None => Extent::Unknown,
            Some(node) if node.os.is_some() => Extent::MusterOs,
            Some(node) if !keeps_units(node) => Extent::OldVersion,
            Some(_) if place == 0 && !is_rollback => Extent::ColdStart,
            Some(_) => Extent::ChangedUnits,
        }),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use muster_messages::operator::BootStatus;
    use muster_messages::operator::disruption::{Rollback, Upgrade};

    use super::*;

    #[test]
    fn only_the_first_node_of_an_upgrade_and_old_nodes_restart_all_units() {
        let node = |keeps_units| NodeStatusReply {
            boot: Some(BootStatus { keeps_units, ..BootStatus::default() }),
            ..NodeStatusReply::default()
        };
        let upgrade = Kind::Upgrade(Upgrade::default());
        let rollback = Kind::Rollback(Rollback::default());
        for (kind, place, keeps_units, expected) in [
            (&upgrade, 0, true, Extent::ColdStart),
            (&upgrade, 1, true, Extent::ChangedUnits),
            (&upgrade, 1, false, Extent::OldVersion),
            (&rollback, 0, true, Extent::ChangedUnits),
        ] {
            assert_eq!(extent(kind, place, Some(&node(keeps_units))), Some(expected));
        }
    }
}
