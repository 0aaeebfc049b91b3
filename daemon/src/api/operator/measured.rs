//! Records the calls of the operator API in this node's metrics, the denied ones too.

use std::convert::Infallible;
use std::task::{Context, Poll};

use muster_messages::OperatorMethod;
use tokio::time::Instant;
use tonic::body::Body;
use tonic::codegen::{BoxFuture, Service, http};
use tonic::server::NamedService;
use tonic::{Code, Status};

use crate::metrics::api_calls::ApiCallMetrics;

/// Measures each call until the headers of its reply. So a stream counts when it begins.
#[derive(Debug, Clone)]
pub(super) struct MeasuredService<S> {
    pub(super) service: S,
    pub(super) calls: ApiCallMetrics,
}

impl<S: NamedService> NamedService for MeasuredService<S> {
    const NAME: &'static str = S::NAME;
}

impl<S> Service<http::Request<Body>> for MeasuredService<S>
where
    S: Service<http::Request<Body>, Response = http::Response<Body>, Error = Infallible>,
    S::Future: Send + 'static,
{
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<Self::Response, Infallible>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        self.service.poll_ready(context)
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        let path = request.uri().path();
        let method = OperatorMethod::ALL.iter().copied().find(|call| call.path() == path);
        let (begun, calls) = (Instant::now(), self.calls.clone());
        let reply = self.service.call(request);
        Box::pin(async move {
            let reply = reply.await?;
            // Only an error has its status in the headers.
            let code = Status::from_header_map(reply.headers()).map_or(Code::Ok, |s| s.code());
            if let Some(method) = method {
                calls.record(method, code, begun.elapsed());
            }
            Ok(reply)
        })
    }
}
