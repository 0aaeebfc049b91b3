//! The chunks that this node has sent, and the choice of the next one. Pure.
//!
//! Many nodes fetch a release at the same time, and at first only one has it. It sends each chunk once
//! before it sends any a second time. A node that got a chunk passes it on to all that ask.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use muster_release::Digest;
use muster_transport::limits::RateLimiter;

/// Time after which a chunk is sent again. Before that, the node that has got it can send it.
pub(crate) const RESEND_DELAY: Duration = Duration::from_secs(2);

/// Interval between chunks of 1 MiB, and the number that may follow each other without it: 100 MiB/s, less
/// than a link of 1 Gbit/s. A release of `musterd` alone does not wait.
const INTERVAL: Duration = Duration::from_millis(10);
const BURST: u32 = 32;

/// Releases and archives of images whose chunks are counted. Nodes keep fewer.
const MAX_RELEASES: usize = 24;

/// The chunks that were sent.
#[derive(Debug)]
pub struct SentChunks {
    /// Number of times and last time, by chunk.
    releases: BTreeMap<Digest, BTreeMap<usize, (u32, Instant)>>,
    /// Those that this node gets from others. It is not their first holder.
    fetched: BTreeSet<Digest>,
    rate: RateLimiter<()>,
}

impl Default for SentChunks {
    fn default() -> Self {
        Self {
            releases: BTreeMap::new(),
            fetched: BTreeSet::new(),
            rate: RateLimiter::new(BURST, INTERVAL, 1),
        }
    }
}

impl SentChunks {
    /// Notes that this node gets a release from others.
    pub(crate) fn set_fetched(&mut self, release: Digest) {
        if !self.fetched.contains(&release) && self.fetched.len() >= MAX_RELEASES {
            self.fetched.pop_first();
        }
        self.fetched.insert(release);
    }

    /// Chooses one of the chunks that another node lacks, and counts it: the one that was sent least.
    pub(crate) fn choose(
        &mut self,
        release: Digest,
        wanted: impl Iterator<Item = usize>,
        now: Instant,
    ) -> Option<usize> {
        if !self.releases.contains_key(&release) && self.releases.len() >= MAX_RELEASES {
            self.releases.pop_first();
        }
        let sent = self.releases.entry(release).or_default();
        let may_send = |number: &usize| {
            self.fetched.contains(&release)
                || sent
                    .get(number)
                    .is_none_or(|(_, last)| now.saturating_duration_since(*last) >= RESEND_DELAY)
        };
        let count = |number: &usize| sent.get(number).map_or(0, |(count, _)| *count);
        let chosen = wanted.filter(may_send).min_by_key(count)?;
        if !self.rate.try_acquire((), now) {
            return None;
        }
        let (count, last) = sent.entry(chosen).or_insert((0, now));
        (*count, *last) = (*count + 1, now);
        Some(chosen)
    }

    /// Number of chunks that were sent.
    #[cfg(test)]
    pub(crate) fn count(&self) -> u32 {
        self.releases.values().flat_map(BTreeMap::values).map(|(count, _)| count).sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_chunk_is_sent_once_before_any_is_sent_again() {
        let (mut sent, release, start) = (SentChunks::default(), Digest::of(b"x"), Instant::now());
        let mut choose = |wanted: &[usize], after| {
            sent.choose(release, wanted.iter().copied(), start + Duration::from_millis(after))
        };
        assert_eq!(choose(&[1, 2], 0), Some(1));
        assert_eq!(choose(&[1, 2], 0), Some(2));
        assert_eq!(choose(&[1, 2], 100), None, "the nodes that have them pass them on");
        assert_eq!(choose(&[2, 3], 2000), Some(3));
        assert_eq!(choose(&[2, 3], 2000), Some(2), "they may have failed");
    }

    #[test]
    fn a_node_sends_at_a_bounded_rate() {
        let (mut sent, release, start) = (SentChunks::default(), Digest::of(b"x"), Instant::now());
        let chunks = (0..1000).filter(|number| {
            let now = start + Duration::from_millis(*number);
            sent.choose(release, std::iter::once(usize::try_from(*number).unwrap()), now).is_some()
        });
        assert!((120..140).contains(&chunks.count()));
    }
}
