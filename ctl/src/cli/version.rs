//! `version`: versions of this program and of nodes: the first that answers, or those of `--node`.

use clap::Args;
use muster_messages::operator::{FeatureLevels, NodeStatusReply, VersionReply};
use serde::Serialize;

use super::answers::failure_of;
use super::failure::CommandFailure;
use crate::client::{ApiClient, CallError, NodeAnswers};
use crate::context::ContextError;
use crate::output::{Printer, Render, non_empty};

/// Show the version of this program and of the node that answers (or of those that --node selects)
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  musterctl version -n all")]
pub(crate) struct Version {
    /// Show only this program's version and ask no node
    #[arg(long)]
    client: bool,
}

impl Version {
    pub(crate) async fn run(
        self,
        api: impl FnOnce() -> Result<ApiClient, ContextError>,
        out: &mut Printer<'_>,
    ) -> Result<(), CommandFailure> {
        let client = muster_types::VERSION.to_owned();
        if self.client {
            return Ok(out.show(&VersionView::of_client(client))?);
        }
        let asked = match api() {
            // Without a context there is no node to ask. That is not an error.
            Err(ContextError::NoContext) => {
                return Ok(out.show(&VersionView::of_client(client))?);
            }
            Err(error) => return Err(error.into()),
            Ok(mut api) => ask(&mut api).await.or_else(before_birth),
        };
        let (view, failure) = match asked {
            Ok(Asked { servers, levels, failed }) => {
                let feature_levels = levels.map(FeatureLevelsView::from);
                let server = servers.first().cloned();
                let view = VersionView { client, server, servers, feature_levels };
                (view, failed)
            }
            Err(error) => (VersionView::of_client(client), Some(error.into())),
        };
        // The failure decides the exit code, even if the output cannot be written.
        let shown = out.show(&view);
        failure.map_or_else(|| Ok(shown?), Err)
    }
}

/// Answers of the nodes that were asked.
struct Asked {
    servers: Vec<Server>,
    levels: Option<FeatureLevels>,
    failed: Option<CommandFailure>,
}

/// Without a cluster, the nodes have told their versions at the first contact.
fn before_birth(error: CallError) -> Result<Asked, CallError> {
    let CallError::NoCluster { nodes, .. } = error else { return Err(error) };
    let servers = nodes.into_iter().map(|of| Server {
        node: of.name,
        version: of.version,
        build: None,
        release: None,
    });
    Ok(Asked { servers: servers.collect(), levels: None, failed: None })
}

/// Asks the nodes that `--node` selects, otherwise any node. Only the latter reports the feature levels.
async fn ask(api: &mut ApiClient) -> Result<Asked, CallError> {
    let what = "ask for the version";
    if api.has_target_node() {
        let NodeAnswers { answers, failures } = api.status_of_selected(what).await?;
        let total = answers.len() + failures.len();
        let server = |(node, status): (String, NodeStatusReply)| {
            let (version, build) = (status.version, non_empty(status.build));
            Server { node, version, build, release: status.boot.map(|boot| boot.release) }
        };
        let servers = answers.into_iter().map(server).collect();
        return Ok(Asked { servers, levels: None, failed: failure_of(failures, total) });
    }
    let VersionReply { version, build, node, feature_levels, release, .. } =
        api.fetch_version(what).await?;
    let servers =
        vec![Server { node, version, build: non_empty(build), release: non_empty(release) }];
    Ok(Asked { servers, levels: feature_levels, failed: None })
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct VersionView {
    client: String,
    /// The first of `servers`.
    server: Option<Server>,
    servers: Vec<Server>,
    feature_levels: Option<FeatureLevelsView>,
}

impl VersionView {
    const fn of_client(client: String) -> Self {
        Self { client, server: None, servers: Vec::new(), feature_levels: None }
    }
}

#[derive(Debug, Clone, Serialize)]
struct Server {
    node: String,
    version: String,
    /// Tells two builds of one version apart.
    #[serde(skip_serializing_if = "Option::is_none")]
    build: Option<String>,
    /// `None` without `muster-init`.
    #[serde(skip_serializing_if = "Option::is_none")]
    release: Option<String>,
}

#[derive(Debug, Serialize)]
struct FeatureLevelsView {
    current: u32,
    newest: u32,
    behind: Vec<String>,
}

impl From<FeatureLevels> for FeatureLevelsView {
    fn from(levels: FeatureLevels) -> Self {
        let FeatureLevels { current, newest, behind } = levels;
        Self { current, newest, behind }
    }
}

impl Render for VersionView {
    fn text(&self) -> String {
        let mut lines = vec![format!("musterctl {}", self.client)];
        for Server { node, version, build, release } in &self.servers {
            let build = build.as_ref().map_or_default(|of| format!(", build {of}"));
            let release = release.as_ref().map_or_default(|of| format!(", release {of}"));
            lines.push(format!("musterd   {version} ({node}){release}{build}"));
        }
        if let Some(levels) = &self.feature_levels {
            lines.push(format!("cluster   feature level {}", levels.current));
        }
        lines.join("\n")
    }

    fn prose(&self) -> String {
        match &self.feature_levels {
            Some(FeatureLevelsView { current, newest, behind }) if newest > current => {
                if behind.is_empty() {
                    format!(
                        "Every control-plane node supports feature level {newest}. `musterctl upgrade \
                         finish` enables it for good. `musterctl rollback --dry-run` shows whether the nodes can \
                         still return to an older version."
                    )
                } else {
                    format!(
                        "Feature level {newest} needs a newer musterd on {}.",
                        behind.join(", ")
                    )
                }
            }
            _ => String::new(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::output::testing::all_formats;

    #[test]
    fn a_version_shows_what_holds_a_feature_level_back() {
        let view = |behind: &[&str]| {
            let behind = behind.iter().map(ToString::to_string).collect();
            let server = Server {
                node: "cp-1".to_owned(),
                version: "0.2.0".to_owned(),
                build: None,
                release: None,
            };
            VersionView {
                client: "0.2.0".to_owned(),
                server: Some(server.clone()),
                servers: vec![server],
                feature_levels: Some(FeatureLevelsView { current: 1, newest: 2, behind }),
            }
        };
        insta::assert_snapshot!(all_formats(&view(&["cp-2 (0.1.0)", "cp-3 (0.1.0)"])));
        assert!(view(&[]).prose().contains("musterctl upgrade finish"));
    }
}
