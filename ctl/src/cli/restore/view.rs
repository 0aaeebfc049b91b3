//! Output of `restore`: the plan, and the result.

use muster_messages::operator::access::Role;
use muster_messages::operator::{OperatorAccount, PlanRebuildReply, RebuildStage};
use muster_types::text::{sanitize, short_list};
use serde::Serialize;

use crate::cli::backup::open::OpenedBackup;
use crate::cli::backup::view::BackupView;
use crate::output::{Render, non_empty};

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct PlanView {
    backup: BackupView,
    /// The progress before this command.
    stage: &'static str,
    nodes: Vec<String>,
    /// Nodes of the backup whose name no machine has.
    lost_nodes: Vec<String>,
    operators: Vec<OperatorView>,
    skipped_operators: Vec<String>,
    replaces_config: bool,
    /// The keys whose rotation was under way.
    rotation: Option<String>,
}

#[derive(Debug, Serialize)]
struct OperatorView {
    name: String,
    role: String,
}

impl PlanView {
    pub(super) fn new(opened: &OpenedBackup, plan: &PlanRebuildReply) -> Self {
        let backup = BackupView::new(opened);
        let mut nodes = plan.members.clone();
        nodes.sort();
        let is_lost = |name: &&String| nodes.binary_search(name).is_err();
        let operator = |account: &OperatorAccount| OperatorView {
            name: sanitize(&account.name),
            role: Role::role_of(account.role).map_or_default(|role| role.to_string()),
        };
        Self {
            lost_nodes: backup.nodes.iter().filter(is_lost).cloned().collect(),
            backup,
            stage: match plan.stage() {
                RebuildStage::Unspecified | RebuildStage::Waiting => "waiting",
                RebuildStage::Begun => "begun",
                RebuildStage::Restored => "restored",
                RebuildStage::Finished => "finished",
            },
            nodes,
            operators: plan.operators.iter().filter(|it| !it.expired).map(operator).collect(),
            skipped_operators: plan.skipped_operators.iter().map(|name| sanitize(name)).collect(),
            replaces_config: plan.replaces_config,
            rotation: non_empty(plan.rotation.clone()),
        }
    }
}

impl Render for PlanView {
    fn text(&self) -> String {
        let mut lines = self.backup.lines();
        lines.push(format!("\nThe plan, for {}:", short_list(&self.nodes)));
        let operators = self.operators.iter().map(|it| format!("{} ({})", it.name, it.role));
        let operators: Vec<_> = operators.collect();
        lines.push(format!("- Give access to the operators {}.", operators.join(", ")));
        if !self.skipped_operators.is_empty() {
            let names = self.skipped_operators.join(", ");
            lines.push(format!(
                "  Not to {names}: an operator of the new cluster has that name or key."
            ));
        }
        lines.push(if self.replaces_config {
            "- Replace the present configuration by that of the backup.".to_owned()
        } else {
            "- Apply the configuration of the backup.".to_owned()
        });
        lines.push(
            "- Restore etcd and the keys of Kubernetes, and only then start pods.".to_owned(),
        );
        if !self.lost_nodes.is_empty() {
            let names = short_list(&self.lost_nodes);
            lines.push(format!(
                "- Delete the Nodes {names} and their pods: no machine has that name yet.\n  To keep a Node, let its machine join first."
            ));
        }
        lines.push(
            "No old machine answers. One that is only cut off could still write to volumes."
                .to_owned(),
        );
        lines.join("\n")
    }
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct RestoredView {
    #[serde(flatten)]
    pub(super) plan: PlanView,
    #[serde(rename = "started")]
    pub(super) is_started: bool,
    /// `None` if this command has not decided that.
    #[serde(rename = "continuesGitOps")]
    pub(super) continues_gitops: Option<bool>,
}

impl Render for RestoredView {
    fn prose(&self) -> String {
        if !self.is_started {
            return "The data are back, and Kubernetes waits. To start it: musterctl restore"
                .to_owned();
        }
        let mut lines = vec!["The cluster is rebuilt.".to_owned()];
        if self.continues_gitops == Some(false) {
            lines.push(
                "Its machines follow no MusterConfig object until `musterctl config resume`."
                    .to_owned(),
            );
        }
        lines.extend(self.plan.rotation.as_ref().map(|keys| {
            format!("A rotation was under way. To finish it: musterctl pki rotate {keys}")
        }));
        if !self.plan.backup.missing_images.is_empty() {
            let images = short_list(&self.plan.backup.missing_images);
            lines.push(format!("The backup has no images. Import these again with `musterctl image import`: {images}"));
        }
        lines.push("Next: musterctl kubeconfig".to_owned());
        lines.join("\n")
    }
}
