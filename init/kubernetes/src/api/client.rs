//! Calls to one server of Kubernetes, through `kube`. Only the fields that Muster needs are read, so one client serves
//! every version.

use std::error::Error;
use std::net::SocketAddr;
use std::time::Duration;
use std::{any, fmt, iter};

use bytes::Bytes;
use http_body_util::Full;
use hyper::body::Incoming;
use hyper::{Method, Request, Response, StatusCode, header};
use kube::core::Status;
use muster_kubernetes_objects::{AnyObject, List, Metadata};
use muster_types::error::chain;
use muster_types::text::sanitize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use tokio::time::timeout;
use tracing::warn;

use super::transport::{PAGE, Patience, Server, Transport};
use super::untyped::UntypedObject;
use crate::spec::{KeyFile, LOCAL_ENDPOINT, ServerKind, SpecReceiver};

/// A call waits this long for a busy server. Its caller reports a longer overload.
const PATIENCE: Patience = Patience(Duration::from_secs(15));

/// For calls whose refusal is their result.
const NO_PATIENCE: Patience = Patience(Duration::ZERO);

/// Error of a call. Its text has the cause.
#[derive(Debug, thiserror::Error)]
pub enum ApiError {
    #[error("{0}")]
    NoAnswer(String),
    #[error("{status}: {message}")]
    Refused { status: StatusCode, message: String },
}

impl ApiError {
    pub(super) fn no_answer(why: impl fmt::Display) -> Self {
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

impl From<kube::Error> for ApiError {
    fn from(error: kube::Error) -> Self {
        if let kube::Error::Api(status) = &error {
            let code = StatusCode::from_u16(status.code);
            let message = reason(status);
            return Self::Refused { status: code.unwrap_or(StatusCode::BAD_GATEWAY), message };
        }
        // The errors above the first cause only name layers of the client.
        let first: &dyn Error = &error;
        Self::no_answer(iter::successors(Some(first), |&e| e.source()).last().unwrap_or(first))
    }
}

/// The kind of a change.
#[derive(Debug, Clone, Copy)]
pub enum WriteVerb {
    Create,
    /// JSON merge patch (RFC 7386).
    Merge,
    /// Like `Merge`, and merges lists such as conditions by their keys.
    StrategicMerge,
    /// JSON patch (RFC 6902).
    JsonPatch,
    /// Server-side apply.
    Apply,
    /// The same in the name of Helm, so that a field goes which an earlier Helm has set.
    ApplyAsHelm,
    /// The dry run of that.
    TryAsHelm,
    /// A creation that stores nothing. The API checks the object before it looks for one of that name.
    Validate,
    Delete,
}

/// Passes the requests of another program to this node's API endpoint, and returns each reply as it comes.
pub(crate) struct Relay(Transport);

impl Relay {
    pub(crate) fn new(specs: &SpecReceiver, user: KeyFile) -> Self {
        Self(Transport::new(KubernetesApiClient::local(specs, user).server))
    }

    pub(crate) async fn send(
        &self,
        request: &Request<Full<Bytes>>,
    ) -> Result<Response<Incoming>, ApiError> {
        self.0.exchange(request).await.map_err(|error| ApiError::no_answer(chain(&*error)))
    }
}

/// A client. It keeps its connection, and opens another when its certificate or the authorities change.
pub struct KubernetesApiClient {
    server: Server,
    /// Made at the first call, because it starts a task.
    client: Option<kube::Client>,
}

impl fmt::Debug for KubernetesApiClient {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("KubernetesApiClient").field("server", &self.server).finish_non_exhaustive()
    }
}

impl KubernetesApiClient {
    /// A client of this node's API endpoint.
    pub fn local(specs: &SpecReceiver, user: KeyFile) -> Self {
        Self::new(specs, LOCAL_ENDPOINT, Some((ServerKind::Api, user)))
    }

    pub(crate) fn new(
        specs: &SpecReceiver,
        address: SocketAddr,
        tls: Option<(ServerKind, KeyFile)>,
    ) -> Self {
        Self { server: Server { address, tls, specs: specs.clone() }, client: None }
    }

    pub(super) fn kube(&mut self) -> kube::Client {
        self.client.get_or_insert_with(|| self.server.clone().into_client()).clone()
    }

    /// Returns another client with the same connections, for calls at the same time.
    pub(crate) fn share(&mut self) -> Self {
        Self { server: self.server.clone(), client: Some(self.kube()) }
    }

