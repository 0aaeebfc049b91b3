//! Keeps the clock of a machine of Muster OS with those of the control plane, while no time server answers.
//!
//! It asks by `Renew`, where the identity key is enough: with a wrong clock, no certificate is valid. Only control-plane
//! members that this node knows by key count.

mod choice;

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures::future::{join_all, select_ok};
use muster_messages::hello::{ClockSample, RenewRequest};
use muster_pki::inspect::describe;
use muster_transport::endpoint::{ClusterTrust, Endpoint};
use muster_types::error::chain;
use muster_types::{NodeId, UnixMillis};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;
use tracing::warn;

use self::choice::Poll;
use crate::process::{clock, clock_control};
use crate::status::StatusWriter;

/// Longest time by which silent control-plane nodes delay the first start after a boot.
const PATIENCE: Duration = Duration::from_secs(20);

/// Pause between two polls within that time.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// Shortest and longest pause between two later polls.
const MIN_INTERVAL: Duration = Duration::from_secs(10);
const MAX_INTERVAL: Duration = Duration::from_mins(2);

/// A worker's pause for each member. It bounds the handshakes of a control-plane node.
const INTERVAL_PER_MEMBER: Duration = Duration::from_millis(100);

/// Time limit for one peer's reply.
const REPLY_TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Debug)]
pub(crate) struct ClockFollower {
    pub(crate) me: NodeId,
    pub(crate) endpoint: Endpoint,
    pub(crate) trust: watch::Receiver<Arc<ClusterTrust>>,
}

/// A peer's clock, and the moment at which it showed that time.
struct Reading {
    clock: ClockSample,
    at: Instant,
    uncertainty: Duration,
}

impl Reading {
    /// Returns the peer's clock as it is now. A difference from `own` within the uncertainty counts as none.
    fn beside(&self, own: &ClockSample) -> ClockSample {
        let time = UnixMillis::from_millis(self.clock.time_ms).saturating_add(self.at.elapsed());
        let differs = time.abs_diff(UnixMillis::from_millis(own.time_ms)) > self.uncertainty;
        ClockSample { time_ms: if differs { time.as_millis() } else { own.time_ms }, ..self.clock }
    }
}

impl ClockFollower {
    /// Sets the clock once after a boot, before anything that depends on it starts. Never returns with a clock that was
    /// never set.
    pub(crate) async fn set_first(&self, status: &StatusWriter) {
        let started = Instant::now();
        let mut is_wanted = clock_control::is_new();
        while is_wanted || !clock::now_millis().is_plausible() {
            let is_early = started.elapsed() < PATIENCE;
            if self.follow(is_early).await {
                break;
            }
            is_wanted = is_early;
            status.set_clock_problem(Some(
                "the time of the control plane, or of a time server (machine.time.servers)"
                    .to_owned(),
            ));
            sleep(RETRY_DELAY).await;
        }
        status.set_clock_problem(None);
    }

    /// Runs until `stop`.
    pub(crate) async fn run(self, stop: CancellationToken) {
        let follow = async {
            loop {
                sleep(self.interval()).await;
                self.follow(false).await;
            }
        };
        stop.run_until_cancelled(Box::pin(follow)).await;
        if let Err(error) = clock_control::coast() {
            warn!(error = chain(&error), "the clock keeps its changed rate");
        }
    }

    fn interval(&self) -> Duration {
        let trust = self.trust.borrow();
        if trust.control_plane().any(|(id, _)| *id == self.me) {
            return MIN_INTERVAL;
        }
        let members = u32::try_from(trust.directory.len()).unwrap_or(u32::MAX);
        INTERVAL_PER_MEMBER.saturating_mul(members).clamp(MIN_INTERVAL, MAX_INTERVAL)
    }

    /// Corrects the clock once. Returns true if it has a source.
    async fn follow(&self, is_early: bool) -> bool {
        Box::pin(self.try_follow(is_early)).await.unwrap_or_else(|error| {
            warn!(error = chain(&error), "cannot correct the clock");
            false
        })
    }

    async fn try_follow(&self, is_early: bool) -> io::Result<bool> {
        let before = clock_control::sample()?;
        if before.has_ntp {
            return clock_control::correct(0, before.generation, before.generation.max(1))
                .map(|()| true);
        }
        let trust = Arc::clone(&self.trust.borrow());
        let others = trust.control_plane().filter(|(id, _)| **id != self.me);
        let readings = join_all(others.map(|(id, peer)| self.ask(*id, &peer.addresses))).await;
        let (own, control_plane) = (clock_control::sample()?, trust.control_plane().count());
        let mut clocks: Vec<_> = readings.iter().flatten().map(|one| one.beside(&own)).collect();
        clocks.extend((readings.len() < control_plane).then_some(own));
        let authorities = trust.credentials.iter().flat_map(|own| own.bundle().certificates());
        let expiry = authorities.filter_map(|one| Some(describe(one).ok()?.not_after.into())).max();
        let Some(chosen) = (Poll { clocks, control_plane, is_early, expiry }).choose() else {
            return clock_control::coast().map(|()| false);
        };
        let generation = own.generation.max(chosen.generation).max(1);
        clock_control::correct(
            chosen.time_ms.saturating_sub(own.time_ms),
            own.generation,
            generation,
        )?;
        Ok(true)
    }

    /// Returns the first answer at any address of a node.
    async fn ask(&self, node: NodeId, addresses: &[SocketAddr]) -> Option<Reading> {
        let asked: Vec<_> = (addresses.iter())
            .map(|address| Box::pin(async move { self.ask_at(node, *address).await.ok_or(()) }))
            .collect();
        if asked.is_empty() {
            return None;
        }
        Some(timeout(REPLY_TIMEOUT, select_ok(asked)).await.ok()?.ok()?.0)
    }

    async fn ask_at(&self, node: NodeId, address: SocketAddr) -> Option<Reading> {
        let session = self.endpoint.dial_hello(address).await.ok()?;
        if session.node_id() != node {
            return None;
        }
        let sent = Instant::now();
        let reply = session
            .client()
            .renew(RenewRequest { clock_only: true, ..RenewRequest::default() })
            .await
            .ok()?;
        // As in NTP: assumes that the reply was made in the middle of the round trip.
        let uncertainty = sent.elapsed() / 2;
        Some(Reading { clock: reply.into_inner().clock?, at: sent + uncertainty, uncertainty })
    }
}
