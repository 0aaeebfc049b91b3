//! One attempt to make a release match its entry. It performs the steps of `step`.

use std::collections::BTreeSet;
use std::time::Duration;

use muster_types::UnixMillis;
use muster_types::kubernetes::{HelmChart, ObjectName};
use muster_types::text::short_list;
use serde_json::json;
use tokio::time::sleep;
use tracing::{info, warn};

use super::guard::Guard;
use super::inputs::{ChartInputs, Helm};
use super::ledger::{self, DEPLOYED, DIGEST_LABEL, FAILED, Failure, Ledger, Notes, RUN_LABEL};
use super::live::is_kept_by_chart;
use super::process::Workspace;
use super::record::{self, Record, Release};
use super::release::ReleaseView;
use super::report::{ChartProblem, ChartReport, ChartState, blocking};
use super::step::{Step, Wish, next_step};
use super::{definitions, objects, reason};
use crate::api::pod_security::ENFORCE_LABEL;
use crate::api::workloads::{self, Wait};
use crate::api::{ApiError, KubernetesApiClient, WriteVerb};

/// Time within which a former leader has ended its Helm.
const HANDOVER: Duration = Duration::from_secs(15);

/// More steps than any attempt needs while nobody else changes the release.
const MAX_STEPS: usize = 16;

/// The state at which an attempt ends, and its reason.
type Outcome = (ChartState, String);

struct Attempt<'a> {
    release: ReleaseView<'a>,
    wish: Wish,
    now: UnixMillis,
    /// A revision, and the time for which its workloads have been awaited without a break.
    waited: (u32, Duration),
}

/// Makes the release match the chart. Dropping the future kills Helm. Only one may run for each release.
/// `waited`: a revision, and the time for which the attempts before have found its workloads unready.
pub async fn reconcile(
    helm: &Helm,
    chart: &HelmChart,
    inputs: &ChartInputs,
    waited: (u32, Duration),
    now: UnixMillis,
) -> ChartReport {
    let wish = Wish {
        digest: ledger::digest(chart),
        attempt: chart.attempt,
        adopts: chart.adopts,
        rolls_back: chart.rolls_back,
    };
    let mut attempt = Attempt { release: ReleaseView::new(helm, chart, inputs), wish, now, waited };
    let mut report = match Box::pin(attempt.run()).await {
        Ok((state, detail)) => ChartReport { state, detail, ..ChartReport::default() },
        Err(problem) => problem.into(),
    };
    if let Some(deployed) = attempt.release.ledger.deployed() {
        report.version.clone_from(&deployed.summary.version);
        report.revision = deployed.number;
    }
    report
}

