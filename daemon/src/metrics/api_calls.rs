//! The metrics of the operator API.

use std::time::Duration;

use muster_messages::OperatorMethod;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::histogram::Histogram;
use prometheus_client::registry::Registry;
use tonic::Code;

/// Upper bounds of the durations, in seconds: from a read of memory to a call that waits for a silent node.
const BUCKETS: [f64; 8] = [0.005, 0.025, 0.1, 0.25, 1.0, 2.5, 10.0, 30.0];

/// Counts and durations of calls. Cloneable: the clones share them.
#[derive(Debug, Clone)]
pub(crate) struct ApiCallMetrics {
    calls: Family<[(&'static str, String); 2], Counter>,
    durations: Family<[(&'static str, &'static str); 1], Histogram>,
}

impl Default for ApiCallMetrics {
    fn default() -> Self {
        let histogram: fn() -> Histogram = || Histogram::new(BUCKETS);
        Self { calls: Family::default(), durations: Family::new_with_constructor(histogram) }
    }
}

impl ApiCallMetrics {
    pub(crate) fn record(&self, method: OperatorMethod, code: Code, duration: Duration) {
        let labels = [("method", method.as_str().to_owned()), ("code", format!("{code:?}"))];
        self.calls.get_or_create(&labels).inc();
        self.durations
            .get_or_create(&[("method", method.as_str())])
            .observe(duration.as_secs_f64());
    }

    pub(super) fn register(&self, registry: &mut Registry) {
        let help = "Calls of the operator API that this node has answered, by gRPC status";
        registry.register("muster_api_calls", help, self.calls.clone());
        let help = "Time until the reply to a call of the operator API begins";
        registry.register("muster_api_call_duration_seconds", help, self.durations.clone());
    }
}
