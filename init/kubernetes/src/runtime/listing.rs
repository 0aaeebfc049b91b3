//! The runtime's images as operators see them: one for each name.

use std::collections::BTreeMap;

use muster_types::text::sanitize;

use crate::cri::Image;

/// An image under one of its names.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ContainerImage {
    pub name: String,
    /// That of its manifest or index. The id of the image, if the runtime does not tell.
    pub digest: String,
    /// Bytes; 0 if unknown.
    pub size: u64,
}

/// Returns the images in the order of their names. `digests` has those that containerd has recorded for names.
pub(super) fn by_name(images: &[Image], digests: &BTreeMap<String, String>) -> Vec<ContainerImage> {
    let mut named = Vec::new();
    for image in images {
        for name in image.repo_tags.iter().chain(&image.repo_digests) {
            let digest = digests.get(name).map_or_else(|| digest_of(name, image), String::as_str);
            let (name, digest) = (sanitize(name), sanitize(digest));
            named.push(ContainerImage { name, digest, size: image.size });
        }
    }
    named.sort_by(|one, other| one.name.cmp(&other.name));
    named
}

/// Returns the digest in a name, or one with which the image was pulled from the same repository.
fn digest_of<'a>(name: &'a str, image: &'a Image) -> &'a str {
    let repository = name.rsplit_once(':').map(|(repository, _)| repository);
    let mut pulled = image.repo_digests.iter().filter_map(|name| name.split_once('@'));
    let found = name.split_once('@').or_else(|| pulled.find(|(from, _)| Some(*from) == repository));
    found.map_or(image.id.as_str(), |(_, digest)| digest)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_name_has_the_best_known_digest() {
        let image = Image {
            id: "sha256:id".into(),
            repo_tags: vec!["c/web:1".into(), "a:5000/web:1".into(), "b/web:1".into()],
            repo_digests: vec!["a:5000/web@sha256:pulled".into()],
            size: 7,
        };
        let listed = by_name(&[image], &[("b/web:1".into(), "sha256:recorded".into())].into());
        let rows: Vec<_> =
            listed.iter().map(|one| format!("{} {}", one.name, one.digest)).collect();
        let expected = [
            "a:5000/web:1 sha256:pulled",
            "a:5000/web@sha256:pulled sha256:pulled",
            "b/web:1 sha256:recorded",
            "c/web:1 sha256:id",
        ];
        assert_eq!(rows, expected);
    }
}
