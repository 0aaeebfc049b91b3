//! Installs the charts of the configuration. Helm ends with the controller, so a node that loses the lead kills it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use muster_kubernetes::helm::{self, ChartProblem, ChartReport, ChartState, Helm};
use muster_messages::operator::{ChartStatus, chart_status};
use muster_state::ClusterState;
use muster_types::error::chain;
use muster_types::kubernetes::HelmChart;
use muster_types::{ConfigVersion, NodeName};
use muster_units::releases::ReleaseStore;
use tokio::task::JoinSet;
use tokio::time::Instant;
use tracing::warn;

use super::chart_inputs;
use crate::config::agreed;
use crate::controller::{Controller, UNTIL_CHANGED, next_result};
use crate::process::clock;
use crate::raft::RaftGroup;
use crate::status::{PartStatus, StatusWriter};

/// Interval at which the attempts are looked at while there are charts.
const TICK: Duration = Duration::from_millis(500);

/// Delay after the first failure. It doubles each time, up to the second value: each attempt may run hooks.
const FIRST_RETRY_DELAY: Duration = Duration::from_secs(2);
const MAX_RETRY_DELAY: Duration = Duration::from_mins(5);

/// Interval at which a release is compared with its entry: while its workloads are awaited, after a change has failed,
/// and at rest.
const WAIT_INTERVAL: Duration = Duration::from_secs(1);
const HOLD_INTERVAL: Duration = Duration::from_secs(5);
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
    attempts: JoinSet<(HelmChart, ChartReport)>,
    /// The start of each running attempt, by the name of its chart.
    running: BTreeMap<String, Instant>,
}

/// The attempts for one entry.
struct Progress {
    chart: HelmChart,
    report: ChartReport,
    /// The start of the wait for the workloads of the report's revision. It ends when the API does not answer.
    awaited_since: Option<Instant>,
    /// No attempt has ended since the entry, or something that it may need, has changed.
    is_untried: bool,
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
            let is_first = self.version == ConfigVersion::NONE;
            self.version = state.config_version();
            let charts = charts_of(&state).into_iter();
            self.entries =
                charts.map(|chart| Progress::after(chart, &self.entries, is_first, now)).collect();
        }
        // The longest wait comes first, so that charts which are only awaited starve no other.
        let mut due: Vec<_> = self.entries.iter().filter(|entry| entry.due <= now).collect();
        due.sort_by_key(|entry| entry.due);
        for Progress { chart, report, awaited_since, .. } in due {
            if self.running.len() < MAX_RUNNING && !self.running.contains_key(&chart.name) {
                self.running.insert(chart.name.clone(), now);
                let installer = Arc::clone(&self.installer);
                let chart = chart.clone();
                let waited = (report.revision, awaited_since.map_or_default(|since| now - since));
                self.attempts.spawn(async move {
                    let report =
                        installer.install(&chart, waited).await.unwrap_or_else(ChartReport::from);
                    (chart, report)
                });
            }
        }
        let releases = judge(&self.entries, &self.running, now);
        self.status.set_charts(part(self.version, &releases));
        self.status.set_chart_releases(releases);
        Ok(if self.entries.is_empty() { UNTIL_CHANGED } else { TICK })
    }

    fn inputs(state: &ClusterState) -> impl PartialEq + Send + Sync + use<> {
        state.config_version()
    }

    async fn changed(&mut self) {
        let (chart, report) = next_result(&mut self.attempts).await;
        self.running.remove(&chart.name);
        record(&mut self.entries, &chart, report, Instant::now());
    }
}

