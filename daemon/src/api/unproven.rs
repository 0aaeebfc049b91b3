//! Limits connections whose client is not authenticated yet. A new one is always accepted: at a limit
//! it replaces the oldest one of its source, or of the source with the most. A client that completes
//! its handshake at once therefore gets through, however many others hold theirs open.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use muster_transport::limits::SourceAddress;
use tokio_util::sync::CancellationToken;

/// Cloneable handle; all clones share the connections.
#[derive(Debug, Clone)]
pub(super) struct UnprovenConnections {
    max_total: usize,
    max_per_source: usize,
    open: Arc<Mutex<Open>>,
}

#[derive(Debug, Default)]
struct Open {
    next: u64,
    /// By their number, so the oldest comes first.
    connections: BTreeMap<u64, (SourceAddress, CancellationToken)>,
}

/// Place of one connection, released on drop.
#[derive(Debug)]
pub(super) struct UnprovenConnection {
    number: u64,
    replaced: CancellationToken,
    open: Arc<Mutex<Open>>,
}

impl UnprovenConnections {
    pub(super) fn new(max_total: usize, max_per_source: usize) -> Self {
        Self { max_total, max_per_source, open: Arc::default() }
    }

    /// Adds a connection from this source.
    pub(super) fn add(&self, source: SourceAddress) -> UnprovenConnection {
        let mut open = lock(&self.open);
        let mut counts = BTreeMap::<SourceAddress, usize>::new();
        for (source, _) in open.connections.values() {
            *counts.entry(*source).or_default() += 1;
        }
        let most = counts.values().copied().max();
        let is_over_share = counts.get(&source).is_some_and(|count| *count >= self.max_per_source);
        let is_full = open.connections.len() >= self.max_total;
        let oldest = open.connections.iter().find(|(_, (other, _))| {
            is_over_share && *other == source
                || !is_over_share && is_full && counts.get(other).copied() == most
        });
        if let Some(oldest) = oldest.map(|(number, _)| *number)
            && let Some((_, replaced)) = open.connections.remove(&oldest)
        {
            replaced.cancel();
        }
        let (number, replaced) = (open.next, CancellationToken::new());
        open.next += 1;
        open.connections.insert(number, (source, replaced.clone()));
        UnprovenConnection { number, replaced, open: Arc::clone(&self.open) }
    }
}

impl UnprovenConnection {
    /// Waits until another connection has replaced this one.
    pub(super) async fn replaced(&self) {
        self.replaced.cancelled().await;
    }
}

impl Drop for UnprovenConnection {
    fn drop(&mut self) {
        lock(&self.open).connections.remove(&self.number);
    }
}

fn lock(open: &Mutex<Open>) -> MutexGuard<'_, Open> {
    open.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use std::net::{Ipv4Addr, SocketAddr};

    use super::*;

    fn from(host: u32) -> SourceAddress {
        SourceAddress::from(SocketAddr::from((Ipv4Addr::from(host), 1)))
    }

    fn is_open(connection: &UnprovenConnection) -> bool {
        !connection.replaced.is_cancelled()
    }

    #[test]
    fn a_source_beyond_its_share_replaces_its_own_oldest_connection() {
        let connections = UnprovenConnections::new(100, 8);
        let other = connections.add(from(2));
        let flood: Vec<_> = (0..1000).map(|_| connections.add(from(1))).collect();
        assert!(is_open(&other));
        assert_eq!(flood.iter().filter(|connection| is_open(connection)).count(), 8);
        assert!(flood[992..].iter().all(is_open));
    }

    /// The bug: eight addresses held all handshakes open, and no operator could connect.
    #[test]
    fn many_sources_that_hold_their_connections_cannot_keep_another_out() {
        let connections = UnprovenConnections::new(100, 8);
        let flood: Vec<_> = (0..1000).map(|number| connections.add(from(number % 50))).collect();
        let honest = connections.add(from(5000));
        let more: Vec<_> = (0..50).map(|number| connections.add(from(number))).collect();
        assert!(is_open(&honest), "the oldest of the busiest sources are replaced first");
        let open = flood.iter().chain(&more).filter(|connection| is_open(connection)).count();
        assert_eq!(open, 99);
    }

    #[test]
    fn an_ended_connection_leaves_no_entry() {
        let connections = UnprovenConnections::new(100, 8);
        for _ in 0..1000 {
            drop(connections.add(from(1)));
        }
        assert!(lock(&connections.open).connections.is_empty());
    }
}
