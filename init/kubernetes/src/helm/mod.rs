//! Installs, upgrades and uninstalls the charts of the configuration with the real Helm.
//!
//! Helm's own records are the only state. Each revision has a label with the digest of what Muster asked for, so Helm runs only
//! when that changes.

mod inputs;
mod process;
mod reason;
mod revisions;

use std::time::Duration;

use muster_types::kubernetes::HelmChart;
use serde_json::json;
use tokio::time::sleep;
use tracing::{info, warn};

pub use self::inputs::{ChartAccess, ChartInputs, Helm};
use self::process::Workspace;
use self::revisions::{DIGEST_LABEL, RUN_LABEL, Step};
use crate::api::{ApiError, KubernetesApiClient, WriteVerb};
use crate::host::{HELM, KubernetesHost};
use crate::spec::KeyFile;

/// Time within which a former leader has ended its Helm.
const HANDOVER: Duration = Duration::from_secs(15);

const POD_SECURITY: &str = "pod-security.kubernetes.io/enforce";

/// The reason why a release is not as the configuration has it. It has none of the chart's values.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ChartProblem {
    /// Nothing is known against the chart.
    Waits(String),
    Failed(String),
}

impl From<ApiError> for ChartProblem {
    fn from(error: ApiError) -> Self {
        match &error {
            ApiError::Refused { status, .. } if status.is_client_error() => {
                Self::Failed(error.to_string())
            }
            _ => Self::Waits(format!("waits for the API of Kubernetes: {error}")),
        }
    }
}

impl Helm {
    /// Returns the reason why this node could install no chart.
    pub fn obstacle(host: &KubernetesHost) -> Option<String> {
        let path = host.program(HELM);
        (!path.is_file()).then(|| {
            format!(
                "{} is missing; `musterctl components fetch` and Muster's releases have it",
                path.display()
            )
        })
    }

    /// Makes the release match the chart. Dropping the future kills Helm. Only one may run for each release.
    pub async fn reconcile(
        &self,
        chart: &HelmChart,
        inputs: &ChartInputs,
    ) -> Result<(), ChartProblem> {
        let client = &mut KubernetesApiClient::local(&self.specs, KeyFile::AdminClient);
        let digest = revisions::digest(chart);
        let step = clear_the_way(client, chart, digest.as_deref()).await?;
        if chart.source.is_some() {
            prepare_namespace(client, chart).await?;
        }
        if step == Step::Rest {
            return Ok(());
        }
        Self::obstacle(&self.host).map_or(Ok(()), |why| Err(ChartProblem::Failed(why)))?;
        let failed = |why: String| ChartProblem::Failed(reason::without(&why, &inputs.secrets));
        let workspace =
            Workspace::create(self, chart, inputs).await.map_err(|why| failed(why.to_string()))?;
        if let Some(digest) = digest {
            let labels =
                format!("{DIGEST_LABEL}={digest},{RUN_LABEL}={:016x}", rand::random::<u64>());
            workspace.upgrade(&labels).await.map_err(failed)?;
            info!(chart = chart.setting, "installed a chart");
        } else {
            workspace.uninstall().await.map_err(failed)?;
            info!(chart = chart.setting, "uninstalled a chart");
        }
        Ok(())
    }
}

/// Deletes the revisions that keep Helm from doing what is wanted. Returns `Rest` or `Run`.
async fn clear_the_way(
    client: &mut KubernetesApiClient,
    chart: &HelmChart,
    wanted: Option<&str>,
) -> Result<Step, ChartProblem> {
    let (release, mut awaited) = (format!("{} -n {}", chart.name, chart.namespace), None);
    loop {
        let all = revisions::read(client, chart).await?;
        match revisions::next_step(&all, wanted) {
            Step::Discard(revision) if awaited.as_ref() == Some(&revision) => {
                warn!(chart = chart.setting, "deleting the revision of an interrupted run of Helm");
                if let Some(before) = all.iter().nth_back(1) {
                    revisions::invalidate(client, chart, before).await?;
                }
                revisions::delete(client, chart, &revision).await?;
            }
            Step::Discard(revision) => {
                awaited = Some(revision);
                sleep(HANDOVER).await;
            }
            Step::Forget(revision) => revisions::delete(client, chart, &revision).await?,
            Step::Yield => {
                let why = format!(
                    "waits for another run of Helm; if that has ended, use `helm rollback {release}`"
                );
                return Err(ChartProblem::Waits(why));
            }
            Step::Refuse => {
                let why = format!(
                    "Muster has not installed this release; use `helm uninstall {release}`, or remove the entry"
                );
                return Err(ChartProblem::Failed(why));
            }
            step @ (Step::Rest | Step::Run) => return Ok(step),
        }
    }
}

/// Creates the namespace, and sets its level. Changes nothing else of one that exists.
async fn prepare_namespace(
    client: &mut KubernetesApiClient,
    chart: &HelmChart,
) -> Result<(), ApiError> {
    let found = client.ensure_namespace(&chart.namespace).await?;
    match &chart.pod_security {
        Some(level) if found.metadata.label(POD_SECURITY) != &level[..] => {
            let (path, label) =
                (format!("/api/v1/namespaces/{}", chart.namespace), json!({POD_SECURITY: level}));
            client.change(WriteVerb::Merge, &path, &json!({"metadata": {"labels": label}})).await
        }
        _ => Ok(()),
    }
}
