//! The HTTP server for Prometheus, at the address that the configuration has for this node.

use std::convert::Infallible;
use std::future::pending;
use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http_body_util::Full;
use hyper::header::{ALLOW, CONTENT_TYPE, HeaderValue};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Method, Response, StatusCode};
use hyper_util::rt::TokioIo;
use muster_config::MetricsAddress;
use muster_gossip::LivenessView;
use muster_messages::operator as wire;
use muster_types::error::chain;
use prometheus_client::encoding::prometheus_text;
use prometheus_client::registry::Registry;
use socket2::SockRef;
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tracing::{debug, info, warn};

use super::api_calls::ApiCallMetrics;
use super::collector::NodeCollector;
use super::components::ComponentMetrics;
use crate::status::LocalNode;
use crate::status::{NodeStatus, StatusWriter};

/// Interval at which a port in use is tried again.
const BIND_INTERVAL: Duration = Duration::from_secs(2);

/// Time limit for a connection, with its one request: the default limit of Prometheus for a scrape.
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(10);

/// Time limit for a component. The scraper still learns that it is silent.
const COMPONENT_TIMEOUT: Duration = Duration::from_secs(8);

/// Most connections. Two replicas of Prometheus that scrape all five paths at once need ten.
const MAX_CONNECTIONS: usize = 32;

/// Connections that the kernel queues.
const BACKLOG: u32 = 128;

/// Buffer of a connection, in bytes. It bounds the head of a request.
const MAX_BUFFER: usize = 16 << 10;

/// Least time between the starts of two scrapes. Anyone who reaches the port may scrape, and Raft needs the CPU.
const SCRAPE_PAUSE: Duration = Duration::from_millis(20);

/// The server of this node.
#[derive(Debug)]
pub(crate) struct MetricsServer {
    registry: Registry,
    components: ComponentMetrics,
    status: StatusWriter,
}

impl MetricsServer {
    pub(crate) fn new(
        node: &Arc<LocalNode>,
        api_calls: &ApiCallMetrics,
        liveness: watch::Receiver<LivenessView>,
        status: StatusWriter,
    ) -> Self {
        let mut registry = Registry::default();
        api_calls.register(&mut registry);
        registry.register_collector(Box::new(NodeCollector { own: Arc::clone(node), liveness }));
        Self { registry, components: ComponentMetrics::new(status.reader()), status }
    }

    /// Serves at the configured address, and follows its changes, until the future is dropped.
    pub(crate) async fn run(self: Arc<Self>) {
        let mut status = self.status.reader();
        loop {
            let wanted = status.get(address);
            tokio::select! {
                () = status.wait_until(|node| address(node) != wanted) => {}
                () = self.serve_at(wanted) => {}
            }
        }
    }

    async fn serve_at(self: &Arc<Self>, address: Option<SocketAddr>) {
        let Some(address) = address else {
            self.status.set_metrics_listener(None);
            return pending().await;
        };
        let listener = self.listen(address).await;
        let mut connections = JoinSet::new();
        loop {
            tokio::select! {
                Some(_) = connections.join_next() => {}
                accepted = listener.accept(), if connections.len() < MAX_CONNECTIONS => {
                    let Ok((stream, _)) = accepted else {
                        sleep(BIND_INTERVAL).await;
                        continue;
                    };
                    connections.spawn(Arc::clone(self).serve(stream));
                    sleep(SCRAPE_PAUSE).await;
                }
            }
        }
    }

    /// Listens once the port is free, and reports it until then.
    async fn listen(&self, address: SocketAddr) -> TcpListener {
        loop {
            let bound = bind(address);
            let problem = bound.as_ref().err().map(|error| format!("cannot listen: {error}"));
            let listener = wire::TelemetryEndpoint {
                address: address.to_string(),
                problem: problem.unwrap_or_default(),
            };
            let is_news = self.status.set_metrics_listener(Some(listener));
            match bound {
                Ok(listener) => {
                    info!(%address, "serving metrics");
                    return listener;
                }
                Err(error) if is_news => {
                    warn!(%address, error = chain(&error), "cannot listen for Prometheus; retrying");
                }
                Err(_) => {}
            }
            sleep(BIND_INTERVAL).await;
        }
    }

