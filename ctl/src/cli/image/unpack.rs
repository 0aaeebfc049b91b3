//! `image unpack`: lets nodes repair the unpacked files of images.

use std::time::Duration;

use clap::Args;
use muster_messages::operator::{UnpackImagesReply, UnpackImagesRequest};
use muster_types::kubernetes::IMPORT_TIMEOUT;
use muster_types::text::quoted;
use serde::Serialize;

use crate::cli::answers::show_answers;
use crate::cli::failure::{CommandError, CommandFailure, ExitCode};
use crate::client::{ApiClient, CALL_TIMEOUT};
use crate::output::{Printer, ProgressDisplay, Render, table};

/// Time limit for a node. The cluster's own error comes before it.
const UNPACK_WAIT: Duration = IMPORT_TIMEOUT.saturating_add(CALL_TIMEOUT);

/// Unpack an image again, and replace its damaged files
///
/// Each node unpacks its own copy of the image, so no registry is needed. Images that share a layer are repaired too.
/// No container is stopped.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  \
    musterctl image unpack nginx:1.27 -n worker-1\n  \
    musterctl image unpack --all -n worker-1")]
pub(crate) struct Unpack {
    /// Name of the image, as in a pod
    #[arg(value_name = "IMAGE", required_unless_present = "all")]
    image: Option<String>,
    /// Unpack every image
    #[arg(long, conflicts_with = "image")]
    all: bool,
}

#[derive(Debug, thiserror::Error)]
#[error("none of these nodes has the image {}; see `musterctl image list`", quoted(.0))]
struct UnknownImage(String);

impl CommandError for UnknownImage {
    fn exit_code(&self) -> ExitCode {
        ExitCode::Failed
    }
}

impl Unpack {
    pub(super) async fn run(
        self,
        api: &mut ApiClient,
        out: &mut Printer<'_>,
    ) -> Result<(), CommandFailure> {
        let what = "unpack the image";
        let request = UnpackImagesRequest { image: self.image.unwrap_or_default(), all: self.all };
        let mut progress = ProgressDisplay::new();
        progress.update("image", "the nodes unpack it");
        let answered = api
            .on_each_node(what, async |api| {
                api.set_timeout(api.timeout().max(UNPACK_WAIT));
                api.unpack_images(what, request.clone()).await
            })
            .await;
        progress.finish();
        let answered = answered?;
        if answered.failures.is_empty() && answered.answers.iter().all(|(_, one)| !one.present) {
            return Err(UnknownImage(request.image).into());
        }
        show_answers(answered, out, UnpackView::of)
    }
}

#[derive(Debug, Serialize)]
struct UnpackView {
    nodes: Vec<UnpackedNode>,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct UnpackedNode {
    node: String,
    present: bool,
    layers: u64,
    repaired_files: u64,
}

impl UnpackView {
    fn of(answers: Vec<(String, UnpackImagesReply)>) -> Self {
        let node = |(node, UnpackImagesReply { present, layers, repaired_files })| UnpackedNode {
            node,
            present,
            layers,
            repaired_files,
        };
        Self { nodes: answers.into_iter().map(node).collect() }
    }
}

impl Render for UnpackView {
    fn text(&self) -> String {
        let rows = self.nodes.iter().map(|one| {
            let shown = |number: u64| if one.present { number.to_string() } else { "-".to_owned() };
            [one.node.clone(), shown(one.layers), shown(one.repaired_files)]
        });
        table(["NODE", "LAYERS", "REPAIRED"], rows)
    }

    fn prose(&self) -> String {
        if self.nodes.iter().all(|one| one.repaired_files == 0) {
            return String::new();
        }
        "A container gets the repaired files at its next start. Delete a pod to start it at once."
            .to_owned()
    }
}
