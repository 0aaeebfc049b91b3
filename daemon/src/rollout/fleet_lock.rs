//! FleetLock: the HTTP protocol by which an updater asks if it may restart its machine, such as Zincati of Fedora
//! CoreOS (<https://coreos.github.io/zincati/development/fleetlock/protocol/>). It gets the disruption slot of
//! rollouts. The server listens on 127.0.0.1 only, so only this node can ask.

use std::convert::Infallible;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyExt as _, Full, Limited};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Method, Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
use muster_messages::node::{RequestSlotReply, RequestSlotRequest};
use muster_types::error::chain;
use serde_json::{Value, json};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use tracing::{debug, info, warn};

use crate::disruption::participant::Participant;
use crate::disruption::updater;
use crate::rollout::slot_request;

/// Interval at which a port in use is tried again.
const BIND_INTERVAL: Duration = Duration::from_secs(5);

/// Time limit for a connection, with its one request.
const CONNECTION_TIMEOUT: Duration = Duration::from_mins(1);

/// Maximum number of connections. One updater needs one.
const MAX_CONNECTIONS: usize = 8;

/// Maximum length of a request's body, in bytes.
const MAX_BODY: usize = 4 << 10;

/// The server of this node.
#[derive(Debug)]
pub struct FleetLock {
    pub participant: Arc<Participant>,
}

/// A refused request: the status, a word for programs and a text for people.
type Refusal = (StatusCode, &'static str, String);

impl FleetLock {
    /// Serves this port of 127.0.0.1 until `stop`.
    pub async fn run(self, port: u16, stop: CancellationToken) {
        let this = Arc::new(self);
        let Some(listener) = stop.run_until_cancelled(listen(port)).await else { return };
        info!(port, "an updater of this machine may ask for the disruption slot (FleetLock)");
        let mut connections = JoinSet::new();
        loop {
            tokio::select! {
                () = stop.cancelled() => return,
                Some(_) = connections.join_next() => {}
                accepted = listener.accept(), if connections.len() < MAX_CONNECTIONS => {
                    let Ok((stream, _)) = accepted else {
                        sleep(BIND_INTERVAL).await;
                        continue;
                    };
                    let this = Arc::clone(&this);
                    connections.spawn(async move { this.serve(stream).await });
                }
            }
        }
    }

    /// Serves one request.
    async fn serve(&self, stream: TcpStream) {
        let answer = service_fn(|request| self.answer(request));
        let mut http = http1::Builder::new();
        let connection = http.keep_alive(false).serve_connection(TokioIo::new(stream), answer);
        if let Ok(Err(error)) = timeout(CONNECTION_TIMEOUT, connection).await {
            debug!(error = chain(&error), "the updater's connection ended early");
        }
    }

    async fn answer(
        &self,
        request: Request<Incoming>,
    ) -> Result<Response<Full<Bytes>>, Infallible> {
        let (status, body) = match self.handle(request).await {
            Ok(()) => (StatusCode::OK, Bytes::new()),
            Err((status, kind, value)) => {
                debug!(%status, kind, value, "refused a request of the updater");
                (status, json!({"kind": kind, "value": value}).to_string().into())
            }
        };
        let mut response = Response::new(Full::new(body));
        *response.status_mut() = status;
        Ok(response)
    }

    async fn handle(&self, request: Request<Incoming>) -> Result<(), Refusal> {
        let is_done = parse(request).await?;
        let state_dir = &self.participant.node.paths.state_dir;
        updater::set_pending(state_dir, !is_done).await.map_err(|error| {
            let why = format!("cannot record the request in {}: {error}", state_dir.display());
            (StatusCode::INTERNAL_SERVER_ERROR, "disk_failed", why)
        })?;
        let RequestSlotReply { is_held, reason } = self.request(is_done).await?;
        if is_held == is_done {
            return Err((StatusCode::CONFLICT, "slot_not_ready", reason));
        }
        Ok(())
    }

    /// Asks the control plane.
    async fn request(&self, is_done: bool) -> Result<RequestSlotReply, Refusal> {
        let request = RequestSlotRequest { is_done, restarts_kubelet: false };
        slot_request::send(&self.participant, request).await.map_err(|why| {
            let why = format!("no control-plane node answers: {why}");
            (StatusCode::SERVICE_UNAVAILABLE, "control_plane_unavailable", why)
        })
    }
}

/// Listens on the port, once it is free.
async fn listen(port: u16) -> TcpListener {
    loop {
        match TcpListener::bind((Ipv4Addr::LOCALHOST, port)).await {
            Ok(listener) => return listener,
            Err(error) => {
                warn!(port, error = chain(&error), "cannot listen for an updater; retrying");
            }
        }
        sleep(BIND_INTERVAL).await;
    }
}

/// Checks a request. Returns true if the updater no longer needs the slot.
async fn parse(request: Request<Incoming>) -> Result<bool, Refusal> {
    let refuse = |kind, value: &str| Err((StatusCode::BAD_REQUEST, kind, value.to_owned()));
    let is_done = match (request.method(), request.uri().path()) {
        (&Method::POST, "/v1/pre-reboot") => false,
        (&Method::POST, "/v1/steady-state") => true,
        _ => {
            let value = "POST /v1/pre-reboot and /v1/steady-state are served".to_owned();
            return Err((StatusCode::NOT_FOUND, "unknown_call", value));
        }
    };
    // Browsers cannot send it to another site.
    if request.headers().get("fleet-lock-protocol").is_none_or(|value| value != "true") {
        return refuse("no_protocol", "the header `fleet-lock-protocol: true` is missing");
    }
    let Ok(body) = Limited::new(request.into_body(), MAX_BODY).collect().await else {
        return refuse("bad_body", "the body is incomplete or longer than 4 KiB");
    };
    let body: Value = serde_json::from_slice(&body.to_bytes()).unwrap_or_default();
    let client = &body["client_params"];
    if !client["id"].is_string() || !client["group"].is_string() {
        return refuse("bad_body", "the body has no client_params with id and group");
    }
    Ok(is_done)
}
