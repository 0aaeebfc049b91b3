//! Operator calls about etcd.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::future::join_all;
use futures::{StreamExt as _, TryStreamExt as _};
use muster_messages::operator as wire;
use muster_pki::leaf::{self, CertificateProfile};
use muster_services::BoxStream;
use muster_state::etcd::EtcdMemberPhase;
use muster_state::rotation::RotatedKey;
use muster_types::etcd::{EtcdMember, EtcdMemberId, url};
use muster_types::{NodeId, Role, UnixMillis};
use muster_units::units::etcd::client::{EtcdClient, MemberClient, snapshot};
use muster_units::units::etcd::dir::EtcdDir;
use tokio::time::timeout;
use tonic::Status;

use super::OperatorContext;
use super::context::{CallContext, not_begun};
use crate::etcd::member_status::{call_status, own_status};
use crate::etcd::{alarms, database_file, snapshot_source};
use crate::machine::state_dir::StateDir;
use crate::pki::etcd_clients;
use crate::process::clock;
use muster_state::{AuditAction, ClusterState};
use muster_types::error::chain;

/// Maximum lifetime of a client certificate that an operator may request.
const MAX_TTL: Duration = Duration::from_hours(24 * 30);

/// Lifetime of a client certificate if the operator requests none.
const DEFAULT_TTL: Duration = Duration::from_hours(1);

/// Time for which `health` waits for a comparison of the data. A later call gets the result of a longer one.
const COMPARISON_TIMEOUT: Duration = Duration::from_secs(5);

/// The same if an operator has asked for a comparison at any size.
const LARGE_COMPARISON_TIMEOUT: Duration = Duration::from_mins(5);

impl OperatorContext {
    fn etcd(&self, state: &ClusterState) -> Result<EtcdClient, Status> {
        self.with_etcd(|clients| clients.client(state, &self.group.me(), clock::now()))
    }

    /// Returns a client for the etcd of one node.
    pub(super) fn etcd_of(
        &self,
        state: &ClusterState,
        node: &NodeId,
    ) -> Result<MemberClient, Status> {
        refuse_without_etcd(state, node)?;
        self.with_etcd(|clients| clients.member(state, node, clock::now()))
    }

    pub(super) async fn etcd_members(
        &self,
        _: &CallContext,
        _: wire::EtcdMembersRequest,
    ) -> Result<wire::EtcdMembersReply, Status> {
        let state = self.group.state();
        let listed = self.etcd(&state)?.members().await.map_err(|e| call_status(&e))?;
        Ok(wire::EtcdMembersReply { members: listed.into_iter().map(member).collect() })
    }

    pub(super) async fn etcd_status(
        &self,
        _: &CallContext,
        _: wire::EtcdStatusRequest,
    ) -> Result<wire::EtcdStatusReply, Status> {
        self.status_of_etcd().await
    }

    pub(super) async fn status_of_etcd(&self) -> Result<wire::EtcdStatusReply, Status> {
        let state = self.group.state();
        let mut asked = Vec::new();
        for (node, _) in etcd_clients::members(&state) {
            asked.push(self.status_or_error(&state, node));
        }
        Ok(wire::EtcdStatusReply { members: join_all(asked).await })
    }

    async fn status_or_error(&self, state: &ClusterState, node: NodeId) -> wire::EtcdMemberStatus {
        let name = self.name(&node);
        match self.one_status(state, &node).await {
            Ok(status) => wire::EtcdMemberStatus { node: name, ..status },
            Err(status) => wire::EtcdMemberStatus {
                node: name,
                unreachable: status.message().to_owned(),
                ..Default::default()
            },
        }
    }

