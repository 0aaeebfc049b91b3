//! The dry run: what a new entry would do to the objects of its release. It changes nothing.

use std::collections::{BTreeMap, BTreeSet};

use futures::{FutureExt as _, StreamExt as _, stream};
use muster_kubernetes_objects::ApiGroupList;
use muster_types::UnixMillis;
use muster_types::kubernetes::{HelmChart, ObjectName};
use tokio::time::{Instant, timeout_at};

use super::definitions::{self, Effect};
use super::diff::{self, FieldChange};
use super::guard::{self, Loss};
use super::inputs::{ChartInputs, Helm};
use super::ledger::{self, Revision};
use super::live::{Live, is_kept_by_chart};
use super::objects::{self, ChartObject, DEFINITION};
use super::process::Workspace;
use super::reason::{ErrorKind, HelmError};
use super::record::{self, Record, Release};
use super::release::ReleaseView;
use super::report::{ChartProblem, blocking};

/// Charts that are rendered at a time.
const AT_ONCE: usize = 4;

/// Most other releases that a notice names.
const MAX_NAMED: usize = 4;

#[derive(Debug, Clone, Copy)]
pub struct PreviewScope {
    /// A chart without a release is not rendered, because it has nothing to lose.
    pub only_losses: bool,
    /// The version changes a manifest or another chart, which may bring a kind.
    pub awaits_kinds: bool,
    pub now: UnixMillis,
    pub deadline: Instant,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Action {
    Create,
    Change,
    Delete,
    Keep,
    Run,
}

#[derive(Debug)]
pub struct ObjectChange {
    pub object: ObjectName,
    pub action: Action,
    pub fields: Vec<FieldChange>,
}

#[derive(Debug, Default)]
pub struct Preview {
    pub objects: Vec<ObjectChange>,
    pub losses: Vec<Loss>,
    pub notice: Option<String>,
    /// `Failed` refuses the change. `Waits` says why the cluster cannot tell yet.
    pub problem: Option<ChartProblem>,
}

struct Draft<'a> {
    release: ReleaseView<'a>,
    preview: Preview,
    /// The objects of `crds/`, and those of the templates.
    definitions: Vec<ChartObject>,
    rendered: Vec<ChartObject>,
    /// The Helm that could not render the chart for this cluster, and its reason.
    failed: Option<(Workspace, HelmError)>,
    /// The preview is complete, or cannot be completed.
    is_over: bool,
}

/// Returns a preview for each chart.
pub async fn preview(
    helm: &Helm,
    charts: &[(HelmChart, ChartInputs)],
    scope: PreviewScope,
) -> Vec<Preview> {
    let mut begun = Vec::new();
    for (chart, inputs) in charts {
        begun.push(Draft::new(ReleaseView::new(helm, chart, inputs)).begin(scope).boxed());
    }
    let drafts: Vec<_> = stream::iter(begun).buffered(AT_ONCE).collect().await;
    let mut coming = BTreeSet::new();
    if drafts.iter().any(|draft| draft.failed.is_some()) {
        let objects =
            drafts.iter().flat_map(|draft| draft.definitions.iter().chain(&draft.rendered));
        coming.extend(objects.flat_map(ChartObject::defined_versions));
    }
    let scope = PreviewScope { awaits_kinds: scope.awaits_kinds || charts.len() > 1, ..scope };
    let mut finished = Vec::new();
    for draft in drafts {
        finished.push(draft.finish(&coming, scope).boxed());
    }
    stream::iter(finished).buffered(AT_ONCE).collect().await
}

async fn in_time<T>(
    scope: PreviewScope,
    work: impl Future<Output = Result<T, ChartProblem>>,
) -> Result<T, ChartProblem> {
    let late = |_| {
        ChartProblem::Waits(
            "its dry run has not ended in time; a longer --timeout gives it more".to_owned(),
        )
    };
    timeout_at(scope.deadline, Box::pin(work)).await.map_err(late)?
}

/// Returns what is lost when this object of the templates is applied.
async fn losses_of_change(
    live: &mut Live<'_>,
    object: &ChartObject,
) -> Result<Vec<Loss>, ChartProblem> {
    let Some(path) = live.path(&object.name).await? else { return Ok(Vec::new()) };
    let client = &mut live.client;
    match object.name.kind.as_str() {
        "StatefulSet" => Ok(guard::of_scaling(client, &path, &object.text).await?),
        DEFINITION => match client.find(&path).await? {
            Some(present) => Ok(guard::of_definition(client, &present, &object.json)
                .await?
                .into_iter()
                .collect()),
            None => Ok(Vec::new()),
        },
        _ => Ok(Vec::new()),
    }
}

