//! What a new version does to the objects of charts, as the dry run has found it.

use muster_messages::operator::object_change::Action;
use muster_messages::operator::{ChartConsent, ChartPreview, FieldChange, ObjectChange};
use muster_types::text::sanitize_within;
use serde::Serialize;
use similar::{ChangeTag, TextDiff};

/// Stands for a value that was not asked for.
const REDACTED: &str = "REDACTED";

/// Bytes of one line of the text.
const MAX_LINE: usize = 2048;

#[derive(Debug, Serialize)]
pub(super) struct ChartView {
    setting: String,
    release: String,
    values: Vec<FieldView>,
    objects: Vec<ObjectView>,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct ObjectView {
    object: String,
    /// `create`, `change`, `delete`, `keep` or `run`.
    action: &'static str,
    fields: Vec<FieldView>,
    more_fields: u32,
}

#[derive(Debug, Serialize)]
struct FieldView {
    path: String,
    before: Option<String>,
    after: Option<String>,
}

/// Returns a line for all that the charts would lose.
pub(super) fn removals(charts: &[ChartPreview]) -> impl Iterator<Item = String> {
    charts.iter().flat_map(|chart| {
        chart.losses.iter().map(|loss| format!("{} ({})", loss.description, chart.setting))
    })
}

/// Returns the consent to all of that.
pub(super) fn consents(charts: &[ChartPreview]) -> Vec<ChartConsent> {
    let consent = |chart: &ChartPreview| ChartConsent {
        setting: chart.setting.clone(),
        uids: chart.losses.iter().map(|loss| loss.uid.clone()).collect(),
    };
    charts.iter().filter(|chart| !chart.losses.is_empty()).map(consent).collect()
}

impl From<ChartPreview> for ChartView {
    fn from(chart: ChartPreview) -> Self {
        Self {
            setting: chart.setting,
            release: chart.release,
            values: chart.values.into_iter().map(FieldView::from).collect(),
            objects: chart.objects.into_iter().map(ObjectView::from).collect(),
        }
    }
}

impl From<ObjectChange> for ObjectView {
    fn from(change: ObjectChange) -> Self {
        let action = match change.action() {
            Action::Create => "create",
            Action::Change | Action::Unspecified => "change",
            Action::Delete => "delete",
            Action::Keep => "keep",
            Action::Run => "run",
        };
        let fields = change.fields.into_iter().map(FieldView::from).collect();
        Self { object: change.object, action, fields, more_fields: change.more_fields }
    }
}

impl From<FieldChange> for FieldView {
    fn from(FieldChange { path, before, after }: FieldChange) -> Self {
        Self { path, before, after }
    }
}

impl ChartView {
    /// Returns `None` if nothing is known to change.
    pub(super) fn text(&self) -> Option<String> {
        let mut lines = vec![format!("release {}{}:", self.release, self.summary())];
        if !self.values.is_empty() {
            lines.push("  ~ values".to_owned());
            lines.extend(self.values.iter().flat_map(FieldView::lines));
        }
        for ObjectView { object, action, fields, more_fields } in &self.objects {
            lines.push(match *action {
                "create" => format!("  + {object}"),
                "delete" => format!("  - {object}"),
                "keep" => format!("  = {object}  (leaves the release, and stays)"),
                "run" => format!("  > {object}  (a hook)"),
                _ => format!("  ~ {object}"),
            });
            lines.extend(fields.iter().flat_map(FieldView::lines));
            lines.extend((*more_fields > 0).then(|| format!("      and {more_fields} more")));
        }
        let shown: Vec<_> = lines.iter().map(|line| sanitize_within(line, MAX_LINE)).collect();
        (shown.len() > 1).then(|| shown.join("\n"))
    }

    fn summary(&self) -> String {
        let count = |(action, word)| {
            let number = self.objects.iter().filter(|object| object.action == action).count();
            (number > 0).then(|| format!("{number} {word}"))
        };
        let parts: Vec<_> = [("create", "new"), ("change", "changed"), ("delete", "deleted")]
            .into_iter()
            .filter_map(count)
            .collect();
        if parts.is_empty() { String::new() } else { format!(" ({})", parts.join(", ")) }
    }
}

impl FieldView {
    fn lines(&self) -> Vec<String> {
        let path = &self.path;
        let (sign, values) = match (self.before.as_deref(), self.after.as_deref()) {
            (None, after) => ('+', after.unwrap_or_default().to_owned()),
            (Some(before), None) => ('-', before.to_owned()),
            (Some(before), Some(after)) => ('~', format!("{before} -> {after}")),
        };
        if self.before.as_deref().or(self.after.as_deref()) == Some(REDACTED) {
            return vec![format!("      {sign} {path}")];
        }
        let text = |value: Option<&str>| {
            serde_json::from_str::<String>(value?).ok().filter(|text| text.contains('\n'))
        };
        let Some((before, after)) = text(self.before.as_deref()).zip(text(self.after.as_deref()))
        else {
            return vec![format!("      {sign} {path}: {values}")];
        };
        let diff = TextDiff::from_lines(&before, &after);
        let changed = diff.iter_all_changes().filter(|line| line.tag() != ChangeTag::Equal);
        let lines =
            changed.map(|line| format!("          {} {}", line.tag(), line.value().trim_end()));
        [format!("      ~ {path}:")].into_iter().chain(lines).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_field_shows_its_values_only_if_the_node_has_sent_them() {
        for (before, after, expected) in [
            (Some(REDACTED), Some(REDACTED), "~ a"),
            (None, Some(REDACTED), "+ a"),
            (Some("1"), Some("\"b\""), "~ a: 1 -> \"b\""),
            (Some("1"), None, "- a: 1"),
            (Some(r#""same\nold\n""#), Some(r#""same\nnew\n""#), "~ a: - old + new"),
        ] {
            let field = FieldView {
                path: "a".to_owned(),
                before: before.map(str::to_owned),
                after: after.map(str::to_owned),
            };
            assert_eq!(
                field.lines().iter().map(|line| line.trim()).collect::<Vec<_>>().join(" "),
                expected
            );
        }
    }
}
