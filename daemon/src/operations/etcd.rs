//! Clients of etcd's members, and queries of their state.

use crate::etcd::alarms;
use crate::etcd::comparison::{DataComparison, EtcdHashing};
use crate::etcd::member_status::own_status;
use crate::operation_error::OperationError;
use crate::operations::context::{Caller, Operations};
use crate::pki::etcd_clients;
use crate::pki::etcd_clients::{CreateEtcdClientError, EtcdClients};
use crate::process::clock;
use futures::future::join_all;
use muster_messages::operator as wire;
use muster_state::ClusterState;
use muster_state::etcd::EtcdMemberPhase;
use muster_types::error::chain;
use muster_types::etcd::{EtcdMember, EtcdMemberId};
use muster_types::{NodeId, Role};
use muster_units::units::etcd::client::{EtcdClient, MemberClient};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::PoisonError;
use std::time::Duration;
use tokio::time::timeout;

/// Time for which `health` waits for a comparison of the data. A later call gets the result of a longer one.
const COMPARISON_TIMEOUT: Duration = Duration::from_secs(5);

/// The same if an operator has asked for a hash of all data.
const LARGE_COMPARISON_TIMEOUT: Duration = Duration::from_mins(5);

impl Operations {
    /// Runs `work` with the etcd clients locked. `work` is synchronous, so no await holds the lock.
    pub(crate) fn with_etcd<T>(
        &self,
        work: impl FnOnce(&mut EtcdClients) -> Result<T, CreateEtcdClientError>,
    ) -> Result<T, OperationError> {
        let mut clients = self.etcd_clients.lock().unwrap_or_else(PoisonError::into_inner);
        work(&mut clients).map_err(|error| OperationError::unavailable(chain(&error)))
    }

    pub(crate) fn etcd(&self, state: &ClusterState) -> Result<EtcdClient, OperationError> {
        self.with_etcd(|clients| clients.client(state, &self.group.me(), clock::now()))
    }

    /// Returns a client for the etcd of one node.
    pub(crate) fn etcd_of(
        &self,
        state: &ClusterState,
        node: &NodeId,
    ) -> Result<MemberClient, OperationError> {
        refuse_without_etcd(state, node)?;
        self.with_etcd(|clients| clients.member(state, node, clock::now()))
    }

    /// Returns the ids of the members as each member lists them, by the name of its node. One that does not answer
    /// in time is left out.
    pub(crate) async fn etcd_member_lists(
        &self,
        state: &ClusterState,
        limit: Duration,
    ) -> Vec<(String, BTreeSet<String>)> {
        let mut asked = Vec::new();
        for (node, _) in etcd_clients::members(state) {
            asked.push(timeout(limit, self.one_list(state, node)));
        }
        join_all(asked).await.into_iter().flatten().flatten().collect()
    }

    /// Compares the data of the voters. Asks those that have answered in `members`.
    pub(crate) async fn compare_etcd_data(
        &self,
        caller: &Caller,
        state: &ClusterState,
        members: &[wire::EtcdMemberStatus],
        hashing: EtcdHashing,
    ) -> DataComparison {
        let mut voters = BTreeMap::new();
        let mut answering = BTreeMap::new();
        for (node, record) in state.etcd().nodes() {
            let EtcdMemberPhase::Voter { member_id } = record.phase else { continue };
            let name = self.name(node);
            if members.iter().any(|member| member.node == name && member.unreachable.is_empty()) {
                answering.extend(self.etcd_of(state, node).map(|client| (member_id, client)));
            }
            voters.insert(member_id, name);
        }
        let limit = match hashing {
            EtcdHashing::Cheapest => COMPARISON_TIMEOUT,
            EtcdHashing::Whole => LARGE_COMPARISON_TIMEOUT,
        };
        self.etcd_comparison.result(&voters, answering, hashing, caller.shorten(limit)).await
    }

    async fn one_list(
        &self,
        state: &ClusterState,
        node: NodeId,
    ) -> Option<(String, BTreeSet<String>)> {
        let client = self.with_etcd(|clients| clients.member(state, &node, clock::now())).ok()?;
        let listed = client.members().await.ok()?;
        Some((self.name(&node), listed.iter().map(|found| found.id.to_string()).collect()))
    }

    pub(crate) async fn one_status(
        &self,
        state: &ClusterState,
        node: &NodeId,
    ) -> Result<wire::EtcdMemberStatus, OperationError> {
        let member = self.with_etcd(|clients| clients.member(state, node, clock::now()))?;
        let status = own_status(state, node, &member).await?;
        Ok(wire::EtcdMemberStatus {
            id: status.id.to_string(),
            version: status.version,
            db_size: status.db_size,
            db_size_in_use: status.db_size_in_use,
            leader: status.leader == Some(status.id),
            learner: status.learner,
            raft_term: status.raft_term,
            raft_index: status.raft_index,
            raft_applied_index: status.raft_applied_index,
            errors: alarms::readable(status.errors, state),
            ..Default::default()
        })
    }

