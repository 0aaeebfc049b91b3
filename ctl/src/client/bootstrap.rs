//! First contact with a cluster over QUIC. Both sides prove that they hold the token, then the node
//! sends the cluster's trust anchor.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use muster_messages::hello::{AnchorReply, AnchorRequest, NodeRole};
use muster_pki::bundle::TrustBundle;
use muster_pki::identity::IdentityKey;
use muster_pki::token::Token;
use muster_transport::endpoint::{ClusterTrust, Endpoint, EndpointOptions};
use muster_transport::hello::ProveError;
use muster_types::ClusterId;
use muster_types::error::chain;
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};

use super::endpoint::resolve;
use super::error::{AttemptFailureKind, CallError, CallIdempotency, FailedAttempt, UnformedNode};
use super::stagger::first_success;
use crate::context::{ClusterContext, TrustAnchor};

/// Timeout of the whole exchange with one node.
const NODE_TIMEOUT: Duration = Duration::from_secs(4);

/// Extra time for the other nodes once one has reported that there is no cluster.
const STRAGGLER_TIMEOUT: Duration = Duration::from_secs(1);

/// Reason given for a node that does not answer.
const NO_ANSWER: &str = "no answer over QUIC (UDP, which only the first contact needs) in time";

/// Result of the exchange with one node.
enum BootstrapReply {
    Cluster(TrustAnchor),
    NotFormed(UnformedNode),
}

/// Asks all nodes concurrently. Returns the trust anchor of the first that belongs to a cluster.
pub(super) async fn learn_anchor(
    context: &ClusterContext,
    endpoints: &[String],
    deadline: Instant,
) -> Result<TrustAnchor, CallError> {
    let token = context.token()?.ok_or(CallError::NoToken)?;
    // Any key will do: the token is proved, not the operator's key.
    let identity = Arc::new(IdentityKey::generate());
    let deadline = deadline.min(Instant::now() + NODE_TIMEOUT);
    let query = async |endpoint: String| {
        let outcome =
            timeout_at(deadline, query_node(&endpoint, &identity, &token, deadline)).await;
        let outcome =
            outcome.unwrap_or_else(|_| Err((AttemptFailureKind::NoAnswer, NO_ANSWER.to_owned())));
        outcome.map_err(|(failure, why)| FailedAttempt { endpoint, why, failure })
    };
    let mut queries: FuturesUnordered<_> = endpoints.iter().cloned().map(&query).collect();
    let (mut waiting, mut attempts): (Vec<UnformedNode>, Vec<FailedAttempt>) =
        (Vec::new(), Vec::new());
    // Every query ends by the deadline. Once a node has answered, the others get less time.
    let mut collect_until = deadline + STRAGGLER_TIMEOUT;
    while let Ok(Some(outcome)) = timeout_at(collect_until, queries.next()).await {
        match outcome {
            Ok(BootstrapReply::Cluster(anchor)) => return Ok(anchor),
            Ok(BootstrapReply::NotFormed(node)) => {
                waiting.push(node);
                collect_until = collect_until.min(Instant::now() + STRAGGLER_TIMEOUT);
            }
            Err(attempt) => attempts.push(attempt),
        }
    }
    for endpoint in endpoints {
        let answered = waiting.iter().any(|node| node.endpoint == *endpoint)
            || attempts.iter().any(|attempt| attempt.endpoint == *endpoint);
        if !answered {
            let (endpoint, why) = (endpoint.clone(), NO_ANSWER.to_owned());
            attempts.push(FailedAttempt { endpoint, why, failure: AttemptFailureKind::NoAnswer });
        }
    }
    if waiting.is_empty() {
        // Matters only for peers of another cluster, and no cluster is pinned yet.
        let given = false;
        return Err(CallError::unreachable(
            "contact the cluster",
            CallIdempotency::Idempotent,
            attempts,
            given,
        ));
    }
    waiting.sort_by(|a, b| a.name.cmp(&b.name));
    attempts.sort_by(|a, b| a.endpoint.cmp(&b.endpoint));
    Err(CallError::NoCluster { nodes: waiting, attempts })
}

/// Failure of the exchange at one address.
enum QueryError {
    Failed(AttemptFailureKind, String),
    /// The node is a worker that does not know the token. The control plane answers at these addresses.
    Redirected(Vec<SocketAddr>),
}