    /// Returns the ids of the members as each member lists them, by the name of its node. One that does not answer
    /// in time is left out.
    pub(super) async fn etcd_member_lists(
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
    pub(super) async fn compare_etcd_data(
        &self,
        caller: &CallContext,
        state: &ClusterState,
        members: &[wire::EtcdMemberStatus],
        any_size: bool,
    ) -> crate::etcd::comparison::DataComparison {
        let (mut voters, mut answering) = (BTreeMap::new(), BTreeMap::new());
        for (node, record) in state.etcd().nodes() {
            let EtcdMemberPhase::Voter { member_id } = record.phase else { continue };
            let name = self.name(node);
            if members.iter().any(|member| member.node == name && member.unreachable.is_empty()) {
                answering.extend(self.etcd_of(state, node).map(|client| (member_id, client)));
            }
            voters.insert(member_id, name);
        }
        let limit = if any_size { LARGE_COMPARISON_TIMEOUT } else { COMPARISON_TIMEOUT };
        self.etcd_comparison.result(&voters, answering, any_size, caller.shorten(limit)).await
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

    pub(super) async fn one_status(
        &self,
        state: &ClusterState,
        node: &NodeId,
    ) -> Result<wire::EtcdMemberStatus, Status> {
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

    pub(super) async fn etcd_snapshot(
        &self,
        caller: &CallContext,
        request: wire::EtcdSnapshotRequest,
    ) -> Result<BoxStream<wire::EtcdSnapshotChunk>, Status> {
        let (state, me) = (self.group.state(), self.group.me());
        let members = self.snapshot_members(caller, &state)?;
        let may_read_file =
            !request.only_without_problem && members.iter().any(|(node, _)| *node == me);
        let (node, problem, (revision, pieces)) = match snapshot_source::choose(&state, members)
            .await
        {
            Ok(source) => {
                let problem = source.problem.map(|problem| problem.to_string());
                let node = self.name(&source.node);
                if let Some(problem) = problem.as_ref().filter(|_| request.only_without_problem) {
                    return Err(Status::unavailable(format!("the etcd of {node}: {problem}")));
                }
                let pieces = snapshot::stream(&source.member).await.map_err(|e| call_status(&e))?;
                (node, problem, (source.revision, pieces.map_err(|e| call_status(&e)).boxed()))
            }
            Err(silent) if may_read_file => {
                let problem = Some(database_file::PROBLEM.to_owned());
                (self.name(&me), problem, self.own_database(&state, &silent).await?)
            }
            Err(silent) => return Err(silent),
        };
        let action =
            if request.is_test { AuditAction::TestSnapshot } else { AuditAction::EtcdSnapshot };
        let action = self.record_audit_or_defer(caller, action, &node).await?;
        // `health` must not count it as a backup.
        let flaw = problem.as_ref().map(|why| format!("revision {revision} was sent, but {why}"));
        let mut source =
            Some(wire::EtcdSnapshotSource { node, revision, problem: problem.unwrap_or_default() });
        let chunks =
            pieces.map_ok(move |body| wire::EtcdSnapshotChunk { body, source: source.take() });
        Ok(action.finish_with_flaw(Box::pin(chunks), flaw))
    }

    /// Returns the revision and the pieces of a snapshot from this node's file. `silent`: why its etcd gives none.
    async fn own_database(
        &self,
        state: &ClusterState,
        silent: &Status,
    ) -> Result<(i64, BoxStream<Vec<u8>>), Status> {
        let plan = state.etcd().node(&self.group.me()).ok_or_else(|| silent.clone())?;
        let dir = EtcdDir::new(StateDir::etcd_in(&self.node.paths.state_dir));
        let (revision, pieces) =
            database_file::stream(dir.database(plan.generation)).await.map_err(|error| {
                let why = chain(&error);
                Status::unavailable(format!(
                    "{}, and its file cannot be read: {why}",
                    silent.message()
                ))
            })?;
        Ok((revision, pieces.map_err(|error| Status::unavailable(chain(&error))).boxed()))
    }

    /// Returns the member that the caller names, else all that it may use. This node's own comes first.
    fn snapshot_members(
        &self,
        caller: &CallContext,
        state: &ClusterState,
    ) -> Result<Vec<(NodeId, MemberClient)>, Status> {
        let (target, method) =
            (self.target(caller)?, muster_messages::OperatorMethod::EtcdSnapshot);
        let may_use = |node: &NodeId| {
            caller.node.is_none()
                && state
                    .authorize(&caller.key, method, Some(node), clock::cluster_now(state))
                    .is_ok()
        };
        let mut nodes: Vec<_> =
            etcd_clients::members(state).map(|(node, _)| node).filter(may_use).collect();
        nodes.sort_by_key(|node| *node != target);
        if nodes.is_empty() {
            nodes.push(target);
        }
        nodes.into_iter().map(|node| Ok((node, self.etcd_of(state, &node)?))).collect()
    }

    pub(super) async fn etcd_alarms(
        &self,
        caller: &CallContext,
        request: wire::EtcdAlarmsRequest,
    ) -> Result<wire::EtcdAlarmsReply, Status> {
        if request.disarm {
            let method = muster_messages::OperatorMethod::EtcdDisarm;
            super::access::check(&self.group, &caller.key, method, caller.node.as_deref())?;
            return self.etcd_disarm(caller, wire::EtcdDisarmRequest::default()).await;
        }
        self.alarms().await
    }

    /// Disarms the NOSPACE alarms, or the CORRUPT alarm of the member that the request names.
    pub(super) async fn etcd_disarm(
        &self,
        caller: &CallContext,
        request: wire::EtcdDisarmRequest,
    ) -> Result<wire::EtcdAlarmsReply, Status> {
        let client = self.etcd(&self.group.state())?;
        let alarms = client.alarms().await.map_err(|e| not_begun(call_status(&e)))?;
        let names = names(&client.members().await.map_err(|e| not_begun(call_status(&e)))?);
        let selected = alarms::select(&alarms, &names, &request.corrupt_member)?;
        for alarm in &selected {
            let subject =
                format!("{} of {}", alarm.kind, alarms::member_name(&names, alarm.member));
            let action = self.record_audit(caller, AuditAction::EtcdDisarmAlarm, &subject).await?;
            action.finish(client.disarm(*alarm).await.map_err(|e| call_status(&e))).await?;
        }
        Ok(alarms::reply(&names, &alarms, &selected))
    }

    /// Returns the active alarms of all members.
    pub(super) async fn alarms(&self) -> Result<wire::EtcdAlarmsReply, Status> {
        let client = self.etcd(&self.group.state())?;
        let alarms = client.alarms().await.map_err(|e| call_status(&e))?;
        let names = names(&client.members().await.map_err(|e| call_status(&e))?);
        Ok(alarms::reply(&names, &alarms, &[]))
    }

    pub(super) async fn etcd_forfeit_leadership(
        &self,
        caller: &CallContext,
        _: wire::EtcdForfeitLeadershipRequest,
    ) -> Result<wire::EtcdForfeitLeadershipReply, Status> {
        let node = self.target(caller)?;
        let state = self.group.state();
        let member = self.etcd_of(&state, &node)?;
        let listed = self.etcd(&state)?.members().await.map_err(|e| not_begun(call_status(&e)))?;
        let status = own_status(&state, &node, &member).await.map_err(not_begun)?;
        if status.leader != Some(status.id) {
            let names = names(&listed);
            let leader = status.leader.and_then(|id| names.get(&id).cloned()).unwrap_or_default();
            return Ok(wire::EtcdForfeitLeadershipReply { leader, moved: false });
        }
        let mut result = Err(Status::failed_precondition(
            "no other voting member of etcd answers, so none can take over the leadership",
        ));
        let followers = self.followers(&state, &listed, status.id).await;
        if followers.is_empty() {
            return result;
        }
        let action = self
            .record_audit(caller, AuditAction::EtcdForfeitLeadership, &self.name(&node))
            .await?;
        for to in followers {
            let reply = wire::EtcdForfeitLeadershipReply { leader: to.name.clone(), moved: true };
            result = member.move_leader(to.id).await.map(|()| reply).map_err(|e| call_status(&e));
            if result.is_ok() {
                break;
            }
        }
        action.finish(result).await
    }

    /// Returns the voters that answer now and follow this leader.
    async fn followers<'a>(
        &self,
        state: &ClusterState,
        listed: &'a [EtcdMember],
        leader: EtcdMemberId,
    ) -> Vec<&'a EtcdMember> {
        let may_lead = |other: &&EtcdMember| other.id != leader && !other.learner;
        let asked = listed.iter().filter(may_lead).map(async |other| {
            let node = etcd_clients::node_of(state, other)?;
            let member =
                self.with_etcd(|clients| clients.member(state, &node, clock::now())).ok()?;
            let status = own_status(state, &node, &member).await.ok()?;
            (status.leader == Some(leader)).then_some(other)
        });
        join_all(asked).await.into_iter().flatten().collect()
    }

    pub(super) async fn etcd_client_config(
        &self,
        caller: &CallContext,
        request: wire::EtcdClientConfigRequest,
    ) -> Result<wire::EtcdClientConfigReply, Status> {
        let state = self.group.state();
        let authorities = state.authorities();
        let authority = &authorities
            .ok_or_else(|| Status::unavailable("the cluster has no etcd authority yet"))?
            .etcd;
        let key = leaf::public_key_of_request(&request.certificate_request)
            .map_err(|error| Status::invalid_argument(chain(&error)))?;
        let lifetime = self.within_access(caller, lifetime(request.ttl_ms)?);
        let name = state.operator(&caller.key).map_or("operator", |operator| &operator.name);
        let subject = format!("operator {name}");
        let action = self
            .record_audit_or_defer(caller, AuditAction::EtcdClientCertificate, &subject)
            .await?;
        // A node that is cut off may not know that the operator was removed, and a certificate cannot be revoked.
        let lifetime = if action.deferred.is_some() { lifetime.min(DEFAULT_TTL) } else { lifetime };
        let profile = CertificateProfile::EtcdClient {
            common_name: etcd_clients::common_name(name),
            lifetime,
        };
        let leaf = leaf::issue(authority, &profile, &key, clock::now());
        let leaf = action.finish(leaf.map_err(|error| Status::internal(chain(&error)))).await?;
        let endpoints = etcd_clients::members(&state).map(|(_, address)| url(address)).collect();
        Ok(wire::EtcdClientConfigReply {
            certificate_pem: leaf.to_pem(),
            authority_pem: state.trusted_pem(RotatedKey::Authority(authority.kind())),
            endpoints,
            expires_ms: UnixMillis::from(leaf.not_after).as_millis(),
        })
    }
}

/// Returns the requested lifetime of a client certificate.
pub(super) fn lifetime(ttl_ms: u64) -> Result<Duration, Status> {
    let lifetime = match ttl_ms {
        0 => DEFAULT_TTL,
        ms => Duration::from_millis(ms),
    };
    if lifetime > MAX_TTL {
        return Err(Status::invalid_argument("the maximum lifetime is 30 days"));
    }
    Ok(lifetime)
}

/// Rejects a node that runs no etcd while others do.
fn refuse_without_etcd(state: &ClusterState, node: &NodeId) -> Result<(), Status> {
    let Some(member) = state.member(node) else { return Ok(()) };
    let name = &member.name;
    if member.role == Role::Worker {
        return Err(Status::failed_precondition(format!(
            "{name} is a worker and runs no etcd; name a control-plane node"
        )));
    }
    let mut running = etcd_clients::members(state).map(|(id, _)| id).peekable();
    if running.peek().is_some() && !running.any(|id| id == *node) {
        return Err(Status::unavailable(format!(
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

fn names(listed: &[EtcdMember]) -> BTreeMap<EtcdMemberId, String> {
    listed.iter().map(|member| (member.id, member.name.clone())).collect()
}

#[cfg(test)]
mod tests {
    use muster_pki::identity::node_id;
    use muster_pki::token::TokenVerifier;
    use muster_types::{ClusterId, FeatureLevel, LogIndex};
    use tonic::Code;

    use super::*;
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
        for (number, code, words) in [
            (2, Code::Unavailable, "cp-2 runs no etcd yet;"),
            (3, Code::FailedPrecondition, "worker-1 is a worker and runs no etcd;"),
        ] {
            let status = refused(number).unwrap();
            assert!(status.code() == code && status.message().starts_with(words), "{status}");
        }
    }
}
