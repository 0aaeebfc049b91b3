//! The operator call `Health`: gathers the inputs of [`crate::health::checks`].

use std::time::Duration;

use muster_messages::operator as wire;
use muster_state::{ClusterState, QuorumEvidence, failure_tolerance};
use muster_types::kubernetes::UNITS;
use tokio::time::timeout;
use tonic::Status;

use super::OperatorContext;
use super::context::CallContext;
use super::forward::NODE_TIMEOUT;
use crate::health::checks::{
    SAME_DATA, check, connectivity, consistency, copied_identities, differing_lists, diverged,
    etcd_unreachable, mark_comparisons_unknown, outside_etcd, unit_check, unreachable, waiting,
};
use crate::health::warnings::HealthInputs;
use crate::process::clock::cluster_now;

/// Time limit for the group to confirm that it has a majority.
const READ_TIMEOUT: Duration = Duration::from_millis(1_500);

/// Time limit for etcd to answer a check: less than an operator waits for the whole reply.
const ETCD_TIMEOUT: Duration = Duration::from_secs(4);

impl OperatorContext {
    pub(super) async fn health(
        &self,
        caller: &CallContext,
        _: wire::HealthRequest,
    ) -> Result<wire::HealthReply, Status> {
        let current = self.group.catch_up_within(READ_TIMEOUT).await;
        let state = current.as_ref().map_or_else(|_| self.group.state(), std::sync::Arc::clone);
        let leaderless: Vec<_> = current.err().map(|error| error.to_string()).into_iter().collect();
        // Without a leader this node's state may be old.
        let confirmed = |findings: Vec<String>| match leaderless.first() {
            None => Ok(findings),
            Some(_) => Err("no leader confirms this node's state".to_owned()),
        };
        let (nodes, ports, workers, etcd, listed, views, alarms, evidence) = tokio::join!(
            self.status_of_all(caller, NODE_TIMEOUT),
            self.port_probes(&caller.key),
            self.worker_probes(&caller.key),
            with_etcd_timeout(self.status_of_etcd()),
            with_etcd_timeout(self.etcd_members(caller, wire::EtcdMembersRequest {})),
            Box::pin(self.etcd_member_lists(&state, ETCD_TIMEOUT)),
            self.etcd_alarms_of_all(),
            self.group.quorum_evidence_within(READ_TIMEOUT)
        );
        let [open_ports, open_to_workers, large_packets] = connectivity(&ports, &workers);
        let mut checks = vec![
            check("raft has a leader and a majority", "status", Ok(leaderless.clone())),
            check(
                "every control-plane node votes in raft",
                "members",
                confirmed(self.without_vote(&state)),
            ),
            check("every member is reachable", "status", Ok(unreachable(&nodes))),
            open_ports,
            open_to_workers,
            large_packets,
            check("every member is one machine", "members", Ok(copied_identities(&state, &nodes))),
            check("every member is ready", "describe NODE", Ok(waiting(&nodes))),
            check(
                "every control-plane node votes in etcd",
                "etcd members",
                confirmed(outside_etcd(&state)),
            ),
            check(
                "etcd answers on every member",
                "logs etcd -n NODE",
                etcd.clone().map(etcd_unreachable),
            ),
            check("etcd has no alarm", "etcd alarms", alarms),
            check("etcd's members list the same members", "etcd status", differing_lists(&views)),
        ];
        let members = etcd.as_ref().map_or(&[][..], |reply| &reply.members);
        let data = Box::pin(self.differing_etcd_data(caller, &state, members)).await;
        checks.extend(data.map(|found| check(SAME_DATA, "etcd snapshot FILE -n NODE", Ok(found))));
        checks.extend(UNITS.iter().filter_map(|row| unit_check(row, &state, &nodes)));
        checks.extend(consistency(&state, &nodes, confirmed(diverged(&state))));
        let cordoned = self.node_calls.status.status.get(|node| node.kubernetes.cordoned.clone());
        let answers = |name: String| {
            members.iter().any(|member| member.node == name && member.unreachable.is_empty())
        };
        let etcd_silent =
            state.control_plane_ids().into_iter().filter(|id| !answers(self.name(id))).collect();
        let evidence = evidence.map(|evidence| QuorumEvidence { etcd_silent, ..evidence });
        let (etcd, listed) =
            (etcd.ok().map(|reply| reply.members), listed.ok().map(|reply| reply.members));
        checks.extend(
            HealthInputs { nodes, etcd, listed, cordoned }.warnings(&state, cluster_now(&state)),
        );
        if !leaderless.is_empty() {
            mark_comparisons_unknown(&mut checks);
        }
        // Without a leader there is no evidence, and a check has failed.
        let tolerance = evidence.ok().map(|evidence| failure_tolerance(&state, &evidence, None));
        Ok(wire::HealthReply { checks, failure_tolerance: tolerance })
    }

    fn without_vote(&self, state: &ClusterState) -> Vec<String> {
        let seen = self.seen(None);
        let missing = state.control_plane_ids().into_iter().filter(|id| !seen.voters.contains(id));
        missing.map(|id| format!("{} is not a voter yet", self.name(&id))).collect()
    }

    async fn etcd_alarms_of_all(&self) -> Result<Vec<String>, String> {
        let reply = with_etcd_timeout(self.alarms()).await?;
        let finding = |alarm: wire::EtcdAlarm| match alarm.node.as_str() {
            "" => format!("unknown member {}: {}", alarm.member_id, alarm.alarm),
            node => format!("{node}: {}", alarm.alarm),
        };
        Ok(reply.alarms.into_iter().map(finding).collect())
    }
}

/// Returns the reply of etcd, or the reason why there is none.
async fn with_etcd_timeout<T>(asked: impl Future<Output = Result<T, Status>>) -> Result<T, String> {
    match timeout(ETCD_TIMEOUT, asked).await {
        Ok(reply) => reply.map_err(|status| status.message().to_owned()),
        Err(_) => Err(format!("no answer within {ETCD_TIMEOUT:?}")),
    }
}
