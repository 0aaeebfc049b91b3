//! This node's part in a recovery or a restore: the inventory of its logs, the takeover of the Raft group, and
//! the upload of a backup.

use std::time::Duration;

use muster_messages::node::{TakeOverReply, TakeOverRequest};
use muster_messages::operator as wire;
use muster_types::error::chain;
use muster_types::etcd::EtcdGeneration;
use muster_types::time::whole_millis;
use muster_units::units::etcd::dir::{EtcdDir, GenerationState};
use muster_units::units::etcd::{self, DataEnd};
use tokio::time::timeout;
use tonic::Status;

use super::NodeCalls;
use super::reply::blocking;
use crate::etcd::live_restore::files::RestoreFiles;
use crate::machine::convert;
use crate::machine::state_dir::StateDir;
use crate::raft::codec::decode;
use crate::raft::{RaftGroup, TakeoverError};

/// Time limit for this node to elect itself and commit its log.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(8);

impl From<TakeoverError> for Status {
    fn from(error: TakeoverError) -> Self {
        Self::failed_precondition(error.to_string())
    }
}

impl NodeCalls {
    fn group(&self) -> Result<RaftGroup, Status> {
        let group = self.node.status.group();
        group.ok_or_else(|| Status::failed_precondition("its Raft has not started yet"))
    }

    /// Returns the inventory of this node's logs.
    pub(super) async fn plan_recovery(
        &self,
        _: wire::PlanRecoveryRequest,
    ) -> Result<wire::NodeInventory, Status> {
        let group = self.group()?;
        let state = group.state_with_whole_log().await?;
        let dir = EtcdDir::new(StateDir::etcd_in(&self.node.paths.state_dir));
        let generation = state.etcd().node(&group.me()).map(|plan| plan.generation);
        let etcd = blocking(move || generation.map_or(Ok(None), |own| etcd_log(&dir, own))).await?;
        let etcd_serves = self.node.status.get(|node| {
            node.units.get(&etcd::NAME).is_some_and(|unit| unit.status.health.is_healthy())
        });
        let (end, notes) = (group.log_end(), self.node.history.lock());
        Ok(wire::NodeInventory {
            has_leader: group.has_live_leader(),
            leaderless_ms: whole_millis(group.leaderless_for()),
            raft: Some(wire::LogEnd {
                term: end.term,
                leader: end.leader.to_vec(),
                index: end.index.0,
            }),
            changed_ms: state.now().as_millis(),
            membership: state.membership_digest(&group.voter_sets()),
            etcd_problem: etcd.clone().err().unwrap_or_default(),
            etcd: etcd.ok().flatten(),
            etcd_serves,
            raises_revision: true,
            history: notes.status.clone(),
            timeline: notes.heard.max(notes.lost.unwrap_or_default()).0,
            ..Default::default()
        })
    }

    /// Stores a chunk of a backup.
    pub(super) async fn upload_etcd_backup(
        &self,
        request: wire::UploadEtcdBackupRequest,
    ) -> Result<wire::UploadEtcdBackupReply, Status> {
        let wire::UploadEtcdBackupRequest { sha256, size, offset, body, .. } = request;
        let digest =
            sha256.try_into().map_err(|_| Status::invalid_argument("a SHA-256 has 32 bytes"))?;
        let dir = EtcdDir::new(StateDir::etcd_in(&self.node.paths.state_dir));
        blocking(move || RestoreFiles::new(&dir).write_chunk(digest, size, offset, &body))
            .await?
            .map_err(|error| Status::failed_precondition(chain(&error)))?;
        Ok(wire::UploadEtcdBackupReply {})
    }

    /// Takes over the group on this node.
    pub(super) async fn recover(&self, request: TakeOverRequest) -> Result<TakeOverReply, Status> {
        let group = self.group()?;
        let recover: muster_state::command::RecoverCluster = decode(&request.command, "recovery")?;
        let end = wire::LogEnd { term: request.term, leader: request.leader, index: request.index };
        let timeline = recover.timeline;
        group.take_over(recover, convert::log_end(&end)).await?;
        // A node that had missed a recovery takes part again after that.
        group.request_survey();
        let mut states = group.watch_state();
        let applied =
            timeout(COMMIT_TIMEOUT, states.wait_for(|state| state.timeline() >= timeline)).await;
        match applied {
            Ok(Ok(_)) => Ok(TakeOverReply {}),
            Ok(Err(_)) | Err(_) => Err(Status::aborted(
                "the recovery is in its log, and not in force yet; see `musterctl status`, then run \
                 `musterctl recover` again",
            )),
        }
    }
}

/// Reads the end of the data of this generation; `None` if it has none. Blocks.
fn etcd_log(dir: &EtcdDir, generation: EtcdGeneration) -> Result<Option<wire::LogEnd>, String> {
    if dir.wrong_data_marker(generation).exists() {
        return Ok(None);
    }
    let state = dir.generation_state(generation).map_err(|error| chain(&error))?;
    let GenerationState::Intact(record) = state else { return Ok(None) };
    let end = DataEnd::read(dir, generation, &record).map_err(|error| chain(&error))?;
    Ok(Some(wire::LogEnd { term: end.term, leader: Vec::new(), index: end.index }))
}