    pub(super) fn specs(&self) -> SpecReceiver {
        self.server.specs.clone()
    }

    /// Asks a health endpoint.
    pub(crate) async fn probe(&mut self, path: &str, limit: Duration) -> Result<(), ApiError> {
        let answer = timeout(limit, self.call(path, None, NO_PATIENCE)).await;
        answer.map_err(|_| ApiError::no_answer(format!("no answer within {limit:?}")))?.map(drop)
    }

    /// Reads the server's metrics, in the text format of Prometheus.
    pub(crate) async fn metrics(&mut self) -> Result<Bytes, ApiError> {
        self.call("/metrics", None, NO_PATIENCE).await.map(Bytes::from)
    }

    /// Reads the metrics of the probes that the present kubelet of a node has run, through the API server.
    pub async fn probe_metrics(&mut self, node: &str) -> Result<String, ApiError> {
        self.call(&format!("/api/v1/nodes/{node}/proxy/metrics/probes"), None, NO_PATIENCE).await
    }

    /// Reads the part of an object that `T` has.
    pub async fn get<T: DeserializeOwned>(&mut self, path: &str) -> Result<T, ApiError> {
        serde_json::from_str(&self.call(path, None, PATIENCE).await?).map_err(ApiError::no_answer)
    }

    /// Like [`Self::get`], with `None` for an object that does not exist.
    pub async fn find<T: DeserializeOwned>(&mut self, path: &str) -> Result<Option<T>, ApiError> {
        match self.get(path).await {
            Err(error) if error.is_not_found() => Ok(None),
            found => found.map(Some),
        }
    }

    /// Lists only the metadata of a collection.
    pub(crate) async fn list_metadata(&mut self, path: &str) -> Result<List<AnyObject>, ApiError> {
        self.get_as(path, "application/json;as=PartialObjectMetadataList;g=meta.k8s.io;v=v1").await
    }

    /// Reads only the metadata of an object; `None` if it does not exist.
    pub(crate) async fn find_metadata(&mut self, path: &str) -> Result<Option<Metadata>, ApiError> {
        match self
            .get_as(path, "application/json;as=PartialObjectMetadata;g=meta.k8s.io;v=v1")
            .await
        {
            Ok(AnyObject { metadata }) => Ok(Some(metadata)),
            Err(error) if error.is_not_found() => Ok(None),
            Err(error) => Err(error),
        }
    }

    async fn get_as<T: DeserializeOwned>(
        &mut self,
        path: &str,
        form: &'static str,
    ) -> Result<T, ApiError> {
        let mut request = request(path, None).map_err(ApiError::no_answer)?;
        request.headers_mut().insert(header::ACCEPT, header::HeaderValue::from_static(form));
        request.extensions_mut().insert(PATIENCE);
        Ok(Box::pin(self.kube().request(request)).await?)
    }

    /// Creates a namespace unless it exists. Returns it.
    pub(crate) async fn ensure_namespace(&mut self, name: &str) -> Result<AnyObject, ApiError> {
        let path = format!("/api/v1/namespaces/{name}");
        if let Some(found) = self.find(&path).await? {
            return Ok(found);
        }
        let new = serde_json::json!({"metadata": {"name": name}}).to_string();
        match self.send(WriteVerb::Create, "/api/v1/namespaces", &new).await {
            Err(error) if error.is_conflict() => self.get(&path).await,
            created => created,
        }
    }

