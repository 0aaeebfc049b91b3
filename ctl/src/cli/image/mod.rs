//! `image`: the images of the nodes' containerd. The commands apply to all nodes, unless `--node` selects some.

mod archives;
mod import;
mod unpack;
mod view;

use std::time::Duration;

use clap::{Args, Subcommand};
use muster_messages::operator::{ListImagesRequest, PullImageRequest};
use muster_types::kubernetes::PULL_TIMEOUT;

use self::archives::Archives;
use self::import::Import;
use self::unpack::Unpack;
use self::view::ImagesView;
use super::answers::show_answers;
use super::failure::CommandFailure;
use crate::client::{ApiClient, CALL_TIMEOUT};
use crate::output::{Printer, ProgressDisplay};

/// Time limit for a pull. The node's own error comes before it.
const PULL_WAIT: Duration = PULL_TIMEOUT.saturating_add(CALL_TIMEOUT);

/// List, pull, import and repair container images, on all nodes or those of -n
#[derive(Debug, Subcommand)]
pub(crate) enum ImageCommand {
    /// List the images that the nodes have, and the kept archives that they lack
    #[command(alias = "ls", after_help = "Examples:\n  musterctl image list -n worker-1")]
    List,
    Pull(Pull),
    Import(Import),
    Unpack(Unpack),
    Archives(Archives),
}

/// Let the nodes pull an image from its registry
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  \
    musterctl image pull nginx:1.27\n  \
    musterctl image pull registry.example.com/team/web:1.2 -n role=worker")]
pub(crate) struct Pull {
    /// Name of the image, as in a pod
    #[arg(value_name = "IMAGE")]
    image: String,
}

impl ImageCommand {
    /// An archive is removed from all nodes, or from none.
    pub(crate) const fn takes_node(&self) -> bool {
        !matches!(self, Self::Archives(archives) if archives.remove.is_some())
    }

    pub(crate) async fn run(
        self,
        api: &mut ApiClient,
        out: &mut Printer<'_>,
    ) -> Result<(), CommandFailure> {
        let is_for_cluster = !api.has_target_node();
        api.select_all_by_default();
        match self {
            Self::List => list(api, out).await,
            Self::Pull(pull) => pull.run(api, out).await,
            Self::Import(import) => import.run(is_for_cluster, api, out).await,
            Self::Unpack(unpack) => unpack.run(api, out).await,
            Self::Archives(archives) => archives.run(api, out).await,
        }
    }
}

async fn list(api: &mut ApiClient, out: &mut Printer<'_>) -> Result<(), CommandFailure> {
    let what = "list the images";
    let answered = api
        .on_each_node(what, async |api| api.list_images(what, ListImagesRequest {}).await)
        .await?;
    show_answers(answered, out, ImagesView::of)
}

impl Pull {
    async fn run(self, api: &mut ApiClient, out: &mut Printer<'_>) -> Result<(), CommandFailure> {
        let request = PullImageRequest { image: self.image };
        let what = "pull the image";
        let mut progress = ProgressDisplay::new();
        progress.update("image", "the nodes pull it");
        let answered = api
            .on_each_node(what, async |api| {
                api.set_timeout(api.timeout().max(PULL_WAIT));
                api.pull_image(what, request.clone()).await
            })
            .await;
        progress.finish();
        show_answers(answered?, out, ImagesView::of)
    }
}
