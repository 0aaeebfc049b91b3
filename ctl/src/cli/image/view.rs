//! Images of nodes as the commands show them.

use muster_messages::operator::{Image, ImagesReply};
use serde::Serialize;

use crate::output::{Render, format_size, table};

/// Characters of a digest in a table: `sha256:` and twelve digits.
const SHORT_DIGEST: usize = 19;

/// Digits of an archive's digest in a table.
const SHORT_ARCHIVE: usize = 12;

pub(super) fn short_archive(digest: &str) -> String {
    digest.chars().take(SHORT_ARCHIVE).collect()
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct ImagesView {
    images: Vec<ImageView>,
    missing_archives: Vec<MissingArchives>,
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

/// The kept archives that one node lacks.
#[derive(Debug, Serialize)]
struct MissingArchives {
    node: String,
    digests: Vec<String>,
}

impl ImagesView {
    pub(super) fn of(nodes: Vec<(String, ImagesReply)>) -> Self {
        let (mut images, mut missing_archives, mut left_out) = (Vec::new(), Vec::new(), Vec::new());
        for (node, reply) in nodes {
            if reply.left_out > 0 {
                left_out.push(format!("{node} has {} more.", reply.left_out));
            }
            if !reply.missing_archives.is_empty() {
                missing_archives
                    .push(MissingArchives { node: node.clone(), digests: reply.missing_archives });
            }
            images.extend(reply.images.into_iter().map(|Image { name, digest, size }| ImageView {
                node: node.clone(),
                name,
                digest,
                size: (size != 0).then_some(size),
            }));
        }
        Self { images, missing_archives, left_out }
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
        let missing = self.missing_archives.iter().map(|MissingArchives { node, digests }| {
            let digests: Vec<_> = digests.iter().map(String::as_str).map(short_archive).collect();
            format!(
                "{node} lacks kept archives: {}. See `musterctl logs musterd -n {node}`.",
                digests.join(", ")
            )
        });
        self.left_out.iter().cloned().chain(missing).collect::<Vec<_>>().join("\n")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_that_lacks_a_kept_archive_is_named() {
        let missing_archives = vec!["a".repeat(64), "b".repeat(64)];
        let view = ImagesView::of(vec![
            ("cp-1".to_owned(), ImagesReply::default()),
            ("cp-2".to_owned(), ImagesReply { missing_archives, ..ImagesReply::default() }),
        ]);
        let text = "cp-2 lacks kept archives: aaaaaaaaaaaa, bbbbbbbbbbbb. See `musterctl logs musterd -n cp-2`.";
        assert_eq!(view.prose(), text);
        assert_eq!(serde_json::to_value(&view).unwrap()["missingArchives"][0]["node"], "cp-2");
    }
}