    /// Serves one request.
    async fn serve(self: Arc<Self>, stream: TcpStream) {
        let answer = service_fn(|request: hyper::Request<hyper::body::Incoming>| {
            let (this, head) = (Arc::clone(&self), request.into_parts().0);
            async move { Ok::<_, Infallible>(this.answer(&head.method, head.uri.path()).await) }
        });
        let mut http = http1::Builder::new();
        http.keep_alive(false).max_buf_size(MAX_BUFFER);
        let connection = Box::pin(http.serve_connection(TokioIo::new(stream), answer));
        if let Ok(Err(error)) = timeout(CONNECTION_TIMEOUT, connection).await {
            debug!(error = chain(&error), "a scrape ended early");
        }
    }

    async fn answer(&self, method: &Method, path: &str) -> Response<Full<Bytes>> {
        if ![Method::GET, Method::HEAD].contains(method) {
            let mut refusal = response(StatusCode::METHOD_NOT_ALLOWED, "use GET\n");
            refusal.headers_mut().insert(ALLOW, HeaderValue::from_static("GET, HEAD"));
            return refusal;
        }
        if path == "/metrics" {
            let mut text = String::new();
            return match prometheus_text::encode(&mut text, &self.registry) {
                Ok(()) => response(StatusCode::OK, text),
                Err(_) => {
                    response(StatusCode::INTERNAL_SERVER_ERROR, "cannot encode the metrics\n")
                }
            };
        }
        let served = self.components.served();
        let Some(unit) = path.strip_prefix("/metrics/").filter(|unit| served.contains(unit)) else {
            return response(StatusCode::NOT_FOUND, list_paths(&served));
        };
        let why = match timeout(COMPONENT_TIMEOUT, self.components.read(unit)).await {
            Ok(Ok(metrics)) => return response(StatusCode::OK, metrics),
            Ok(Err(error)) => chain(&*error),
            Err(_) => format!("no answer within {COMPONENT_TIMEOUT:?}"),
        };
        response(StatusCode::BAD_GATEWAY, format!("cannot read the metrics of {unit}: {why}\n"))
    }
}

/// Returns the address to listen on; `None` for none.
fn address(node: &NodeStatus) -> Option<SocketAddr> {
    match node.config.telemetry.metrics? {
        MetricsAddress::Node(port) => Some(SocketAddr::new(node.local_address?, port)),
        MetricsAddress::All(port) => Some((Ipv6Addr::UNSPECIFIED, port).into()),
        MetricsAddress::Fixed(address) => Some(address),
    }
}

/// Listens. `[::]` includes IPv4, also on a machine without IPv6.
fn bind(mut address: SocketAddr) -> io::Result<TcpListener> {
    let socket = match address {
        SocketAddr::V4(_) => TcpSocket::new_v4()?,
        SocketAddr::V6(_) => match TcpSocket::new_v6() {
            Ok(socket) => {
                SockRef::from(&socket).set_only_v6(false)?;
                socket
            }
            Err(_) if address.ip().is_unspecified() => {
                address = (Ipv4Addr::UNSPECIFIED, address.port()).into();
                TcpSocket::new_v4()?
            }
            Err(error) => return Err(error),
        },
    };
    socket.set_reuseaddr(true)?;
    socket.bind(address)?;
    socket.listen(BACKLOG)
}

fn list_paths(components: &[&str]) -> String {
    if components.is_empty() {
        return "this node serves only /metrics; see machine.metrics.components\n".to_owned();
    }
    format!("this node serves /metrics, /metrics/{}\n", components.join(", /metrics/"))
}

fn response(status: StatusCode, body: impl Into<Bytes>) -> Response<Full<Bytes>> {
    let mut response = Response::new(Full::new(body.into()));
    *response.status_mut() = status;
    response
        .headers_mut()
        .insert(CONTENT_TYPE, HeaderValue::from_static(prometheus_text::CONTENT_TYPE));
    response
}
