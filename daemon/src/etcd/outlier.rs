//! Gives up this node's member of etcd if etcd has a CORRUPT alarm and only this member differs. Its data are kept, and
//! the plan replaces it as it does a member that has lost them. See `docs/decisions/0013-etcd-data-comparison.md`.

use std::fs::{self, File};
use std::io;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use muster_files::PRIVATE_MODE;
use muster_state::ClusterState;
use muster_state::etcd::EtcdMemberPhase;
use muster_state::feature_level::SLOT_HOLDS;
use muster_state::rollout::SlotOperation;
use muster_types::error::chain;
use muster_types::etcd::EtcdGeneration;
use muster_types::{NodeId, UnixMillis};
use muster_units::units::etcd::NAME;
use muster_units::units::etcd::client::{AlarmKind, MemberClient};
use muster_units::units::etcd::dir::EtcdDir;
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use tracing::warn;

use super::{alarms, comparison};
use crate::config::own_hold::OwnHold;
use crate::machine::state_dir::StateDir;
use crate::pki::etcd_clients::EtcdClients;
use crate::process::clock;
use crate::process::tick::next_tick;
use crate::raft::RaftGroup;
use crate::status::LocalNode;

/// Directory with the data of the last member that was given up. It lies in etcd's, which may be a disk of its own.
const SET_ASIDE: &str = "set-aside";

/// File next to it that exists from the move of the data until the alarm has ended.
const MUST_DISARM: &str = "must-disarm";

/// Time between two replacements on one node. A disk that damages data again needs a person.
const MIN_INTERVAL: Duration = Duration::from_hours(24);

/// Interval at which this node's member is asked for alarms. It answers from memory.
const INTERVAL: Duration = Duration::from_secs(5);

/// Pause after an alarm that this node could not end. Each attempt hashes all members.
const RETRY_DELAY: Duration = Duration::from_mins(1);

/// Time limit for a comparison of histories, for the slot, and for the stop of etcd.
const STEP_TIMEOUT: Duration = Duration::from_secs(30);

/// Runs until `stop`.
pub async fn run(group: RaftGroup, own: Arc<LocalNode>, stop: CancellationToken) {
    let (mut clients, dir) =
        (EtcdClients::default(), EtcdDir::new(StateDir::etcd_in(&own.paths.state_dir)));
    let marker = dir.root().join(MUST_DISARM);
    stop.run_until_cancelled(Box::pin(async {
        let mut must_disarm = tokio::fs::try_exists(&marker).await.unwrap_or_default();
        loop {
            if must_disarm {
                disarm(&group, &mut clients).await;
                tokio::fs::remove_file(&marker).await.ok(); // else the next start looks for an alarm once more
            }
            next_tick(INTERVAL).await;
            let state = group.state();
            must_disarm = false;
            let Ok(member) = clients.member(&state, &group.me(), clock::now()) else { continue };
            if alarms::corruption(&member, &state).await.flatten().is_none() {
                continue;
            }
            if let Err(why) = give_up(&group, &own, &dir, &mut clients).await {
                warn!(
                    reason = chain(&*why),
                    "etcd has a CORRUPT alarm, and this node does not end it"
                );
                sleep(RETRY_DELAY).await;
            } else {
                must_disarm = true;
            }
        }
    }))
    .await;
}

