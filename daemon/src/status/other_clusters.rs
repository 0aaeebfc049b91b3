//! Other clusters for this cluster's token, as this node has met them. There should be none.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use muster_types::{ClusterId, NodeName};

/// Time for which a cluster is reported after the last meeting: longer than two intervals between
/// greetings.
const REPORT_TIME: Duration = Duration::from_secs(75);

/// Maximum number of clusters to remember: a holder of the token can make them up.
const MAX_CLUSTERS: usize = 8;

/// The last meeting with a member of another cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OtherClusterContact {
    /// `None` if it refuses the token.
    pub node: Option<NodeName>,
    pub address: SocketAddr,
    pub at: Instant,
}

/// The last meeting with a cluster to which this one is to give way.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Successor {
    pub cluster: ClusterId,
    /// Addresses of its control plane.
    pub addresses: Vec<SocketAddr>,
    pub met_at: tokio::time::Instant,
}

/// Other clusters by their id. One that has revoked the token does not tell its id.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct OtherClusters(BTreeMap<Option<ClusterId>, OtherClusterContact>);

impl OtherClusters {
    /// Records a meeting. Returns true if the cluster was not known.
    pub(super) fn meet(
        &mut self,
        cluster: Option<ClusterId>,
        meeting: OtherClusterContact,
    ) -> bool {
        let now = meeting.at;
        self.0.retain(|_, last| now.saturating_duration_since(last.at) < REPORT_TIME);
        let is_new = !self.0.contains_key(&cluster);
        if is_new && self.0.len() >= MAX_CLUSTERS {
            return false;
        }
        self.0.insert(cluster, meeting);
        is_new
    }

    /// Returns true if the cluster was known.
    pub(super) fn forget(&mut self, cluster: ClusterId) -> bool {
        self.0.remove(&Some(cluster)).is_some()
    }

    /// The clusters met recently.
    pub fn recent(
        &self,
        now: Instant,
    ) -> impl Iterator<Item = (&Option<ClusterId>, &OtherClusterContact)> {
        let is_recent = move |at| now.saturating_duration_since(at) < REPORT_TIME;
        self.0.iter().filter(move |(_, meeting)| is_recent(meeting.at))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cluster_is_news_once_and_forgotten_when_it_is_gone() {
        let start = Instant::now();
        let cluster = |number| Some(ClusterId::from_bytes([number; 32]));
        let meeting = |after| OtherClusterContact {
            node: "cp-4".parse().ok(),
            address: "192.0.2.4:50000".parse().unwrap(),
            at: start + after,
        };
        let mut others = OtherClusters::default();
        assert!(others.meet(cluster(1), meeting(Duration::ZERO)));
        assert!(!others.meet(cluster(1), meeting(REPORT_TIME / 2)));
        assert_eq!(others.recent(start + REPORT_TIME).count(), 1);
        assert_eq!(others.recent(start + REPORT_TIME * 3 / 2).count(), 0);
        assert!(others.meet(cluster(1), meeting(REPORT_TIME * 2)));
        for number in 2..=u8::MAX {
            others.meet(cluster(number), meeting(REPORT_TIME * 2));
        }
        assert_eq!(others.recent(start + REPORT_TIME * 2).count(), MAX_CLUSTERS);
    }
}
