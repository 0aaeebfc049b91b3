//! First contact with a cluster over QUIC. Both sides prove that they hold the token, then the node
//! sends the cluster's trust anchor. If there is no cluster, the context may permit its bootstrap.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use muster_messages::hello::candidate::State;
use muster_messages::hello::{
    AnchorReply, AnchorRequest, ClusterStanding, FoundingOffer, NodeRole, Peer, Permit,
};
use muster_messages::operator::Idempotency;
use muster_pki::bundle::TrustBundle;
use muster_pki::identity::IdentityKey;
use muster_pki::operator::OperatorIdentity;
use muster_pki::token::Token;
use muster_transport::endpoint::{ClusterTrust, Endpoint, EndpointOptions};
use muster_transport::hello::{ProveError, signed_time};
use muster_types::ClusterId;
use muster_types::error::chain;
use muster_types::text::sanitize;
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};

use super::endpoint::resolve;
use super::error::{AttemptFailureKind, CallError, FailedAttempt, UnformedNode};
use super::permit::{self, PermitObstacle};
use super::stagger::first_success;
use crate::clock;
use crate::context::{ClusterContext, TrustAnchor};
use crate::output::print_notice;

/// Timeout of the whole exchange with one node.
const NODE_TIMEOUT: Duration = Duration::from_secs(4);

/// Extra time for the other nodes once one has reported that there is no cluster.
const STRAGGLER_TIMEOUT: Duration = Duration::from_secs(1);

/// Reason given for a node that does not answer.
const NO_ANSWER: &str = "no answer over QUIC (UDP, which only the first contact needs) in time";

/// Result of the exchange with one node.
enum BootstrapReply {
    Cluster(TrustAnchor),
    /// A node of a cluster that may still give way to another one. It sends its anchor once it is claimed.
    Unclaimed(ClusterId, UnformedNode),
    /// A node of a cluster that cannot send its anchor yet.
    Member(UnformedNode),
    /// A machine without a cluster, with the addresses of its control-plane peers.
    Candidate(UnformedNode, Option<FoundingOffer>, Vec<String>),
}

/// Result of the exchange with all nodes.
pub(crate) enum FirstContact {
    Cluster(TrustAnchor),
    Pending(Survey),
}

/// The answers of nodes of which none has sent a trust anchor.
#[derive(Default)]
pub(crate) struct Survey {
    pub(crate) nodes: Vec<UnformedNode>,
    attempts: Vec<FailedAttempt>,
    offers: Vec<FoundingOffer>,
    /// The endpoints of each unclaimed cluster.
    unclaimed: BTreeMap<ClusterId, Vec<String>>,
    /// Addresses of further machines, from those that can neither found nor join.
    pub(super) hints: Vec<String>,
    /// A node has proved that the token's cluster exists.
    pub(crate) has_cluster: bool,
    pub(crate) obstacle: Option<PermitObstacle>,
    /// Name of the cluster that a broadcast has not found.
    pub(super) searched_for: Option<String>,
}

impl From<Survey> for CallError {
    fn from(Survey { nodes, attempts, searched_for, .. }: Survey) -> Self {
        if !nodes.is_empty() {
            return Self::NoCluster { nodes, attempts };
        }
        if let Some(cluster) = searched_for.filter(|_| attempts.is_empty()) {
            return Self::NoMachine { cluster };
        }
        // Matters only for peers of another cluster, and no cluster is pinned yet.
        let given = false;
        Self::unreachable("contact the cluster", Idempotency::Idempotent, attempts, given)
    }
}