async fn give_up(
    group: &RaftGroup,
    own: &LocalNode,
    dir: &EtcdDir,
    clients: &mut EtcdClients,
) -> Result<()> {
    let state = group.catch_up().await?;
    ensure!(state.feature_level() >= SLOT_HOLDS, "the feature level is too low");
    let kept = dir.root().join(SET_ASIDE);
    let last = tokio::fs::metadata(&kept).await.and_then(|found| found.modified());
    let is_recent = |time| clock::now_millis().abs_diff(UnixMillis::from(time)) < MIN_INTERVAL;
    ensure!(!last.is_ok_and(is_recent), "its member was replaced within the last day");
    let (generation, others) = confirm(group, &state, clients).await?;

    let operation = SlotOperation::Restart { unit: NAME.to_string() };
    let hold = OwnHold::take(group.clone(), operation, STEP_TIMEOUT, || true).await;
    OwnHold::during(hold.map_err(anyhow::Error::msg)?, async {
        // A member may have failed, or a restore begun, during the wait for the slot.
        ensure!(group.catch_up().await?.etcd() == state.etcd(), "etcd's members have changed");
        for other in &others {
            other.status().await?;
        }
        warn!(copy = %kept.display(), "only this node's member of etcd differs; replacing it");
        // etcd hands its leadership over when it stops.
        own.orders.stop(NAME);
        let moved = set_aside(own, dir.clone(), generation).await;
        own.orders.start(NAME);
        moved
    })
    .await
}

/// Fails unless this node's member is the only wrong one. Returns its generation, and the other members.
async fn confirm(
    group: &RaftGroup,
    state: &ClusterState,
    clients: &mut EtcdClients,
) -> Result<(EtcdGeneration, Vec<MemberClient>)> {
    let is_other = |node: &NodeId| *node != group.me();
    let (mut all, mut others, mut own) = (Vec::new(), Vec::new(), None);
    ensure!(state.etcd().leftover_members().len() == 0, "a removal from etcd is unfinished");
    for (node, plan) in state.etcd().nodes() {
        let name = state.name_or_id(node);
        let EtcdMemberPhase::Voter { member_id } = plan.phase else {
            anyhow::bail!("{name} does not vote in etcd");
        };
        let client = clients.member(state, node, clock::now())?;
        all.push(client.clone());
        if is_other(node) {
            // After a restore of the others' disks, this member is the right one.
            let conflicts = timeout(STEP_TIMEOUT, group.conflicts_with(*node)).await??;
            ensure!(!conflicts, "{name} has another history");
            others.push(client);
        } else {
            own = Some((member_id, plan.generation));
        }
    }
    let (member_id, generation) = own.context("it has no member")?;
    let is_outlier = comparison::is_lone_outlier(member_id, &all).await;
    ensure!(is_outlier, "its member is not the only one that differs, or may have newer data");
    Ok((generation, others))
}

/// Waits for the end of etcd, and moves its data.
async fn set_aside(own: &LocalNode, dir: EtcdDir, generation: EtcdGeneration) -> Result<()> {
    let mut status = own.status.clone();
    let ended =
        status.wait_until(|node| node.units.get(&NAME).is_some_and(|it| it.status.pid.is_none()));
    timeout(STEP_TIMEOUT, ended).await.context("etcd does not stop")?;
    Ok(spawn_blocking(move || move_data(&dir, generation)).await??)
}

fn move_data(dir: &EtcdDir, generation: EtcdGeneration) -> io::Result<()> {
    let (data, kept) = (dir.data(generation), dir.root().join(SET_ASIDE));
    // Its time of change becomes that of the replacement.
    File::open(&data)?.set_modified(clock::now())?;
    if kept.try_exists()? {
        fs::remove_dir_all(&kept)?;
    }
    fs::rename(data, kept)?;
    // This also makes the rename durable.
    Ok(muster_files::replace(&dir.root().join(MUST_DISARM), &[], PRIVATE_MODE)?)
}

/// Ends every CORRUPT alarm: etcd may have named a sound member.
async fn disarm(group: &RaftGroup, clients: &mut EtcdClients) {
    loop {
        let state = group.state();
        for node in state.control_plane_ids().iter().filter(|node| **node != group.me()) {
            let Ok(member) = clients.member(&state, node, clock::now()) else { continue };
            let Ok(mut raised) = member.alarms().await else { continue };
            raised.retain(|alarm| alarm.kind == AlarmKind::Corrupt);
            if raised.is_empty() {
                return;
            }
            for alarm in raised {
                member.disarm(alarm).await.ok(); // the next list shows it
            }
        }
        next_tick(INTERVAL).await;
    }
}
