//! Carries the requests of `object_store`: finds out which URLs the server wants, follows it to the right region, and
//! tries again.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use futures::StreamExt as _;
use futures::future::BoxFuture;
use http::Method;
use muster_config::{BucketAccess, BucketPath};
use object_store::ClientOptions;
use object_store::aws::AwsCredential;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService,
};
use reqwest::Url;
use tracing::debug;

use super::connection::Connector;
use super::error::{Refusal, RequestFailure, element};
use super::request::BucketRequest;
use super::route::{Route, is_of_style, may_be_of_style};
use super::trust;

/// Time without a moving byte after which a request is sent again, and that time once a request has stalled.
const PATIENCE: Duration = Duration::from_mins(1);
const LONG_PATIENCE: Duration = Duration::from_mins(3);

/// Attempts at a server that has not answered yet: it is likely the wrong one.
const FIRST_ATTEMPTS: u32 = 3;

/// Attempts at a server that has answered. Their pauses add up to two minutes, so an upload outlasts its restart.
const ATTEMPTS: u32 = 11;

/// Redirects and changes of the region in one request.
const MAX_CORRECTIONS: u32 = 5;

/// The beginnings of a list of objects, and of a list of buckets.
const OBJECTS: &str = "<ListBucketResult";
const BUCKETS: &str = "<ListAllMyBucketsResult";

/// Bytes that are read of an answer that is no object.
const MAX_TEXT: usize = 16 << 10;

#[derive(Debug, Clone)]
pub(super) struct BucketService(Arc<Server>);

struct Server {
    connector: Connector,
    credential: AwsCredential,
    place: BucketPath,
    endpoint: Route,
    /// The route of the last success.
    known: Mutex<Option<Route>>,
    has_stalled: AtomicBool,
}

impl std::fmt::Debug for Server {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Server").field("endpoint", &self.endpoint).finish_non_exhaustive()
    }
}

impl BucketService {
    pub(super) fn new(place: &BucketPath, access: &BucketAccess) -> Result<Self, RequestFailure> {
        let authorities = access.authorities.as_ref().map(muster_config::SecretText::expose);
        Ok(Self(Arc::new(Server {
            endpoint: Route::new(access.endpoint.as_deref(), &access.region)?,
            connector: Connector::new(trust::client_config(authorities)?),
            credential: AwsCredential {
                key_id: access.key_id.expose().trim().to_owned(),
                secret_key: access.secret.expose().trim().to_owned(),
                token: access.session_token.as_ref().map(|it| it.expose().trim().to_owned()),
            },
            place: place.clone(),
            known: Mutex::default(),
            has_stalled: AtomicBool::new(false),
        })))
    }
}

impl HttpConnector for BucketService {
    fn connect(&self, _: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(self.clone()))
    }
}

impl HttpService for BucketService {
    fn call<'own: 'call, 'call>(
        &'own self,
        request: HttpRequest,
    ) -> BoxFuture<'call, Result<HttpResponse, HttpError>>
    where
        Self: 'call,
    {
        // The library repeats no request after an error of this kind.
        let last = |failure| HttpError::new(HttpErrorKind::Unknown, failure);
        Box::pin(async move { Box::pin(self.0.answer(request)).await.map_err(last) })
    }
}

type Answer = Result<(Route, HttpResponse), RequestFailure>;

impl Server {
    async fn answer(&self, request: HttpRequest) -> Result<HttpResponse, RequestFailure> {
        let request = BucketRequest::of_library(request).await?;
        let known = self.known.lock().unwrap_or_else(PoisonError::into_inner).clone();
        let (route, response) = match known {
            Some(route) => self.send(route, &request, ATTEMPTS).await,
            None => self.send_first(&request).await,
        }?;
        *self.known.lock().unwrap_or_else(PoisonError::into_inner) = Some(route);
        Ok(response)
    }

    /// Finds the style of the URLs. A wrong one may succeed too, and store the object under another key or in another
    /// bucket. So the server is asked wherever both are possible.
    async fn send_first(&self, request: &BucketRequest) -> Answer {
        let (bucket, endpoint) = (&self.place.bucket, &self.endpoint);
        let send = |route| Box::pin(self.send(route, request, FIRST_ATTEMPTS));
        if endpoint.may_name(bucket) {
            let is_bucket = self.is_bucket(endpoint, request, FIRST_ATTEMPTS).await?;
            if is_bucket == Some(false) {
                return send(endpoint.path_style(bucket)).await;
            }
            return match send(endpoint.clone()).await {
                Err(RequestFailure::Refused(it)) if is_bucket.is_none() && may_be_of_style(&it) => {
                    send(endpoint.path_style(bucket)).await.or(Err(RequestFailure::Refused(it)))
                }
                answer => answer,
            };
        }
        let refusal = match send(endpoint.path_style(bucket)).await {
            Err(RequestFailure::Refused(refusal)) if may_be_of_style(&refusal) => refusal,
            answer => return answer,
        };
        if let Some(in_host) = endpoint.host_style(bucket) {
            match self.is_bucket(&in_host, request, 1).await {
                Ok(known) if known.unwrap_or(is_of_style(&refusal)) => return send(in_host).await,
                Err(failure) if !refusal.code.is_empty() && is_of_style(&refusal) => {
                    let both = format!("{}, and {failure}", RequestFailure::Refused(refusal));
                    return Err(RequestFailure::Settings(both));
                }
                other => debug!(?other, "the name of the host does not choose the bucket"),
            }
        }
        Err(RequestFailure::Refused(refusal))
    }