impl ChartInstaller {
    async fn install(
        &self,
        chart: &HelmChart,
        waited: (u32, Duration),
    ) -> Result<ChartReport, ChartProblem> {
        // A new leader may not have applied its log yet.
        let state =
            self.group.catch_up().await.map_err(|error| ChartProblem::Waits(chain(&error)))?;
        let config = agreed::of_state(&state).ok().filter(|config| config.charts().contains(chart));
        let config =
            config.ok_or_else(|| ChartProblem::Waits("its entry has changed".to_owned()))?;
        drop(state);
        let inputs = chart_inputs::read(&config, chart, &self.name, &self.uploads).await?;
        Ok(helm::reconcile(&self.helm, chart, &inputs, waited, clock::now_millis()).await)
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
    /// `is_first`: it is the first one of this leader, so the entry may be old.
    fn after(chart: HelmChart, before: &[Self], is_first: bool, now: Instant) -> Self {
        let old = before.iter().find(|one| one.chart.setting == chart.setting);
        let mut report = old.map_or_default(|old| old.report.clone());
        if let Some(same) =
            old.filter(|old| old.chart == chart && report.state != ChartState::Failed)
        {
            return Self { chart, report, ..*same };
        }
        let (state, detail) = if is_first {
            (ChartState::Unknown, "is being checked")
        } else {
            (ChartState::Progressing, "is being applied")
        };
        report.state = state;
        detail.clone_into(&mut report.detail);
        Self {
            chart,
            report,
            awaited_since: None,
            is_untried: true,
            due: now,
            delay: FIRST_RETRY_DELAY,
        }
    }
}

fn record(known: &mut [Progress], chart: &HelmChart, mut report: ChartReport, now: Instant) {
    let Some(own) = known.iter_mut().find(|one| one.chart == *chart) else { return };
    own.due = now
        + match report.state {
            ChartState::Deployed | ChartState::Uninstalled => RESYNC_INTERVAL,
            ChartState::Progressing => WAIT_INTERVAL,
            ChartState::Stalled | ChartState::RolledBack => HOLD_INTERVAL,
            ChartState::Unknown => FIRST_RETRY_DELAY,
            ChartState::Failed => {
                if own.report.detail != report.detail {
                    warn!(
                        chart = chart.setting,
                        reason = report.detail,
                        "a chart is not installed"
                    );
                }
                let next = (own.delay * 2).min(MAX_RETRY_DELAY);
                std::mem::replace(&mut own.delay, next)
            }
        };
    if report.state == ChartState::Unknown && report.revision == 0 {
        report = ChartReport { state: report.state, detail: report.detail, ..own.report.clone() };
    }
    let is_same_revision = report.revision == own.report.revision;
    let since = own.awaited_since.filter(|_| is_same_revision).unwrap_or(now);
    own.awaited_since = (report.state == ChartState::Progressing).then_some(since);
    let is_deployed =
        report.state == ChartState::Deployed && own.report.state != ChartState::Deployed;
    let has_advanced = is_deployed || !is_same_revision && report.state == ChartState::Progressing;
    own.report = report;
    own.is_untried = false;
    // It may have brought the CRD or the webhook that another one lacked.
    for failed in
        known.iter_mut().filter(|one| has_advanced && one.report.state == ChartState::Failed)
    {
        failed.is_untried = true;
        failed.due = now;
        failed.delay = FIRST_RETRY_DELAY;
    }
}

/// A failure that is tried again counts once no other chart is on its way. `running`: the start of each attempt.
fn judge(
    known: &[Progress],
    running: &BTreeMap<String, Instant>,
    now: Instant,
) -> Vec<ChartStatus> {
    use chart_status::State;
    let is_settled =
        known.iter().all(|one| !one.is_untried && one.report.state != ChartState::Progressing);
    let status = |Progress { chart, report, .. }: &Progress| {
        let mut state = match report.state {
            ChartState::Unknown => State::Unspecified,
            ChartState::Failed if is_settled => State::Failed,
            ChartState::Progressing | ChartState::Failed => State::Progressing,
            ChartState::Deployed => State::Deployed,
            ChartState::Stalled => State::Stalled,
            ChartState::RolledBack => State::RolledBack,
            ChartState::Uninstalled => State::Uninstalled,
        };
        let mut detail = report.detail.clone();
        let is_slow = running.get(&chart.name).is_some_and(|since| now - *since > SLOW_RUN);
        if is_slow && matches!(report.state, ChartState::Unknown | ChartState::Progressing) {
            state = State::Progressing;
            detail = format!(
                "Helm waits for a download or a hook; see `kubectl get jobs,pods -n {}`",
                chart.namespace
            );
        }
        ChartStatus {
            setting: chart.setting.clone(),
            name: chart.name.clone(),
            namespace: chart.namespace.clone(),
            version: report.version.clone(),
            revision: report.revision,
            state: state.into(),
            detail,
        }
    };
    known.iter().map(status).collect()
}

fn part(version: ConfigVersion, releases: &[ChartStatus]) -> PartStatus {
    use chart_status::State;
    let mut part = PartStatus { version, ..PartStatus::default() };
    for release in releases {
        let list = match release.state() {
            State::Deployed | State::Uninstalled => continue,
            State::Unspecified | State::Progressing => &mut part.pending,
            State::Failed | State::Stalled | State::RolledBack => &mut part.failed,
        };
        list.insert(release.setting.clone(), release.detail.clone());
    }
    part
}

#[cfg(test)]
mod tests {
    use muster_config::ClusterConfig;

    use super::*;

    fn two_charts(now: Instant) -> (Vec<HelmChart>, Vec<Progress>) {
        let text = "cluster: {addons: {metrics-server: {}, local-path: {}}}".to_owned();
        let charts = ClusterConfig::parse(&[("a".to_owned(), text)].into()).unwrap().charts();
        let known =
            charts.iter().map(|chart| Progress::after(chart.clone(), &[], false, now)).collect();
        (charts, known)
    }

    #[test]
    fn a_chart_that_may_need_another_one_fails_only_after_it() {
        let now = Instant::now();
        let (charts, mut known) = two_charts(now);
        for (chart, state, expected) in [
            (0, ChartState::Failed, (2, 0)),
            (1, ChartState::Progressing, (2, 0)),
            (1, ChartState::Deployed, (1, 0)),
            (0, ChartState::Failed, (0, 1)),
            (1, ChartState::Deployed, (0, 1)),
        ] {
            record(
                &mut known,
                &charts[chart],
                ChartReport { state, ..ChartReport::default() },
                now,
            );
            let part = part(ConfigVersion(1), &judge(&known, &BTreeMap::new(), now));
            assert_eq!((part.pending.len(), part.failed.len()), expected);
        }
    }

    #[test]
    fn the_wait_for_workloads_begins_anew_after_an_outage_and_for_each_revision() {
        let start = Instant::now();
        let (charts, mut known) = two_charts(start);
        for (at, state, revision, expected) in [
            (0, ChartState::Progressing, 1, Some(0)),
            (1, ChartState::Progressing, 1, Some(0)),
            (2, ChartState::Unknown, 0, None),
            (3, ChartState::Progressing, 1, Some(3)),
            (4, ChartState::Progressing, 2, Some(4)),
        ] {
            let report = ChartReport { state, revision, ..ChartReport::default() };
            record(&mut known, &charts[0], report, start + Duration::from_secs(at));
            assert_eq!(known[0].awaited_since.map(|since| (since - start).as_secs()), expected);
        }
    }
}
