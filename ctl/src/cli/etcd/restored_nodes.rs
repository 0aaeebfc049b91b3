//! The last step of a restore: every running member has its Node again.

use std::time::Duration;

use muster_messages::operator::{KubernetesNode, KubernetesStatusReply, KubernetesStatusRequest};
use muster_poll::Poller;
use muster_types::text::{sanitize, short_list};
use tonic::Code;

use crate::client::ApiClient;
use crate::output::ProgressDisplay;

const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Waits until Kubernetes is ready on every member that answers. Returns what is not, if `limit` is over first.
pub(crate) async fn wait(
    api: &ApiClient,
    limit: Duration,
    display: &mut ProgressDisplay,
) -> Option<String> {
    let mut api = api.clone();
    let poller = Poller::new(POLL_INTERVAL, limit);
    loop {
        let request = KubernetesStatusRequest::default();
        let missing = match api.kubernetes_status("look up the Nodes", request).await {
            Ok(reply) => missing(&reply)?,
            // The cluster runs no Kubernetes.
            Err(error) if error.has_code(Code::FailedPrecondition) => return None,
            Err(error) => error.to_string(),
        };
        display.update("kubernetes", &missing);
        if !poller.next_attempt().await {
            return Some(missing);
        }
    }
}

fn missing(reply: &KubernetesStatusReply) -> Option<String> {
    if !reply.api_problem.is_empty() {
        return Some(format!(
            "the API of Kubernetes lists no Nodes: {}",
            sanitize(&reply.api_problem)
        ));
    }
    let is_ready = |node: &KubernetesNode| {
        node.object.as_ref().is_some_and(|object| object.problem.is_none())
            && node.units.iter().all(|unit| unit.waiting_for.is_empty())
    };
    let running = reply.nodes.iter().filter(|node| node.unreachable.is_empty());
    let names: Vec<_> =
        running.filter(|node| !is_ready(node)).map(|node| node.name.clone()).collect();
    (!names.is_empty()).then(|| format!("Kubernetes is not ready on {}", short_list(&names)))
}

#[cfg(test)]
mod tests {
    use muster_messages::operator::NodeObject;

    use super::*;

    #[test]
    fn a_running_member_needs_a_ready_node_and_one_that_is_off_does_not() {
        let node = |name: &str, unreachable: &str, object| KubernetesNode {
            name: name.to_owned(),
            unreachable: unreachable.to_owned(),
            object,
            ..Default::default()
        };
        let nodes =
            vec![node("a", "", Some(NodeObject::default())), node("off", "no answer", None)];
        let mut reply = KubernetesStatusReply { nodes, ..Default::default() };
        assert_eq!(missing(&reply), None);
        reply.nodes.push(node("late", "", None));
        assert_eq!(missing(&reply).unwrap(), "Kubernetes is not ready on late");
    }
}
