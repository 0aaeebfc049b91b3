//! Images of nodes as the commands show them.

use muster_messages::operator::{Image, ImagesReply};
use serde::Serialize;

use crate::output::{Render, format_size, table};

/// Characters of a digest in a table: `sha256:` and twelve digits.
const SHORT_DIGEST: usize = 19;

#[derive(Debug, Serialize)]
pub(super) struct ImagesView {
    images: Vec<ImageView>,
    #[serde(skip)]
    left_out: Vec<String>,
}

#[derive(Debug, Serialize)]
struct ImageView {
    node: String,
    name: String,
    digest: String,
    size: Option<u64>,
}

impl ImagesView {
    pub(super) fn of(nodes: Vec<(String, ImagesReply)>) -> Self {
        let (mut images, mut left_out) = (Vec::new(), Vec::new());
        for (node, reply) in nodes {
            if reply.left_out > 0 {
                left_out.push(format!("{node} has {} more.", reply.left_out));
            }
            images.extend(reply.images.into_iter().map(|Image { name, digest, size }| ImageView {
                node: node.clone(),
                name,
                digest,
                size: (size != 0).then_some(size),
            }));
        }
        Self { images, left_out }
    }
}

impl Render for ImagesView {
    fn text(&self) -> String {
        let rows = self.images.iter().map(|image| {
            [
                image.node.clone(),
                image.name.clone(),
                image.digest.chars().take(SHORT_DIGEST).collect(),
                image.size.map_or_else(|| "-".to_owned(), format_size),
            ]
        });
        table(["NODE", "IMAGE", "DIGEST", "SIZE"], rows)
    }

    fn prose(&self) -> String {
        self.left_out.join("\n")
    }
}
