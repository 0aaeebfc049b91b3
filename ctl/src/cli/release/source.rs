//! Sources of a release other than a file. None is trusted: the nodes verify the signatures.

use std::fs::File;
use std::os::fd::AsRawFd as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use muster_types::error::chain;
use muster_types::text::sanitize;
use serde_json::Value;

use crate::cli::failure::{CommandError, ExitCode};
use crate::files;

/// Bytes of an index or a manifest (OCI Distribution Specification).
const MAX_MANIFEST: usize = 4 << 20;

#[derive(Debug, thiserror::Error)]
pub(super) enum SourceError {
    #[error("cannot download the release with curl: {0}")]
    Download(String),
    #[error(
        "the directory is no OCI layout of one release: {0}\ntry: oras push --oci-layout DIR:TAG FILE"
    )]
    Layout(String),
}

impl CommandError for SourceError {
    fn exit_code(&self) -> ExitCode {
        ExitCode::Failed
    }
}

/// Replaces a URL or a directory by the path of a file. A download exists until the returned value is dropped.
pub(super) fn resolve(source: &mut PathBuf) -> Result<Option<File>, SourceError> {
    if source.starts_with("https:") || source.starts_with("http:") {
        let file = download(source).map_err(|error| SourceError::Download(error.to_string()))?;
        *source = PathBuf::from(format!("/proc/self/fd/{}", file.as_raw_fd()));
        return Ok(Some(file));
    }
    if source.is_dir() {
        let manifest = only_blob(source, &source.join("index.json"), "manifests");
        *source = manifest
            .and_then(|manifest| only_blob(source, &manifest, "layers"))
            .map_err(SourceError::Layout)?;
    }
    Ok(None)
}

/// curl has the user's proxies, authorities and credentials.
fn download(url: &Path) -> std::io::Result<File> {
    // A file without a name is gone after a signal too.
    let file = tempfile::tempfile()?;
    let options = "--fail --silent --show-error --location --netrc-optional --speed-time 60 --max-filesize 8G";
    let output = Command::new("curl")
        .args(options.split(' '))
        .arg(url)
        .stdout(file.try_clone()?)
        .output()?;
    if output.status.success() {
        Ok(file)
    } else {
        Err(std::io::Error::other(sanitize(String::from_utf8_lossy(&output.stderr).trim())))
    }
}

/// Returns the path of the one blob in a list of descriptors.
fn only_blob(layout: &Path, document: &Path, list: &str) -> Result<PathBuf, String> {
    let text = files::read(document, MAX_MANIFEST).map_err(|error| chain(&error))?;
    let parsed: Value = serde_json::from_str(&text).unwrap_or_default();
    let digest =
        parsed[list][0]["digest"].as_str().and_then(|digest| digest.strip_prefix("sha256:"));
    let digest = digest.filter(|hex| {
        parsed[list][1].is_null() && hex.bytes().all(|byte| byte.is_ascii_hexdigit())
    });
    digest
        .map(|hex| layout.join("blobs/sha256").join(hex))
        .ok_or_else(|| format!("{} must have one item in `{list}`", document.display()))
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::io::{Read as _, Write as _};
    use std::os::unix::fs::MetadataExt as _;

    use super::*;

    #[test]
    fn the_layer_of_a_layout_is_found_and_no_other_file() {
        let layout = tempfile::tempdir().unwrap();
        let blobs = layout.path().join("blobs/sha256");
        fs::create_dir_all(&blobs).unwrap();
        fs::write(layout.path().join("index.json"), r#"{"manifests":[{"digest":"sha256:aa"}]}"#)
            .unwrap();
        for (digest, expected) in [("bb", Some(blobs.join("bb"))), ("../bb", None)] {
            fs::write(
                blobs.join("aa"),
                format!(r#"{{"layers":[{{"digest":"sha256:{digest}"}}]}}"#),
            )
            .unwrap();
            let mut source = layout.path().to_owned();
            assert_eq!(resolve(&mut source).ok().map(|_| source), expected);
        }
    }

    #[test]
    fn a_url_is_downloaded() {
        let server = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let mut source = PathBuf::from(format!("http://{}/a", server.local_addr().unwrap()));
        std::thread::spawn(move || {
            let (mut client, _) = server.accept()?;
            client
                .read(&mut [0; 1024])
                .and_then(|_| client.write_all(b"HTTP/1.0 200 OK\r\n\r\nrelease"))
        });
        let _download = resolve(&mut source).unwrap();
        assert_eq!(fs::metadata(&source).unwrap().nlink(), 0, "a signal would leave it behind");
        assert_eq!(fs::read(source).unwrap(), b"release");
    }
}