/// Looks for the token's cluster. If there is none and the machines need a permit, names founders and tells them.
pub(super) async fn first_contact(
    context: &mut ClusterContext,
    token: &Token,
    endpoints: &[String],
    deadline: Instant,
) -> Result<FirstContact, CallError> {
    let mut survey = match ask_all(context, token, endpoints, deadline).await? {
        FirstContact::Pending(survey) => survey,
        cluster @ FirstContact::Cluster(_) => return Ok(cluster),
    };
    let mut permit = context.description.bootstrap.clone();
    if survey.has_cluster {
        if permit.is_some_and(|permit| !permit.is_rebuild && permit.founders.is_empty()) {
            context.update(|description| description.bootstrap = None)?;
        }
        return Ok(FirstContact::Pending(survey));
    }
    let now = clock::now().into();
    let mut added = permit::extend(permit.as_mut(), &survey.offers, now);
    if permit != context.description.bootstrap {
        // Decided again under the lock, and on disk before any machine learns of it.
        context.update(|description| {
            added = permit::extend(description.bootstrap.as_mut(), &survey.offers, now);
        })?;
    }
    match added {
        Ok(names) if !names.is_empty() => {
            print_notice(&sanitize(&format!(
                "permitted {} to found the cluster",
                names.join(", ")
            )));
            ask_all(context, token, endpoints, deadline).await
        }
        other => {
            survey.obstacle = other.err();
            Ok(FirstContact::Pending(survey))
        }
    }
}

/// Asks all nodes concurrently, and sends them the context's permit. Ends at the first trust anchor.
///
/// The nodes may belong to two clusters of one file. If both were claimed, neither would give way. So this only looks at first,
/// and claims one cluster if it finds none that is claimed.
pub(super) async fn ask_all(
    context: &ClusterContext,
    token: &Token,
    endpoints: &[String],
    deadline: Instant,
) -> Result<FirstContact, CallError> {
    let permit = match &context.description.bootstrap {
        Some(permit) if !permit.founders.is_empty() => {
            Some(permit.sign(token.id().as_str(), &context.identity()?))
        }
        _ => None,
    };
    // Any key will do: the token is proved, not the operator's key.
    let identity = Arc::new(IdentityKey::generate());
    // A command that needs the key reports a problem with it.
    let admin = context.identity().ok();
    let has_cluster = Cell::new(false);
    let query = Query { identity, token, permit, admin, has_cluster, only_looks: true };
    let survey = match Box::pin(collect(&query, endpoints, deadline)).await {
        FirstContact::Pending(survey) => survey,
        cluster @ FirstContact::Cluster(_) => return Ok(cluster),
    };
    // That with the lowest id is the one to which the others give way by themselves.
    let Some((_, members)) = survey.unclaimed.first_key_value() else {
        return Ok(FirstContact::Pending(survey));
    };
    let claim = Query { only_looks: false, ..query };
    Ok(Box::pin(collect(&claim, members, deadline)).await)
}

async fn collect(query: &Query<'_>, endpoints: &[String], deadline: Instant) -> FirstContact {
    let deadline = deadline.min(Instant::now() + NODE_TIMEOUT);
    let ask = async |endpoint: String| {
        let outcome = timeout_at(deadline, query_node(&endpoint, query, deadline)).await;
        let outcome =
            outcome.unwrap_or_else(|_| Err((AttemptFailureKind::NoAnswer, NO_ANSWER.to_owned())));
        outcome.map_err(|(failure, why)| FailedAttempt { endpoint, why, failure })
    };
    let mut queries: FuturesUnordered<_> = endpoints.iter().cloned().map(&ask).collect();
    let mut survey = Survey::default();
    // Every query ends by the deadline. Once a node has answered, the others get less time.
    let mut collect_until = deadline + STRAGGLER_TIMEOUT;
    while let Ok(Some(outcome)) = timeout_at(collect_until, queries.next()).await {
        match outcome {
            Ok(BootstrapReply::Cluster(anchor)) => return FirstContact::Cluster(anchor),
            Ok(BootstrapReply::Unclaimed(cluster, node)) => {
                query.has_cluster.set(true);
                survey.unclaimed.entry(cluster).or_default().push(node.endpoint.clone());
                survey.nodes.push(node);
            }
            Ok(BootstrapReply::Member(node)) => {
                query.has_cluster.set(true);
                survey.nodes.push(node);
            }
            Ok(BootstrapReply::Candidate(node, offer, hints)) => {
                survey.hints.extend(hints.into_iter().filter(|_| offer.is_none()));
                survey.offers.extend(offer);
                survey.nodes.push(node);
            }
            Err(attempt) => survey.attempts.push(attempt),
        }
        if !survey.nodes.is_empty() {
            collect_until = collect_until.min(Instant::now() + STRAGGLER_TIMEOUT);
        }
    }
    for endpoint in endpoints {
        let answered = survey.nodes.iter().any(|node| node.endpoint == *endpoint)
            || survey.attempts.iter().any(|attempt| attempt.endpoint == *endpoint);
        if !answered {
            let (endpoint, why) = (endpoint.clone(), NO_ANSWER.to_owned());
            survey.attempts.push(FailedAttempt {
                endpoint,
                why,
                failure: AttemptFailureKind::NoAnswer,
            });
        }
    }
    survey.has_cluster = query.has_cluster.get();
    survey.nodes.sort_by(|a, b| a.name.cmp(&b.name));
    survey.attempts.sort_by(|a, b| a.endpoint.cmp(&b.endpoint));
    FirstContact::Pending(survey)
}

