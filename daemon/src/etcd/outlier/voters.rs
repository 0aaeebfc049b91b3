//! The voters of etcd that follow one leader. Only those are compared: a member of another history, or of the cluster
//! before a restore, has other data for a known reason.

use std::collections::BTreeMap;

use futures::future::join_all;
use muster_state::ClusterState;
use muster_state::etcd::EtcdMemberPhase;
use muster_types::NodeId;
use muster_types::etcd::EtcdMemberId;
use muster_units::units::etcd::client::MemberClient;

use crate::etcd::comparison::Members;
use crate::pki::etcd_clients::{CreateEtcdClientError, EtcdClients};
use crate::process::clock;

/// Returns the voters of the plan, with their nodes.
pub(super) fn planned(state: &ClusterState) -> BTreeMap<EtcdMemberId, NodeId> {
    let voters = state.etcd().nodes().filter_map(|(node, plan)| match plan.phase {
        EtcdMemberPhase::Voter { member_id } => Some((member_id, *node)),
        _ => None,
    });
    voters.collect()
}

pub(super) fn is_majority(state: &ClusterState, members: &Members) -> bool {
    let voters = planned(state);
    state.etcd().has_majority(|node| members.iter().any(|id| voters.get(id) == Some(node)))
}

/// Returns the largest group of voters that answer with the same leader.
pub(super) async fn following(
    state: &ClusterState,
    clients: &mut EtcdClients,
) -> Result<BTreeMap<EtcdMemberId, MemberClient>, CreateEtcdClientError> {
    let mut asked = Vec::new();
    for (id, node) in planned(state) {
        let client = clients.member(state, &node, clock::now())?;
        asked.push(async move {
            let status = client.status().await.ok().filter(|status| status.id == id)?;
            Some(((status.cluster, status.raft_term, status.leader?), id, client))
        });
    }
    let mut groups = BTreeMap::<_, BTreeMap<_, _>>::new();
    for (leadership, id, client) in join_all(asked).await.into_iter().flatten() {
        groups.entry(leadership).or_default().insert(id, client);
    }
    Ok(groups.into_values().max_by_key(BTreeMap::len).unwrap_or_default())
}
