//! Tests that a node works within a minute of the clocks being right. Adds up the longest pauses on each
//! way there, as if each began when the one before it ended. No step of the clock is reported.

use std::time::Duration;

use muster_formation::REFUSED_RETRY_MAX;
use muster_transport::endpoint::MAX_REDIAL_PAUSE;
use muster_units::units::etcd::policy;
use tokio::time::Instant;

use crate::membership::{check as membership_check, cluster_view};
use crate::process::clock_steps::ClockStepDetector;
use crate::raft::controllers::cluster_time;
use crate::raft::timing::ELECTION_MAX;

/// Control-plane nodes that a worker asks in vain: a minority of seven.
const SILENT_MEMBERS: u32 = 3;

/// The bug: certificates were examined every 30 s, and a backoff of 30 s could follow.
#[tokio::test(start_paused = true)]
async fn every_node_works_within_a_minute_of_the_right_time() {
    let corrected = Instant::now();
    ClockStepDetector::default().next_check().await;
    let certificates = corrected.elapsed();
    // A lease, and the wait after it.
    let leader = certificates + MAX_REDIAL_PAUSE + ELECTION_MAX * 2;
    let right_time = leader + cluster_time::POLL_INTERVAL;
    // An etcd whose certificate was not valid has counted as hung. New certificates end no backoff.
    let etcd = certificates + policy().stop_timeout + policy().max_backoff;
    // Its token had expired by the wrong time.
    let joiner = right_time + REFUSED_RETRY_MAX;
    let renewal = membership_check::WRONG_CLOCK_DELAY.max(membership_check::RETRY_DELAY)
        + membership_check::CHECK_INTERVAL
        + membership_check::DISCONNECT_TIMEOUT
        + membership_check::REPLY_TIMEOUT * SILENT_MEMBERS;
    let worker = leader + renewal + MAX_REDIAL_PAUSE + cluster_view::RETRY_DELAY;
    for (way, longest) in [("etcd", etcd), ("a joiner", joiner), ("a worker", worker)] {
        assert!(longest < Duration::from_mins(1), "{way} may wait for {longest:?}");
    }
}
