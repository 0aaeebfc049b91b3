//! The configuration as talosctl has it, with one document for each node: `patch machineconfig`, and `apply-config`
//! on members. A change of `machine` is stored as the node's own patch, one of `cluster` for all nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use clap::Args;
use muster_config::{
    ClusterConfig, ListRule, NodeDocument, SourceNode, SourcePlace, difference, merge_patch,
    set_node_patch, shared_document,
};
use muster_messages::operator::Member;
use muster_types::{ConfigFiles, NodeName, Role};
use serde_json::{Value, json};

use super::fetch::{StoredFiles, name_and_role};
use super::old_values;
use super::options::ApplyOptions;
use super::patch::{base, checked};
use super::removals::NodeFileValues;
use super::review::{concerned_node_files, review_and_apply};
use super::talos::documents::role_of;
use super::talos::finding::{Finding, NOT_CONVERTED, NOT_NEEDED};
use super::talos::inherit::{kept_items, overlay, still_inherited};
use super::talos::layer::{Layer, LayerError, apply_keeping_directives};
use super::talos::merge::{merge, remove_directives, yaml};
use super::talos::settings::{self, Fields, nest};
use crate::cli::config_files::reject_blanks;
use crate::cli::confirm::{ConfirmError, has_terminal};
use crate::cli::failure::CommandFailure;
use crate::cli::secret_sources::{SecretSources, SecretsOption};
use crate::client::{ApiClient, CallError};
use crate::output::{Printer, print_notice, print_notices};
use muster_types::text::{short_lines, short_list};

/// Patch the configuration of the nodes of --node, or of all, as talosctl does: lists are appended to
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  \
    musterctl patch machineconfig -n worker-1 -p @sysctls.yaml -p @labels.yaml\n  \
    musterctl patch mc -p 'machine: {files: [{path: /etc/motd, $patch: delete}]}' --yes\n  \
    musterctl patch mc -n cp-1 -p '[{\"op\": \"remove\", \"path\": \"/machine/nodeLabels/zone\"}]' --yes")]
#[group(id = "change", required = true, multiple = true, args = ["patch", "patch_file"])]
pub(crate) struct PatchMachine {
    /// The resource
    #[arg(value_name = "RESOURCE", value_parser = ["machineconfig", "mc"])]
    _resource: String,
    /// Strategic merge patch or JSON patch, or @FILE; may be repeated
    #[arg(short, long, value_name = "PATCH", allow_hyphen_values = true)]
    patch: Vec<String>,
    /// File with a patch, or - for standard input; it comes first
    #[arg(short = 'f', long, alias = "file", value_name = "PATH")]
    patch_file: Option<PathBuf>,
    #[command(flatten)]
    secrets: SecretsOption,
    #[command(flatten)]
    options: ApplyOptions,
}

/// A member that `--node` selects.
pub(super) struct ConfiguredNode {
    pub(super) name: NodeName,
    role: Role,
    cluster: String,
}

pub(super) async fn targets(api: &mut ApiClient) -> Result<Vec<ConfiguredNode>, CallError> {
    let members = api.selected_members("find the nodes").await?;
    let target = |member: &Member| {
        let (name, role) = name_and_role(member)?;
        Some(ConfiguredNode { name, role, cluster: api.context().description.cluster_name.clone() })
    };
    let targets: Option<_> = members.iter().map(target).collect();
    targets.ok_or_else(|| api.invalid_reply("a member has no name or no role"))
}

impl PatchMachine {
    pub(crate) async fn run(
        self,
        api: &mut ApiClient,
        out: &mut Printer<'_>,
    ) -> Result<(), CommandFailure> {
        let mut sources = self.secrets.sources();
        let file = self
            .patch_file
            .map(|path| Layer::read(&path, &mut sources)?.not_empty())
            .transpose()?;
        let layers: Vec<_> =
            file.into_iter().chain(Layer::of_arguments(&self.patch, &mut sources)?).collect();
        reject_blanks(layers.iter().flat_map(Layer::documents))?;
        let layers: Vec<_> = layers.iter().collect();
        let targets = if api.has_target_node() { targets(api).await? } else { Vec::new() };
        let (before, options) = base(api, self.options).await?;
        let stored_config = ClusterConfig::unchecked(&before.files);
        let mut change = DraftVersion::of(&before);
        change.patch(&targets, &layers, &BTreeMap::new())?;
        // The patch may append to a list of node.yaml, or delete one of its items. Only the node knows these.
        let is_usable =
            |config: ClusterConfig| config.new_idle_deletions(&stored_config).is_empty();
        if ClusterConfig::parse(&change.files).is_ok_and(is_usable) {
            let node_files = concerned_node_files(api, &change.files, &options).await?;
            change = DraftVersion::of(&before);
            change.patch(&targets, &layers, &node_files)?;
        }
        change.reject_losses()?;
        change.send(api, &options, out).await
    }
}