    /// Asks whether `route` is the bucket itself, and not a server with buckets. `None` if the answers do not tell.
    async fn is_bucket(
        &self,
        route: &Route,
        request: &BucketRequest,
        attempts: u32,
    ) -> Result<Option<bool>, RequestFailure> {
        let ask = |route: &Route, method, tail| {
            Box::pin(self.ask(route.clone(), BucketRequest::empty(method, tail), attempts))
        };
        let below = route.path_style(&self.place.bucket);
        let prefix = format!("{}/", self.place.key);
        let list = with_query("/?list-type=2&max-keys=1", "prefix", prefix.trim_start_matches('/'));
        if ask(&below, Method::GET, list.clone()).await?.contains(OBJECTS) {
            return Ok(Some(false));
        }
        let listed = ask(route, Method::GET, list).await?;
        if listed.contains(OBJECTS) || listed.contains(BUCKETS) {
            return Ok(Some(listed.contains(OBJECTS)));
        }
        if ![Method::PUT, Method::POST].contains(&request.method) {
            return Ok(None);
        }
        // Credentials that may only put can begin an upload. The answer has the key as the server has understood it.
        let begun = ask(&below, Method::POST, format!("{}?uploads=", request.path())).await?;
        if let Some(id) = element(&begun, "UploadId") {
            ask(&below, Method::DELETE, with_query(request.path(), "uploadId", id)).await?;
        }
        let depth = |key: &str| key.trim_start_matches('/').matches('/').count();
        Ok(element(&begun, "Key").map(|key| depth(key) > depth(request.path())))
    }

    /// Returns the beginning of the answer, or nothing if the server refuses the question.
    async fn ask(
        &self,
        route: Route,
        question: BucketRequest,
        attempts: u32,
    ) -> Result<String, RequestFailure> {
        match self.send(route, &question, attempts).await {
            Ok((_, response)) => Ok(beginning(response).await),
            Err(RequestFailure::Refused(it)) if !it.status.is_server_error() => Ok(String::new()),
            Err(failure) => Err(failure),
        }
    }

    /// Returns the answer with the route that has led to it.
    async fn send(&self, mut route: Route, request: &BucketRequest, attempts: u32) -> Answer {
        let (mut failures, mut stalls, mut corrections) = (0, 0, 0);
        loop {
            let failure = match Box::pin(self.attempt(&route, request)).await {
                Ok(response) => return Ok((route, response)),
                Err(failure) => failure,
            };
            if let RequestFailure::Refused(refusal) = &failure
                && corrections < MAX_CORRECTIONS
                && let Some(corrected) = route.corrected(refusal, &request.tail)
            {
                (route, corrections) = (corrected, corrections + 1);
                continue;
            }
            if matches!(failure, RequestFailure::Stalled(_)) {
                self.has_stalled.store(true, Ordering::Relaxed);
                stalls += 1;
            }
            failures += 1;
            if !failure.is_transient() || failures >= attempts || stalls > 1 {
                return Err(failure);
            }
            debug!(reason = failure.to_string(), "sending a request to the bucket again");
            tokio::time::sleep(pause(failures)).await;
        }
    }

    async fn attempt(
        &self,
        route: &Route,
        request: &BucketRequest,
    ) -> Result<HttpResponse, RequestFailure> {
        let is_slow = self.has_stalled.load(Ordering::Relaxed) || request.is_completion();
        let patience = if is_slow { LONG_PATIENCE } else { PATIENCE };
        let response = self.connector.send(request.signed(route, &self.credential)?, patience);
        let refusal = match successful(response.await?).await {
            Ok(response) => return Ok(response),
            Err(refusal) => refusal,
        };
        // A gateway may hand a download to another server, with a URL that it has signed itself.
        match route.redirect(&refusal, &request.tail) {
            Some(url) if request.method == Method::GET && url.contains("Signature=") => {
                let response = Box::pin(self.connector.send(request.unsigned(&url)?, patience));
                successful(response.await?).await.map_err(RequestFailure::Refused)
            }
            _ => Err(RequestFailure::Refused(refusal)),
        }
    }
}

/// Returns the time to wait after this many failures.
pub(super) fn pause(failures: u32) -> Duration {
    (Duration::from_millis(125) * (1 << failures.min(8))).min(Duration::from_secs(30))
}

fn with_query(tail: &str, name: &str, value: &str) -> String {
    let url = Url::parse_with_params("http://a", [(name, value)]).expect("the URL is valid");
    let separator = if tail.contains('?') { '&' } else { '?' };
    format!("{tail}{separator}{}", url.query().unwrap_or_default())
}

async fn successful(response: HttpResponse) -> Result<HttpResponse, Box<Refusal>> {
    let status = response.status();
    if status.is_success() {
        return Ok(response);
    }
    let header = |name| Some(response.headers().get(name)?.to_str().ok()?.to_owned());
    let (region, location) = (header("x-amz-bucket-region"), header("location"));
    let mut refusal = Refusal::new(status, &beginning(response).await);
    (refusal.region, refusal.location) = (region.or(refusal.region.take()), location);
    Err(Box::new(refusal))
}

/// Returns as much of an answer as arrives. Its status has told the outcome.
async fn beginning(response: HttpResponse) -> String {
    let (mut body, mut bytes) = (response.into_body().bytes_stream(), Vec::new());
    while bytes.len() < MAX_TEXT
        && let Some(Ok(more)) = body.next().await
    {
        bytes.extend_from_slice(&more);
    }
    String::from_utf8_lossy(&bytes).into_owned()
}
