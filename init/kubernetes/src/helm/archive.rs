//! A chart without its templates. Helm renders only the files of `crds/` from it, whatever the cluster lacks, and still
//! decides which subcharts are enabled. Pure.

use std::io::{self, Read as _};

use flate2::Compression;
use flate2::read::GzDecoder;
use flate2::write::GzEncoder;

/// Helm's limit for an unpacked chart.
const MAX_UNPACKED: u64 = 100 << 20;

/// Levels of archives within archives.
const MAX_DEPTH: u8 = 8;

/// Returns `None` for a chart without definitions.
pub(super) fn only_definitions(archive: &[u8]) -> io::Result<Option<Vec<u8>>> {
    let mut has_definitions = false;
    let stripped = strip(archive, 0, &mut has_definitions)?;
    Ok(has_definitions.then_some(stripped))
}

fn strip(archive: &[u8], depth: u8, has_definitions: &mut bool) -> io::Result<Vec<u8>> {
    let mut stripped = tar::Builder::new(GzEncoder::new(Vec::new(), Compression::fast()));
    for entry in tar::Archive::new(GzDecoder::new(archive).take(MAX_UNPACKED)).entries()? {
        let mut entry = entry?;
        let path = entry.path()?.to_string_lossy().into_owned();
        let own = within_chart(&path);
        if own.starts_with("templates/") || !entry.header().entry_type().is_file() {
            continue;
        }
        *has_definitions |= own.starts_with("crds/");
        let mut content = Vec::new();
        entry.read_to_end(&mut content)?;
        if own.strip_prefix("charts/").is_some_and(|name| name.rsplit('.').next() == Some("tgz"))
            && depth < MAX_DEPTH
        {
            content = strip(&content, depth + 1, has_definitions)?;
        }
        let mut header = tar::Header::new_gnu();
        header.set_size(content.len() as u64);
        header.set_mode(0o644);
        stripped.append_data(&mut header, &path, &content[..])?;
    }
    stripped.into_inner()?.finish()
}

/// Returns the path of a file within the chart or subchart that has it.
fn within_chart(path: &str) -> &str {
    let mut own = path.split_once('/').map_or(path, |(_, rest)| rest);
    while let Some((_, rest)) = own.strip_prefix("charts/").and_then(|rest| rest.split_once('/')) {
        own = rest;
    }
    own
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pack(files: &[(&str, &[u8])]) -> Vec<u8> {
        let mut builder = tar::Builder::new(GzEncoder::new(Vec::new(), Compression::none()));
        for (path, content) in files {
            let mut header = tar::Header::new_gnu();
            header.set_size(content.len() as u64);
            builder.append_data(&mut header, path, *content).unwrap();
        }
        builder.into_inner().unwrap().finish().unwrap()
    }

    #[test]
    fn definitions_are_found_in_subcharts_and_no_template_is_left() {
        let inner = pack(&[("c/crds/a.yaml", b"a"), ("c/templates/a.yaml", b"a")]);
        let nested = pack(&[
            ("a/Chart.yaml", b"a"),
            ("a/charts/b/templates/a.yaml", b"a"),
            ("a/charts/b/charts/c.tgz", &inner),
        ]);
        let stripped = only_definitions(&nested).unwrap().unwrap();
        let mut archive = tar::Archive::new(GzDecoder::new(&stripped[..]));
        let paths: Vec<_> = archive
            .entries()
            .unwrap()
            .map(|entry| entry.unwrap().path().unwrap().display().to_string())
            .collect();
        assert_eq!(paths, ["a/Chart.yaml", "a/charts/b/charts/c.tgz"]);
        assert!(
            only_definitions(&pack(&[
                ("a/templates/crds/a.yaml", b"a"),
                ("a/files/crds/a.yaml", b"a")
            ]))
            .unwrap()
            .is_none()
        );
    }
}
