//! Competes for the lease of one floating address while this node's API server is ready, and holds the address.

use std::io;
use std::net::IpAddr;
use std::time::Duration;

use muster_kubernetes::floating::{ConnectionDrain, FloatingAddress, FloatingAddressError};
use muster_types::error::chain;
use muster_units::units::{UnitHealth, UnitPhase, UnitStatus};
use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep, sleep_until};
use tokio_util::sync::CancellationToken;
use tracing::{debug, info, warn};

use crate::raft::{AddressLease, LEASE_TIME, RaftGroup};
use crate::status::{FloatingAddressStatus, StatusWriter};

/// Interval of renewals. Three may fail before the kernel removes the address.
const RENEW_INTERVAL: Duration = Duration::from_millis(250);

/// Time without a renewal after which the kernel may have removed the address.
const LIFETIME: Duration = Duration::from_secs(muster_machine::FLOATING_LIFETIME as u64);

/// Interval at which the link is checked.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Interval at which the holder looks for another machine with the address.
const CONFLICT_INTERVAL: Duration = Duration::from_secs(10);

/// Time for which a holder's server may be unready. No server is ready during an election of etcd, and a move would
/// only reset connections.
const UNREADY_GRACE: Duration = Duration::from_secs(4);

/// Renewals between two announcements, after the first ones. A neighbour may have missed those.
const ANNOUNCE_EVERY: u64 = 40;

/// Inputs and outputs of the task.
#[derive(Debug)]
pub(super) struct AddressHolder {
    pub(super) address: IpAddr,
    pub(super) group: RaftGroup,
    /// The configured interface. It is closed when the configuration no longer has the address.
    pub(super) interface: watch::Receiver<Option<String>>,
    pub(super) server: watch::Receiver<UnitStatus>,
    pub(super) drain: ConnectionDrain,
    pub(super) status: StatusWriter,
    pub(super) stop: CancellationToken,
}

/// The reason for which a holder gives the address up.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ReleaseCause {
    PlannedStop,
    /// Only `musterd` restarts, and no other node could take the address.
    Takeover,
    ServerFailed,
    LinkChanged,
    NotConfigured,
    NoMajority,
    KernelRefused,
}

impl AddressHolder {
    /// Runs until `stop`, or until the configuration no longer has the address.
    pub(super) async fn run(self, mut lease: AddressLease) {
        let mut interface = self.interface.clone();
        loop {
            let floating = tokio::select! {
                biased;
                () = self.stop.cancelled() => break,
                _ = interface.wait_for(|_| false) => break,
                floating = self.wait_for_chance(&mut lease) => floating,
            };
            if let Some(valid_until) = lease.request().await {
                self.hold(floating, &mut lease, valid_until).await;
            } else {
                lease.release();
                // Two nodes may have split the votes.
                sleep(Duration::from_millis(rand::random_range(10..100))).await;
            }
        }
        self.publish(FloatingAddressStatus::Standby);
        lease.close().await;
    }

    /// Waits until the lease may be free, and this node could serve.
    async fn wait_for_chance(&self, lease: &mut AddressLease) -> FloatingAddress {
        loop {
            let is_free = tokio::select! {
                () = lease.wait_until_free() => true,
                () = sleep(CHECK_INTERVAL) => false,
            };
            let located = self.locate().await;
            self.publish(
                located
                    .clone()
                    .err()
                    .map_or(FloatingAddressStatus::Standby, FloatingAddressStatus::Problem),
            );
            match located {
                Ok(floating) if is_free && self.server.borrow().health.is_healthy() => {
                    return floating;
                }
                _ if is_free => sleep(RENEW_INTERVAL).await,
                _ => {}
            }
        }
    }