/// Returns the files in which a node has the document of this file.
pub(super) fn with_document(
    before: &StoredFiles,
    target: &ConfiguredNode,
    path: &Path,
) -> Result<ConfigFiles, CommandFailure> {
    let mut change = DraftVersion::of(before);
    let layer = Layer::read(path, &mut SecretSources::none())?.not_empty()?;
    reject_blanks(layer.documents())?;
    change.patch_node(target, &target.settings(before), stored(&json!({})), &[&layer])?;
    change.reject_losses()?;
    change.finish()
}

/// Makes the first layer, with the others as its patches, the patch of each member that `--node` selects.
pub(crate) async fn apply_to_members(
    api: &mut ApiClient,
    layers: &[Layer],
    options: ApplyOptions,
    out: &mut Printer<'_>,
) -> Result<(), CommandFailure> {
    reject_blanks(layers.iter().flat_map(Layer::documents))?;
    let targets = targets(api).await?;
    let (before, options) = base(api, options).await?;
    let mut change = DraftVersion::of(&before);
    change.replace(&targets, &layers.iter().collect::<Vec<_>>())?;
    let lost = lines(&change.findings, NOT_CONVERTED);
    print_notices(lost.iter().map(|line| format!("not applied: {line}")));
    for line in &change.kept {
        print_notice(line);
    }
    if change.is_wider && !options.is_confirmed() {
        let old = old_values::find(api, &before.files, &change.files).await?;
        report_old_values(&old, &options)?;
    }
    change.send(api, &options, out).await
}

/// Fails if a document sets old values again, and no question will follow. A terminal gets one for any change of `cluster`.
fn report_old_values(paths: &[String], options: &ApplyOptions) -> Result<(), ConfirmError> {
    if paths.is_empty() {
        return Ok(());
    }
    let reason = format!(
        "for all nodes, the document may set an earlier value of {} again (`musterctl config history`)",
        short_list(paths)
    );
    if !options.dry_run && !has_terminal() {
        return Err(ConfirmError::NoTerminal { reason });
    }
    print_notice(&reason);
    Ok(())
}

/// Returns the findings with this result, each once, in the order of the files.
fn lines(findings: &[Finding], result: &str) -> Vec<String> {
    let found: BTreeSet<_> = findings.iter().filter(|one| one.result == result).collect();
    found.into_iter().map(ToString::to_string).collect()
}

impl ConfiguredNode {
    /// The fields of a document that no version of the configuration changes.
    fn identity(&self) -> [(&'static str, String); 3] {
        [
            ("machine.type", self.role.to_string().replace('-', "")),
            ("machine.network.hostname", self.name.to_string()),
            ("cluster.clusterName", self.cluster.clone()),
        ]
    }

    /// Returns the effective configuration.
    pub(super) fn document(&self, stored: &StoredFiles) -> Value {
        self.with_identity(&self.settings(stored))
    }

    fn with_identity(&self, settings: &NodeDocument) -> Value {
        let identity = self.identity().map(|(path, value)| (path.to_owned(), value.into()));
        nest(settings.effective(), &identity.into())
    }

    fn settings(&self, stored: &StoredFiles) -> NodeDocument {
        NodeDocument::of(&stored.files, &self.name, self.role, stored.rule)
    }

    /// Removes the fields of [`Self::identity`], and reports those that differ.
    fn take_identity(&self, root: &mut SourceNode, findings: &mut Vec<Finding>) {
        for (path, own) in self.identity() {
            let Some(node) = root.take(path).filter(|node| !node.is_empty()) else { continue };
            let text = node.text().unwrap_or_default();
            let is_same = match path {
                "machine.type" => role_of(text) == Some(self.role),
                _ => text.split('.').next() == Some(own.as_str()),
            };
            if !is_same {
                let why = format!("it is {own} on {}, and a member cannot change it", self.name);
                findings.push(Finding::new(&node.place, NOT_CONVERTED, &why));
            }
        }
    }
}

/// A new version in the making.
struct DraftVersion<'a> {
    before: &'a StoredFiles,
    files: ConfigFiles,
    findings: Vec<Finding>,
    /// A document for some nodes has changed the section `cluster`.
    is_wider: bool,
    /// Lines about the items in `cluster` that stay although the document lacks them.
    kept: BTreeSet<String>,
}

