//! The files of a chart's `crds/`. Helm applies them only at an installation, and Muster before each run.

use std::time::Duration;

use muster_kubernetes_objects::{Condition, Definition, Metadata};
use muster_types::kubernetes::HelmChart;
use serde::de::IgnoredAny;
use serde_json::{Value, json};
use tokio::time::{sleep, timeout};

use super::diff::FieldChange;
use super::guard::{self, Guard, Loss};
use super::ledger::{DIGEST_LABEL, short_digest};
use super::live::{Live, NAME_ANNOTATION, NAMESPACE_ANNOTATION, is_owner};
use super::objects::{ChartObject, DEFINITION};
use super::report::ChartProblem;
use super::schemas;
use crate::api::{ApiError, KubernetesApiClient, WriteVerb};

/// Time in which the API must serve a new kind, as for Helm.
const ESTABLISHED: Duration = Duration::from_mins(1);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// An object that differs from the cluster's.
struct Change {
    path: String,
    body: String,
    /// `None` for a new object.
    before: Option<Value>,
}

/// Returns `None` for an object that is applied already, or that the templates of another release have.
async fn change(live: &mut Live<'_>, object: &ChartObject) -> Result<Option<Change>, ChartProblem> {
    let unknown =
        || ChartProblem::Failed(format!("the API does not serve the kind of {}", object.name));
    let path = live.path(&object.name).await?.ok_or_else(unknown)?;
    let Some(metadata) = live.client.find_metadata(&path).await? else {
        return Ok(Some(Change { path, body: object.text.clone(), before: None }));
    };
    if !follows(live.chart, &metadata, &short_digest(&object.text)) {
        return Ok(None);
    }
    let before: Value = live.client.get(&path).await?;
    let body = schemas::with_stored_versions(&object.json, &before)
        .map_or_else(|| object.text.clone(), |json| json.to_string());
    Ok(Some(Change { path, body, before: Some(before) }))
}

fn follows(chart: &HelmChart, present: &Metadata, digest: &str) -> bool {
    let applied = present.annotation(DIGEST_LABEL);
    let is_of_other = applied.is_empty()
        && !present.annotation(NAME_ANNOTATION).is_empty()
        && !is_owner(chart, present);
    applied != digest && !is_of_other
}

/// Returns `None` for an object that stays as it is.
pub(super) async fn preview(
    live: &mut Live<'_>,
    object: &ChartObject,
) -> Result<Option<Effect>, ChartProblem> {
    let Some(Change { before, .. }) = change(live, object).await? else { return Ok(None) };
    let Some(before) = before else { return Ok(Some(Effect::Create)) };
    let after = schemas::with_stored_versions(&object.json, &before);
    let fields = schemas::changed_fields(&before, after.as_ref().unwrap_or(&object.json));
    let loss = guard::of_definition(&mut live.client, &before, &object.json).await?;
    Ok((!fields.is_empty() || object.name.kind != DEFINITION)
        .then_some(Effect::Change(fields, loss)))
}

pub(super) enum Effect {
    Create,
    Change(Vec<FieldChange>, Option<Loss>),
}

/// Applies the objects, and waits until the API serves their kinds.
pub(super) async fn apply(
    live: &mut Live<'_>,
    objects: &[ChartObject],
    guard: &mut Guard,
) -> Result<(), ChartProblem> {
    let mut applied = Vec::new();
    for object in objects {
        if let Some(Change { path, body, before }) = change(live, object).await? {
            if let Some(before) = before
                && !guard.allows_definition(&before, &object.json).await?
            {
                continue;
            }
            let sent = live.client.send::<IgnoredAny>(WriteVerb::ApplyAsHelm, &path, &body).await;
            sent.map_err(|error| named(object, error))?;
            applied.push((path, object));
        }
    }
    for (path, object) in applied {
        if object.name.kind == DEFINITION {
            let late = |_| {
                ChartProblem::Failed(format!(
                    "the API does not serve the kind of the {}",
                    object.name
                ))
            };
            timeout(ESTABLISHED, until_established(&mut live.client, &path))
                .await
                .map_err(late)??;
        }
        // With Helm's marks, a later version of the chart may have the object among its templates.
        let annotations = json!({
            DIGEST_LABEL: short_digest(&object.text),
            NAME_ANNOTATION: live.chart.name,
            NAMESPACE_ANNOTATION: live.chart.namespace,
        });
        let marks = json!({"metadata": {"annotations": annotations, "labels": {"app.kubernetes.io/managed-by": "Helm"}}});
        live.client.change(WriteVerb::Merge, &path, &marks).await?;
    }
    Ok(())
}

/// Removes Muster's mark from the definitions that have moved into these templates. Helm changes them from now on.
pub(super) async fn hand_over(
    live: &mut Live<'_>,
    templates: &[ChartObject],
) -> Result<(), ApiError> {
    for object in templates.iter().filter(|object| object.name.kind == DEFINITION) {
        let Some(path) = live.path(&object.name).await? else { continue };
        if live
            .client
            .find_metadata(&path)
            .await?
            .is_some_and(|present| !present.annotation(DIGEST_LABEL).is_empty())
        {
            let unmarked = json!({"metadata": {"annotations": {DIGEST_LABEL: null}}});
            live.client.change(WriteVerb::Merge, &path, &unmarked).await?;
        }
    }
    Ok(())
}

async fn until_established(client: &mut KubernetesApiClient, path: &str) -> Result<(), ApiError> {
    loop {
        let definition: Definition = client.get(path).await?;
        if Condition::find(&definition.status.conditions, "Established")
            .is_some_and(Condition::is_true)
        {
            return Ok(());
        }
        sleep(POLL_INTERVAL).await;
    }
}

fn named(object: &ChartObject, error: ApiError) -> ChartProblem {
    match ChartProblem::from(error) {
        ChartProblem::Failed(why) => {
            ChartProblem::Failed(format!("cannot apply the {}: {why}", object.name))
        }
        waits @ ChartProblem::Waits(_) => waits,
    }
}