impl<'a> Draft<'a> {
    fn new(release: ReleaseView<'a>) -> Self {
        Self {
            release,
            preview: Preview::default(),
            definitions: Vec::new(),
            rendered: Vec::new(),
            failed: None,
            is_over: false,
        }
    }

    async fn begin(mut self, scope: PreviewScope) -> Self {
        if let Err(problem) = in_time(scope, self.render(scope)).await {
            self.preview.problem.get_or_insert(problem);
            self.is_over = true;
        }
        self
    }

    async fn finish(mut self, coming: &BTreeSet<String>, scope: PreviewScope) -> Preview {
        if self.is_over {
            return self.preview;
        }
        let finished = async {
            self.render_alone(coming, scope).await?;
            self.compare().await
        };
        let result = in_time(scope, finished).await;
        // A refusal outweighs a doubt.
        if !matches!(self.preview.problem, Some(ChartProblem::Failed(_))) {
            self.preview.problem = result.err().or(self.preview.problem);
        }
        self.preview
    }

    async fn render(&mut self, scope: PreviewScope) -> Result<(), ChartProblem> {
        self.release.read(scope.now).await?;
        let ReleaseView { ledger, chart, .. } = &self.release;
        let digest = ledger::digest(chart);
        if let Some(theirs) = ledger.installed().filter(|_| ledger.is_foreign()) {
            if chart.adopts {
                let description = format!(
                    "the values that the release {} has from its installation by hand",
                    chart.release()
                );
                self.preview.losses.push(Loss { description, uid: theirs.uid.clone() });
            } else {
                self.preview.problem = Some(ChartProblem::Failed(self.release.refusal()));
                self.is_over = digest.is_none();
            }
        }
        let Some(digest) = digest else { return self.look_for_release().await };
        let is_deployed = |last: Option<&Revision>| last.is_some_and(|last| last.deploys(&digest));
        let is_at_rest = is_deployed(ledger.own.last())
            && is_deployed(ledger.public.last())
            && !ledger.notes.is_dirty
            && !ledger.notes.has_other_definitions(&digest);
        self.is_over = is_at_rest || scope.only_losses && ledger.installed().is_none();
        if self.is_over {
            return Ok(());
        }
        let records = self.base().await?;
        let workspace = self.release.workspace(records, None).await?;
        workspace.fetch().await?;
        let (definitions, json) = tokio::join!(workspace.definitions(), workspace.render());
        match json {
            Ok(json) => {
                self.rendered =
                    blocking(move || record::read::<Release>(json.as_bytes())?.objects()).await?;
            }
            Err(error) if definitions.is_err() => return Err(error.into()),
            Err(error) => self.failed = Some((workspace, error)),
        }
        self.definitions = definitions?;
        Ok(())
    }

    /// Returns the record from which Helm would upgrade. The earlier ones do not matter, and may be large.
    async fn base(&mut self) -> Result<Vec<Record>, ChartProblem> {
        let ledger = &self.release.ledger;
        if let Some(theirs) = ledger.ahead() {
            let stand_in = Record::stand_in(self.release.chart, theirs.number, &Release::default());
            return Ok(vec![stand_in.map_err(ChartProblem::Failed)?]);
        }
        match ledger.installed().and(ledger.deployed()).map(|deployed| deployed.number) {
            Some(number) => Ok(vec![self.release.store.own_record(number).await?]),
            None => Ok(Vec::new()),
        }
    }

    /// Says so if an uninstall finds no release.
    async fn look_for_release(&mut self) -> Result<(), ChartProblem> {
        let ReleaseView { ledger, chart, live, .. } = &mut self.release;
        if ledger.installed().is_some() {
            return Ok(());
        }
        let path = format!(
            "/api/v1/secrets?labelSelector=owner%3Dhelm,status%3Ddeployed,name%3D{}",
            chart.name
        );
        let others = live.client.list_metadata(&path).await?.items;
        let others: BTreeSet<_> = others
            .iter()
            .map(|record| format!("; {}/{} keeps running", record.metadata.namespace, chart.name))
            .collect();
        let others: String = others.into_iter().take(MAX_NAMED).collect();
        self.preview.notice =
            Some(format!("there is no release {} to uninstall{others}", chart.release()));
        Ok(())
    }

