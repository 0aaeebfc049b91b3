//! The certificates that the API server must deny: those of removed nodes, and of the cluster before a rebuild. Pure.

use std::collections::BTreeSet;
use std::time::Duration;

use muster_kubernetes::spec::RevokedClient;
use muster_pki::leaf::{BACKDATE, NODE_LIFETIME};
use muster_release::version_rules::OLDEST_PEER;
use muster_state::feature_level::REVOCATION;
use muster_state::{ClusterState, Rebuild};
use muster_types::{NodeId, UnixMillis};

use crate::pki::kubernetes_keys::{kubelet_user, proxy_user};

/// Time after a removal in which the node's certificates may be valid. The issuer's clock may have been ahead.
const DENIAL_TIME: Duration = NODE_LIFETIME.saturating_add(BACKDATE);

/// Returns the clients to deny at this time. A certificate without a node's id is denied by its user, unless a member
/// may depend on such a certificate: a successor of the same name, or any kube-proxy.
pub(super) fn clients(state: &ClusterState, now: UnixMillis) -> Vec<RevokedClient> {
    // From this level on, every node renews its certificates with its id. An upgrade by hand may have left an older one.
    let has_ids = state.feature_level() >= REVOCATION
        && state.members().all(|member| member.version.parse() >= Some(OLDEST_PEER));
    let (mut nodes, mut users) = (Vec::new(), BTreeSet::new());
    for (node, gone) in state.removed() {
        if now.saturating_duration_since(gone.removed_at) < DENIAL_TIME {
            nodes.push(RevokedClient::Node(*node));
            let is_unused = has_ids || state.member_by_name(&gone.name).is_none();
            users.extend(is_unused.then(|| kubelet_user(&gone.name)));
        }
    }
    let lost = state.rebuild().into_iter().flat_map(|rebuild| lost_members(rebuild, now));
    nodes.extend(lost.filter(|node| state.member(node).is_none()).map(RevokedClient::Node));
    users.extend((!nodes.is_empty() && has_ids).then(proxy_user));
    nodes.extend(users.into_iter().map(RevokedClient::UserWithoutNode));
    nodes
}

/// The time counts from the end of the rebuild, because the lost cluster has issued certificates after its backup.
fn lost_members(rebuild: &Rebuild, now: UnixMillis) -> impl Iterator<Item = NodeId> {
    let is_recent =
        rebuild.finished_at.is_none_or(|at| now.saturating_duration_since(at) < DENIAL_TIME);
    let backup = rebuild.backup.iter().filter(move |_| is_recent);
    backup.flat_map(|backup| &backup.members).copied()
}

#[cfg(test)]
mod tests {
    use muster_state::command::AdmitMember;
    use muster_state::fixtures::{START, TestReplica, admit, id, name, remove, report};
    use muster_state::{Command, MemberReport};
    use muster_types::{FeatureLevel, Role};
    use serde_json::json;

    use super::*;

    /// The worker 7 is removed, and the worker 8 of this version has its name.
    fn replaced(level: u8, version: &str) -> ClusterState {
        let (mut replica, feature_level) = (TestReplica::founded(1), Some(FeatureLevel(level)));
        let own = MemberReport { feature_level, version: "0.2.0".into(), ..report(1) };
        replica.done(Command::Report(own));
        replica.run(Command::Admit(admit(7, Role::Worker)));
        replica.run(remove(7));
        let successor =
            AdmitMember { name: name(7), version: version.into(), ..admit(8, Role::Worker) };
        replica.run(Command::Admit(successor));
        replica.state
    }

    #[test]
    fn certificates_without_an_id_are_denied_once_no_member_can_depend_on_one() {
        let node = RevokedClient::Node(id(7));
        let [proxy, kubelet] =
            [proxy_user(), kubelet_user(&name(7))].map(RevokedClient::UserWithoutNode);
        let denied = |state: ClusterState| clients(&state, state.now());
        assert_eq!(denied(replaced(6, "0.2.0")), [node.clone(), proxy, kubelet]);
        assert_eq!(denied(replaced(6, "0.1.0")), std::slice::from_ref(&node));
        assert_eq!(denied(replaced(5, "0.2.0")), [node]);
    }

    #[test]
    fn a_denial_outlasts_the_certificates_and_then_ends() {
        let state = replaced(6, "0.2.0");
        let count = |after| clients(&state, state.now().saturating_add(after)).len();
        assert_eq!([NODE_LIFETIME, 2 * NODE_LIFETIME].map(count), [3, 0]);
    }

    #[test]
    fn the_members_of_a_lost_cluster_are_denied_for_as_long_after_the_rebuild() {
        let backup = json!({"digest": vec![0; 32], "taken_ms": 0, "members": [id(6)]});
        let rebuild = json!({
            "former": id(9), "backup": backup, "begun_index": 1, "finished_ms": START, "restore": 1,
        });
        let rebuild = serde_json::from_value(rebuild).unwrap();
        let count = |after| lost_members(&rebuild, START.saturating_add(after)).count();
        assert_eq!([NODE_LIFETIME, 2 * NODE_LIFETIME].map(count), [1, 0]);
    }
}
