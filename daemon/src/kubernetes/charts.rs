//! Installs the charts of the configuration. Helm ends with the controller, so a node that loses the lead kills it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use muster_config::{ClusterConfig, secrets_of};
use muster_kubernetes::helm::{ChartAccess, ChartInputs, ChartProblem, Helm};
use muster_state::ClusterState;
use muster_types::error::chain;
use muster_types::kubernetes::{ChartSource, HelmChart};
use muster_types::{ConfigVersion, NodeName, Role};
use muster_units::releases::ReleaseStore;
use tokio::task::{JoinSet, spawn_blocking};
use tokio::time::Instant;
use tracing::warn;

use super::manifest_files;
use crate::config::{agreed, registries};
use crate::controller::{Controller, UNTIL_CHANGED, next_result};
use crate::raft::RaftGroup;
use crate::status::{PartStatus, StatusWriter};

/// Interval at which the attempts are looked at while there are charts.
const TICK: Duration = Duration::from_millis(500);

/// Delay after the first failure. It doubles each time, up to the second value: each attempt may run hooks.
const FIRST_RETRY_DELAY: Duration = Duration::from_secs(2);
const MAX_RETRY_DELAY: Duration = Duration::from_mins(5);

/// Interval at which a release is compared with its entry.
const RESYNC_INTERVAL: Duration = Duration::from_mins(1);

/// Most runs of Helm at once. A hook may wait for the pod network of another chart.
const MAX_RUNNING: usize = 4;

/// Time after which a run of Helm can only be waiting for a hook or a download.
const SLOW_RUN: Duration = Duration::from_secs(20);

/// Makes one attempt to install a chart.
pub(super) struct ChartInstaller {
    pub(super) name: NodeName,
    pub(super) group: RaftGroup,
    pub(super) helm: Helm,
    pub(super) uploads: ReleaseStore,
}

pub(super) struct ChartController {
    installer: Arc<ChartInstaller>,
    status: StatusWriter,
    /// The version of the configuration that `entries` are from.
    version: ConfigVersion,
    entries: Vec<Progress>,
    attempts: JoinSet<(HelmChart, Result<(), ChartProblem>)>,
    /// The start of each running attempt, by the name of its chart.
    running: BTreeMap<String, Instant>,
}

/// The attempts for one entry.
struct Progress {
    chart: HelmChart,
    /// `None` before the first attempt has ended.
    result: Option<Result<(), ChartProblem>>,
    due: Instant,
    delay: Duration,
}

impl ChartController {
    pub(super) fn new(installer: Arc<ChartInstaller>, status: StatusWriter) -> Self {
        Self {
            installer,
            status,
            version: ConfigVersion::NONE,
            entries: Vec::new(),
            attempts: JoinSet::new(),
            running: BTreeMap::new(),
        }
    }
}

impl Controller for ChartController {
    const NAME: &'static str = "charts";

    /// Starts the attempts that are due. A new version lets a running Helm finish. The problem of one chart is no error
    /// of the round, because the status of the configuration has it.
    async fn round(&mut self) -> anyhow::Result<Duration> {
        let state = self.installer.group.state();
        let now = Instant::now();
        if self.version != state.config_version() {
            self.version = state.config_version();
            let charts = charts_of(&state).into_iter();
            self.entries = charts.map(|chart| Progress::after(chart, &self.entries, now)).collect();
        }
        for Progress { chart, .. } in self.entries.iter().filter(|entry| entry.due <= now) {
            if self.running.len() < MAX_RUNNING && !self.running.contains_key(&chart.name) {
                self.running.insert(chart.name.clone(), now);
                let installer = Arc::clone(&self.installer);
                let chart = chart.clone();
                self.attempts.spawn(async move {
                    let result = installer.install(&chart).await;
                    (chart, result)
                });
            }
        }
        self.status.set_charts(judge(self.version, &self.entries, &self.running, now));
        Ok(if self.entries.is_empty() { UNTIL_CHANGED } else { TICK })
    }

    fn inputs(state: &ClusterState) -> impl PartialEq + Send + Sync + use<> {
        state.config_version()
    }

    async fn changed(&mut self) {
        let (chart, result) = next_result(&mut self.attempts).await;
        self.running.remove(&chart.name);
        record(&mut self.entries, &chart, result, Instant::now());
    }
}

impl ChartInstaller {
    async fn install(&self, chart: &HelmChart) -> Result<(), ChartProblem> {
        // A new leader may not have applied its log yet.
        let state =
            self.group.catch_up().await.map_err(|error| ChartProblem::Waits(chain(&error)))?;
        let config = agreed::of_state(&state).ok().filter(|config| config.charts().contains(chart));
        let config =
            config.ok_or_else(|| ChartProblem::Waits("its entry has changed".to_owned()))?;
        drop(state);
        let inputs = self.inputs(&config, chart).await?;
        Box::pin(self.helm.reconcile(chart, &inputs)).await
    }