    /// Renders without the cluster, if the chart may have failed only for kinds that this version brings.
    async fn render_alone(
        &mut self,
        coming: &BTreeSet<String>,
        scope: PreviewScope,
    ) -> Result<(), ChartProblem> {
        let Some((workspace, HelmError { kind, reason: why })) = self.failed.take() else {
            return Ok(());
        };
        let lacks_kind = kind == ErrorKind::UnknownKind;
        let may_pass =
            lacks_kind && scope.awaits_kinds || !coming.is_empty() && kind != ErrorKind::Other;
        if !may_pass {
            return Err(ChartProblem::Failed(why));
        }
        let served: ApiGroupList = self.release.live.client.get("/apis").await?;
        let served = served
            .groups
            .into_iter()
            .flat_map(|group| group.versions)
            .map(|version| version.group_version);
        let versions: Vec<_> = served.chain(coming.iter().cloned()).collect();
        self.rendered = match workspace
            .render_alone(&versions, self.release.ledger.installed().is_some())
            .await
        {
            Ok(objects) => objects,
            // Helm looks for the kinds last, so the templates are right, and need the cluster.
            Err(_) if lacks_kind => return Err(ChartProblem::Waits(why)),
            Err(_) => return Err(ChartProblem::Failed(why)),
        };
        let mut is_certain = lacks_kind;
        for name in objects::names(&self.rendered) {
            let is_coming = coming.contains(&format!("{}/{}", name.api_version, name.kind));
            is_certain &= is_coming || self.release.live.path(&name).await?.is_some();
        }
        if !is_certain && lacks_kind && !scope.awaits_kinds {
            return Err(ChartProblem::Failed(why));
        }
        if !is_certain {
            self.preview.problem.get_or_insert(ChartProblem::Waits(why));
        }
        Ok(())
    }

    async fn compare(&mut self) -> Result<(), ChartProblem> {
        let is_installed = self.release.ledger.installed().is_some();
        let mut own = Vec::new();
        if is_installed {
            own = self.release.deployed_objects().await?;
        }
        let foreign = self.release.foreign_objects().await?;
        let ReleaseView { ledger, live, chart, .. } = &mut self.release;
        let Preview { objects: changes, losses, .. } = &mut self.preview;
        let mut add = |object: ObjectName, action: Action, fields: Vec<FieldChange>| {
            changes.push(ObjectChange { object, action, fields });
        };
        for object in &self.definitions {
            match definitions::preview(live, object).await? {
                Some(Effect::Create) => {
                    add(live.identity(&object.name).await?, Action::Create, Vec::new());
                }
                Some(Effect::Change(fields, loss)) => {
                    losses.extend(loss);
                    add(live.identity(&object.name).await?, Action::Change, fields);
                }
                None => {}
            }
        }
        let mut before = BTreeMap::new();
        for object in own.iter().chain(&foreign).filter(|object| !object.is_hook()) {
            before.insert(live.identity(&object.name).await?, &object.json);
        }
        for object in self.rendered.iter().filter(|object| !object.is_hook()) {
            let name = live.identity(&object.name).await?;
            let fields = before.get(&name).map(|old| diff::fields(old, &object.json));
            if fields.as_ref().is_none_or(|fields| !fields.is_empty()) || name.kind == "StatefulSet"
            {
                losses.extend(losses_of_change(live, object).await?);
            }
            match fields {
                None => add(name, Action::Create, Vec::new()),
                Some(fields) if fields.is_empty() => {}
                Some(fields) => add(name, Action::Change, fields),
            }
        }
        let mut names = [objects::names(&own), objects::names(&foreign)].concat();
        names.extend(ledger.notes.leftovers.iter().cloned());
        let staying = [objects::names(&self.rendered), objects::names(&self.definitions)].concat();
        for (_, object) in live.leaving(&names, &staying).await? {
            if is_kept_by_chart(&object) {
                add(objects::name_of(&object), Action::Keep, Vec::new());
            } else {
                losses.extend(guard::of_deletion(&mut live.client, &object).await?);
                add(objects::name_of(&object), Action::Delete, Vec::new());
            }
        }
        let (hooks, event) = match chart.source {
            Some(_) => (&self.rendered[..], if is_installed { "upgrade" } else { "install" }),
            None => (&own[..], "delete"),
        };
        for hook in hooks.iter().filter(|object| object.runs_at(event)) {
            add(live.identity(&hook.name).await?, Action::Run, Vec::new());
        }
        Ok(())
    }
}
