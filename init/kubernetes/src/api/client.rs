//! HTTP client for one server of Kubernetes. Objects are JSON values, so one client serves every version.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyExt as _, Full, Limited};
use hyper::body::Incoming;
use hyper::client::conn::http1::{SendRequest, handshake};
use hyper::{Method, Request, StatusCode, header};
use hyper_util::rt::TokioIo;
use muster_types::text::sanitize;
use rustls::crypto::ring::default_provider;
use rustls::{ClientConfig, RootCertStore};
use rustls_pki_types::pem::PemObject as _;
use rustls_pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use serde_json::Value;
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;
use tokio_util::either::Either;

use crate::spec::{API_SERVER_NAME, KeyFile, KubernetesKeyFiles, LOCAL_ENDPOINT, SpecReceiver};

/// Time limit for the head of a reply, and again for its body.
const TIMEOUT: Duration = Duration::from_secs(15);

/// Objects in one page of a list.
const PAGE: usize = 100;

/// Largest object as JSON, in bytes. etcd stores at most 1.5 MiB.
pub(super) const MAX_OBJECT: usize = 16 << 20;

/// Largest reply, in bytes: a page of the largest objects that etcd stores.
const MAX_REPLY: usize = PAGE * (2 << 20);

/// Error of a call. Its text has the cause.
#[derive(Debug, thiserror::Error)]
pub enum ApiError {
    #[error("{0}")]
    NoAnswer(String),
    #[error("{status}: {message}")]
    Refused { status: StatusCode, message: String },
}

impl ApiError {
    pub(super) fn no_answer(why: impl std::fmt::Display) -> Self {
        Self::NoAnswer(why.to_string())
    }

    /// Returns true if another client was faster.
    pub fn is_conflict(&self) -> bool {
        matches!(self, Self::Refused { status: StatusCode::CONFLICT, .. })
    }

    /// Returns true if the object does not exist.
    pub fn is_not_found(&self) -> bool {
        matches!(self, Self::Refused { status: StatusCode::NOT_FOUND, .. })
    }
}

/// The kind of a change.
#[derive(Debug, Clone, Copy)]
pub enum WriteVerb {
    Create,
    /// JSON merge patch (RFC 7386).
    Merge,
    /// Server-side apply.
    Apply,
    Delete,
}

/// A client. It keeps one connection, and opens another when its certificate is renewed.
#[derive(Debug)]
pub struct KubernetesApiClient {
    address: SocketAddr,
    /// The name of the server, and this client's certificate. `None` for plain HTTP.
    tls: Option<(&'static str, KeyFile)>,
    specs: SpecReceiver,
    idle: Option<Connection>,
}

/// A connection. Dropping it closes it.
#[derive(Debug)]
pub(super) struct Connection {
    sender: SendRequest<Full<Bytes>>,
    _driver: JoinSet<hyper::Result<()>>,
}

impl KubernetesApiClient {
    /// A client of this node's API endpoint.
    pub fn local(specs: &SpecReceiver, user: KeyFile) -> Self {
        Self::new(specs, LOCAL_ENDPOINT, Some((API_SERVER_NAME, user)))
    }

