//! The gRPC server of the operator API. The group's state, not this module, lists the operators' keys.

use std::sync::Arc;
use std::time::Duration;

use muster_pki::tls::{ServerCertificate, operator_server_config};
use muster_services::operator::operator_server::OperatorServer;
use muster_state::ClusterState;
use muster_types::{OperatorKey, OperatorRole};
use tokio::sync::{mpsc, watch};
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;
use tracing::error;

use super::access::AccessGuard;
use super::standard::{old_reflection, reflection, report_health};
use super::{OperatorContext, OperatorService};
use crate::api::denials::{self, Denials};
use crate::api::listen::{self, Admission};
use crate::clock::cluster_now;
use crate::ports::OperatorPort;
use crate::raft::Group;

/// Age at which a connection ends as soon as it has no call. Clients connect again, and idle ones leave
/// their place to others.
const MAX_CONNECTION_AGE: Duration = Duration::from_mins(5);

/// Time that the calls of such a connection then have left: a log may be followed for weeks.
const MAX_CALL_AGE: Duration = Duration::from_hours(30 * 24);

/// Returns the role that decides about the connections of an operator; `None` for an unknown key. One whose
/// access has expired may connect, so that its calls say so, but not in the place of an admin.
fn connection_role(state: &ClusterState, key: &OperatorKey) -> Option<OperatorRole> {
    let operator = state.operator(key)?;
    let is_expired = operator.is_expired(cluster_now(state));
    Some(if is_expired { OperatorRole::Reader } else { operator.role })
}

/// Serves operators until `stop`. Waits for the port while it is busy.
pub async fn serve(
    port: OperatorPort,
    group: Group,
    certificate: watch::Receiver<Option<ServerCertificate>>,
    context: Arc<OperatorContext>,
    stop: CancellationToken,
) {
    let Some(listener) = stop.run_until_cancelled(port.into_listener()).await else { return };
    let operators = group.clone();
    let role_of = move |key: &OperatorKey| connection_role(&operators.state(), key);
    let known = role_of.clone();
    let is_operator = move |key: &OperatorKey| known(key).is_some();
    let tls = operator_server_config(move || certificate.borrow().clone(), is_operator);
    let (ready, connections) = mpsc::channel(16);
    let service = OperatorServer::new(OperatorService::new(context));
    let (denials, reported) = Denials::new();
    let (health, health_service) = tonic_health::server::health_reporter();
    let served = tonic::transport::Server::builder()
        .max_concurrent_streams(64)
        .max_connection_age(MAX_CONNECTION_AGE)
        .max_connection_age_grace(MAX_CALL_AGE)
        .http2_keepalive_interval(Some(Duration::from_secs(20)))
        .add_service(AccessGuard::new(service, group.clone(), denials.clone()))
        .add_service(AccessGuard::for_everyone(health_service, group.clone(), denials.clone()))
        .add_service(AccessGuard::for_everyone(reflection(), group.clone(), denials.clone()))
        .add_service(AccessGuard::for_everyone(old_reflection(), group.clone(), denials.clone()))
        .serve_with_incoming_shutdown(ReceiverStream::new(connections), stop.cancelled());
    let admission = Admission { tls: Arc::new(tls), role_of, denials };
    let accepted = listen::listen(listener, admission, ready, stop.clone());
    let checked = report_health(health, group.clone(), stop.clone());
    let recorded = denials::record(reported, group, stop.clone());
    if let (Err(error), (), (), ()) = tokio::join!(served, accepted, checked, recorded) {
        error!(%error, "operator API server failed");
    }
}
