//! `config get`: one version, or the settings of one node.

use std::collections::BTreeMap;

use clap::Args;
use muster_messages::operator::{EffectiveConfigReply, EffectiveConfigRequest};
use muster_types::ConfigFiles;
use serde::Serialize;
use serde_json::Value;

use super::fetch::{Secrets, StoredFiles, fetch};
use super::talos::merge::yaml;
use super::{machine, options};
use crate::cli::answers::show_answers;
use crate::cli::candidates;
use crate::cli::config_files as files;
use crate::cli::failure::CommandFailure;
use crate::client::{ApiClient, CallError};
use crate::output::{Printer, Render, is_terminal};

/// Show the configuration, or with --node the settings of one node
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  \
    musterctl config get\n  \
    musterctl config get --node worker-1\n  \
    musterctl config get 3 --show-secrets      as it was written, for `config apply`")]
pub(crate) struct Get {
    /// Version [default: the current one]
    #[arg(value_name = "VERSION", value_parser = options::version, add = candidates::versions())]
    version: Option<u64>,
    /// The same as VERSION
    #[arg(long = "version", value_name = "VERSION", value_parser = options::version, conflicts_with = "version")]
    numbered: Option<u64>,
    /// Show the settings of a node after all patches; --node implies it
    #[arg(long)]
    effective: bool,
    /// Show comments and values that may be secrets too; only for admins, and audited
    #[arg(long)]
    show_secrets: bool,
    /// Show the settings of a node as one document.
    #[arg(skip)]
    is_document: bool,
}

impl Get {
    /// Returns the command `get machineconfig`.
    pub(crate) fn of_machine(self) -> Self {
        Self { is_document: true, ..self }
    }

    pub(super) async fn run(
        self,
        api: &mut ApiClient,
        out: &mut Printer<'_>,
    ) -> Result<(), CommandFailure> {
        let what = "read the configuration";
        let version = self.version.or(self.numbered).unwrap_or(0);
        // Without a node, `--show-secrets` shows the files for `config apply`.
        if self.effective || api.has_target_node() || self.is_document && !self.show_secrets {
            let (message, is_one) = (
                EffectiveConfigRequest { show_secrets: self.show_secrets, version },
                api.names_one_node() || !api.has_target_node(),
            );
            let answers = api
                .on_each_node(what, async |api| api.effective_config(what, message).await)
                .await?;
            let mut view = NodesView { is_one, config: None, nodes: Vec::new() };
            view.nodes.extend(answers.answers.iter().map(|(_, reply)| reply.clone().into()));
            if self.is_document {
                view.add_documents(api, Secrets::of_option(self.show_secrets)).await?;
                if self.show_secrets && is_one && out.is_table() && !is_terminal() {
                    return Ok(out.raw(format!("{}\n", view.text()).as_bytes())?);
                }
            }
            return show_answers(answers, out, |_| view);
        }
        let secrets = Secrets::of_option(self.show_secrets);
        let revision = fetch(api, what, version, secrets).await?;
        let (version, files) = (revision.version, files::from_messages(revision.files));
        let view = ConfigView { is_redacted: !self.show_secrets, version, files };
        // Only a terminal needs protection from the text. Elsewhere a tab must stay a tab, for `config apply`.
        if self.show_secrets && out.is_table() && !is_terminal() && !view.files.is_empty() {
            return Ok(out.raw(view.as_written().as_bytes())?);
        }
        Ok(out.show(&view)?)
    }
}

#[derive(Debug, Serialize)]
struct ConfigView {
    #[serde(skip)]
    is_redacted: bool,
    version: u64,
    files: ConfigFiles,
}

impl ConfigView {
    /// Returns the only file, or each file after a comment with its name.
    fn as_written(&self) -> String {
        if self.files.len() == 1 {
            return self.files.values().map(String::as_str).collect();
        }
        let file = |(name, text): (&String, &String)| format!("# {name}\n{}\n", text.trim_end());
        self.files.iter().map(file).collect::<Vec<_>>().join("\n")
    }
}

impl Render for ConfigView {
    fn text(&self) -> String {
        self.as_written().trim_end().to_owned()
    }

    fn prose(&self) -> String {
        if self.files.is_empty() {
            let version = self.version;
            return format!(
                "Version {version} has no settings; `musterctl config edit` begins one."
            );
        }
        if self.is_redacted {
            return "Shown without comments and values that may be secrets: `--show-secrets` shows the \
                    files as they were written."
                .to_owned();
        }
        String::new()
    }
}

#[derive(Debug, Serialize)]
struct NodeView {
    node: String,
    version: u64,
    settings: BTreeMap<String, String>,
    /// The same as one document, as `apply-config` takes it.
    #[serde(skip_serializing_if = "Option::is_none")]
    spec: Option<Value>,
}

impl From<EffectiveConfigReply> for NodeView {
    fn from(reply: EffectiveConfigReply) -> Self {
        let settings = reply.values.into_iter().map(|value| (value.path, value.value)).collect();
        Self { node: reply.node, version: reply.version, settings, spec: None }
    }
}

impl Render for NodeView {
    fn text(&self) -> String {
        if let Some(spec) = &self.spec {
            let text = yaml(spec);
            return format!("---\n{}", text.strip_suffix('\n').unwrap_or(&text));
        }
        let setting = |(path, value): (&String, &String)| match value.split_once('\n') {
            None => format!("{path}: {value}"),
            Some(_) => format!("{path}:\n  {}", value.trim_end().replace('\n', "\n  ")),
        };
        self.settings.iter().map(setting).collect::<Vec<_>>().join("\n")
    }

    fn prose(&self) -> String {
        let Self { node, version, settings, spec } = self;
        if settings.is_empty() && spec.is_none() {
            format!("Version {version} has no settings for {node}.")
        } else {
            String::new()
        }
    }
}

#[derive(Debug, Serialize)]
struct NodesView {
    /// The command line names the only node.
    #[serde(skip)]
    is_one: bool,
    /// The files from which the documents are computed.
    #[serde(flatten)]
    config: Option<ConfigView>,
    nodes: Vec<NodeView>,
}

impl NodesView {
    async fn add_documents(
        &mut self,
        api: &mut ApiClient,
        secrets: Secrets,
    ) -> Result<(), CallError> {
        let Some(version) = self.nodes.iter().map(|node| node.version).max() else { return Ok(()) };
        let stored =
            StoredFiles::from(fetch(api, "read the configuration", version, secrets).await?);
        for target in machine::targets(api).await? {
            let node = self.nodes.iter_mut().find(|node| node.node == target.name.to_string());
            if let Some(node) = node {
                node.spec = Some(target.document(&stored));
            }
        }
        self.config = Some(ConfigView {
            is_redacted: secrets == Secrets::Redacted,
            version,
            files: stored.files,
        });
        Ok(())
    }
}

impl Render for NodesView {
    fn text(&self) -> String {
        let text = |view: &NodeView| {
            if self.is_one { view.text() } else { format!("# {}\n{}", view.node, view.text()) }
        };
        self.nodes.iter().map(text).collect::<Vec<_>>().join("\n")
    }

    fn prose(&self) -> String {
        self.nodes.iter().filter(|_| self.is_one).map(Render::prose).collect()
    }
}
