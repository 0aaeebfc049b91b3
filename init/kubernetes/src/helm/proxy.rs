//! The API server that one Helm sees. It serves the release's records itself, so nobody can change them between Muster's
//! look and Helm's. It holds back deletions that lose data, and passes everything else on.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::error::Error;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;

use aws_lc_rs::constant_time::verify_slices_are_equal;
use bytes::Bytes;
use data_encoding::{BASE64, HEXLOWER};
use http_body_util::{BodyExt as _, Either, Full, Limited};
use hyper::body::Incoming;
use hyper::header::{AUTHORIZATION, CONTENT_LENGTH, CONTENT_TYPE, HOST, HeaderValue};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Method, Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
use muster_types::error::chain;
use rustls::ServerConfig;
use rustls_pki_types::pem::PemObject as _;
use rustls_pki_types::{CertificateDer, PrivateKeyDer};
use serde_json::{Value, json};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Mutex;
use tokio::task::JoinSet;
use tokio_rustls::TlsAcceptor;
use tracing::{debug, warn};

use super::guard::Guard;
use super::history::{Call, History, RecordPaths};
use super::schemas;
use crate::api::{ApiError, Relay};
use crate::spec::{API_SERVER_NAME, KeyFile, SpecReceiver};

/// Bytes of a request. The API server takes 3 MiB.
const MAX_BODY: usize = 8 << 20;

type Reply = Response<Either<Full<Bytes>, Incoming>>;
type BoxError = Box<dyn Error + Send + Sync>;

/// Serves until it is dropped.
pub(super) struct Proxy {
    /// It has the token, and no key of the cluster.
    pub(super) kubeconfig: String,
    handler: Arc<Handler>,
    _server: JoinSet<()>,
}

struct Handler {
    /// The value of the header `Authorization`.
    bearer: String,
    relay: Relay,
    paths: RecordPaths,
    history: Mutex<History>,
    /// `None` in a dry run, which may change nothing.
    guard: Option<Mutex<Guard>>,
    /// The paths of the objects that this Helm has created. A hook may delete its own claim.
    created: Mutex<BTreeSet<String>>,
}

impl Proxy {
    pub(super) async fn start(
        specs: &SpecReceiver,
        history: History,
        guard: Option<Guard>,
    ) -> Result<Self, BoxError> {
        let spec = Arc::clone(&specs.borrow());
        let own = spec.keys.get(KeyFile::ApiServer).as_bytes();
        let chain = CertificateDer::pem_slice_iter(own).collect::<Result<_, _>>()?;
        let config = ServerConfig::builder_with_provider(Arc::new(
            rustls::crypto::aws_lc_rs::default_provider(),
        ))
        .with_safe_default_protocol_versions()?
        .with_no_client_auth()
        .with_single_cert(chain, PrivateKeyDer::from_pem_slice(own)?)?;
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
        let token = HEXLOWER.encode(&rand::random::<[u8; 32]>());
        let kubeconfig =
            kubeconfig(listener.local_addr()?, spec.keys.get(KeyFile::Authority), &token);
        let handler = Arc::new(Handler {
            bearer: format!("Bearer {token}"),
            relay: Relay::new(specs, KeyFile::AdminClient),
            paths: history.paths(),
            history: Mutex::new(history),
            guard: guard.map(Mutex::new),
            created: Mutex::default(),
        });
        let mut server = JoinSet::new();
        server.spawn(serve(listener, Arc::new(config).into(), Arc::clone(&handler)));
        Ok(Self { kubeconfig, handler, _server: server })
    }

    /// Returns all that was not deleted.
    pub(super) async fn kept(&self) -> BTreeSet<String> {
        match &self.handler.guard {
            Some(guard) => guard.lock().await.kept.clone(),
            None => BTreeSet::new(),
        }
    }
}

fn kubeconfig(address: SocketAddr, authority: &str, token: &str) -> String {
    let cluster = json!({
        "server": format!("https://{address}"),
        "tls-server-name": API_SERVER_NAME,
        "certificate-authority-data": BASE64.encode(authority.as_bytes()),
    });
    json!({
        "apiVersion": "v1",
        "kind": "Config",
        "clusters": [{"name": "local", "cluster": cluster}],
        "users": [{"name": "local", "user": {"token": token}}],
        "contexts": [{"name": "local", "context": {"cluster": "local", "user": "local"}}],
        "current-context": "local",
    })
    .to_string()
}

async fn serve(listener: TcpListener, tls: TlsAcceptor, handler: Arc<Handler>) {
    let mut connections = JoinSet::new();
    loop {
        let stream = match listener.accept().await {
            Ok((stream, _)) => stream,
            Err(error) => {
                return warn!(error = chain(&error), "cannot accept a connection of Helm");
            }
        };
        while connections.try_join_next().is_some() {}
        let served = serve_connection(stream, tls.clone(), Arc::clone(&handler));
        connections.spawn(async move {
            if let Err(error) = served.await {
                debug!(error = chain(&*error), "a connection of Helm has ended");
            }
        });
    }
}

