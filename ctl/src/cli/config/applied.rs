//! The result of a new version or of its dry run, and the steps after it.

use muster_config::{
    CLUSTER_CONFIG, ChangeImpact, FieldDefinition, RestartTarget, managed_elsewhere,
};
use muster_messages::operator::{ApplyConfigReply, ChartConsent, ConfigChange, ConfigChanges};
use muster_types::text::short_list;
use serde::Serialize;

use super::chart_changes::{self, ChartView};
use super::error::ApplyError;
use super::options::{ApplyOptions, Mode};
use super::status::{take_warnings, wait_until_applied};
use crate::cli::confirm::list_removals;
use crate::cli::failure::CommandFailure;
use crate::cli::rollout::PowerCommand;
use crate::client::ApiClient;
use crate::output::{Printer, Render, non_empty};

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Applied {
    pub(super) version: u64,
    pub(super) changed: bool,
    dry_run: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) confirm_within_ms: Option<u64>,
    changes: Vec<ChangesView>,
    charts: Vec<ChartView>,
    /// The consent to all that the charts would lose.
    #[serde(skip)]
    pub(super) consents: Vec<ChartConsent>,
    /// All that needs consent.
    pub(super) removals: Vec<String>,
    unused_patches: Vec<String>,
    problems: Vec<String>,
    /// The problems, without the settings that only have no effect.
    #[serde(skip)]
    pub(super) failures: Vec<String>,
    /// The problems that a dry run before the change has found.
    warnings: Vec<String>,
    /// The reasons why nodes have not checked a dry run, or new flags.
    unchecked: Vec<String>,
}

impl Applied {
    pub(super) fn new(reply: ApplyConfigReply, dry_run: bool) -> Self {
        let ApplyConfigReply {
            version,
            changed,
            changes,
            unused_patches,
            problems: nodes,
            charts,
            ..
        } = reply;
        let (mut problems, mut failures, mut unchecked) = (Vec::new(), Vec::new(), Vec::new());
        for mut node in nodes {
            let warnings = take_warnings(&mut node);
            let lines = node.problems.iter();
            let lines = lines.map(|one| format!("{}: {}: {}", node.node, one.path, one.message));
            problems.extend(lines.clone().chain(warnings));
            failures.extend(lines);
            unchecked.extend(non_empty(node.unreachable));
        }
        Self {
            version,
            changed,
            dry_run,
            confirm_within_ms: None,
            changes: changes.into_iter().map(ChangesView::from).collect(),
            consents: chart_changes::consents(&charts),
            charts: charts.into_iter().map(ChartView::from).collect(),
            removals: Vec::new(),
            unused_patches,
            problems,
            failures,
            warnings: Vec::new(),
            unchecked,
        }
    }

    /// Adds what only the dry run before the change has found.
    pub(super) fn after(self, preview: Self) -> Self {
        let mut warnings = preview.problems;
        warnings.retain(|warning| !self.problems.contains(warning));
        let unchecked = if self.unchecked.is_empty() { preview.unchecked } else { self.unchecked };
        Self { removals: preview.removals, charts: preview.charts, warnings, unchecked, ..self }
    }

    fn settings(&self) -> impl Iterator<Item = &ChangeView> {
        self.changes.iter().flat_map(|group| &group.settings)
    }

    /// Fails if the changes are to be staged, and one takes effect at once.
    pub(super) fn check_mode(&self, mode: Mode) -> Result<(), ApplyError> {
        let live = self.settings().find(|change| mode == Mode::Staged && change.is_live());
        live.map_or(Ok(()), |live| Err(ApplyError::NotStaged(live.path.clone())))
    }

    /// Returns the changes of each node and of each chart, as text.
    pub(super) fn changes(&self) -> String {
        self.sections().collect::<Vec<_>>().join("\n")
    }

    fn sections(&self) -> impl Iterator<Item = String> {
        self.changes
            .iter()
            .map(ChangesView::text)
            .chain(self.charts.iter().filter_map(ChartView::text))
    }

    /// Shows it, then waits and reboots as the options say. Fails if a dry run has found problems.
    pub(super) async fn finish(
        &self,
        api: &mut ApiClient,
        options: &ApplyOptions,
        out: &mut Printer<'_>,
    ) -> Result<(), CommandFailure> {
        out.show_before_verdict(self)?;
        if self.dry_run {
            return if self.failures.is_empty() {
                Ok(())
            } else {
                Err(ApplyError::Problems.into())
            };
        }
        if options.safety.wait || options.mode == Mode::Reboot {
            let (mut only, mut which) = (None, "");
            if !options.safety.wait {
                let members = api.selected_members("find the nodes").await?;
                only = Some(members.into_iter().map(|member| member.name).collect());
                which = " to reboot";
            }
            let changed: Vec<_> = self.settings().map(|change| change.path.as_str()).collect();
            wait_until_applied(api, self.version, &changed, only.as_ref(), options.safety.timeout)
                .await?;
            out.note(&format!("Every node{which} has applied version {}.", self.version));
        }
        if options.safety.wait && !self.failures.is_empty() {
            return Err(ApplyError::NotWorking(self.version).into());
        }
        if options.mode == Mode::Reboot {
            PowerCommand::plain_reboot().run(api, out).await?;
        }
        Ok(())
    }
}

#[derive(Debug, Serialize)]
struct ChangesView {
    nodes: Vec<String>,
    settings: Vec<ChangeView>,
}

