//! The dry run of the charts that a new version changes, and the record of the operator's consent to their losses.

use std::time::Duration;

use muster_config::ClusterConfig;
use muster_kubernetes::helm::{
    self, Action, ChartProblem, FieldChange, ObjectChange, Preview, PreviewScope,
};
use muster_messages::operator::{self as wire, object_change};
use muster_types::kubernetes::HelmChart;
use muster_types::text::shorten;
use tokio::time::Instant;

use crate::kubernetes::chart_inputs;
use crate::operation_error::OperationError;
use crate::operations::context::{Caller, Operations};
use crate::process::clock;

/// Time limit for all charts, if the caller waits that long.
const TIMEOUT: Duration = Duration::from_mins(10);

/// Bytes of the changed fields in one reply, of one path, and of one value.
const MAX_BYTES: usize = 1 << 20;
const MAX_PATH: usize = 512;
const MAX_VALUE: usize = 32 << 10;

/// Most fields of one object. A new version of a CRD may change thousands.
const MAX_FIELDS: usize = 32;

/// The result of a dry run.
#[derive(Default)]
pub(super) struct ChartsPreview {
    pub(super) charts: Vec<wire::ChartPreview>,
    pub(super) problems: Vec<wire::NodeConfigStatus>,
}

/// Makes the messages of changed fields, while they fit into the reply.
struct FieldWriter {
    shows_secrets: bool,
    room: usize,
}

impl Operations {
    /// Runs Helm only for the entries that differ.
    pub(super) async fn preview_charts(
        &self,
        caller: &Caller,
        [old, new]: [&ClusterConfig; 2],
        only_losses: bool,
        shows_secrets: bool,
    ) -> ChartsPreview {
        let before = old.charts();
        let after = new.charts();
        let mut found = ChartsPreview::default();
        for chart in released(&before, &after) {
            let notice = format!(
                "the release {} keeps running, and Muster no longer manages it",
                chart.release()
            );
            found.add_problem(chart, notice, true);
        }
        let helm = self.node.status.get(|node| node.kubernetes.helm.clone());
        let mut changed = Vec::new();
        for chart in
            after.into_iter().filter(|chart| !before.iter().any(|old| runs_alike(old, chart)))
        {
            match chart_inputs::read(
                new,
                &chart,
                &self.node.name,
                self.participant.releases.store(),
            )
            .await
            {
                Ok(inputs) if helm.is_some() => changed.push((chart, inputs)),
                Ok(_) => found.add_unchecked(
                    &chart,
                    &format!("Kubernetes has not started on {}", self.node.name),
                ),
                Err(problem) => found.add_unchecked(&chart, &problem.to_string()),
            }
        }
        let Some(helm) = helm else { return found };
        let scope = PreviewScope {
            only_losses,
            awaits_kinds: new.manifests() != old.manifests(),
            now: clock::now_millis(),
            deadline: Instant::now() + caller.shorten(TIMEOUT),
        };
        let previews = helm::preview(&helm, &changed, scope).await;
        let mut writer = FieldWriter { shows_secrets, room: MAX_BYTES };
        for ((chart, _), preview) in changed.iter().zip(previews) {
            let old = before.iter().find(|old| old.name == chart.name);
            found.add(chart, old, preview, &mut writer);
        }
        found
    }

    /// Must precede the version, because the leader may run Helm at once.
    pub(super) async fn record_consents(
        &self,
        new: &ClusterConfig,
        consents: &[wire::ChartConsent],
    ) -> Result<(), OperationError> {
        for chart in new.charts() {
            let Some(consent) = consents.iter().find(|consent| consent.setting == chart.setting)
            else {
                continue;
            };
            let failed = |why: &str| {
                OperationError::refused(format!(
                    "{}: cannot record the consent: {why}\nnothing was changed",
                    chart.setting
                ))
            };
            let mut client =
                self.kubernetes_client().ok_or_else(|| failed("Kubernetes has not started"))?;
            let uids = consent.uids.iter().cloned().collect();
            helm::record_consent(&mut client, &chart, uids)
                .await
                .map_err(|error| failed(&error.to_string()))?;
        }
        Ok(())
    }
}

/// Returns the entries whose releases the new version no longer names.
fn released<'a>(before: &'a [HelmChart], after: &[HelmChart]) -> Vec<&'a HelmChart> {
    before
        .iter()
        .filter(|old| {
            old.source.is_some() && after.iter().all(|new| new.release() != old.release())
        })
        .collect()
}

