//! What a new node does for Kubernetes while it searches for its cluster: it reads the versions of the binaries, and
//! unpacks the sandbox image and the installed image archives. The real start repeats whatever is missing, and reports
//! any problem.

use std::net::Ipv4Addr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use muster_config::KubernetesConfig;
use muster_kubernetes::api::watch::WatchCache;
use muster_kubernetes::balancer::ApiServerBalancer;
use muster_kubernetes::host::KubernetesHost;
use muster_kubernetes::runtime::ContainerRuntime;
use muster_kubernetes::spec::{NodeSpec, UnitSettings};
use muster_kubernetes::units::SupervisedUnit;
use muster_kubernetes::{preflight, units};
use muster_types::kubernetes::CONTAINERD;
use muster_types::{NodeName, Role};
use muster_units::units::UnitHealth;
use tokio::sync::watch;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use tracing::info;

use super::{images, spec_without_keys};

/// Time limit for containerd to serve. One that fails must not restart for the whole of a long search.
const START_TIMEOUT: Duration = Duration::from_secs(30);

/// Inputs of the warm-up.
#[derive(Debug)]
pub struct WarmUp {
    pub name: NodeName,
    pub role: Role,
    pub file: KubernetesConfig,
    /// Directory of images and logs.
    pub state_dir: PathBuf,
}

impl WarmUp {
    /// Runs until all is done, or `stop`. Its containerd has ended by then: the cluster may have another pod network than
    /// the file.
    pub async fn run(self, stop: CancellationToken) {
        let Self { name, role, file, state_dir } = self;
        let host = KubernetesHost::inspect(&file.binaries, &state_dir)
            .with_cri_socket(file.cri_socket.clone());
        let read = stop.run_until_cancelled(preflight::read_versions(&host, role, &file.network));
        if read.await.is_none() || !host.runs(CONTAINERD) || !rustix::process::geteuid().is_root() {
            return;
        }
        let mut all = units::of_node(role, &file.network);
        let Some(containerd) = all.find(|unit| unit.name.as_str() == CONTAINERD) else { return };
        let spec = spec_without_keys(name, role, Ipv4Addr::UNSPECIFIED.into(), file.network);
        let (_sender, specs) = watch::channel::<Arc<NodeSpec>>(Arc::new(spec));
        let settings = Arc::new(UnitSettings::default());
        let (unit, supervisor) = SupervisedUnit::new(
            containerd,
            &host,
            &specs,
            settings,
            &ApiServerBalancer::new(&specs),
        );
        let import = async {
            let mut status = unit.status();
            unit.start().await.ok()?;
            // It is healthy once it has the sandbox image.
            let healthy = status.wait_for(|status| status.health == UnitHealth::Healthy);
            timeout(START_TIMEOUT, healthy).await.ok()?.ok()?;
            images::import_installed(&ContainerRuntime::new(&host).images, &file.binaries).await;
            info!("images are unpacked; Kubernetes waits for the cluster");
            Some(())
        };
        let (done, nodes) = (stop.child_token(), WatchCache::default());
        let work = async {
            tokio::select! {
                _ = Box::pin(import) => {}
                () = unit.monitor(&nodes) => {}
                () = done.cancelled() => {}
            }
            done.cancel();
        };
        tokio::join!(Box::pin(supervisor.run(done.clone())), Box::pin(work));
    }
}
