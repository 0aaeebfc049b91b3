//! One method of [`ApiClient`] for each call in `operator.proto`, with the idempotency that it declares.

use muster_messages::OperatorMethod;
use muster_messages::operator::Idempotency;

use super::api::ApiClient;
use super::error::CallError;

macro_rules! client_methods {
    ($($call:ident $method:ident $request:ty, $reply:ty, $is_dry_run:expr;)+) => {
        #[allow(dead_code, reason = "a command may make its call with `ApiClient::call` instead")]
        impl ApiClient {
            $(
                /// Makes this call at the first node that answers. `what` completes "cannot …".
                pub(crate) async fn $method(
                    &mut self,
                    what: &'static str,
                    message: $request,
                ) -> Result<$reply, CallError> {
                    let is_dry_run: fn(&$request) -> bool = $is_dry_run;
                    let kind = if is_dry_run(&message) {
                        Idempotency::Idempotent
                    } else {
                        OperatorMethod::$call.idempotency()
                    };
                    self.call(kind, what, message, async |client, request| client.$method(request).await).await
                }
            )+
        }
    };
}

muster_services::for_each_client_call!(client_methods);
