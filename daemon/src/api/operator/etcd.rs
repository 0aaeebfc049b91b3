//! Operator calls about etcd.

use std::time::Duration;

use futures::future::join_all;
use futures::{StreamExt as _, TryStreamExt as _};
use muster_messages::operator as wire;
use muster_pki::leaf::{self, CertificateProfile};
use muster_services::BoxStream;
use muster_state::rotation::RotatedKey;
use muster_types::etcd::{EtcdMember, EtcdMemberId, url};
use muster_types::{NodeId, UnixMillis};
use muster_units::units::etcd::client::{MemberClient, snapshot};
use muster_units::units::etcd::dir::EtcdDir;
use tonic::Status;

use super::OperatorContext;
use super::context::{CallContext, not_begun};
use crate::etcd::member_status::{call_status, own_status};
use crate::etcd::{alarms, database_file, snapshot_source};
use crate::machine::state_dir::StateDir;
use crate::operation_error::OperationError;
use crate::operations::etcd::names;
use crate::pki::etcd_clients;
use crate::process::clock;
use muster_state::{AuditAction, ClusterState};
use muster_types::error::chain;

/// Maximum lifetime of a client certificate that an operator may request.
const MAX_TTL: Duration = Duration::from_hours(24 * 30);

/// Lifetime of a client certificate if the operator requests none.
const DEFAULT_TTL: Duration = Duration::from_hours(1);

impl OperatorContext {
    pub(super) async fn etcd_members(
        &self,
        _: &CallContext,
        _: wire::EtcdMembersRequest,
    ) -> Result<wire::EtcdMembersReply, Status> {
        Ok(wire::EtcdMembersReply { members: self.operations.etcd_members().await? })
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
        let absent_voters = state.etcd().absent_voters();
        Ok(wire::EtcdStatusReply { members: join_all(asked).await, absent_voters })
    }

    async fn status_or_error(&self, state: &ClusterState, node: NodeId) -> wire::EtcdMemberStatus {
        let name = self.operations.name(&node);
        match self.operations.one_status(state, &node).await {
            Ok(status) => wire::EtcdMemberStatus { node: name, ..status },
            Err(error) => wire::EtcdMemberStatus {
                node: name,
                unreachable: error.reason,
                ..Default::default()
            },
        }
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
                let node = self.operations.name(&source.node);
                if let Some(problem) = problem.as_ref().filter(|_| request.only_without_problem) {
                    return Err(Status::unavailable(format!("the etcd of {node}: {problem}")));
                }
                let pieces = snapshot::stream(&source.member).await.map_err(|e| call_status(&e))?;
                (node, problem, (source.revision, pieces.map_err(|e| call_status(&e)).boxed()))
            }
            Err(silent) if may_read_file => {
                let problem = Some(database_file::PROBLEM.to_owned());
                (self.operations.name(&me), problem, self.own_database(&state, &silent).await?)
            }
            Err(silent) => return Err(silent),
        };
        let action =
            if request.is_test { AuditAction::TestSnapshot } else { AuditAction::EtcdSnapshot };
        let action = self.operations.record_audit_or_defer(caller, action, &node).await?;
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
    pub(super) fn snapshot_members(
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
        nodes.into_iter().map(|node| Ok((node, self.operations.etcd_of(state, &node)?))).collect()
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
        Ok(self.operations.alarms().await?)
    }

    /// Disarms the NOSPACE alarms, or the CORRUPT alarm of the member that the request names.
    pub(super) async fn etcd_disarm(
        &self,
        caller: &CallContext,
        request: wire::EtcdDisarmRequest,
    ) -> Result<wire::EtcdAlarmsReply, Status> {
        let client = self.operations.etcd(&self.group.state())?;
        let alarms = client.alarms().await.map_err(|e| not_begun(call_status(&e)))?;
        let names = names(&client.members().await.map_err(|e| not_begun(call_status(&e)))?);
        let selected = alarms::select(&alarms, &names, &request.corrupt_member)?;
        for alarm in &selected {
            let subject =
                format!("{} of {}", alarm.kind, alarms::member_name(&names, alarm.member));
            let action = self
                .operations
                .record_audit(caller, AuditAction::EtcdDisarmAlarm, &subject)
                .await?;
            action.finish(client.disarm(*alarm).await.map_err(|e| call_status(&e))).await?;
        }
        Ok(alarms::reply(&names, &alarms, &selected))
    }

    pub(super) async fn etcd_forfeit_leadership(
        &self,
        caller: &CallContext,
        _: wire::EtcdForfeitLeadershipRequest,
    ) -> Result<wire::EtcdForfeitLeadershipReply, Status> {
        let node = self.target(caller)?;
        let state = self.group.state();
        let member = self.operations.etcd_of(&state, &node)?;
        let listed = self
            .operations
            .etcd(&state)?
            .members()
            .await
            .map_err(|e| not_begun(call_status(&e)))?;
        let status = own_status(&state, &node, &member).await.map_err(OperationError::not_begun)?;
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
            .operations
            .record_audit(caller, AuditAction::EtcdForfeitLeadership, &self.operations.name(&node))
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
            let member = self
                .operations
                .with_etcd(|clients| clients.member(state, &node, clock::now()))
                .ok()?;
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
            .operations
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