    async fn inputs(
        &self,
        config: &ClusterConfig,
        chart: &HelmChart,
    ) -> Result<ChartInputs, ChartProblem> {
        let mut inputs = ChartInputs { secrets: secrets_of(chart), ..ChartInputs::default() };
        if let Some(ChartSource::Upload(digest)) = chart.source.clone() {
            let uploads = self.uploads.clone();
            let found = spawn_blocking(move || manifest_files::fetched(&digest, &uploads)).await;
            let why = || ChartProblem::Waits(manifest_files::NOT_FETCHED.to_owned());
            inputs.archive = Some(found.ok().flatten().ok_or_else(why)?);
        }
        let all = config.settings(&self.name, Role::ControlPlane).kubernetes.registries;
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
}

/// Returns the charts. Those that may be the pod network come first.
fn charts_of(state: &ClusterState) -> Vec<HelmChart> {
    let mut charts = agreed::of_state(state).map_or_default(|config| config.charts());
    charts.sort_by_key(|chart| {
        chart.namespace != "kube-system" && chart.pod_security.as_deref() != Some("privileged")
    });
    charts
}

impl Progress {
    /// Begins a version of the configuration. That may have repaired a failure elsewhere, such as in the credentials.
    fn after(chart: HelmChart, before: &[Self], now: Instant) -> Self {
        let done = before.iter().find(|one| one.chart == chart && one.result == Some(Ok(())));
        Self {
            chart,
            result: done.map(|_| Ok(())),
            due: done.map_or(now, |one| one.due),
            delay: FIRST_RETRY_DELAY,
        }
    }
}

fn record(
    known: &mut [Progress],
    chart: &HelmChart,
    result: Result<(), ChartProblem>,
    now: Instant,
) {
    let Some(own) = known.iter_mut().find(|one| one.chart == *chart) else { return };
    let is_new = own.result.as_ref() != Some(&result);
    own.due = now
        + match &result {
            Ok(()) => RESYNC_INTERVAL,
            Err(ChartProblem::Waits(_)) => FIRST_RETRY_DELAY,
            Err(ChartProblem::Failed(reason)) => {
                if is_new {
                    warn!(chart = chart.setting, reason, "a chart is not installed");
                }
                let next = (own.delay * 2).min(MAX_RETRY_DELAY);
                std::mem::replace(&mut own.delay, next)
            }
        };
    let is_installed = is_new && result.is_ok();
    own.result = Some(result);
    // It may have brought the CRD that another one lacked.
    for failed in known.iter_mut().filter(|one| is_installed && matches!(one.result, Some(Err(_))))
    {
        failed.result = None;
        failed.due = now;
        failed.delay = FIRST_RETRY_DELAY;
    }
}

/// A failure counts once no other chart is in its first attempt. `running`: the start of each attempt.
fn judge(
    version: ConfigVersion,
    known: &[Progress],
    running: &BTreeMap<String, Instant>,
    now: Instant,
) -> PartStatus {
    let mut part = PartStatus { version, ..PartStatus::default() };
    let is_settled = known.iter().all(|one| one.result.is_some());
    for Progress { chart, result, .. } in known {
        let is_slow = running.get(&chart.name).is_some_and(|since| now - *since > SLOW_RUN);
        let (list, why) = match result {
            Some(Ok(())) => continue,
            Some(Err(ChartProblem::Failed(why))) if is_settled => (&mut part.failed, why.clone()),
            None | Some(Err(ChartProblem::Waits(_))) if is_slow => {
                let namespace = &chart.namespace;
                (
                    &mut part.pending,
                    format!(
                        "Helm waits for a download or a hook; see `kubectl get jobs,pods -n {namespace}`"
                    ),
                )
            }
            Some(Err(ChartProblem::Failed(why) | ChartProblem::Waits(why))) => {
                (&mut part.pending, why.clone())
            }
            None => (&mut part.pending, "is being installed".to_owned()),
        };
        list.insert(chart.setting.clone(), why);
    }
    part
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_chart_that_may_need_another_one_fails_only_after_it() {
        let text = "cluster: {addons: {metrics-server: {}, local-path: {}}}".to_owned();
        let (charts, now) = (
            ClusterConfig::parse(&[("a".to_owned(), text)].into()).unwrap().charts(),
            Instant::now(),
        );
        let mut known: Vec<_> =
            charts.iter().map(|chart| Progress::after(chart.clone(), &[], now)).collect();
        let failure = Err(ChartProblem::Failed("no such kind".to_owned()));
        for (chart, result, expected) in [
            (0, failure.clone(), (2, 0)),
            (1, Ok(()), (1, 0)),
            (0, failure, (0, 1)),
            (1, Ok(()), (0, 1)),
        ] {
            record(&mut known, &charts[chart], result, now);
            let part = judge(ConfigVersion(1), &known, &BTreeMap::new(), now);
            assert_eq!((part.pending.len(), part.failed.len()), expected);
        }
    }
}
