//! A client that looks at everything, as a dashboard does. Looking must change nothing, so its answers do not matter.

use muster_messages::operator as wire;
use muster_services::operator::operator_client::OperatorClient;
use tokio::time::timeout;
use tonic::transport::Channel;

use super::access::CALL_TIMEOUT;

/// Makes the call with this number. Every second one is about rollouts.
pub(super) async fn poll(client: &mut OperatorClient<Channel>, round: usize) {
    macro_rules! one_of {
        ($number:expr, $($call:ident($request:ident))+) => {{
            let names = [$(stringify!($call)),+];
            let name = names[$number % names.len()];
            $(if name == stringify!($call) {
                Box::pin(timeout(CALL_TIMEOUT, client.$call(wire::$request::default()))).await.ok();
            })+
        }};
    }
    if round.is_multiple_of(2) {
        return one_of!(round, list_rollouts(ListRolloutsRequest) status(StatusRequest) check_disruption(CheckDisruptionRequest));
    }
    one_of!(
        round / 2,
        version(VersionRequest)
        node_status(NodeStatusRequest)
        list_units(ListUnitsRequest)
        describe_machine(DescribeMachineRequest)
        health(HealthRequest)
        plan_removal(PlanRemovalRequest)
        plan_recovery(PlanRecoveryRequest)
        show_pki(ShowPkiRequest)
        list_operators(ListOperatorsRequest)
        list_audit(ListAuditRequest)
        get_config(GetConfigRequest)
        effective_config(EffectiveConfigRequest)
        config_history(ConfigHistoryRequest)
        config_status(ConfigStatusRequest)
        list_releases(ListReleasesRequest)
        etcd_members(EtcdMembersRequest)
        etcd_status(EtcdStatusRequest)
        etcd_restore_status(EtcdRestoreStatusRequest)
        etcd_alarms(EtcdAlarmsRequest)
        kubernetes_status(KubernetesStatusRequest)
        list_images(ListImagesRequest)
        list_image_archives(ListImageArchivesRequest)
        logs(LogsRequest)
    );
}
