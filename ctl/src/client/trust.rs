//! The trust anchor after the first contact: rotations, rebuilds, and peers of another cluster.

use muster_messages::operator::VersionRequest;
use muster_pki::bundle::TrustBundle;
use muster_types::text::sanitize;
use muster_types::{ClusterId, NodeName};
use tokio::time::Instant;

use super::error::{AttemptFailureKind, FailedAttempt};
use super::session::Session;
use crate::context::{ClusterContext, ContextStore, TrustAnchor};
use crate::output::print_notice;

/// Pins the authorities that the cluster names over a verified session, and the id that a rebuild has given it.
pub(super) async fn follow(
    session: &mut Session,
    context: &mut ClusterContext,
    pinned: &TrustAnchor,
) {
    let Ok(reply) = session.client.version(VersionRequest {}).await else { return };
    let reply = reply.into_inner();
    let Ok(current) = TrustBundle::from_der(reply.machine_authorities) else { return };
    if current != pinned.authorities
        && let Err(error) = context.set_authorities(&current)
    {
        print_notice(&format!("this context still trusts a replaced authority: {error}"));
        return;
    }
    let id = reply.cluster_id.parse::<ClusterId>().ok().filter(|id| *id != pinned.cluster_id);
    let Some((id, name)) = id.zip(reply.cluster_name.parse::<NodeName>().ok()) else { return };
    let former = sanitize(&context.description.cluster_name);
    let updated = context.update(|file| {
        (file.cluster_id, file.cluster_name) = (Some(id), name.to_string());
    });
    print_notice(&match updated {
        Ok(()) => format!(
            "{former} was rebuilt from a backup; this context now trusts only the new cluster, {name} ({})",
            id.short()
        ),
        Err(error) => format!("this context still has the id of the lost cluster: {error}"),
    });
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
        let rebuild = other.description.rebuild.as_ref();
        if rebuild.is_some_and(|source| source.cluster_id == own.description.cluster_id) {
            let command = format!("`musterctl restore --context {}`", other.name);
            attempt.why = format!("{}, and accepts this context after {command}", attempt.why);
        }
        return;
    }
}
