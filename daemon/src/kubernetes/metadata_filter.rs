//! Keeps pods from a cloud's metadata service, on any system and with any pod network. The user data there may have a
//! token, and the machine's credentials are not the pods'.

use std::time::Duration;

use muster_kubernetes::host::KubernetesHost;
use muster_kubernetes::network::{BRIDGE_NAME, KeptTable, METADATA_TABLE};
use muster_kubernetes::spec::SpecReceiver;
use muster_os::platform::{has_cloud_firmware, pod_metadata_filter};
use muster_types::error::chain;
use tokio::time::sleep;
use tracing::warn;

use crate::process::tasks::CriticalTasks;
use crate::status::{BuiltinKubernetesService, StatusWriter};

/// Interval at which the kernel is asked whether any table has changed.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

struct MetadataFilter {
    host: KubernetesHost,
    specs: SpecReceiver,
    status: StatusWriter,
    table: KeptTable,
    has_failed: bool,
}

/// Returns after the first attempt, so that kubelet starts no pod before it.
pub(super) async fn start(
    host: &KubernetesHost,
    specs: &SpecReceiver,
    status: StatusWriter,
    tasks: &mut CriticalTasks,
) {
    let (host, specs, table) = (host.clone(), specs.clone(), KeptTable::default());
    let mut filter = MetadataFilter { host, specs, status, table, has_failed: false };
    filter.keep().await;
    tasks.spawn("metadata-filter", async move {
        loop {
            sleep(CHECK_INTERVAL).await;
            filter.keep().await;
        }
    });
}

impl MetadataFilter {
    /// A failure keeps the node from being ready only on a known cloud: another machine may lack nftables.
    async fn keep(&mut self) {
        let network = self.specs.borrow().network.clone();
        if !network.confines_pods {
            return;
        }
        let script = pod_metadata_filter(METADATA_TABLE, network.has_bridge.then_some(BRIDGE_NAME));
        let error = self.table.apply(&self.host, METADATA_TABLE, script).await.err();
        if let Some(error) = error.as_ref().filter(|_| !self.has_failed) {
            warn!(error = chain(error), "cannot keep pods from a cloud's metadata service");
        }
        self.has_failed = error.is_some();
        let problem = (error.filter(|_| has_cloud_firmware()))
            .map(|error| format!("the filter that keeps pods from the metadata service: {error}"));
        self.status
            .set_kubernetes_waiting(BuiltinKubernetesService::MetadataFilter, problem.as_deref());
    }
}
