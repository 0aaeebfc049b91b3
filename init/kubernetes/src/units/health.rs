//! Probes of one process. Only one that does not answer counts as silent: a unit is never restarted because
//! etcd or the API is away.

use std::io;
use std::net::Ipv4Addr;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use muster_kubernetes_objects::Lease;
use muster_units::logs::ProcessLog;
use muster_units::units::ProgramVersion;
use muster_units::units::UnitHealth::{self, Healthy, Silent, Waiting};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::UnixStream;
use tokio::task::spawn_blocking;
use tokio::time::timeout;

use super::definition::UnitProbe;
use super::launch::Launcher;
use super::pod_start::PodStartCheck;
use crate::api::nodes::KubernetesNode;
use crate::api::watch::WatchCache;
use crate::api::{ApiError, KubernetesApiClient, rbac};
use crate::host::CONTAINERD_SOCKET;
use crate::spec::{KeyFile, ServerKind};
use crate::start_gate;

/// Time limit of a probe.
const TIMEOUT: Duration = Duration::from_secs(5);

/// The connection preface of HTTP/2, with empty settings (RFC 9113, section 3.4).
const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";

/// Probes one process of a unit.
#[derive(Debug)]
pub(super) struct Prober {
    launcher: Arc<Launcher>,
    nodes: WatchCache<KubernetesNode>,
    client: KubernetesApiClient,
    /// Time at which the part of the check that is not repeated at every probe last passed.
    proven_at: Option<Instant>,
    /// The renewal of the node's lease that was seen first. It may be that of an earlier process.
    first_renewal: Option<String>,
    /// The API server has been ready, and so its [`start_gate`] was opened.
    has_opened_gate: bool,
    /// Only containerd uses it.
    pod_start: PodStartCheck,
}

impl Prober {
    pub(super) fn new(
        launcher: &Arc<Launcher>,
        nodes: &WatchCache<KubernetesNode>,
        log: &ProcessLog,
    ) -> Self {
        let tls = match launcher.unit.check {
            UnitProbe::ApiServer => Some((ServerKind::Api, KeyFile::AdminClient)),
            UnitProbe::Controller => Some((ServerKind::Controller, KeyFile::AdminClient)),
            UnitProbe::Runtime | UnitProbe::Http | UnitProbe::Node => None,
        };
        let port = launcher.unit.ports.first().copied().unwrap_or_default();
        let client =
            KubernetesApiClient::new(&launcher.specs, (Ipv4Addr::LOCALHOST, port).into(), tls);
        Self {
            launcher: Arc::clone(launcher),
            nodes: nodes.clone(),
            client,
            proven_at: None,
            first_renewal: None,
            has_opened_gate: false,
            pod_start: PodStartCheck::new(log.clone()),
        }
    }

    pub(super) async fn probe(&mut self) -> UnitHealth {
        let checked = match self.launcher.unit.check {
            UnitProbe::Runtime => self.check_runtime().await,
            UnitProbe::Http | UnitProbe::Controller => self.ask("/healthz").await,
            UnitProbe::Node => self.check_node().await,
            UnitProbe::ApiServer => self.check_api_server().await,
        };
        checked.err().unwrap_or(Healthy)
    }

    async fn ask(&mut self, path: &str) -> Result<(), UnitHealth> {
        self.client.probe(path, TIMEOUT).await.map_err(|error| match error {
            ApiError::NoAnswer(why) => Silent(format!("it does not answer: {why}")),
            ApiError::Refused { message, .. } => Waiting(message),
        })
    }

    async fn check_runtime(&mut self) -> Result<(), UnitHealth> {
        greet(Path::new(CONTAINERD_SOCKET))
            .await
            .map_err(|error| Silent(format!("its socket does not answer: {error}")))?;
        let has_bridge = self.launcher.specs.borrow().network.has_bridge;
        self.pod_start.run(&self.launcher.host, has_bridge).await.map_err(Waiting)
    }

    async fn check_api_server(&mut self) -> Result<(), UnitHealth> {
        self.ask("/readyz").await?;
        if !std::mem::replace(&mut self.has_opened_gate, true) {
            start_gate::open(&self.launcher.host).await;
        }
        if self.proven_at.is_none() {
            rbac::apply(&mut self.client)
                .await
                .map_err(|error| Waiting(format!("cannot create the role bindings: {error}")))?;
            let launcher = Arc::clone(&self.launcher);
            let recorded = async { spawn_blocking(move || launcher.record_version()).await? };
            recorded.await.map_err(|error| Waiting(error.to_string()))?;
            self.proven_at = Some(Instant::now());
        }
        Ok(())
    }

