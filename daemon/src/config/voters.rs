//! The voters that answer at this moment, before a disruption.

use std::time::Duration;

use futures::future::join_all;
use muster_state::QuorumEvidence;
use tokio::time::timeout;

use crate::pki::etcd_clients::{self, EtcdClients};
use crate::process::clock;
use crate::raft::{GroupError, RaftGroup};

/// Time limit for a member of etcd to answer.
const ETCD_TIMEOUT: Duration = Duration::from_secs(2);

/// Asks Raft's leader and each member of etcd. Fails without a leader.
pub(crate) async fn observe(group: &RaftGroup) -> Result<QuorumEvidence, GroupError> {
    let (state, mut clients) = (group.state(), EtcdClients::default());
    let mut probes = Vec::new();
    for (node, _) in etcd_clients::members(&state) {
        let member = clients.member(&state, &node, clock::now());
        probes.push(async move {
            let answer = async { timeout(ETCD_TIMEOUT, member.ok()?.status()).await.ok()?.ok() };
            answer.await.is_none().then_some(node)
        });
    }
    let (evidence, silent) = tokio::join!(group.quorum_evidence(), join_all(probes));
    Ok(QuorumEvidence { etcd_silent: silent.into_iter().flatten().collect(), ..evidence? })
}
