//! gRPC's standard services on the operator port: health checks and reflection. Every operator may use them.

use std::time::Duration;

use muster_services::OPERATOR_DESCRIPTORS;
use muster_services::operator::operator_server::SERVICE_NAME;
use tokio_util::sync::CancellationToken;
use tonic_health::ServingStatus;
use tonic_health::server::HealthReporter;
use tonic_reflection::server::{Builder, v1, v1alpha};

use crate::process::tick::next_tick;
use crate::raft::RaftGroup;

/// Interval of the check for a leader.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Returns the description of the operator API, for clients without its `.proto` files.
fn descriptors() -> Builder<'static> {
    Builder::configure()
        .register_encoded_file_descriptor_set(OPERATOR_DESCRIPTORS)
        .register_encoded_file_descriptor_set(tonic_health::pb::FILE_DESCRIPTOR_SET)
        .with_service_name(SERVICE_NAME)
        .with_service_name("grpc.health.v1.Health")
}

pub(super) fn reflection() -> v1::ServerReflectionServer<impl v1::ServerReflection> {
    descriptors().build_v1().expect("the build has compiled the files")
}

/// The version of the service that most clients still use.
pub(super) fn old_reflection() -> v1alpha::ServerReflectionServer<impl v1alpha::ServerReflection> {
    descriptors().build_v1alpha().expect("the build has compiled the files")
}

/// Reports until `stop` whether this node can serve the operator API: whether it has a leader. The server as a
/// whole, whose name is empty, always serves.
pub(super) async fn report_health(
    health: HealthReporter,
    group: RaftGroup,
    stop: CancellationToken,
) {
    let mut reported = None;
    loop {
        let can_serve = group.has_live_leader();
        let status = if can_serve { ServingStatus::Serving } else { ServingStatus::NotServing };
        if reported != Some(status) {
            health.set_service_status(SERVICE_NAME, status).await;
            reported = Some(status);
        }
        if stop.run_until_cancelled(next_tick(CHECK_INTERVAL)).await.is_none() {
            return;
        }
    }
}
