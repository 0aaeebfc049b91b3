//! The handle to the etcd unit. It owns nothing: requests go to `task`.

use std::net::SocketAddr;

use muster_types::kubernetes::CommandLineFlags;
use tokio::sync::{mpsc, oneshot, watch};

use super::client::EtcdTlsError;
use super::dir::EtcdDirError;
use super::peer_relay::{EtcdPeerRoutes, HistoryChecks, PeerRelay};
use super::spec::EtcdSpec;
use super::status::EtcdStatus;
use crate::logs::ProcessLog;
use muster_files::WriteError;

/// Reason why a spec was not applied; the previous one stays in effect.
#[derive(Debug, thiserror::Error)]
pub enum EtcdUnitError {
    #[error("cannot use etcd's credentials")]
    Credentials(#[from] EtcdTlsError),
    #[error("cannot use etcd's directory")]
    EtcdDir(#[from] EtcdDirError),
    #[error("cannot write etcd's files")]
    Write(#[from] WriteError),
    #[error("the etcd unit has stopped")]
    Stopped,
}

/// Handle to the etcd unit: submits the desired member and the addresses of the others, and reads
/// the status.
#[derive(Debug, Clone)]
pub struct EtcdUnit {
    pub(super) requests: mpsc::Sender<Request>,
    pub(super) status: watch::Receiver<EtcdStatus>,
    pub(super) peers: PeerRelay,
    pub(super) skips_comparison: watch::Sender<bool>,
    pub(super) other_voters: watch::Sender<Vec<SocketAddr>>,
    pub(super) extra_flags: watch::Sender<CommandLineFlags>,
    pub(super) started_flags: watch::Receiver<Option<CommandLineFlags>>,
    pub(super) log: ProcessLog,
}

impl EtcdUnit {
    /// Sets the desired member. Idempotent: call it as often as needed. Renewed credentials are
    /// installed without a restart, and first-start parameters are ignored once the member has
    /// data. Any other change restarts etcd. Returns once the files are on disk.
    pub async fn set(&self, spec: EtcdSpec) -> Result<(), EtcdUnitError> {
        self.send(|done| Request::Set(Box::new(spec), done)).await
    }

    /// Sets the addresses of the members. Restarts nothing.
    pub fn set_peers(&self, routes: EtcdPeerRoutes) {
        self.peers.set_routes(routes);
    }

    /// Sets the peer addresses of the other voters, with which etcd compares its data at its start.
    pub fn set_other_voters(&self, peers: Vec<SocketAddr>) {
        self.other_voters.send_replace(peers);
    }

    /// Lets the next start pass although another member has other data.
    pub fn skip_next_comparison(&self) {
        self.skips_comparison.send_replace(true);
    }

    /// Sets the operator's flags for the next start. Restarts nothing.
    pub fn set_extra_flags(&self, flags: CommandLineFlags) {
        self.extra_flags.send_replace(flags);
    }

    /// Returns the operator's flags of the last start; `None` before the first.
    pub fn started_flags(&self) -> Option<CommandLineFlags> {
        self.started_flags.borrow().clone()
    }

    /// Returns the checks that connections to other members wait for.
    pub fn history_checks(&self) -> HistoryChecks {
        self.peers.checks.clone()
    }

    /// Stops etcd; returns once it has exited.
    pub async fn stop(&self) -> Result<(), EtcdUnitError> {
        self.send(Request::Stop).await
    }

    /// Restarts etcd. Changes nothing if none is desired.
    pub async fn restart(&self) -> Result<(), EtcdUnitError> {
        self.send(Request::Restart).await
    }

    /// Returns the log of etcd's output.
    pub fn log(&self) -> ProcessLog {
        self.log.clone()
    }

    /// Subscribes to the status.
    pub fn status(&self) -> watch::Receiver<EtcdStatus> {
        self.status.clone()
    }

    async fn send(
        &self,
        request: impl FnOnce(oneshot::Sender<Result<(), EtcdUnitError>>) -> Request,
    ) -> Result<(), EtcdUnitError> {
        let (done, answer) = oneshot::channel();
        self.requests.send(request(done)).await.map_err(|_| EtcdUnitError::Stopped)?;
        answer.await.map_err(|_| EtcdUnitError::Stopped)?
    }
}

/// Receives the result of a request.
pub(super) type Done = oneshot::Sender<Result<(), EtcdUnitError>>;

#[derive(Debug)]
pub(super) enum Request {
    Set(Box<EtcdSpec>, Done),
    Stop(Done),
    Restart(Done),
}
