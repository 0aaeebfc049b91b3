//! The service below a client of `kube`. It adds what the stock one lacks: certificates that change while a watch
//! lasts, bounds on replies, and repetitions only where the server asks for them. `kube` would repeat every 429 and
//! 503, and so hide the result of a probe or an eviction.

use std::net::SocketAddr;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use data_encoding::BASE64;
use http_body_util::{BodyExt as _, Either, Full, Limited};
use hyper::body::Incoming;
use hyper::header::{HeaderValue, RETRY_AFTER, USER_AGENT};
use hyper::{Request, Response, StatusCode};
use hyper_util::client::legacy::{self, connect::HttpConnector};
use hyper_util::rt::TokioExecutor;
use kube::client::{Body, ConfigExt as _};
use muster_kubernetes_objects::Status;
use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject as _;
use tokio::time::{Instant, sleep, sleep_until, timeout};
use tower::util::BoxCloneSyncService;
use tower::{BoxError, Layer as _, ServiceExt as _, service_fn};

use crate::spec::{KeyFile, NodeSpec, ServerKind, SpecReceiver};

/// Objects in one page of a list.
pub(super) const PAGE: u32 = 100;

/// Largest reply, in bytes: a page of the largest objects that etcd stores.
const MAX_REPLY: usize = PAGE as usize * (2 << 20);

/// Time limit for the head of a reply, and again for its body.
const TIMEOUT: Duration = Duration::from_secs(15);

/// Shortest time between two watches, or two repetitions. `kube` follows an ended watch with the next at once.
const MIN_PAUSE: Duration = Duration::from_millis(500);

/// Longest `Retry-After` that is honoured.
const MAX_PAUSE: Duration = Duration::from_mins(5);

/// Time for which a request is repeated at the server's wish. A request without this extension has no limit.
#[derive(Debug, Clone, Copy)]
pub(super) struct Patience(pub(super) Duration);

/// A server, and the way to it.
#[derive(Debug, Clone)]
pub(super) struct Server {
    pub(super) address: SocketAddr,
    /// The kind of the server, and this client's certificate. `None` for plain HTTP.
    pub(super) tls: Option<(ServerKind, KeyFile)>,
    pub(super) specs: SpecReceiver,
}

/// A pool of connections.
type Pool = BoxCloneSyncService<Request<Full<Bytes>>, Response<Incoming>, legacy::Error>;

/// A reply: complete, or the events of a watch.
type Reply = Response<Either<Full<Bytes>, Incoming>>;

impl Server {
    pub(super) fn into_client(self) -> kube::Client {
        let transport = Arc::new(Transport::new(self));
        kube::Client::new(service_fn(move |request| Arc::clone(&transport).send(request)), "")
    }

    fn pool(&self, spec: &NodeSpec) -> Result<Pool, BoxError> {
        let keys = &spec.keys;
        let scheme = if self.tls.is_some() { "https" } else { "http" };
        let mut config = kube::Config::new(format!("{scheme}://{}", self.address).parse()?);
        // Without a list, `kube` would trust the system's authorities.
        let roots = config.root_cert.insert(Vec::new());
        if let Some((kind, user)) = self.tls {
            for root in CertificateDer::pem_slice_iter(keys.get(KeyFile::Authority).as_bytes()) {
                roots.push(root?.to_vec());
            }
            let own = keys.get(user).as_bytes();
            config.tls_server_name = Some(spec.name_of(kind));
            // The file has both, and `kube` joins the two fields.
            config.auth_info.client_certificate_data = Some(String::new());
            config.auth_info.client_key_data = Some(BASE64.encode(own).into());
        }
        let mut tcp = HttpConnector::new();
        tcp.enforce_http(false);
        tcp.set_nodelay(true);
        let connector = config.rustls_https_connector_with_connector(tcp)?;
        let pool = legacy::Client::builder(TokioExecutor::new()).build(connector);
        Ok(Pool::new(config.base_uri_layer().layer(pool)))
    }
}

pub(super) struct Transport {
    server: Server,
    /// With the spec whose keys it has.
    pool: Mutex<Option<(Arc<NodeSpec>, Pool)>>,
    /// Start of the last watch.
    watched: Mutex<Option<Instant>>,
}