impl<'a> DraftVersion<'a> {
    fn of(before: &'a StoredFiles) -> Self {
        Self {
            before,
            files: before.files.clone(),
            findings: Vec::new(),
            is_wider: false,
            kept: BTreeSet::new(),
        }
    }

    /// Patches the documents of these nodes; without any, the one of all nodes. Each begins with its `node_files`.
    fn patch(
        &mut self,
        targets: &[ConfiguredNode],
        layers: &[&Layer],
        node_files: &BTreeMap<String, NodeFileValues>,
    ) -> Result<(), LayerError> {
        if targets.is_empty() {
            let before = shared_document(&self.before.files);
            let mut root = with_fields(&before, common_fields(node_files)?);
            self.apply(&mut root, layers);
            settings::reduce(&mut root, &mut self.findings);
            return self.merge(difference(&before, &root.json(), ListRule::Replace));
        }
        let unknown = NodeFileValues::default();
        for target in targets {
            let own = node_files.get(target.name.as_str()).unwrap_or(&unknown);
            let document = target.settings(self.before).over_node_file(&own.merged);
            let start = with_fields(&target.with_identity(&document), Some(&own.replaced));
            self.patch_node(target, &document, start, layers)?;
        }
        Ok(())
    }

    fn apply(&mut self, root: &mut SourceNode, layers: &[&Layer]) {
        apply_keeping_directives(root, layers, &mut self.findings);
        if !self.before.rule.merges() {
            remove_directives(root);
        }
    }

    /// Makes `root` with the layers the document of a node.
    fn patch_node(
        &mut self,
        target: &ConfiguredNode,
        document: &NodeDocument,
        mut root: SourceNode,
        layers: &[&Layer],
    ) -> Result<(), LayerError> {
        self.apply(&mut root, layers);
        reject_patches(&root)?;
        target.take_identity(&mut root, &mut self.findings);
        settings::reduce(&mut root, &mut self.findings);
        let after = root.json();
        self.set_patch(target, document.patch_for(&after["machine"]))?;
        self.set_cluster(&document.effective(), &after)
    }

    fn reject_losses(&self) -> Result<(), LayerError> {
        if self.findings.iter().any(Finding::is_loss) {
            return Err(LayerError::Invalid(short_lines(lines(&self.findings, NOT_CONVERTED))));
        }
        let unneeded = lines(&self.findings, NOT_NEEDED);
        print_notices(unneeded.iter().map(|line| format!("not needed: {line}")));
        Ok(())
    }

    /// Replaces the patches of these nodes. The section `cluster` only gains values. A field that Muster lacks is left
    /// out; any other loss fails, because it would remove the stored setting.
    fn replace(&mut self, targets: &[ConfiguredNode], layers: &[&Layer]) -> Result<(), LayerError> {
        let mut document = stored(&json!({}));
        self.apply(&mut document, layers);
        // Its deletions are for the items that the node inherits.
        let deletions = remove_directives(&mut document.clone());
        self.findings.retain(|one| !deletions.iter().any(|place| one.is_at(place)));
        reject_patches(&document)?;
        for target in targets {
            let mut root = document.clone();
            target.take_identity(&mut root, &mut self.findings);
            let settings = target.settings(self.before);
            let mut effective = settings.effective();
            take_releases(&mut root, &mut effective, &mut self.findings);
            let fields = settings::convert(root, &mut self.findings);
            self.reject_mistakes(fields.is_empty())?;
            let new = nest(json!({}), &fields);
            let base = still_inherited(&settings.inherited()["machine"], &effective["machine"], "");
            self.set_patch(target, settings.patch_for(&overlay(&base, &new["machine"], "")))?;
            if let Some(cluster) = new.get("cluster") {
                let mut after = stored(&effective["cluster"]);
                merge(&mut after, stored(cluster), &mut self.findings);
                let after = after.json();
                self.kept.extend(kept_items(&after, cluster, "cluster"));
                self.set_cluster(&effective, &json!({"cluster": after}))?;
            }
        }
        Ok(())
    }

    fn reject_mistakes(&self, is_empty: bool) -> Result<(), LayerError> {
        let mut mistakes = self.findings.clone();
        mistakes.retain(|one| !one.is_unknown);
        let mut refusal = lines(&mistakes, NOT_CONVERTED);
        if refusal.is_empty() && is_empty {
            refusal = lines(&self.findings, NOT_CONVERTED);
            refusal.push(
                "no field is a setting of Muster\ntry: musterctl get machineconfig".to_owned(),
            );
        }
        if refusal.is_empty() { Ok(()) } else { Err(LayerError::Invalid(short_lines(refusal))) }
    }