/// The question to every node.
struct Query<'a> {
    identity: Arc<IdentityKey>,
    token: &'a Token,
    permit: Option<Permit>,
    /// Signs this workstation's time.
    admin: Option<OperatorIdentity>,
    /// Set by a node that proves that the token's cluster exists.
    has_cluster: Cell<bool>,
    /// An unclaimed cluster stays so.
    only_looks: bool,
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
    query: &Query<'_>,
    deadline: Instant,
) -> Result<BootstrapReply, (AttemptFailureKind, String)> {
    let failed = |why: String| (AttemptFailureKind::NoAnswer, why);
    // A rejection is an answer. Only a node that does not answer is tried at its next address.
    let query = async |address: &SocketAddr| match query_address(endpoint, *address, query).await {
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
    query: &Query<'_>,
) -> Result<BootstrapReply, QueryError> {
    let identity = Arc::clone(&query.identity);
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
    let proved = session.prove(query.token).await;
    if let Err(
        ProveError::Redirected { .. } | ProveError::Refused { .. } | ProveError::Undecided { .. },
    ) = proved
    {
        query.has_cluster.set(true);
    }
    proved.map_err(|error| match error {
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
        ProveError::Undecided { .. } | ProveError::Claimed { .. } | ProveError::Failed { .. } => failed(chain(&error)),
    })?;
    let sign = |admin| signed_time::sign(clock::now().into(), &query.identity.public_key(), admin);
    let request = AnchorRequest {
        permit: query.permit.clone(),
        time: query.admin.as_ref().map(sign),
        only_looks: query.only_looks,
    };
    let reply = session.client().anchor(request).await;
    let reply = reply.map_err(|status| failed(status.message().to_owned()))?;
    parse_reply(endpoint, reply.into_inner()).map_err(failed)
}

fn parse_reply(endpoint: &str, reply: AnchorReply) -> Result<BootstrapReply, String> {
    let AnchorReply { node, cluster_id, machine_authorities, offer, peers, .. } = reply;
    let node = node.ok_or("reply without a node")?;
    let (is_member, standing) = (node.state() == State::Member, node.standing());
    let mut node = UnformedNode {
        endpoint: endpoint.to_owned(),
        name: node.name,
        role: NodeRole::word_of(node.role),
        version: node.version,
        waiting_for: node.waiting_for,
    };
    if cluster_id.is_empty() && !is_member {
        let first =
            |peer: &Peer| Some(peer.addresses.first()?.parse::<SocketAddr>().ok()?.to_string());
        return Ok(BootstrapReply::Candidate(
            node,
            offer,
            peers.iter().filter_map(first).collect(),
        ));
    }
    if machine_authorities.is_empty() {
        if standing == ClusterStanding::GaveWay {
            "its move into the cluster to which its own has given way"
                .clone_into(&mut node.waiting_for);
        }
        if node.waiting_for.is_empty() {
            "the cluster's authorities to be created".clone_into(&mut node.waiting_for);
        }
        return Ok(match ClusterId::try_from(cluster_id.as_slice()) {
            Ok(cluster) if standing == ClusterStanding::Unclaimed => {
                BootstrapReply::Unclaimed(cluster, node)
            }
            Ok(_) | Err(_) => BootstrapReply::Member(node),
        });
    }
    let cluster_id = ClusterId::try_from(cluster_id.as_slice()).map_err(|e| e.to_string())?;
    let authorities = TrustBundle::from_der(machine_authorities).map_err(|e| chain(&e))?;
    Ok(BootstrapReply::Cluster(TrustAnchor { cluster_id, authorities, ignores_dates: false }))
}

#[cfg(test)]
mod fuzz;