    pub(crate) fn new(
        specs: &SpecReceiver,
        address: SocketAddr,
        tls: Option<(&'static str, KeyFile)>,
    ) -> Self {
        Self { address, tls, specs: specs.clone(), idle: None }
    }

    /// Asks a health endpoint.
    pub(crate) async fn probe(&mut self, path: &str, limit: Duration) -> Result<(), ApiError> {
        let answer = timeout(limit, self.call(path, None)).await;
        answer.map_err(|_| ApiError::no_answer(format!("no answer within {limit:?}")))?.map(drop)
    }

    /// Reads the server's metrics, in the text format of Prometheus.
    pub(crate) async fn metrics(&mut self) -> Result<Bytes, ApiError> {
        self.call("/metrics", None).await
    }

    /// Reads an object.
    pub async fn get(&mut self, path: &str) -> Result<Value, ApiError> {
        serde_json::from_slice(&self.call(path, None).await?).map_err(ApiError::no_answer)
    }

    /// Passes each object of a collection to `each`. Returns the resource version of the list.
    pub async fn list(
        &mut self,
        path: &str,
        mut each: impl FnMut(&Value),
    ) -> Result<String, ApiError> {
        let mut token = String::new();
        loop {
            let page =
                self.get(&with_query(path, &format!("limit={PAGE}&continue={token}"))).await?;
            items(&page["items"]).for_each(&mut each);
            text(&page["metadata"]["continue"]).clone_into(&mut token);
            if token.is_empty() {
                return Ok(text(&page["metadata"]["resourceVersion"]).to_owned());
            }
        }
    }

    /// Makes a change. It may be sent twice, so a repetition must be harmless.
    pub async fn change(
        &mut self,
        verb: WriteVerb,
        path: &str,
        body: &Value,
    ) -> Result<(), ApiError> {
        self.call(path, Some((verb, &body.to_string()))).await.map(drop)
    }

    /// Like [`Self::change`], with the body as text. Returns the object as it is stored.
    pub(crate) async fn send(
        &mut self,
        verb: WriteVerb,
        path: &str,
        body: &str,
    ) -> Result<Value, ApiError> {
        serde_json::from_slice(&self.call(path, Some((verb, body))).await?)
            .map_err(ApiError::no_answer)
    }

    pub(super) async fn call(
        &mut self,
        path: &str,
        change: Option<(WriteVerb, &str)>,
    ) -> Result<Bytes, ApiError> {
        let (body, connection) = self.open(path, change).await?;
        let body = read(body).await?;
        self.idle = Some(connection);
        Ok(body)
    }

    /// Sends a request. Returns the body of a successful reply, and the connection that it arrives on.
    pub(super) async fn open(
        &mut self,
        path: &str,
        change: Option<(WriteVerb, &str)>,
    ) -> Result<(Incoming, Connection), ApiError> {
        let request = request(self.address, path, change).map_err(ApiError::no_answer)?;
        let exchange = async {
            let is_current = !self.specs.has_changed().unwrap_or_default();
            // The server may have closed it meanwhile.
            if let Some(mut idle) = self.idle.take().filter(|_| is_current)
                && idle.sender.ready().await.is_ok()
                && let Ok(reply) = idle.sender.send_request(request.clone()).await
            {
                return Ok((reply, idle));
            }
            let mut new = self.connect().await?;
            Ok::<_, io::Error>((
                new.sender.send_request(request).await.map_err(io::Error::other)?,
                new,
            ))
        };
        let exchanged = timeout(TIMEOUT, Box::pin(exchange)).await.map_err(ApiError::no_answer)?;
        let (reply, connection) = exchanged.map_err(ApiError::no_answer)?;
        let status = reply.status();
        if status.is_success() {
            return Ok((reply.into_body(), connection));
        }
        let message = reason(&read(reply.into_body()).await?);
        self.idle = Some(connection);
        Err(ApiError::Refused { status, message })
    }

    async fn connect(&mut self) -> io::Result<Connection> {
        let spec = Arc::clone(&self.specs.borrow_and_update());
        let tcp = TcpStream::connect(self.address).await?;
        tcp.set_nodelay(true)?;
        let stream = match self.tls {
            None => Either::Left(tcp),
            Some((name, user)) => {
                let name = ServerName::try_from(name).map_err(io::Error::other)?;
                let connector = connector(&spec.keys, user).map_err(io::Error::other)?;
                Either::Right(connector.connect(name, tcp).await?)
            }
        };
        let (sender, connection) =
            handshake(TokioIo::new(stream)).await.map_err(io::Error::other)?;
        let mut driver = JoinSet::new();
        driver.spawn(connection);
        Ok(Connection { sender, _driver: driver })
    }
}

fn connector(
    keys: &KubernetesKeyFiles,
    user: KeyFile,
) -> Result<TlsConnector, Box<dyn std::error::Error + Send + Sync>> {
    let mut roots = RootCertStore::empty();
    for authority in CertificateDer::pem_slice_iter(keys.get(KeyFile::Authority).as_bytes()) {
        roots.add(authority?)?;
    }
    let own = keys.get(user).as_bytes();
    let config = ClientConfig::builder_with_provider(Arc::new(default_provider()))
        .with_protocol_versions(&[&rustls::version::TLS13])?
        .with_root_certificates(roots)
        .with_client_auth_cert(
            vec![CertificateDer::from_pem_slice(own)?],
            PrivateKeyDer::from_pem_slice(own)?,
        )?;
    Ok(Arc::new(config).into())
}

fn request(
    host: SocketAddr,
    path: &str,
    change: Option<(WriteVerb, &str)>,
) -> hyper::http::Result<Request<Full<Bytes>>> {
    let (method, content_type, query) = match change.map(|(verb, _)| verb) {
        None => (Method::GET, "application/json", ""),
        Some(WriteVerb::Create) => (Method::POST, "application/json", ""),
        Some(WriteVerb::Delete) => (Method::DELETE, "application/json", ""),
        Some(WriteVerb::Merge) => (Method::PATCH, "application/merge-patch+json", ""),
        Some(WriteVerb::Apply) => {
            (Method::PATCH, "application/apply-patch+yaml", "?fieldManager=musterd&force=true")
        }
    };
    Request::builder()
        .method(method)
        .uri(format!("{path}{query}"))
        .header(header::HOST, host.to_string())
        .header(header::USER_AGENT, concat!("musterd/", env!("CARGO_PKG_VERSION")))
        .header(header::CONTENT_TYPE, content_type)
        .body(change.map(|(_, body)| body.to_owned()).unwrap_or_default().into())
}

async fn read(body: Incoming) -> Result<Bytes, ApiError> {
    let read = timeout(TIMEOUT, Limited::new(body, MAX_REPLY).collect()).await;
    Ok(read.map_err(ApiError::no_answer)?.map_err(ApiError::no_answer)?.to_bytes())
}

/// Returns the reason of a refusal: the messages of a `Status`, or the failed checks of a health endpoint.
fn reason(body: &[u8]) -> String {
    let status: Value = serde_json::from_slice(body).unwrap_or_default();
    let body = String::from_utf8_lossy(body);
    let messages = [&status].into_iter().chain(items(&status["details"]["causes"]));
    let checks = body.lines().filter_map(|line| line.strip_prefix("[-]")?.split(':').next());
    let parts: Vec<_> = messages
        .filter_map(|part| Some(part["message"].as_str()?.trim_end_matches('.')))
        .chain(checks)
        .collect();
    if parts.is_empty() { sanitize(body.trim()) } else { sanitize(&parts.join("; ")) }
}

pub(super) fn with_query(path: &str, query: &str) -> String {
    format!("{path}{}{query}", if path.contains('?') { '&' } else { '?' })
}

/// The items of an array; none for any other value.
pub(crate) fn items(value: &Value) -> std::slice::Iter<'_, Value> {
    value.as_array().map_or(&[][..], Vec::as_slice).iter()
}

/// The text of a string; empty for any other value.
pub(crate) fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}
