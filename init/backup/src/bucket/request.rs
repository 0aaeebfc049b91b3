//! A request that can be signed for any route, and sent again.

use aws_lc_rs::digest::{Digest, SHA256, digest};
use bytes::Bytes;
use http::header::{CONTENT_LENGTH, USER_AGENT};
use http::{HeaderMap, HeaderValue, Method, Request};
use http_body_util::BodyExt as _;
use md5::{Digest as _, Md5};
use object_store::aws::{AwsAuthorizer, AwsCredential};
use object_store::client::{HttpRequest, HttpRequestBody};
use tokio::task::spawn_blocking;

use super::error::RequestFailure;
use super::route::Route;

#[derive(Debug)]
pub(super) struct BucketRequest {
    pub(super) method: Method,
    /// `/KEY`, or `/` for the bucket, with the query.
    pub(super) tail: String,
    headers: HeaderMap,
    body: Bytes,
    sha256: Digest,
}

fn invalid(error: impl std::fmt::Display) -> RequestFailure {
    RequestFailure::Settings(format!("the settings give no valid request: {error}"))
}

impl BucketRequest {
    pub(super) fn empty(method: Method, tail: String) -> Self {
        Self::new(method, tail, HeaderMap::new(), Bytes::new())
    }

    pub(super) async fn of_library(request: HttpRequest) -> Result<Self, RequestFailure> {
        let (head, body) = request.into_parts();
        let body = body.collect().await.map_err(invalid)?.to_bytes();
        let query = head.uri.query().map_or_default(|query| format!("?{query}"));
        let tail = format!("{}{query}", head.uri.path());
        let hashed = spawn_blocking(move || Self::new(head.method, tail, head.headers, body));
        hashed.await.map_err(invalid)
    }

    fn new(method: Method, tail: String, mut headers: HeaderMap, body: Bytes) -> Self {
        headers.insert(USER_AGENT, HeaderValue::from_static("muster"));
        if [Method::PUT, Method::POST].contains(&method) {
            headers.insert(CONTENT_LENGTH, body.len().into());
        }
        // Object Lock demands a checksum. Unlike the newer ones, every server knows this one.
        if method == Method::PUT {
            let md5 = data_encoding::BASE64.encode(&Md5::digest(&body));
            headers.insert("content-md5", md5.parse().expect("Base64 is a valid header"));
        }
        Self { method, tail, headers, sha256: digest(&SHA256, &body), body }
    }

    /// Returns the path of the object, which begins with a slash.
    pub(super) fn path(&self) -> &str {
        self.tail.split('?').next().unwrap_or_default()
    }

    /// Returns true if it joins the parts of an upload, which takes some servers minutes.
    pub(super) fn is_completion(&self) -> bool {
        self.method == Method::POST && !self.body.is_empty()
    }

    pub(super) fn unsigned(&self, url: &str) -> Result<Request<Bytes>, RequestFailure> {
        let builder = Request::builder().method(&self.method).uri(url);
        let mut request = builder.body(self.body.clone()).map_err(invalid)?;
        request.headers_mut().clone_from(&self.headers);
        Ok(request)
    }

    pub(super) fn signed(
        &self,
        route: &Route,
        credential: &AwsCredential,
    ) -> Result<Request<Bytes>, RequestFailure> {
        let mut request = self.unsigned(&route.url(&self.tail))?.map(|_| HttpRequestBody::empty());
        let signer = AwsAuthorizer::new(credential, "s3", &route.region);
        signer.try_authorize(&mut request, Some(self.sha256.as_ref())).map_err(invalid)?;
        Ok(request.map(|_| self.body.clone()))
    }
}