    async fn hold(
        &self,
        floating: FloatingAddress,
        lease: &mut AddressLease,
        valid_until: Instant,
    ) {
        // Renewals go on during a drain, and none is interrupted: its assignment could follow the removal.
        let ending = CancellationToken::new();
        let (failure, planned, _) = tokio::join!(
            async {
                let _end = ending.drop_guard_ref();
                self.renew(floating, lease, valid_until, &ending).await
            },
            async {
                let _end = ending.drop_guard_ref();
                ending.run_until_cancelled(self.wait_until_leaving(floating)).await
            },
            ending.run_until_cancelled(self.report_conflicts(floating)),
        );
        self.status.set_floating_conflict(self.address, None);
        if failure.is_none() && planned == Some(ReleaseCause::Takeover) {
            return lease.abandon();
        }
        match blocking(move || floating.remove()).await {
            Ok(()) => lease.release(),
            Err(error) => {
                warn!(error = chain(&error), "cannot remove the floating address; it expires");
                lease.abandon();
            }
        }
        info!(address = %self.address, cause = ?failure.or(planned), "released the floating address");
        if failure == Some(ReleaseCause::KernelRefused) {
            // Another node gets its turn.
            sleep(LEASE_TIME).await;
        }
        self.publish(FloatingAddressStatus::Standby);
        if planned == Some(ReleaseCause::PlannedStop) {
            self.drain.end().await;
        }
    }

    /// Keeps the address assigned until `ending`. Returns the cause if it cannot.
    async fn renew(
        &self,
        floating: FloatingAddress,
        lease: &mut AddressLease,
        first: Instant,
        ending: &CancellationToken,
    ) -> Option<ReleaseCause> {
        let (mut granted, mut assigned_at, mut count) = (Some(first), Instant::now(), 0);
        loop {
            let next = Instant::now() + RENEW_INTERVAL;
            if let Some(valid_until) = granted {
                let is_only = self.is_only_server();
                match blocking(move || assign(floating, valid_until, count, is_only)).await {
                    Ok(false) => {}
                    Ok(true) => {
                        (assigned_at, count) = (Instant::now(), count + 1);
                        self.publish(FloatingAddressStatus::Held);
                    }
                    Err(error) => {
                        self.publish(FloatingAddressStatus::Problem(format!(
                            "cannot assign or announce it: {error}"
                        )));
                        return Some(ReleaseCause::KernelRefused);
                    }
                }
            }
            ending.run_until_cancelled(sleep_until(next)).await?;
            granted = ending.run_until_cancelled(lease.request()).await?;
            // The claim outlasts the address, so that a short stall moves nothing.
            if assigned_at.elapsed() > LIFETIME {
                count = 0;
                self.publish(FloatingAddressStatus::Standby);
            }
            if granted.is_none() && assigned_at.elapsed() > LEASE_TIME {
                return Some(ReleaseCause::NoMajority);
            }
        }
    }

    /// Reports another machine that answers for the address. The holder keeps it: the clients have no other. Never returns.
    async fn report_conflicts(&self, floating: FloatingAddress) {
        loop {
            sleep(CONFLICT_INTERVAL).await;
            let conflict = match blocking(move || Ok(floating.check_uncontested())).await {
                Ok(Ok(())) => None,
                Ok(Err(conflict @ FloatingAddressError::InUse { .. })) => {
                    Some(conflict.to_string())
                }
                Ok(Err(error)) => {
                    debug!(error = chain(&error), "cannot look for another holder");
                    continue;
                }
                Err(error) => {
                    warn!(error = chain(&error), "the search for another holder has failed");
                    continue;
                }
            };
            self.status.set_floating_conflict(self.address, conflict);
        }
    }

    /// Returns when the address must go. Before a planned stop it drains the connections.
    async fn wait_until_leaving(&self, floating: FloatingAddress) -> ReleaseCause {
        let (mut server, mut interface) = (self.server.clone(), self.interface.clone());
        let mut unready_since = None;
        loop {
            let status = server.borrow_and_update().clone();
            unready_since =
                unready_since.or(Some(Instant::now())).filter(|_| !status.health.is_healthy());
            let unready_for = unready_since.map_or_default(|since| since.elapsed());
            match server_cause(&status, unready_for, self.stop.is_cancelled()) {
                Some(ReleaseCause::PlannedStop) if self.stays() => return ReleaseCause::Takeover,
                Some(ReleaseCause::PlannedStop) => break,
                Some(cause) => return cause,
                None => {}
            }
            tokio::select! {
                Ok(()) = server.changed() => {}
                () = self.stop.cancelled() => {}
                () = async { interface.wait_for(|_| false).await.ok(); } => return ReleaseCause::NotConfigured,
                () = sleep(CHECK_INTERVAL) => if self.locate().await != Ok(floating) {
                    return ReleaseCause::LinkChanged;
                },
            }
        }
        let ended = async {
            server.wait_for(|status| status.pid.is_none()).await.ok();
        };
        tokio::select! {
            () = self.drain.run() => {}
            () = ended => {}
        }
        ReleaseCause::PlannedStop
    }