#[derive(Debug, Serialize)]
struct ChangeView {
    path: String,
    before: Option<String>,
    after: Option<String>,
    /// The unit that must restart; `None` for a change while the node runs.
    restarts: Option<String>,
}

impl From<ConfigChanges> for ChangesView {
    fn from(changes: ConfigChanges) -> Self {
        let setting = |ConfigChange { path, before, after, restarts }| ChangeView {
            path,
            before,
            after,
            restarts: non_empty(restarts),
        };
        Self { nodes: changes.nodes, settings: changes.changes.into_iter().map(setting).collect() }
    }
}

impl ChangesView {
    fn text(&self) -> String {
        let settings = self.settings.iter().map(ChangeView::text).collect::<Vec<_>>().join("\n");
        format!("{}:\n{settings}", short_list(&self.nodes))
    }
}

impl ChangeView {
    fn is_live(&self) -> bool {
        let waits = |field: &FieldDefinition| {
            // For a unit of Kubernetes, `restarts` is more exact than the field.
            self.path.starts_with(field.path())
                && !matches!(
                    field.disturbs(),
                    ChangeImpact::Live | ChangeImpact::Restart(RestartTarget::Kubernetes(_))
                )
        };
        self.restarts.is_none() && !CLUSTER_CONFIG.fields().any(waits)
    }

    fn text(&self) -> String {
        let Self { path, before, after, restarts } = self;
        let effect = match restarts {
            Some(unit) if unit == muster_config::MACHINE => {
                "needs a reboot of Muster OS".to_owned()
            }
            Some(unit) => format!("needs a restart of {unit}"),
            None if !self.is_live() => "only for an installation".to_owned(),
            None if managed_elsewhere(path).is_some() => {
                "live on Muster OS, elsewhere managed by the host".to_owned()
            }
            None => "live".to_owned(),
        };
        match (before.as_deref().map(one_line), after.as_deref().map(one_line)) {
            (None, Some(after)) => format!("  + {path}: {after}  ({effect})"),
            (Some(before), None) => format!("  - {path}: {before}  ({effect})"),
            // Both are redacted.
            (before, after) if before == after => format!("  ~ {path}  ({effect})"),
            (before, after) => {
                let [before, after] = [before, after].map(Option::unwrap_or_default);
                format!("  ~ {path}: {before} -> {after}  ({effect})")
            }
        }
    }
}

fn one_line(value: &str) -> String {
    value.replace('\n', ", ")
}

impl Render for Applied {
    fn text(&self) -> String {
        let problems = self.problems.iter().chain(&self.warnings);
        // The failures of a real change have been printed as warnings.
        let problems = problems.filter(|one| self.dry_run || !self.failures.contains(one));
        let problems = problems.map(|problem| format!("! {problem}"));
        let removals = (!self.removals.is_empty()).then(|| list_removals(&self.removals));
        self.sections().chain(removals).chain(problems).collect::<Vec<_>>().join("\n")
    }

    fn prose(&self) -> String {
        let Self { version, changed, dry_run, confirm_within_ms, changes, unused_patches, .. } =
            self;
        let mut lines: Vec<_> =
            self.unchecked.iter().map(|why| format!("Not checked: {why}")).collect();
        if !unused_patches.is_empty() {
            lines.push(format!(
                "No node is selected by the patch at {}.",
                unused_patches.join(", ")
            ));
        }
        lines.push(match (dry_run, changed) {
            (true, _) if changes.is_empty() => "No node would change.".to_owned(),
            (true, _) => format!("Nothing was changed; version {version} is current."),
            (false, false) => format!("Nothing to do: this is version {version}, the current one."),
            (false, true) => {
                format!("Version {version} is current; see `musterctl config status`.")
            }
        });
        if (self.failures.is_empty() || !dry_run)
            && changes
                .iter()
                .flat_map(|group| &group.settings)
                .any(|change| change.restarts.is_some())
        {
            lines.push("No unit restarts before you run `musterctl config rollout`.".to_owned());
        }
        if let Some(time) = confirm_within_ms {
            let time = crate::clock::format_span(*time);
            lines.push(format!(
                "Version {version} is reverted in {time} unless you run `musterctl config confirm {version}`."
            ));
        }
        lines.join("\n")
    }
}

#[cfg(test)]
mod tests {
    use muster_messages::operator::{ConfigProblem, NodeConfigStatus};

    use super::*;

    #[test]
    fn a_live_change_is_not_staged_and_a_setting_without_effect_is_no_failure() {
        let change = ConfigChange { path: "machine.nodeLabels.a".to_owned(), ..Default::default() };
        let problems = [("is idle", true), ("the kernel has no such parameter", false)].map(
            |(message, harmless)| ConfigProblem {
                path: "a".to_owned(),
                message: message.to_owned(),
                harmless,
            },
        );
        let reply = ApplyConfigReply {
            changes: vec![ConfigChanges { nodes: Vec::new(), changes: vec![change] }],
            problems: vec![NodeConfigStatus { problems: problems.into(), ..Default::default() }],
            ..Default::default()
        };
        let live = Applied::new(reply, true);
        assert!(matches!(live.check_mode(Mode::Staged), Err(ApplyError::NotStaged(_))));
        live.check_mode(Mode::Auto).unwrap();
        assert_eq!((live.problems.len(), live.failures.len()), (2, 1));
    }
}