    /// Returns the active alarms of all members.
    pub(crate) async fn alarms(&self) -> Result<wire::EtcdAlarmsReply, OperationError> {
        let client = self.etcd(&self.group.state())?;
        let alarms = client.alarms().await?;
        let names = names(&client.members().await?);
        Ok(alarms::reply(&names, &alarms, &[]))
    }

    pub(crate) async fn etcd_members(&self) -> Result<Vec<wire::EtcdMember>, OperationError> {
        let listed = self.etcd(&self.group.state())?.members().await?;
        Ok(listed.into_iter().map(member).collect())
    }
}

/// Rejects a node that runs no etcd while others do.
fn refuse_without_etcd(state: &ClusterState, node: &NodeId) -> Result<(), OperationError> {
    let Some(member) = state.member(node) else { return Ok(()) };
    let name = &member.name;
    if member.role == Role::Worker {
        return Err(OperationError::refused(format!(
            "{name} is a worker and runs no etcd; name a control-plane node"
        )));
    }
    let mut running = etcd_clients::members(state).map(|(id, _)| id).peekable();
    if running.peek().is_some() && !running.any(|id| id == *node) {
        return Err(OperationError::unavailable(format!(
            "{name} runs no etcd yet; `musterctl etcd members` shows the nodes that do"
        )));
    }
    Ok(())
}

fn member(listed: EtcdMember) -> wire::EtcdMember {
    wire::EtcdMember {
        id: listed.id.to_string(),
        name: listed.name,
        peer_urls: listed.peer_urls,
        client_urls: listed.client_urls,
        learner: listed.learner,
    }
}

pub(crate) fn names(listed: &[EtcdMember]) -> BTreeMap<EtcdMemberId, String> {
    listed.iter().map(|member| (member.id, member.name.clone())).collect()
}

#[cfg(test)]
mod tests {
    use muster_pki::identity::node_id;
    use muster_pki::token::TokenVerifier;
    use muster_types::{ClusterId, FeatureLevel, LogIndex, UnixMillis};

    use super::*;
    use crate::operation_error::ErrorKind;
    use muster_state::command::{AdmitMember, FoundCluster, FoundingMember};
    use muster_state::{Command, CommandOutcome, TimestampedCommand};

    const fn key(number: u8) -> muster_types::PublicKey {
        muster_types::PublicKey::from_bytes([number; 32])
    }

    fn founder(number: u8) -> FoundingMember {
        FoundingMember {
            public_key: key(number),
            name: format!("cp-{number}").parse().unwrap(),
            addresses: vec![([192, 0, 2, number], 50_000).into()],
        }
    }

    fn admit(name: &str, number: u8, role: Role) -> Command {
        Command::Admit(AdmitMember {
            public_key: key(number),
            name: name.parse().unwrap(),
            role,
            addresses: vec![([192, 0, 2, number], 50_000).into()],
            version: "0.1.0".into(),
            feature_level: FeatureLevel::FIRST,
            token: "foundingaa".parse().unwrap(),
            verified_by: node_id(&key(1)),
        })
    }

    #[test]
    fn a_node_without_etcd_is_distinguished_from_a_cluster_without() {
        let mut state = ClusterState::default();
        let found = Command::FoundCluster(Box::new(FoundCluster {
            cluster_id: ClusterId::from_bytes([9; 32]),
            cluster_name: "demo".to_owned(),
            certificate: vec![1],
            founders: vec![founder(1)],
            operators: Vec::new(),
            token: "foundingaa".parse().unwrap(),
            verifier: TokenVerifier::from_bytes(&[1; 64]).unwrap(),
            config_digest: [5; 32],
            rebuild_of: None,
        }));
        let late = admit("cp-2", 2, Role::ControlPlane);
        let now = UnixMillis::from_millis(1_700_000_000_000);
        for (index, command) in
            (1..).map(LogIndex).zip([found, late, admit("worker-1", 3, Role::Worker)])
        {
            let outcome = state.apply(index, &TimestampedCommand { now, command });
            assert!(!matches!(outcome, CommandOutcome::Refused(_)), "{outcome:?}");
        }
        let refused = |number| refuse_without_etcd(&state, &node_id(&key(number))).err();
        assert!(refused(1).is_none(), "it runs etcd");
        for (number, kind, words) in [
            (2, ErrorKind::Unavailable, "cp-2 runs no etcd yet;"),
            (3, ErrorKind::Refused, "worker-1 is a worker and runs no etcd;"),
        ] {
            let error = refused(number).unwrap();
            assert!(error.kind == kind && error.reason.starts_with(words), "{error}");
        }
    }
}
