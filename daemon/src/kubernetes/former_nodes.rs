//! The Nodes that the backup of a rebuilt cluster has brought. A member of the same name takes one over, and the others
//! are deleted: a person has confirmed that their machines are off.

use std::collections::BTreeSet;

use muster_kubernetes::api::lost_machines::{self, existed_at};
use muster_kubernetes::api::nodes::MEMBER;
use muster_kubernetes::api::{ApiError, KubernetesApiClient};
use muster_kubernetes_objects::Node;
use muster_state::ClusterState;
use muster_state::command::RestoredBackup;
use muster_types::NodeId;
use tracing::info;

/// Returns true for a Node that still has the mark of the lost cluster.
pub(super) fn is_former(state: &ClusterState, node: &Node) -> bool {
    state
        .backup_in_etcd()
        .is_some_and(|backup| is_of(backup, node, |id| state.member(id).is_some()))
}

/// The age finds the Node of a member that was removed just before the backup, or was lost in an earlier rebuild.
fn is_of(backup: &RestoredBackup, node: &Node, is_member: impl Fn(&NodeId) -> bool) -> bool {
    node.metadata.annotation(MEMBER).parse().is_ok_and(|marked| {
        !is_member(&marked)
            && (backup.members.contains(&marked) || existed_at(&node.metadata, backup.taken_at))
    })
}

/// Ends the attachments of volumes to the old machines. It must precede the new mark, and the deletion.
pub(super) async fn detach_volumes(
    state: &ClusterState,
    client: &mut KubernetesApiClient,
    nodes: &[Node],
) -> Result<(), ApiError> {
    let former = nodes.iter().filter(|node| is_former(state, node));
    let names: BTreeSet<_> = former.map(|node| node.metadata.name.as_str()).collect();
    let Some(backup) = state.backup_in_etcd().filter(|_| !names.is_empty()) else { return Ok(()) };
    lost_machines::detach_volumes(client, &names, backup.taken_at).await
}

/// Deletes Nodes and then their pods, so that no replacement is scheduled on another of them.
pub(super) async fn delete(
    client: &mut KubernetesApiClient,
    lost: &[Node],
) -> Result<(), ApiError> {
    let (mut deleted, mut result) = (Vec::new(), Ok(()));
    // A finalizer keeps the others.
    for node in lost.iter().filter(|node| node.metadata.deletion_timestamp.is_none()) {
        match lost_machines::delete_node(client, node).await {
            Ok(()) => deleted.push(node.metadata.name.as_str()),
            Err(error) if error.is_not_found() => {}
            Err(error) => result = Err(error),
        }
    }
    for node in deleted {
        info!(node, "deleted the Node of a lost machine; deleting its pods");
        lost_machines::delete_pods(client, node).await?;
    }
    result
}

#[cfg(test)]
mod tests {
    use muster_state::fixtures::{START, id};
    use serde_json::json;

    use super::*;

    #[test]
    fn only_a_node_with_a_mark_from_before_the_backup_is_a_former_one() {
        let backup = RestoredBackup { digest: [0; 32], taken_at: START, members: [id(6)].into() };
        let (old, new) = ("2001-01-01T00:00:00Z", "2099-01-01T00:00:00Z");
        let [lost, removed, member] = [6, 7, 1].map(|number| id(number).to_string());
        for (mark, created, expected) in [
            (lost.as_str(), old, true),
            (&lost, new, true),
            (&removed, old, true),
            (&removed, new, false),
            (&member, old, false),
            ("", old, false),
        ] {
            let metadata = json!({"creationTimestamp": created, "annotations": {MEMBER: mark}});
            let node = serde_json::from_value(json!({"metadata": metadata})).unwrap();
            assert_eq!(is_of(&backup, &node, |one| *one == id(1)), expected, "{mark} {created}");
        }
    }
}