    fn stays(&self) -> bool {
        muster_boot::keeper::is_leaving() && self.is_only_server()
    }

    fn is_only_server(&self) -> bool {
        self.group.state().control_plane_ids().len() == 1
    }

    async fn locate(&self) -> Result<FloatingAddress, String> {
        let (address, interface) = (self.address, self.interface.borrow().clone());
        let located =
            spawn_blocking(move || FloatingAddress::locate(address, interface.as_deref()));
        located.await.map_err(|error| error.to_string())?.map_err(|error| chain(&error))
    }

    fn publish(&self, status: FloatingAddressStatus) {
        self.status.set_floating_address(self.address, status);
    }
}

/// Returns the reason why a holder with this API server must give the address up.
fn server_cause(
    server: &UnitStatus,
    unready_for: Duration,
    is_node_stopping: bool,
) -> Option<ReleaseCause> {
    match server.phase {
        UnitPhase::Stopping => Some(ReleaseCause::PlannedStop),
        UnitPhase::Running if is_node_stopping => Some(ReleaseCause::PlannedStop),
        UnitPhase::Running if server.health.is_healthy() => None,
        UnitPhase::Running
            if matches!(server.health, UnitHealth::Waiting(_)) && unready_for < UNREADY_GRACE =>
        {
            None
        }
        _ => Some(ReleaseCause::ServerFailed),
    }
}

/// `count`: the assignments of this tenure so far.
const fn is_announced(count: u64) -> bool {
    count <= 2 || count == 4 || count == 8 || count.is_multiple_of(ANNOUNCE_EVERY)
}

/// Returns false if the lease was too old for it. `is_only`: no other node could take the address, so it may outlast a
/// restart or a crash of `musterd`. Blocks.
fn assign(
    floating: FloatingAddress,
    valid_until: Instant,
    count: u64,
    is_only: bool,
) -> io::Result<bool> {
    if Instant::now() >= valid_until {
        return Ok(false);
    }
    if is_only { floating.leave_assigned() } else { floating.assign() }?;
    if Instant::now() >= valid_until {
        // This process has stalled, and the address could outlive its lease.
        return floating.remove().map(|()| false);
    }
    match is_announced(count).then(|| floating.announce()) {
        // A later one is only a repetition.
        Some(Err(error)) if count == 0 => Err(error),
        _ => Ok(true),
    }
}

async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    spawn_blocking(work).await?
}

#[cfg(test)]
mod tests {
    use super::ReleaseCause::{PlannedStop, ServerFailed};
    use super::*;

    #[test]
    fn a_holder_outlasts_an_election_of_etcd_but_no_other_failure_of_its_server() {
        let unready = || UnitHealth::Waiting(String::new());
        for (phase, health, seconds, is_node_stopping, expected) in [
            (UnitPhase::Running, UnitHealth::Healthy, 0, false, None),
            (UnitPhase::Running, unready(), 3, false, None),
            (UnitPhase::Running, unready(), 4, false, Some(ServerFailed)),
            (UnitPhase::Running, UnitHealth::Silent(String::new()), 0, false, Some(ServerFailed)),
            (UnitPhase::BackingOff, UnitHealth::Unknown, 0, true, Some(ServerFailed)),
            (UnitPhase::Stopping, UnitHealth::Unknown, 0, false, Some(PlannedStop)),
            (UnitPhase::Running, UnitHealth::Healthy, 0, true, Some(PlannedStop)),
        ] {
            let server = UnitStatus { phase, health, ..UnitStatus::STOPPED };
            let cause = server_cause(&server, Duration::from_secs(seconds), is_node_stopping);
            assert_eq!(cause, expected, "{server:?}");
        }
    }
}