/// Runs the whole exchange with one node, at the first of its addresses that answers. Follows the
/// redirect of a worker.
async fn query_node(
    endpoint: &str,
    identity: &Arc<IdentityKey>,
    token: &Token,
    deadline: Instant,
) -> Result<BootstrapReply, (AttemptFailureKind, String)> {
    let failed = |why: String| (AttemptFailureKind::NoAnswer, why);
    // A rejection is an answer. Only a node that does not answer is tried at its next address.
    let query = async |address: &SocketAddr| match query_address(
        endpoint,
        *address,
        Arc::clone(identity),
        token,
    )
    .await
    {
        Err(QueryError::Failed(AttemptFailureKind::NoAnswer, why)) => Err(why),
        answer => Ok(answer),
    };
    let mut addresses = resolve(endpoint).await.map_err(failed)?;
    let mut failures = Vec::new();
    let mut is_redirected = false;
    while let Some(answer) = first_success(&mut addresses, &mut failures, deadline, &query).await {
        match answer {
            Ok(reply) => return Ok(reply),
            Err(QueryError::Redirected(to)) if !is_redirected => {
                is_redirected = true;
                failures.push("is a worker whose control plane does not answer".to_owned());
                addresses = to;
            }
            Err(QueryError::Redirected(_)) => {}
            Err(QueryError::Failed(failure, why)) => return Err((failure, why)),
        }
    }
    Err(failed(failures.pop().unwrap_or_else(|| "has no address".to_owned())))
}

async fn query_address(
    endpoint: &str,
    address: SocketAddr,
    identity: Arc<IdentityKey>,
    token: &Token,
) -> Result<BootstrapReply, QueryError> {
    let failed = |why: String| QueryError::Failed(AttemptFailureKind::NoAnswer, why);
    let from: IpAddr = match address {
        SocketAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
        SocketAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
    };
    let trust = watch::Sender::new(Arc::new(ClusterTrust::default()));
    let bind =
        EndpointOptions { address: SocketAddr::new(from, 0), identity, trust: trust.subscribe() };
    // The listener is never run, so no connection is accepted.
    let (quic, _listener) = Endpoint::bind(bind).map_err(|e| failed(chain(&e)))?;
    let session = quic.dial_hello(address).await.map_err(|e| failed(chain(&e)))?;
    session.prove(token).await.map_err(|error| match error {
        ProveError::Redirected { to, .. } => QueryError::Redirected(to),
        ProveError::Rejected { token, .. } | ProveError::Refused { token, .. } => QueryError::Failed(
            AttemptFailureKind::Rejected,
            format!(
                "it does not accept this context's token {token}: revoked, expired, used up, or of \
                 another cluster; use a context that has contacted the cluster, or put a new token \
                 (`musterctl token create`) into the context's file `token`"
            ),
        ),
        ProveError::Impostor { .. } => QueryError::Failed(AttemptFailureKind::Rejected, chain(&error)),
        ProveError::Undecided { .. } | ProveError::Failed { .. } => failed(chain(&error)),
    })?;
    let reply = session.client().anchor(AnchorRequest {}).await;
    let reply = reply.map_err(|status| failed(status.message().to_owned()))?;
    parse_reply(endpoint, reply.into_inner()).map_err(failed)
}

fn parse_reply(endpoint: &str, reply: AnchorReply) -> Result<BootstrapReply, String> {
    let AnchorReply { node, cluster_id, machine_authorities, .. } = reply;
    let node = node.ok_or("reply without a node")?;
    if cluster_id.is_empty() {
        return Ok(BootstrapReply::NotFormed(UnformedNode {
            endpoint: endpoint.to_owned(),
            name: node.name,
            role: NodeRole::word_of(node.role),
            version: node.version,
            waiting_for: node.waiting_for,
        }));
    }
    let cluster_id = ClusterId::try_from(cluster_id.as_slice()).map_err(|e| e.to_string())?;
    if machine_authorities.is_empty() {
        // The cluster exists, but its authorities are not created yet.
        return Ok(BootstrapReply::NotFormed(UnformedNode {
            endpoint: endpoint.to_owned(),
            name: node.name,
            role: NodeRole::word_of(node.role),
            version: node.version,
            waiting_for: match node.waiting_for.as_str() {
                "" => "the cluster's authorities to be created".to_owned(),
                said => said.to_owned(),
            },
        }));
    }
    let authorities = TrustBundle::from_der(machine_authorities).map_err(|e| chain(&e))?;
    Ok(BootstrapReply::Cluster(TrustAnchor { cluster_id, authorities }))
}

#[cfg(test)]
mod fuzz;
