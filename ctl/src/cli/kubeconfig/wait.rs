//! Waits for a cluster that is starting, so that kubectl works right after `kubeconfig`.

use std::time::Duration;

use muster_messages::operator::NodeStatusRequest;
use tokio::time::{Instant, sleep};

use crate::cli::failure::summary;
use crate::client::{ApiClient, CALL_TIMEOUT, CallError, CallIdempotency};
use crate::output::{ProgressDisplay, print_notice};

/// Default limit: several times what a bootstrap takes on slow machines.
const WAIT_TIMEOUT: Duration = Duration::from_mins(2);

const CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// Waits until the node that answers is ready. One that stays unready is no error: kubectl may be needed to repair it.
/// Fails at once if no node has ever answered.
pub(super) async fn until_ready(
    api: &mut ApiClient,
    timeout: Option<Duration>,
) -> Result<(), CallError> {
    let deadline = Instant::now() + timeout.unwrap_or(WAIT_TIMEOUT);
    let mut progress = ProgressDisplay::new();
    let (mut has_answered, call_timeout) = (false, api.timeout());
    api.set_timeout(call_timeout.min(CALL_TIMEOUT));
    let outcome = loop {
        let (what, request) = ("ask whether Kubernetes is ready", NodeStatusRequest::default());
        let asked =
            api.call(CallIdempotency::Idempotent, what, request, async |client, request| {
                client.node_status(request).await
            });
        let outcome = asked.await;
        match &outcome {
            Ok(node) if node.ready => break outcome,
            Err(CallError::Unreachable { .. }) if !has_answered => break outcome,
            Err(error) if !error.is_transient() => break outcome,
            _ if Instant::now() >= deadline => break outcome,
            Ok(node) => progress.update(&node.name, &format!("waits for {}", node.waiting_for)),
            Err(CallError::NoCluster { nodes, .. }) => {
                for node in nodes {
                    progress.update(&node.name, &format!("waits for {}", node.waiting_for));
                }
            }
            Err(error) => progress.update_keyed("cluster", &error.change_key(), &summary(error)),
        }
        has_answered = true;
        sleep(CHECK_INTERVAL).await;
    };
    progress.finish();
    api.set_timeout(call_timeout);
    match outcome {
        Ok(node) if !node.ready => {
            print_notice(&format!(
                "kubectl may fail: {} waits for {}",
                node.name, node.waiting_for
            ));
            Ok(())
        }
        Err(error) if error.is_transient() => Err(error),
        // The request for the certificate reports a refusal in its own words.
        Ok(_) | Err(_) => Ok(()),
    }
}