    /// Passes each object of a collection to `each`. One that cannot be read is logged, and does not hide the others.
    pub async fn list<T: DeserializeOwned>(
        &mut self,
        path: &str,
        mut each: impl FnMut(T),
    ) -> Result<(), ApiError> {
        let mut token = String::new();
        loop {
            let page: List<UntypedObject> =
                self.get(&with_query(path, &format!("limit={PAGE}&continue={token}"))).await?;
            page.items.iter().filter_map(|item| parse(&item.0)).for_each(&mut each);
            token = page.metadata.r#continue;
            if token.is_empty() {
                return Ok(());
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
        self.call(path, Some((verb, &body.to_string())), PATIENCE).await.map(drop)
    }

    /// Deletes an object if it exists, and then those that it owns.
    pub(crate) async fn delete(&mut self, path: &str) -> Result<(), ApiError> {
        let options = serde_json::json!({"propagationPolicy": "Background"});
        match self.change(WriteVerb::Delete, path, &options).await {
            Err(error) if error.is_not_found() => Ok(()),
            deleted => deleted,
        }
    }

    /// Asks for an eviction. A budget refuses with the status of a busy server, and must not hold up other pods.
    pub(super) async fn evict(&mut self, path: &str, eviction: &Value) -> Result<(), ApiError> {
        let change = (WriteVerb::Create, &*eviction.to_string());
        self.call(path, Some(change), NO_PATIENCE).await.map(drop)
    }

    /// Like [`Self::change`], with the body as text. Returns the object as it is stored.
    pub(crate) async fn send<T: DeserializeOwned>(
        &mut self,
        verb: WriteVerb,
        path: &str,
        body: &str,
    ) -> Result<T, ApiError> {
        serde_json::from_str(&self.call(path, Some((verb, body)), PATIENCE).await?)
            .map_err(ApiError::no_answer)
    }

    async fn call(
        &mut self,
        path: &str,
        change: Option<(WriteVerb, &str)>,
        patience: Patience,
    ) -> Result<String, ApiError> {
        let mut request = request(path, change).map_err(ApiError::no_answer)?;
        request.extensions_mut().insert(patience);
        Ok(Box::pin(self.kube().request_text(request)).await?)
    }
}

fn request(path: &str, change: Option<(WriteVerb, &str)>) -> hyper::http::Result<Request<Vec<u8>>> {
    let (method, content_type, query) = match change.map(|(verb, _)| verb) {
        None => (Method::GET, "application/json", ""),
        Some(WriteVerb::Create) => (Method::POST, "application/json", ""),
        Some(WriteVerb::Delete) => (Method::DELETE, "application/json", ""),
        Some(WriteVerb::Merge) => (Method::PATCH, "application/merge-patch+json", ""),
        Some(WriteVerb::JsonPatch) => (Method::PATCH, "application/json-patch+json", ""),
        Some(WriteVerb::StrategicMerge) => {
            (Method::PATCH, "application/strategic-merge-patch+json", "")
        }
        Some(WriteVerb::Apply) => {
            (Method::PATCH, "application/apply-patch+yaml", "?fieldManager=musterd&force=true")
        }
        Some(WriteVerb::ApplyAsHelm) => {
            (Method::PATCH, "application/apply-patch+yaml", "?fieldManager=helm&force=true")
        }
        Some(WriteVerb::TryAsHelm) => (
            Method::PATCH,
            "application/apply-patch+yaml",
            "?fieldManager=helm&force=true&dryRun=All",
        ),
        Some(WriteVerb::Validate) => {
            (Method::POST, "application/yaml", "?dryRun=All&fieldValidation=Strict")
        }
    };
    Request::builder()
        .method(method)
        .uri(format!("{path}{query}"))
        .header(header::CONTENT_TYPE, content_type)
        .body(change.map_or_default(|(_, body)| body.to_owned()).into())
}

/// Returns the reason of a refusal: the failed checks of a health endpoint, or the messages of a `Status`.
fn reason(status: &Status) -> String {
    let lines = status.message.lines();
    let mut parts: Vec<_> =
        lines.filter_map(|line| line.strip_prefix("[-]")?.split(':').next()).collect();
    // A server that starts lists each of its dozens of hooks.
    let is_hook = |part: &&str| part.starts_with("poststarthook/");
    if parts.iter().copied().filter(is_hook).count() > 1 {
        parts.retain(|part| !is_hook(part));
        parts.push("it is still starting");
    }
    if parts.is_empty() {
        let causes = status.details.iter().flat_map(|details| &details.causes);
        let messages = iter::once(&status.message).chain(causes.map(|cause| &cause.message));
        parts.extend(messages.map(|message| message.trim_end_matches('.')));
        parts.retain(|message| !message.is_empty());
    }
    sanitize(&parts.join("; "))
}

fn with_query(path: &str, query: &str) -> String {
    format!("{path}{}{query}", if path.contains('?') { '&' } else { '?' })
}

/// Reads one object of a list or a watch. Logs why it cannot, which takes a server that breaks the API's types.
pub(crate) fn parse<T: DeserializeOwned>(object: &Value) -> Option<T> {
    let log = |error: &serde_json::Error| {
        warn!(kind = any::type_name::<T>(), error = chain(error), "cannot read an object");
    };
    T::deserialize(object).inspect_err(log).ok()
}
