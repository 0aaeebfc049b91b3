//! Keeps the API server off while etcd has a CORRUPT alarm, and while this node's member is replaced for its wrong data.
//!
//! The alarm stops only writes. A member with wrong data still answers reads, and a kubelet that misses its pods there
//! would kill them. Any member counts: etcd names the one that differs from its leader, or none. The API server's cache
//! would also keep a wrong object after the member has gone.

use std::time::Duration;

use muster_units::units::etcd::dir::EtcdDir;
use tokio::sync::watch;
use tokio::time::sleep;

use crate::etcd::alarms;
use crate::etcd::outlier::files::replacement_marker;
use crate::pki::etcd_clients::EtcdClients;
use crate::process::clock;
use crate::raft::RaftGroup;

/// Interval at which this node's member is asked. It answers from memory.
const INTERVAL: Duration = Duration::from_secs(2);

/// Publishes what the API server waits for. Without an answer, the last one holds. Runs until it is dropped.
pub(super) async fn run(group: RaftGroup, dir: EtcdDir, obstacle: watch::Sender<Option<String>>) {
    let mut clients = EtcdClients::default();
    loop {
        let state = group.state();
        if tokio::fs::try_exists(replacement_marker(&dir)).await.unwrap_or_default() {
            obstacle.send_replace(Some(
                "the replacement of its member of etcd, whose data were wrong".to_owned(),
            ));
        } else if let Ok(member) = clients.member(&state, &group.me(), clock::now())
            && let Some(alarm) = alarms::corruption(&member, &state).await
        {
            obstacle.send_replace(alarm.map(|alarm| {
                format!("the end of etcd's {alarm}, whose data may be wrong; see `musterctl etcd alarms`")
            }));
        }
        sleep(INTERVAL).await;
    }
}
