//! Clients of a Service, of DNS and of the API, which count their failed requests.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::time::{Duration, Instant};

use anyhow::{Result, anyhow, bail, ensure};
use muster_types::dns::{DNS_ADDRESSES, DNS_PORT};
use tokio::net::UdpSocket;
use tokio::time::{sleep, timeout};

use crate::ctl::output_of;
use crate::lab::inside;
use crate::machines::{in_workspace, prepared};
use crate::service_load::{ask, until_served_by};
use crate::{LabCluster, LabHost, eventually};

/// Pause between two requests of a client. kubectl takes much more processor time.
const PAUSE: Duration = Duration::from_millis(50);
const API_PAUSE: Duration = Duration::from_millis(400);

/// The defaults of glibc's resolver.
const DNS_TIMEOUT: Duration = Duration::from_secs(5);
const DNS_ATTEMPTS: usize = 2;

/// Asks for the address of the Service.
const QUERY: &[u8] =
    b"\0\x07\x01\0\0\x01\0\0\0\0\0\0\x03web\x07default\x03svc\x07cluster\x05local\0\0\x01\0\x01";

/// The clients of deploy/kubernetes/web.yaml.
#[derive(Debug)]
pub struct SteadyClients {
    nodes: Vec<LabHost>,
    service: SocketAddr,
    kubeconfig: PathBuf,
    /// The host of kubectl, and its server unless that is the kubeconfig's.
    api: (LabHost, Option<&'static str>),
}

/// What the clients have seen.
#[derive(Debug, Default)]
pub struct Requests {
    pub sent: usize,
    pub failures: Vec<String>,
}

impl SteadyClients {
    /// Applies the workload, and waits until it serves. kubectl runs on the operator's machine.
    pub fn deploy(cluster: &LabCluster, replicas: usize) -> Result<Self> {
        let kubeconfig = cluster.operator.dir().join("steady-kubeconfig");
        let line = format!("kubeconfig {} --embed", kubeconfig.display());
        eventually("a kubeconfig", || cluster.run(&line)?.success())?;
        let nodes = cluster.nodes.values().map(|node| node.host.clone()).collect();
        let service = ([0; 4], 80).into();
        let mut this = Self { nodes, service, kubeconfig, api: (cluster.operator.clone(), None) };
        let workload = in_workspace("deploy/kubernetes/web.yaml");
        eventually("the workload", || this.kubectl(&format!("apply -f {}", workload.display())))?;
        this.kubectl(&format!("scale deployment web --replicas={replicas}"))?;
        this.service
            .set_ip(this.kubectl("get service web -o jsonpath={.spec.clusterIP}")?.parse()?);
        for node in &this.nodes {
            until_served_by(node, this.service, replicas)?;
            eventually("its name", || inside(node, look_up))?;
        }
        Ok(this)
    }

    /// Makes kubectl use the API endpoint of this node.
    #[must_use]
    pub fn through(self, node: &LabHost) -> Self {
        Self { api: (node.clone(), Some("--server=https://127.0.0.1:7445")), ..self }
    }

    /// Runs kubectl with the words of a line.
    pub fn kubectl(&self, line: &str) -> Result<String> {
        let (host, server) = &self.api;
        let mut command = host.client(prepared().join("kubectl"));
        command.arg("--kubeconfig").arg(&self.kubeconfig).args(server);
        command.arg("--request-timeout=30s").args(line.split(' ')).env("HOME", host.dir());
        output_of(&mut command)?.success()
    }

    /// Each node asks the Service and its DNS from the start of `work` until its end.
    pub fn during(&self, work: impl FnOnce() -> Result<()>) -> Result<Requests> {
        let is_over = &AtomicBool::new(false);
        std::thread::scope(|scope| {
            let mut clients = Vec::new();
            for node in &self.nodes {
                let service = async || ask(self.service).await.map(drop);
                clients
                    .push(scope.spawn(move || repeat(node, ("Service", PAUSE), service, is_over)));
                clients.push(scope.spawn(move || repeat(node, ("DNS", PAUSE), look_up, is_over)));
            }
            let api = async || self.kubectl("get --raw /api/v1/namespaces/default").map(drop);
            clients
                .push(scope.spawn(move || repeat(&self.api.0, ("API", API_PAUSE), api, is_over)));
            let result = work();
            is_over.store(true, SeqCst);
            let mut all = Requests::default();
            for client in clients {
                let own = client.join().map_err(|_| anyhow!("a client panicked"))??;
                all.sent += own.sent;
                all.failures.extend(own.failures);
            }
            result.map(|()| all)
        })
    }
}

fn repeat(
    host: &LabHost,
    (kind, pause): (&str, Duration),
    request: impl AsyncFn() -> Result<()> + Send,
    is_over: &AtomicBool,
) -> Result<Requests> {
    inside(host, async move || {
        let (mut requests, begun) = (Requests::default(), Instant::now());
        while !is_over.load(SeqCst) {
            requests.sent += 1;
            if let Err(error) = request().await {
                let at = begun.elapsed();
                requests
                    .failures
                    .push(format!("at {at:.1?}, {kind} from {}: {error:#}", host.name()));
            }
            sleep(pause).await;
        }
        Ok(requests)
    })
}

/// A closed port fails at once.
async fn look_up() -> Result<()> {
    let socket = UdpSocket::bind("0.0.0.0:0").await?;
    socket.connect((DNS_ADDRESSES[0], DNS_PORT)).await?;
    let mut reply = [0; 512];
    for _ in 0..DNS_ATTEMPTS {
        socket.send(QUERY).await?;
        if let Ok(received) = timeout(DNS_TIMEOUT, socket.recv(&mut reply)).await {
            received?;
            let (code, answers) = (reply[3] & 15, reply[7]);
            ensure!((code, answers) == (0, 1), "code {code} with {answers} answers");
            return Ok(());
        }
    }
    bail!("no reply")
}
