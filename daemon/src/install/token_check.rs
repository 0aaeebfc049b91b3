//! Asks the cluster of this machine whether a token is one of its own. The proof reveals no token.

use std::net::SocketAddr;
use std::time::Duration;

use futures::future::join_all;
use muster_messages::hello::RenewRequest;
use muster_messages::hello::refusal::Reason;
use muster_messages::hello::renew_reply::Outcome;
use muster_pki::identity::IdentityKey;
use muster_transport::endpoint::Endpoint;
use muster_transport::hello::ProveError;
use muster_types::NodeId;
use muster_types::error::chain;
use tokio::time::timeout;
use tracing::{debug, warn};

use crate::audit::stop_notice;
use crate::machine::membership_file::NodeMembership;
use crate::startup::dialler;
use crate::startup::prepare::NodeToken;

/// Time limit for each control-plane node.
const TIMEOUT: Duration = Duration::from_secs(5);

/// Returns `None` if no control-plane node can tell. A revoked or expired token counts as known. Blocks.
pub(super) fn is_known(membership: &NodeMembership, token: &NodeToken) -> Option<bool> {
    let directory = membership.directory();
    let nodes = stop_notice::control_plane(&directory, |_, _| true);
    // With the node's own key, this process would look like a clone.
    let answers = dialler::with_endpoint(IdentityKey::generate(), &directory, async |endpoint| {
        join_all(nodes.into_iter().map(|node| timeout(TIMEOUT, ask(endpoint, node, token)))).await
    });
    let answers =
        answers.inspect_err(|error| warn!(error = chain(&**error), "cannot ask the cluster"));
    answers.ok()?.into_iter().filter_map(|answer| answer.ok()?).max()
}

async fn ask(
    endpoint: &Endpoint,
    (node, address): (NodeId, SocketAddr),
    token: &NodeToken,
) -> Option<bool> {
    let session = endpoint.dial_hello(address).await;
    let session = session.inspect_err(|error| debug!(error = chain(error), "cannot dial a member"));
    let session = session.ok().filter(|session| session.node_id() == node)?;
    // A node that starts refuses every token. Only one with a current state tells a stranger that it is no member.
    let renewal = session.client().renew(RenewRequest::default()).await;
    let is_current = renewal.is_ok_and(|reply| {
        matches!(&reply.get_ref().outcome, Some(Outcome::Refused(why)) if why.reason() == Reason::NotAMember)
    });
    match session.prove(&token.token).await {
        Ok(())
        | Err(
            ProveError::Refused { .. }
            | ProveError::Undecided { .. }
            | ProveError::Redirected { .. },
        ) => Some(true),
        Err(ProveError::Rejected { .. }) => is_current.then_some(false),
        Err(error) => {
            debug!(error = chain(&error), "a member cannot check the token");
            None
        }
    }
}
