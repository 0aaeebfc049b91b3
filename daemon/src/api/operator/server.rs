//! The gRPC server of the operator API. The group's state, not this module, lists the operators' keys.

use std::sync::Arc;
use std::time::Duration;

use muster_pki::tls::{ServerCertificate, operator_server_config};
use muster_services::operator::operator_server::OperatorServer;
use muster_state::ClusterState;
use muster_types::error::chain;
use muster_types::{OperatorKey, OperatorRole};
use tokio::sync::{mpsc, watch};
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;
use tonic::transport::Server;
use tracing::error;

use super::access::AccessGuard;
use super::first_call::FirstCall;
use super::measured::MeasuredService;
use super::standard::{old_reflection, reflection, report_health};
use super::{OperatorContext, OperatorService};
use crate::api::denials::{self, Denials};
use crate::api::listen::{self, Admission};
use crate::process::clock::cluster_now;
use crate::startup::ports::OperatorPort;

/// Age at which a connection ends as soon as it has no call. Clients connect again, and idle ones leave
/// their place to others.
const MAX_CONNECTION_AGE: Duration = Duration::from_mins(5);

/// Returns a server with the limits of a connection. It has no grace period: a log may be followed for weeks.
/// With one, tonic 0.14 also keeps an idle connection until that period is over.
fn server() -> Server {
    Server::builder()
        .max_concurrent_streams(64)
        .max_connection_age(MAX_CONNECTION_AGE)
        .http2_keepalive_interval(Some(Duration::from_secs(20)))
}

/// Returns the role that decides about the connections of an operator; `None` for an unknown key. One whose
/// access has expired may connect, so that its calls say so, but not in the place of an admin.
fn connection_role(state: &ClusterState, key: &OperatorKey) -> Option<OperatorRole> {
    let operator = state.operator(key)?;
    let is_expired = operator.is_expired(cluster_now(state));
    Some(if is_expired { OperatorRole::Reader } else { operator.role })
}

/// Serves operators until `stop`. Waits for the port while it is busy.
pub(crate) async fn serve(
    port: OperatorPort,
    certificate: watch::Receiver<Option<ServerCertificate>>,
    context: Arc<OperatorContext>,
    stop: CancellationToken,
) {
    let Some(listener) = stop.run_until_cancelled(port.into_listener()).await else { return };
    let group = context.group.clone();
    let operators = group.clone();
    let role_of = move |key: &OperatorKey| connection_role(&operators.state(), key);
    let known = role_of.clone();
    let is_operator = move |key: &OperatorKey| known(key).is_some();
    let tls = operator_server_config(move || certificate.borrow().clone(), is_operator);
    let (ready, connections) = mpsc::channel(16);
    let deferred = context.operations.deferred_audit.clone();
    let calls = context.api_calls.clone();
    let service = OperatorServer::new(OperatorService::new(context));
    let (denials, reported) = Denials::new();
    let (health, health_service) = tonic_health::server::health_reporter();
    let first_call = FirstCall::new(group.clone(), deferred.clone());
    let service = AccessGuard::new(service, group.clone(), denials.clone(), first_call);
    let served = server()
        .add_service(MeasuredService { service, calls })
        .add_service(AccessGuard::for_everyone(health_service, group.clone(), denials.clone()))
        .add_service(AccessGuard::for_everyone(reflection(), group.clone(), denials.clone()))
        .add_service(AccessGuard::for_everyone(old_reflection(), group.clone(), denials.clone()))
        .serve_with_incoming_shutdown(ReceiverStream::new(connections), stop.cancelled());
    let admission = Admission { tls: Arc::new(tls), role_of, denials };
    let accepted = listen::listen(listener, admission, ready, stop.clone());
    let checked = report_health(health, group.clone(), stop.clone());
    let recorded = denials::record(reported, group.clone(), stop.clone());
    let deferred = deferred.run(&group, &stop);
    if let (Err(error), ..) = tokio::join!(served, accepted, checked, recorded, deferred) {
        error!(error = chain(&error), "operator API server failed");
    }
}

#[cfg(test)]
mod tests {
    use std::io;
    use std::sync::atomic::{AtomicUsize, Ordering};

    use hyper_util::rt::TokioIo;
    use tokio::time::sleep;
    use tonic::transport::{Endpoint, Uri};
    use tonic_health::ServingStatus;
    use tonic_health::pb::HealthCheckRequest;
    use tonic_health::pb::health_client::HealthClient;

    use super::*;

    /// A grace period of 30 days for calls kept idle connections open for as long.
    #[tokio::test(start_paused = true)]
    async fn an_old_connection_ends_unless_it_has_a_call() {
        let (reporter, service) = tonic_health::server::health_reporter();
        let (accepted, incoming) = mpsc::channel(4);
        // The timer of the pings may not follow the paused clock.
        let router = server().http2_keepalive_interval(None).add_service(service);
        let mut tasks = tokio::task::JoinSet::new();
        tasks.spawn(router.serve_with_incoming(ReceiverStream::new(incoming)));
        let dials = Arc::new(AtomicUsize::new(0));
        let counted = Arc::clone(&dials);
        let connector = tower::service_fn(move |_: Uri| {
            counted.fetch_add(1, Ordering::Relaxed);
            let (near, far) = tokio::io::duplex(1 << 16);
            accepted.try_send(Ok::<_, io::Error>(far)).unwrap();
            std::future::ready(Ok::<_, io::Error>(TokioIo::new(near)))
        });
        let endpoint = Endpoint::from_static("http://node");
        let mut client =
            HealthClient::new(endpoint.connect_with_connector(connector).await.unwrap());
        for (idle, connections) in [(MAX_CONNECTION_AGE / 2, 1), (MAX_CONNECTION_AGE, 2)] {
            sleep(idle).await;
            client.check(HealthCheckRequest::default()).await.unwrap();
            assert_eq!(dials.load(Ordering::Relaxed), connections);
        }

        let mut stream = client.watch(HealthCheckRequest::default()).await.unwrap().into_inner();
        let first = stream.message().await.unwrap().unwrap();
        sleep(MAX_CONNECTION_AGE * 2).await;
        reporter.set_service_status("", ServingStatus::NotServing).await;
        assert_ne!(stream.message().await.unwrap().unwrap(), first);
    }
}