    /// A Node stays ready for 40 s and more after its kubelet has ended, so that alone proves nothing.
    async fn check_node(&mut self) -> Result<(), UnitHealth> {
        self.ask("/healthz").await?;
        let name = self.launcher.specs.borrow().name.to_string();
        let path = format!("/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases/{name}");
        let node =
            self.nodes.borrow().as_ref().map(|nodes| nodes.get(&(String::new(), name)).cloned());
        let node = node.ok_or_else(|| Waiting("no API server has answered yet".to_owned()))?;
        if self.proven_at.is_none() {
            let mut client =
                KubernetesApiClient::local(&self.launcher.specs, KeyFile::KubeletClient);
            let lease = client.find::<Lease>(&path).await;
            let lease =
                lease.map_err(|error| Waiting(format!("cannot read its lease: {error}")))?;
            let renewal = lease.unwrap_or_default().spec.renew_time;
            let is_renewed = *self.first_renewal.get_or_insert_with(|| renewal.clone()) != renewal;
            let start = *self.launcher.started_at.borrow();
            self.proven_at = (is_renewed || is_after_start(&renewal, start)).then(Instant::now);
        }
        let started = self.launcher.started.borrow().as_ref().map(|(version, _)| *version);
        let started = started.ok_or_else(|| Waiting("it has not started".to_owned()))?;
        check_evidence(node.as_ref(), started, self.proven_at.is_some()).map_err(Waiting)
    }
}

/// Waits for the first byte of a server of HTTP/2. The kernel also accepts connections for a process that hangs.
async fn greet(socket: &Path) -> io::Result<()> {
    let exchange = async {
        let mut stream = UnixStream::connect(socket).await?;
        stream.write_all(PREFACE).await?;
        stream.read_u8().await.map(drop)
    };
    timeout(TIMEOUT, exchange).await?
}

/// Returns the reason why a Node does not show that a kubelet of this version works. Suffixes of vendors are ignored.
fn check_evidence(
    node: Option<&KubernetesNode>,
    expected: ProgramVersion,
    is_renewed: bool,
) -> Result<(), String> {
    let node = node.ok_or("it has not registered the node")?;
    if let Some(problem) = &node.problem {
        return Err(format!("the node is not ready: {problem}"));
    }
    if !is_renewed {
        return Err("it has not renewed its lease yet".to_owned());
    }
    let reported = &node.kubelet_version;
    if reported.trim_start_matches('v').parse::<ProgramVersion>() != Ok(expected) {
        return Err(format!("its Node reports version {reported:?}, expected {expected}"));
    }
    Ok(())
}

/// Returns true if a time that kubelet has written is after its start. Both are from this machine's clock.
fn is_after_start(time: &str, start: Option<SystemTime>) -> bool {
    let both = time.parse::<jiff::Timestamp>().ok().zip(start);
    both.is_some_and(|(time, start)| SystemTime::try_from(time).is_ok_and(|time| time > start))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::api::watch::WatchedResource as _;

    /// The bug: a renewal within a second of the start did not count, and the next one comes 10 s later.
    #[test]
    fn the_first_renewal_of_a_kubelet_counts_however_soon_it_comes() {
        let start = "2026-01-01T00:00:00.5Z".parse::<jiff::Timestamp>().unwrap().try_into().ok();
        let before = "2026-01-01T00:00:00.499000Z";
        let after = "2026-01-01T00:00:00.501000Z";
        assert!(is_after_start(after, start) && !is_after_start(before, start));
        assert!(!is_after_start("", start) && !is_after_start(after, None));
    }

    #[test]
    fn a_kubelet_counts_only_once_its_node_reports_the_version_of_the_program() {
        let check = |reported: &str, is_renewed| {
            let node = KubernetesNode::read(&json!({"status": {
                "conditions": [{"type": "Ready", "status": "True"}],
                "nodeInfo": {"kubeletVersion": reported},
            }}));
            check_evidence(
                Some(&node),
                ProgramVersion { major: 1, minor: 34, patch: 3 },
                is_renewed,
            )
        };
        for same in ["v1.34.3", "v1.34.3+k3s1", "v1.34.3-eks-113cf36", "v1.34.3-gke.1200"] {
            assert_eq!(check(same, true), Ok(()), "{same}");
        }
        for other in ["v1.33.3", "v1.34.2", "v1.34.30", ""] {
            let reason = format!("its Node reports version {other:?}, expected 1.34.3");
            assert_eq!(check(other, true), Err(reason));
        }
        assert_eq!(check("v1.34.3", false).unwrap_err(), "it has not renewed its lease yet");
    }

    /// The bug: a stopped containerd counted as answering, and was never restarted.
    #[tokio::test(start_paused = true)]
    async fn a_socket_that_no_process_serves_is_silent() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("socket");
        let _listener = tokio::net::UnixListener::bind(&path).unwrap();
        assert_eq!(greet(&path).await.unwrap_err().kind(), io::ErrorKind::TimedOut);
    }
}