/// Returns true if the new entry leads to no run of Helm that the old one would not.
fn runs_alike(old: &HelmChart, new: &HelmChart) -> bool {
    old.release() == new.release()
        && old.source == new.source
        && old.values == new.values
        && old.attempt == new.attempt
        && (old.adopts || !new.adopts)
}

impl ChartsPreview {
    fn add_problem(&mut self, chart: &HelmChart, message: String, harmless: bool) {
        let problems = vec![wire::ConfigProblem { path: chart.setting.clone(), message, harmless }];
        self.problems.push(wire::NodeConfigStatus {
            node: "cluster".to_owned(),
            problems,
            ..Default::default()
        });
    }

    fn add_unchecked(&mut self, chart: &HelmChart, why: &str) {
        let unreachable = format!("{}: {why}", chart.setting);
        self.problems.push(wire::NodeConfigStatus {
            node: "cluster".to_owned(),
            unreachable,
            ..Default::default()
        });
    }

    fn add(
        &mut self,
        chart: &HelmChart,
        old: Option<&HelmChart>,
        preview: Preview,
        writer: &mut FieldWriter,
    ) {
        match preview.problem {
            Some(ChartProblem::Failed(why)) => self.add_problem(chart, why, false),
            Some(ChartProblem::Waits(why)) => self.add_unchecked(chart, &why),
            None => {}
        }
        if let Some(notice) = preview.notice {
            self.add_problem(chart, notice, true);
        }
        let values = helm::changed_values(old.map_or("", |old| &old.values), &chart.values)
            .unwrap_or_else(|why| {
                self.add_unchecked(chart, &why);
                Vec::new()
            });
        let losses = preview.losses.into_iter();
        self.charts.push(wire::ChartPreview {
            setting: chart.setting.clone(),
            release: chart.release(),
            values: writer.fields(&values),
            objects: preview.objects.iter().map(|change| writer.object(change)).collect(),
            losses: losses
                .map(|loss| wire::ChartLoss { description: loss.description, uid: loss.uid })
                .collect(),
        });
    }
}

impl FieldWriter {
    fn object(&mut self, change: &ObjectChange) -> wire::ObjectChange {
        let action = match change.action {
            Action::Create => object_change::Action::Create,
            Action::Change => object_change::Action::Change,
            Action::Delete => object_change::Action::Delete,
            Action::Keep => object_change::Action::Keep,
            Action::Run => object_change::Action::Run,
        };
        let fields = self.fields(&change.fields[..change.fields.len().min(MAX_FIELDS)]);
        let more_fields = u32::try_from(change.fields.len() - fields.len()).unwrap_or(u32::MAX);
        wire::ObjectChange {
            object: change.object.to_string(),
            action: action.into(),
            fields,
            more_fields,
        }
    }

    fn fields(&mut self, changes: &[FieldChange]) -> Vec<wire::FieldChange> {
        let shows_secrets = self.shows_secrets;
        let text = |value: &serde_json::Value| {
            if shows_secrets {
                shorten(&value.to_string(), MAX_VALUE)
            } else {
                "REDACTED".to_owned()
            }
        };
        let write = |change: &FieldChange| {
            let field = wire::FieldChange {
                path: shorten(&change.path, MAX_PATH),
                before: change.before.as_ref().map(text),
                after: change.after.as_ref().map(text),
            };
            self.room = self.room.checked_sub(prost::Message::encoded_len(&field))?;
            Some(field)
        };
        changes.iter().map_while(write).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn charts(name: &str, fields: &str) -> Vec<HelmChart> {
        let text = format!(
            "cluster: {{helmCharts: {{{name}: {{chart: 'oci://a/b', version: 1.0.0, {fields}}}}}}}"
        );
        ClusterConfig::parse(&[("a".to_owned(), text)].into()).unwrap().charts()
    }

    #[test]
    fn only_a_change_that_runs_helm_is_rendered_and_a_moved_release_is_named() {
        let before = charts("web", "namespace: a");
        for (name, fields, is_rendered, is_released) in [
            ("web", "namespace: a, timeout: 1m, rollback: true", false, false),
            ("web", "namespace: a, values: {a: 1}", true, false),
            ("web", "namespace: a, attempt: 2", true, false),
            ("web", "namespace: a, adopt: true", true, false),
            ("web", "namespace: a, uninstall: true", true, false),
            ("web", "namespace: b", true, true),
            ("other", "namespace: a", true, true),
        ] {
            let after = charts(name, fields);
            assert_eq!(!runs_alike(&before[0], &after[0]), is_rendered, "{fields}");
            assert_eq!(released(&before, &after).len(), usize::from(is_released), "{fields}");
        }
    }
}
