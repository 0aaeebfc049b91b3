//! `image archives`: the imported archives that the cluster keeps for nodes that lack them.

use clap::Args;
use muster_messages::operator::{
    ImageArchive, ImageArchivesReply, ListImageArchivesRequest, RemoveImageArchiveRequest,
};
use serde::Serialize;

use super::view::short_archive;
use crate::cli::failure::CommandFailure;
use crate::client::ApiClient;
use crate::output::{Printer, Render, format_size, table};

/// List the imported archives that are kept for nodes that were off or join later
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  \
    musterctl image archives\n  \
    musterctl image archives --remove 5f0e3c1a9b27")]
pub(crate) struct Archives {
    /// Delete this archive from all nodes first; they keep its images
    #[arg(long, value_name = "DIGEST")]
    pub(super) remove: Option<String>,
}

impl Archives {
    pub(super) async fn run(
        self,
        api: &mut ApiClient,
        out: &mut Printer<'_>,
    ) -> Result<(), CommandFailure> {
        let removes = self.remove.is_some();
        let ImageArchivesReply { archives } = if let Some(digest) = self.remove {
            let request = RemoveImageArchiveRequest { digest };
            api.remove_image_archive("remove the archive", request).await?
        } else {
            api.list_image_archives("list the archives", ListImageArchivesRequest {}).await?
        };
        if removes {
            out.note("Removed the archive. The nodes keep its images.");
        }
        let view = |ImageArchive { digest, size, images }| ArchiveView { digest, size, images };
        Ok(out.show(&ArchivesView { archives: archives.into_iter().map(view).collect() })?)
    }
}

#[derive(Debug, Serialize)]
struct ArchivesView {
    archives: Vec<ArchiveView>,
}

#[derive(Debug, Serialize)]
struct ArchiveView {
    digest: String,
    size: u64,
    images: Vec<String>,
}

impl Render for ArchivesView {
    fn text(&self) -> String {
        let rows = self.archives.iter().map(|archive| {
            [short_archive(&archive.digest), format_size(archive.size), archive.images.join(", ")]
        });
        table(["DIGEST", "SIZE", "IMAGES"], rows)
    }
}