impl Attempt<'_> {
    async fn run(&mut self) -> Result<Outcome, ChartProblem> {
        let mut has_namespace = self.wish.digest.is_none();
        for _ in 0..MAX_STEPS {
            self.release.read(self.now).await?;
            let step = next_step(&self.release.ledger, &self.wish);
            if !has_namespace && !matches!(step, Step::Refuse | Step::Yield | Step::Forgive) {
                prepare_namespace(&mut self.release.live.client, self.release.chart).await?;
                has_namespace = true;
            }
            if let Some(outcome) = Box::pin(self.perform(step)).await? {
                return Ok(outcome);
            }
        }
        Err(ChartProblem::Failed("somebody keeps changing the records of this release".to_owned()))
    }

    /// Returns `None` if another step follows.
    async fn perform(&mut self, step: Step) -> Result<Option<Outcome>, ChartProblem> {
        match step {
            Step::Rest => return Ok(Some(at_rest(&self.release.ledger, &self.wish))),
            Step::Hold => return Ok(Some(held(&self.release.ledger, &self.wish, None))),
            Step::Yield => {
                return Ok(Some((
                    ChartState::Progressing,
                    "waits for another run of Helm, for at most 30 minutes".to_owned(),
                )));
            }
            Step::Refuse => return Err(ChartProblem::Failed(self.release.refusal())),
            Step::Await(number) => return self.await_workloads(number).await,
            Step::Verify(number) => return Box::pin(self.verify(number)).await,
            Step::Recheck => self.recheck().await?,
            Step::Forget => self.forget().await?,
            Step::Mirror(number) => self.mirror(number).await?,
            Step::Discard(number) => self.discard(number).await?,
            Step::Revive(number) => self.revive(number).await?,
            Step::Rebase(number) => self.rebase(number).await?,
            Step::Forgive => self.note(|notes| notes.failure = None).await?,
            Step::Upgrade => Box::pin(self.upgrade()).await?,
            Step::Rollback(number) => Box::pin(self.roll_back(number)).await?,
            Step::Define => {
                let workspace = self.release.workspace(Vec::new(), None).await?;
                Box::pin(self.define(&workspace)).await?;
            }
            Step::EndConsent => self.release.store.delete_consent().await?,
            Step::Prune => self.prune().await?,
            Step::Uninstall => Box::pin(self.uninstall()).await?,
        }
        Ok(None)
    }

    async fn note(&mut self, change: impl FnOnce(&mut Notes)) -> Result<(), ApiError> {
        let mut notes = self.release.ledger.notes.clone();
        change(&mut notes);
        if notes != self.release.ledger.notes {
            self.release.store.write_notes(&notes).await?;
            self.release.ledger.notes = notes;
        }
        Ok(())
    }

    /// Notes those of these objects that belong to the release, so that they go after the next run.
    async fn remember(&mut self, names: &[ObjectName]) -> Result<(), ApiError> {
        let found = self.release.live.leaving(names, &[]).await?;
        self.note(|notes| {
            notes.leftovers.extend(found.iter().map(|(_, object)| objects::name_of(object)));
        })
        .await
    }

    async fn remember_own(&mut self, number: u32) -> Result<(), ChartProblem> {
        let names = objects::names(&self.release.own_objects(number).await?);
        Ok(self.remember(&names).await?)
    }

    async fn mirror(&mut self, number: u32) -> Result<(), ChartProblem> {
        warn!(
            chart = self.release.chart.setting,
            revision = number,
            "restoring a record of Helm that somebody has changed"
        );
        let record = self.release.store.own_record(number).await?;
        Ok(self.release.store.write_public(&record).await?)
    }

    /// A release whose objects all exist was not uninstalled, whatever its namespace says.
    async fn recheck(&mut self) -> Result<(), ChartProblem> {
        let last = self.release.ledger.own.last().map_or(0, |last| last.number);
        let names = objects::names(&self.release.own_objects(last).await?);
        let mut is_running = false;
        for name in &names {
            let Some((_, object)) = self.release.live.find(name).await? else {
                return self.forget().await;
            };
            is_running |= !is_kept_by_chart(&object);
        }
        if !is_running {
            return self.forget().await;
        }
        for later in self.release.ledger.public.iter().filter(|public| public.number > last) {
            self.release.store.delete_public(later.number).await?;
        }
        self.mirror(last).await
    }

    async fn forget(&mut self) -> Result<(), ChartProblem> {
        let names = self.release.present_names().await?;
        self.remember(&names).await?;
        self.note(|notes| {
            *notes = Notes { leftovers: notes.leftovers.clone(), ..Notes::default() }
        })
        .await?;
        Ok(self.release.store.delete_revisions(&self.release.ledger).await?)
    }

    async fn revive(&mut self, number: u32) -> Result<(), ChartProblem> {
        self.note(|notes| notes.is_dirty = true).await?;
        let record = self.release.store.own_record(number).await?;
        let record = blocking(move || record.with_status(DEPLOYED)).await?;
        Ok(self.release.store.write_record(&record).await?)
    }

    async fn discard(&mut self, number: u32) -> Result<(), ChartProblem> {
        let before = self.release.ledger.own.last().cloned();
        sleep(HANDOVER).await;
        self.release.read(self.now).await?;
        if self.release.ledger.own.last() != before.as_ref() {
            return Ok(());
        }
        warn!(
            chart = self.release.chart.setting,
            "deleting the revision of an interrupted run of Helm"
        );
        self.remember_own(number).await?;
        self.note(|notes| notes.is_dirty = true).await?;
        Ok(self.release.store.delete(number).await?)
    }

    /// Makes Muster's own rendering the record of a revision of 0.2.0, if both have the same objects. The contents of
    /// the objects may differ, because a template may draw random values.
    async fn verify(&mut self, number: u32) -> Result<Option<Outcome>, ChartProblem> {
        let theirs = self.release.public_release(number).await?;
        let stand_in = Record::stand_in(self.release.chart, number.saturating_sub(1), &theirs)
            .map_err(ChartProblem::Failed)?;
        let rendered = async {
            let workspace = self.release.workspace(vec![stand_in], None).await?;
            self.define(&workspace).await?;
            Ok(workspace.render().await?)
        };
        let json = match Box::pin(rendered).await {
            Ok(json) => json,
            // The release runs, so a registry that is away is no failure.
            Err(ChartProblem::Failed(why)) => {
                return Ok(Some((
                    ChartState::Deployed,
                    format!("Muster cannot verify its record yet: {why}"),
                )));
            }
            Err(waits) => return Err(waits),
        };
        let own = record::read::<Release>(json.as_bytes())
            .and_then(|own| own.objects())
            .map_err(ChartProblem::Failed)?;
        let names = |objects: &[_]| objects::names(objects).into_iter().collect::<BTreeSet<_>>();
        if !theirs.objects().is_ok_and(|objects| names(&objects) == names(&own)) {
            return self.rebase(number).await.map(|()| None);
        }
        let json = record::read(json.as_bytes()).map_err(ChartProblem::Failed)?;
        let mut record = Record::deployed(&self.release.chart.name, number, json)
            .map_err(ChartProblem::Failed)?;
        record.labels.extend(self.labels());
        self.release.store.write_record(&record).await?;
        info!(chart = self.release.chart.setting, "verified the record of a chart");
        Ok(None)
    }

    async fn rebase(&mut self, number: u32) -> Result<(), ChartProblem> {
        let stale: Vec<_> = self
            .release
            .ledger
            .own
            .iter()
            .filter(|own| own.is_pending() || self.release.ledger.is_foreign())
            .map(|own| own.number)
            .collect();
        if self.release.ledger.is_foreign() {
            self.note(|notes| *notes = Notes::default()).await?;
        }
        // A return to the good revision would also undo this one, which may be another version.
        let ledger = &self.release.ledger;
        if ledger.good().map(|good| &good.digest) != ledger.ahead().map(|theirs| &theirs.digest) {
            self.note(|notes| notes.good = None).await?;
        }
        let names = self.release.present_names().await?;
        self.remember(&names).await?;
        for number in stale {
            self.release.store.delete_own(number).await?;
        }
        let theirs = self.release.public_release(number).await?;
        let stand_in =
            Record::stand_in(self.release.chart, number, &theirs).map_err(ChartProblem::Failed)?;
        Ok(self.release.store.write_record(&stand_in).await?)
    }

    fn labels(&self) -> [(String, String); 2] {
        let run = format!("{:016x}", rand::random::<u64>());
        [
            (DIGEST_LABEL.to_owned(), self.wish.digest.clone().unwrap_or_default()),
            (RUN_LABEL.to_owned(), run),
        ]
    }

    /// Prepares a Helm that may change the cluster, and may lose the objects with these uids.
    async fn workspace(&mut self, consent: BTreeSet<String>) -> Result<Workspace, ChartProblem> {
        let records = self.release.own_records().await?;
        let guard = Guard::new(&mut self.release.live.client, consent);
        self.release.workspace(records, Some(guard)).await
    }

    /// Fetches the chart, and applies its `crds/`.
    async fn define(&mut self, workspace: &Workspace) -> Result<(), ChartProblem> {
        workspace.fetch().await?;
        let objects = workspace.definitions().await?;
        let mut guard =
            Guard::new(&mut self.release.live.client, self.release.ledger.consent.clone());
        let has_any = !objects.is_empty();
        self.note(|notes| notes.defined_for = has_any.then(String::new)).await?;
        definitions::apply(&mut self.release.live, &objects, &mut guard).await?;
        let digest = self.wish.digest.clone().filter(|_| has_any);
        let done = |notes: &mut Notes| {
            notes.defined_for = digest;
            notes.kept = guard.kept;
        };
        Ok(self.note(done).await?)
    }

    async fn upgrade(&mut self) -> Result<(), ChartProblem> {
        let before = self.release.ledger.own.last().map(|last| last.number);
        let workspace = self.workspace(self.release.ledger.consent.clone()).await?;
        self.define(&workspace).await?;
        let Err(problem) = workspace.upgrade(&self.labels()).await else {
            info!(chart = self.release.chart.setting, "installed a chart");
            let kept = workspace.kept().await;
            let is_first = before.is_none();
            let done = |notes: &mut Notes| {
                notes.is_dirty = false;
                notes.kept.extend(kept);
                notes.good.take_if(|_| is_first);
            };
            return Ok(self.note(done).await?);
        };
        self.release.read(self.now).await?;
        let last = self
            .release
            .ledger
            .own
            .last()
            .filter(|last| Some(last.number) > before && last.status == FAILED);
        // Without a revision, Helm has changed nothing.
        let Some(number) = last.map(|last| last.number) else { return Err(problem) };
        self.remember_own(number).await?;
        if before.is_none() {
            return Err(problem);
        }
        Ok(self.fail(problem.to_string()).await?)
    }

    /// Notes that the last revision has failed.
    async fn fail(&mut self, reason: String) -> Result<(), ApiError> {
        warn!(chart = self.release.chart.setting, reason, "the change of a chart has failed");
        let failure = Failure {
            digest: self.wish.digest.clone().unwrap_or_default(),
            attempt: self.wish.attempt,
            reason,
            returned_to: None,
        };
        self.note(|notes| notes.failure = Some(failure)).await
    }

    async fn roll_back(&mut self, number: u32) -> Result<(), ChartProblem> {
        // If this rollback fails too, the next one compares with its revision.
        let last = self.release.ledger.own.last().map_or(number, |last| last.number);
        self.remember_own(last).await?;
        let record = self.release.store.own_record(number).await?;
        let secrets = blocking(move || Ok(record.release()?.secrets())).await?;
        let mut workspace = self.workspace(BTreeSet::new()).await?;
        if let Err(problem) = workspace.roll_back(number, secrets).await {
            let reason =
                self.release.ledger.notes.failure.as_ref().map_or("", |failure| &failure.reason);
            return Err(ChartProblem::Failed(format!(
                "{reason}; the return to revision {number} has failed too: {problem}"
            )));
        }
        info!(
            chart = self.release.chart.setting,
            revision = number,
            "took the change of a chart back"
        );
        let kept = workspace.kept().await;
        let done = |notes: &mut Notes| {
            let failure = notes
                .failure
                .take()
                .map(|failure| Failure { returned_to: Some(number), ..failure });
            *notes = Notes { is_dirty: false, kept, failure, ..notes.clone() };
        };
        Ok(self.note(done).await?)
    }

    /// Deletes the leftovers that the last revision lacks.
    async fn prune(&mut self) -> Result<(), ChartProblem> {
        let mut staying = Vec::new();
        if let Some(last) = self.release.ledger.own.last() {
            // Here a manifest that cannot be read must not count as empty.
            let record = self.release.store.own_record(last.number).await?;
            staying = objects::names(&blocking(move || record.release()?.objects()).await?);
        }
        let ReleaseView { ledger, live, chart, .. } = &mut self.release;
        let mut guard = Guard::new(&mut live.client, ledger.consent.clone());
        let names: Vec<_> = ledger.notes.leftovers.iter().cloned().collect();
        for (path, object) in live.leaving(&names, &staying).await? {
            if !is_kept_by_chart(&object) && guard.allows_deletion(&path).await? {
                live.client.delete(&path).await?;
                info!(chart = chart.setting, object = %objects::name_of(&object), "deleted an object that has left its chart");
            }
        }
        let done = |notes: &mut Notes| {
            notes.leftovers.clear();
            notes.kept.append(&mut guard.kept);
        };
        Ok(self.note(done).await?)
    }

    /// Helm runs only the hooks of a record that is Muster's own.
    async fn uninstall(&mut self) -> Result<(), ChartProblem> {
        let names = self.release.present_names().await?;
        self.remember(&names).await?;
        let mut kept = BTreeSet::new();
        if !self.release.ledger.own.is_empty() && !self.release.ledger.is_foreign() {
            let workspace = self.workspace(self.release.ledger.consent.clone()).await?;
            workspace.uninstall().await?;
            kept = workspace.kept().await;
        }
        self.note(|notes| {
            *notes = Notes { leftovers: notes.leftovers.clone(), kept, ..Notes::default() }
        })
        .await?;
        self.release.store.delete_revisions(&self.release.ledger).await?;
        self.release.ledger.own.clear();
        self.prune().await?;
        info!(chart = self.release.chart.setting, "uninstalled a chart");
        Ok(())
    }

    async fn await_workloads(&mut self, number: u32) -> Result<Option<Outcome>, ChartProblem> {
        let ReleaseView { ledger, live, chart, inputs, .. } = &mut self.release;
        let names = ledger.own.last().map_or(&[][..], |last| &last.summary.workloads);
        let waited = if self.waited.0 == number { self.waited.1 } else { Duration::ZERO };
        let wait = Wait { now: self.now, waited, timeout: chart.timeout };
        let Some(delay) = workloads::check(&mut live.client, &chart.namespace, names, wait).await?
        else {
            let templates = self.release.own_objects(number).await?;
            definitions::hand_over(&mut self.release.live, &templates).await?;
            let done = |notes: &mut Notes| {
                notes.good = Some(number);
                notes.failure.take_if(|failure| failure.returned_to.is_none());
            };
            return Ok(self.note(done).await.map(|()| None)?);
        };
        let mut cause = reason::without(&delay.cause, &inputs.secrets);
        if cause.contains("REDACTED") {
            cause = format!("{cause} (`kubectl get events -n {}` has the values)", chart.namespace);
        }
        let reason =
            if cause.is_empty() { delay.subject } else { format!("{}: {cause}", delay.subject) };
        match (ledger.notes.failure.is_some(), delay.is_stuck) {
            (true, _) => Ok(Some(held(ledger, &self.wish, Some(&reason)))),
            (false, true) => Ok(self.fail(reason).await.map(|()| None)?),
            (false, false) => Ok(Some((ChartState::Progressing, reason))),
        }
    }
}

