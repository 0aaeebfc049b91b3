//! Corrects the cluster's time while this node leads. Each command carries the time that the voters
//! agree on. Without commands, a wrong time would outlast the wrong clocks that it came from.

use std::time::Duration;

use tokio_util::sync::CancellationToken;
use tracing::{debug, info};

use crate::raft::RaftGroup;
use muster_state::Command;
use muster_types::error::chain;

/// Interval of the comparison.
pub(crate) const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Runs until `stop`.
pub async fn run(group: RaftGroup, stop: CancellationToken) {
    while stop.run_until_cancelled(group.sleep_as_leader(POLL_INTERVAL)).await.is_some() {
        if !group.has_wrong_time() {
            continue;
        }
        match stop.run_until_cancelled(group.propose(Command::Barrier)).await {
            Some(Ok(_)) => info!("the cluster's time was ahead and has been corrected"),
            Some(Err(error)) => debug!(error = chain(&error), "cannot correct the cluster's time"),
            None => return,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;
    use std::sync::Arc;

    use muster_kit::{bounded, until};
    use muster_pki::identity::IdentityKey;
    use muster_state::TimestampedCommand;
    use muster_transport::endpoint::{Endpoint, EndpointOptions};
    use muster_types::ClusterId;
    use tokio::sync::watch;
    use tokio::task::JoinSet;

    use super::*;
    use crate::process::clock;
    use crate::raft::{RaftStartOptions, start, timing};

    /// Most clocks were a day ahead for one command. Nothing was written later, so the time stayed.
    #[tokio::test]
    async fn an_idle_cluster_corrects_its_time() {
        let dir = tempfile::tempdir().unwrap();
        let identity = Arc::new(IdentityKey::generate());
        let me = identity.node_id();
        let (_trust, trust) = watch::channel(Arc::default());
        let bind = EndpointOptions { address: (Ipv4Addr::LOCALHOST, 0).into(), identity, trust };
        let (endpoint, _listener) = Endpoint::bind(bind).unwrap();
        let options = RaftStartOptions {
            dir: dir.path().join("raft"),
            me,
            cluster: ClusterId::from_bytes([7; 32]),
            founders: Some([me].into()),
            snapshot_every: timing::SNAPSHOT_EVERY,
        };
        let raft = start(options, endpoint).await.unwrap();
        let (group, stop, mut tasks) =
            (raft.group.clone(), CancellationToken::new(), JoinSet::new());
        tasks.spawn(raft.run(stop.clone()));
        until("a leader", async || group.is_leader().then_some(())).await;
        let now = clock::now_millis().saturating_add(Duration::from_hours(24));
        group.append(TimestampedCommand { now, command: Command::Barrier }).await.unwrap();
        assert!(group.has_wrong_time());
        tasks.spawn(run(group.clone(), stop.clone()));
        until("the right time", async || (!group.has_wrong_time()).then_some(())).await;
        assert!(group.state().now() < now);
        stop.cancel();
        bounded("the tasks end", tasks.join_all()).await;
    }
}