impl Transport {
    pub(super) fn new(server: Server) -> Self {
        Self { server, pool: Mutex::default(), watched: Mutex::default() }
    }

    async fn send(self: Arc<Self>, request: Request<Body>) -> Result<Reply, BoxError> {
        let (mut head, body) = request.into_parts();
        let agent = HeaderValue::from_static(concat!("musterd/", env!("CARGO_PKG_VERSION")));
        head.headers.insert(USER_AGENT, agent);
        let deadline = head.extensions.get::<Patience>().map(|time| Instant::now() + time.0);
        // `kube` names its requests this way.
        let is_watch = head.extensions.get::<&str>() == Some(&"watch");
        let request = Request::from_parts(head, Full::new(body.collect_bytes().await?));
        if is_watch {
            sleep_until(self.turn_of_watch()).await;
        }
        loop {
            let (head, body) = timeout(TIMEOUT, self.exchange(&request)).await??.into_parts();
            if is_watch && head.status.is_success() {
                return Ok(Response::from_parts(head, Either::Right(body)));
            }
            let body = timeout(TIMEOUT, Limited::new(body, MAX_REPLY).collect()).await??;
            let is_in_time =
                |pause: &Duration| deadline.is_none_or(|end| Instant::now() + *pause <= end);
            let pause = retry_after(head.status, head.headers.get(RETRY_AFTER)).filter(is_in_time);
            let Some(pause) = pause else {
                let body = with_status(head.status, body.to_bytes());
                return Ok(Response::from_parts(head, Either::Left(body.into())));
            };
            // Nodes that were refused together return apart.
            sleep(pause.mul_f64(1.0 + rand::random::<f64>() / 4.0)).await;
        }
    }

    fn turn_of_watch(&self) -> Instant {
        let mut last = self.watched.lock().unwrap_or_else(PoisonError::into_inner);
        let turn = last.map_or_else(Instant::now, |last| Instant::now().max(last + MIN_PAUSE));
        *last.insert(turn)
    }

    pub(super) async fn exchange(
        &self,
        request: &Request<Full<Bytes>>,
    ) -> Result<Response<Incoming>, BoxError> {
        let pool = self.current_pool()?;
        match pool.clone().oneshot(request.clone()).await {
            // The server may have closed an idle connection meanwhile.
            Err(error) if !error.is_connect() => Ok(pool.oneshot(request.clone()).await?),
            reply => Ok(reply?),
        }
    }

    fn current_pool(&self) -> Result<Pool, BoxError> {
        let spec = Arc::clone(&self.server.specs.borrow());
        let mut known = self.pool.lock().unwrap_or_else(PoisonError::into_inner);
        let is_same = |old: &NodeSpec| old.keys == spec.keys && old.cluster == spec.cluster;
        if let Some((_, pool)) = known.as_ref().filter(|(old, _)| is_same(old)) {
            return Ok(pool.clone());
        }
        let pool = self.server.pool(&spec)?;
        *known = Some((spec, pool.clone()));
        Ok(pool)
    }
}

/// Wraps the body of a failure that is JSON but no `Status`, such as kube-proxy's. `kube` would read it as an empty one.
fn with_status(status: StatusCode, body: Bytes) -> Bytes {
    let is_other = || serde_json::from_slice::<Status>(&body).is_ok_and(|it| it.code.is_none());
    if status.is_success() || !is_other() {
        return body;
    }
    let message = String::from_utf8_lossy(&body);
    serde_json::json!({"code": status.as_u16(), "message": message}).to_string().into()
}

/// Returns the pause after which the server wants a request again. Kubernetes gives it in seconds.
fn retry_after(status: StatusCode, header: Option<&HeaderValue>) -> Option<Duration> {
    let pause = Duration::from_secs(header?.to_str().ok()?.parse().ok()?);
    (status == StatusCode::TOO_MANY_REQUESTS || status.is_server_error())
        .then(|| pause.clamp(MIN_PAUSE, MAX_PAUSE))
}
