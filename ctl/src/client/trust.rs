//! The trust anchor after the first contact: rotations, and peers of another cluster.

use muster_messages::operator::VersionRequest;
use muster_pki::bundle::TrustBundle;
use tokio::time::Instant;

use super::error::{AttemptFailureKind, FailedAttempt};
use super::session::Session;
use crate::context::{ClusterContext, ContextStore, TrustAnchor};
use crate::output::print_notice;

/// Pins the authorities that the cluster names over a verified session.
pub(super) async fn follow_rotation(
    session: &mut Session,
    context: &ClusterContext,
    pinned: &TrustAnchor,
) {
    let Ok(reply) = session.client.version(VersionRequest {}).await else { return };
    let Ok(current) = TrustBundle::from_der(reply.into_inner().machine_authorities) else { return };
    if current != pinned.authorities
        && let Err(error) = context.set_authorities(&current)
    {
        print_notice(&format!("this context still trusts a replaced authority: {error}"));
    }
}

/// Adds to a failed attempt the cluster that the node, or the operator's key, belongs to. A node does not name its
/// cluster to a stranger, so only the other contexts of this user can.
pub(super) async fn name_other_cluster(
    attempt: &mut FailedAttempt,
    own: &ClusterContext,
    deadline: Instant,
) {
    let (AttemptFailureKind::Untrusted | AttemptFailureKind::Rejected) = attempt.failure else {
        return;
    };
    let (Ok(store), Ok(own_identity)) = (ContextStore::of_user(), own.identity()) else { return };
    let others = store
        .names()
        .unwrap_or_default()
        .into_iter()
        .filter_map(|name| store.open(Some(&name)).ok());
    for other in others.filter(|other| other.description.cluster_id != own.description.cluster_id) {
        let (Ok(identity), Ok(Some(anchor))) = (other.identity(), other.anchor()) else { continue };
        let subject = match attempt.failure {
            AttemptFailureKind::Rejected if identity.public_key() == own_identity.public_key() => {
                "key"
            }
            AttemptFailureKind::Untrusted
                if Session::open(&attempt.endpoint, &identity, &anchor, deadline).await.is_ok() =>
            {
                "node"
            }
            _ => continue,
        };
        attempt.why = format!(
            "{}; the {subject} belongs to the cluster {} (--context {})",
            attempt.why, other.description.cluster_name, other.name
        );
        return;
    }
}
