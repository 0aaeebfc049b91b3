//! What Helm needs for a chart besides its entry: the uploaded archive, and the access to its registry.

use muster_config::{ClusterConfig, secrets_of};
use muster_kubernetes::helm::{ChartAccess, ChartInputs, ChartProblem};
use muster_types::kubernetes::{ChartSource, HelmChart};
use muster_types::{NodeName, Role};
use muster_units::releases::ReleaseStore;
use tokio::task::spawn_blocking;

use super::manifest_files;
use crate::config::registries;

pub(crate) async fn read(
    config: &ClusterConfig,
    chart: &HelmChart,
    node: &NodeName,
    uploads: &ReleaseStore,
) -> Result<ChartInputs, ChartProblem> {
    let mut inputs = ChartInputs { secrets: secrets_of(chart), ..ChartInputs::default() };
    if let Some(ChartSource::Upload(digest)) = chart.source.clone() {
        let uploads = uploads.clone();
        let found = spawn_blocking(move || manifest_files::fetched(&digest, &uploads)).await;
        let why = || ChartProblem::Waits(manifest_files::NOT_FETCHED.to_owned());
        inputs.archive = Some(found.ok().flatten().ok_or_else(why)?);
    }
    let all = config.settings(node, Role::ControlPlane).kubernetes.registries;
    if let Some((_, own)) = chart.source.as_ref().and_then(|source| all.find(source.host()?)) {
        inputs.access = ChartAccess {
            login: registries::login(own),
            authorities: own.ca.as_ref().map(|pem| pem.expose().to_owned().into()),
            identity: registries::client_pem(own).map(Into::into),
            skips_verification: own.skips_verification,
        };
    }
    Ok(inputs)
}