    fn set_patch(
        &mut self,
        target: &ConfiguredNode,
        patch: Option<Value>,
    ) -> Result<(), LayerError> {
        let patch = patch.map(|patch| yaml(&patch));
        let files = set_node_patch(&self.files, &target.name, patch.as_deref())
            .map_err(|error| LayerError::Invalid(error.in_file("patch")))?;
        let [before, after] = [&self.files, &files]
            .map(|files| NodeDocument::of(files, &target.name, target.role, self.before.rule));
        // The same patch again would move it to the end, and make a new version.
        if !before.means_the_same(&after) {
            self.files = files;
        }
        Ok(())
    }

    fn set_cluster(&mut self, before: &Value, after: &Value) -> Result<(), LayerError> {
        let [before, after] = [before, after].map(|one| json!({"cluster": one["cluster"]}));
        let patch = difference(&before, &after, ListRule::Replace);
        self.is_wider |= patch.is_some();
        self.merge(patch)
    }

    fn merge(&mut self, patch: Option<Value>) -> Result<(), LayerError> {
        if let Some(patch) = patch {
            self.files = merge_patch(&self.files, &yaml(&patch))
                .map_err(|error| LayerError::Invalid(error.in_file("patch")))?;
        }
        Ok(())
    }

    fn finish(self) -> Result<ConfigFiles, CommandFailure> {
        let files = checked(self.files)?;
        if self.is_wider {
            print_notice(
                "the section `cluster` is the same for all nodes, so its change is not limited to --node",
            );
        }
        Ok(files)
    }

    async fn send(
        self,
        api: &mut ApiClient,
        options: &ApplyOptions,
        out: &mut Printer<'_>,
    ) -> Result<(), CommandFailure> {
        let options = &ApplyOptions { is_wider: self.is_wider, ..options.clone() };
        review_and_apply(api, self.finish()?, options).await?.finish(api, options, out).await
    }
}

fn stored(document: &Value) -> SourceNode {
    SourceNode::new(&SourcePlace { file: "the cluster".into(), ..SourcePlace::default() }, document)
}

/// Returns a document with the fields of a `node.yaml`. Its own interfaces can only have floating addresses, and stay.
fn with_fields(document: &Value, fields: Option<&Fields>) -> SourceNode {
    let mut root = stored(document);
    if let Some(fields) = fields {
        merge(&mut root, stored(&nest(json!({}), fields)), &mut Vec::new());
    }
    root
}

/// Returns the fields that the `node.yaml` of all these nodes have. One list for all cannot keep different ones.
fn common_fields(all: &BTreeMap<String, NodeFileValues>) -> Result<Option<&Fields>, LayerError> {
    let own: BTreeMap<_, _> = all.iter().map(|(node, values)| (node, &values.replaced)).collect();
    let Some((&first, &fields)) = own.first_key_value() else { return Ok(None) };
    for (node, other) in own {
        let mut paths = fields.keys().chain(other.keys());
        if let Some(path) = paths.find(|path| fields.get(*path) != other.get(*path)) {
            return Err(LayerError::Invalid(format!(
                "{path} differs in the node.yaml of {first} and of {node}, and one value for all nodes would replace both\n\
                 try: the same with --node all, which patches that of each node"
            )));
        }
    }
    Ok(Some(fields))
}

/// Removes `cluster.releases` from both, and reports a difference: an old document would trust revoked keys again.
fn take_releases(root: &mut SourceNode, current: &mut Value, findings: &mut Vec<Finding>) {
    let trusted = current["cluster"].as_object_mut().and_then(|cluster| cluster.remove("releases"));
    if let Some(given) = root.take("cluster.releases").filter(|given| !given.is_empty())
        && difference(&trusted.unwrap_or_default(), &given.json(), ListRule::Replace).is_some()
    {
        let why = "it differs from the cluster's; remove it here, and change it with `musterctl config patch`";
        findings.push(Finding::new(&given.place, NOT_CONVERTED, why));
    }
}

fn reject_patches(root: &SourceNode) -> Result<(), LayerError> {
    root.at("patches").map_or(Ok(()), |patches| {
        let place = &patches.place;
        Err(LayerError::Invalid(format!(
            "{place}: the document of a node has none\ntry: without --node"
        )))
    })
}

#[cfg(test)]
mod tests;