fn at_rest(ledger: &Ledger, wish: &Wish) -> Outcome {
    let state = if wish.digest.is_some() { ChartState::Deployed } else { ChartState::Uninstalled };
    (state, kept(&ledger.notes).unwrap_or_default())
}

fn kept(notes: &Notes) -> Option<String> {
    let all: Vec<_> = notes.kept.iter().cloned().collect();
    (!all.is_empty()).then(|| format!("Muster has not removed {}", short_list(&all)))
}

/// `unready`: the reason why the workloads are not ready now.
fn held(ledger: &Ledger, wish: &Wish, unready: Option<&str>) -> Outcome {
    const RETRY: &str = "to try again, change the entry or raise its `attempt`";
    let failure = ledger.notes.failure.clone().unwrap_or_default();
    if let Some(number) = failure.returned_to {
        let parts = [
            Some(failure.reason),
            Some(format!("Muster has returned to revision {number}")),
            kept(&ledger.notes),
            Some(RETRY.to_owned()),
        ];
        return (
            ChartState::RolledBack,
            parts.into_iter().flatten().collect::<Vec<_>>().join("; "),
        );
    }
    let why = match ledger.good() {
        None => "no earlier revision is known to be good",
        Some(_) if wish.rolls_back == Some(false) => "the entry has `rollback: false`",
        Some(_) => {
            "the release may have migrated its data, so it goes back only with `musterctl config rollback`"
        }
    };
    let next = if unready.is_some() { "Muster keeps waiting" } else { RETRY };
    (ChartState::Stalled, format!("{}; {why}; {next}", unready.unwrap_or(&failure.reason)))
}

/// Creates the namespace, and sets its level. Changes nothing else of one that exists.
async fn prepare_namespace(
    client: &mut KubernetesApiClient,
    chart: &HelmChart,
) -> Result<(), ApiError> {
    let found = client.ensure_namespace(&chart.namespace).await?;
    match &chart.pod_security {
        Some(level) if found.metadata.label(ENFORCE_LABEL) != &level[..] => {
            let path = format!("/api/v1/namespaces/{}", chart.namespace);
            client
                .change(
                    WriteVerb::Merge,
                    &path,
                    &json!({"metadata": {"labels": {ENFORCE_LABEL: level}}}),
                )
                .await
        }
        _ => Ok(()),
    }
}