async fn serve_connection(
    stream: TcpStream,
    tls: TlsAcceptor,
    handler: Arc<Handler>,
) -> Result<(), BoxError> {
    stream.set_nodelay(true)?;
    let stream = TokioIo::new(tls.accept(stream).await?);
    let service = service_fn(move |request| {
        let handler = Arc::clone(&handler);
        Box::pin(async move {
            Ok::<_, Infallible>(handler.answer(request).await.unwrap_or_else(refusal))
        })
    });
    Ok(http1::Builder::new().serve_connection(stream, service).await?)
}

impl Handler {
    async fn answer(&self, request: Request<Incoming>) -> Result<Reply, ApiError> {
        let (mut head, body) = request.into_parts();
        let bearer = head.headers.remove(AUTHORIZATION);
        if bearer.is_none_or(|sent| {
            verify_slices_are_equal(sent.as_bytes(), self.bearer.as_bytes()).is_err()
        }) {
            return Err(refused(
                StatusCode::UNAUTHORIZED,
                "this port is only for Muster's Helm".to_owned(),
            ));
        }
        head.headers.remove(HOST);
        let body = Limited::new(body, MAX_BODY).collect().await;
        let mut body =
            body.map_err(|error| refused(StatusCode::BAD_REQUEST, error.to_string()))?.to_bytes();
        let is_dry =
            head.uri.query().is_some_and(|query| query.split('&').any(|pair| pair == "dryRun=All"));
        let call = self.paths.call(&head.method, &head.uri, &body);
        let is_read = head.method == Method::GET
            || is_dry && !matches!(call, Some(Call::Write(_) | Call::Delete(_)));
        if !is_read && self.guard.is_none() {
            return Err(refused(StatusCode::FORBIDDEN, "a dry run changes nothing".to_owned()));
        }
        if let Some(call) = call {
            return Ok(reply(StatusCode::OK, &self.history.lock().await.answer(call).await?));
        }
        let path = head.uri.path().to_owned();
        if let Some(guard) = self.guard.as_ref().filter(|_| !is_read) {
            let is_own = self.created.lock().await.contains(&path);
            match inspect(&mut *guard.lock().await, &head.method, &path, &body, is_own).await? {
                Verdict::Pass => {}
                Verdict::Answer(object) => return Ok(reply(StatusCode::OK, &object)),
                Verdict::Replace(object) => {
                    head.headers.remove(CONTENT_LENGTH);
                    body = object.to_string().into();
                }
            }
        }
        let answer = self.relay.send(&Request::from_parts(head, Full::new(body))).await?;
        if answer.status() == StatusCode::CREATED && !is_read {
            self.created.lock().await.insert(path);
        }
        Ok(answer.map(Either::Right))
    }
}

/// What becomes of a change.
enum Verdict {
    Pass,
    /// It is not made, and Helm gets this answer.
    Answer(Value),
    /// It is made with this body.
    Replace(Value),
}

/// Helm applies whole objects, as JSON. `is_own`: this Helm has created the object.
async fn inspect(
    guard: &mut Guard,
    method: &Method,
    path: &str,
    body: &[u8],
    is_own: bool,
) -> Result<Verdict, ApiError> {
    match path.split('/').collect::<Vec<_>>()[1..] {
        _ if method == Method::DELETE => {
            let is_allowed = is_own || guard.allows_deletion(path).await?;
            let done = json!({"apiVersion": "v1", "kind": "Status", "status": "Success"});
            Ok(if is_allowed { Verdict::Pass } else { Verdict::Answer(done) })
        }
        ["apis", "apps", "v1", "namespaces", _, "statefulsets", _] => {
            let losses = guard.refused_scaling(path, &String::from_utf8_lossy(body)).await?;
            let why = format!("nobody has agreed to remove {}", losses.join("; "));
            if losses.is_empty() {
                Ok(Verdict::Pass)
            } else {
                Err(refused(StatusCode::FORBIDDEN, why))
            }
        }
        ["apis", "apiextensions.k8s.io", "v1", "customresourcedefinitions", _] => {
            let Some(present) = guard.client.find::<Value>(path).await? else {
                return Ok(Verdict::Pass);
            };
            let new = serde_json::from_slice(body)
                .map_err(|error| refused(StatusCode::BAD_REQUEST, error.to_string()))?;
            if !guard.allows_definition(&present, &new).await? {
                return Ok(Verdict::Answer(present));
            }
            Ok(schemas::with_stored_versions(&new, &present)
                .map_or(Verdict::Pass, Verdict::Replace))
        }
        _ => Ok(Verdict::Pass),
    }
}

fn refused(status: StatusCode, message: String) -> ApiError {
    ApiError::Refused { status, message }
}

fn refusal(error: ApiError) -> Reply {
    let (status, message) = match error {
        ApiError::Refused { status, message } => (status, message),
        ApiError::NoAnswer(why) => (StatusCode::BAD_GATEWAY, why),
    };
    reply(
        status,
        &json!({"apiVersion": "v1", "kind": "Status", "status": "Failure", "code": status.as_u16(), "message": message}),
    )
}

fn reply(status: StatusCode, body: &Value) -> Reply {
    let mut reply = Response::new(Either::Left(Full::from(body.to_string())));
    *reply.status_mut() = status;
    reply.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
    reply
}
