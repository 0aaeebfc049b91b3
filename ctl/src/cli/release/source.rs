//! Sources of a release. None is trusted: the signatures decide.

use std::fs::File;
use std::os::fd::AsRawFd as _;
use std::path::{Path, PathBuf};

use muster_registry::{RegistryError, RegistryOperation, parse_reference};
use muster_release::Architecture;
use muster_types::error::chain;
use serde_json::Value;

use super::error::ReleaseError;
use super::file::ReleaseFile;
use super::registry;
use crate::cli::failure::{CommandError, CommandFailure, ExitCode};
use crate::curl::{self, DownloadError};
use crate::files;

/// Bytes of an index or a manifest (OCI Distribution Specification).
const MAX_MANIFEST: usize = 4 << 20;

#[derive(Debug, thiserror::Error)]
pub(super) enum SourceError {
    #[error("cannot download the release with curl: {why}\ntry: {next}")]
    Download { why: String, next: &'static str },
    #[error(
        "cannot read {}: there is no such file\n\
         try: a file, a URL, or a reference with its registry and tag, such as registry.example.com/muster:0.2.0",
        .0.display()
    )]
    Missing(PathBuf),
    #[error(
        "the directory is no OCI layout of one release: {0}\ntry: oras push --oci-layout DIR:TAG FILE"
    )]
    Layout(String),
    #[error(
        "{0} is an installer of Talos, and no release of Muster\n\
         try: a release from `musterctl release push`; docs/guide/talos.md compares the upgrades"
    )]
    TalosInstaller(String),
}

impl CommandError for SourceError {
    fn exit_code(&self) -> ExitCode {
        ExitCode::Failed
    }
}

/// The place of a release: a file, the directory of an OCI layout, a URL, or a reference in a registry.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ReleaseSource<'a> {
    pub(crate) location: &'a Path,
    /// Selects the entry of a registry's index.
    pub(crate) architecture: Option<Architecture>,
    pub(crate) plain_http: bool,
}

/// A release on this machine. A download exists until this value is dropped.
pub(super) struct LocalRelease {
    path: PathBuf,
    /// For messages.
    pub(super) name: PathBuf,
    _download: Option<File>,
}

impl LocalRelease {
    pub(super) fn open(&self) -> Result<ReleaseFile, ReleaseError> {
        super::file::open_as(&self.path, &self.name)
    }
}

/// Knows the names of Sidero's own installers and of those from its image factory.
fn is_talos_installer(reference: &muster_registry::Reference) -> bool {
    reference.registry() == "factory.talos.dev"
        || ["siderolabs/installer", "talos-systems/installer"]
            .iter()
            .any(|name| reference.repository().ends_with(name))
}

impl ReleaseSource<'_> {
    pub(super) fn is_local(self) -> bool {
        !self.is_url() && self.reference().is_none()
    }

    fn is_url(self) -> bool {
        self.location.starts_with("https:") || self.location.starts_with("http:")
    }

    /// A file of that name comes first.
    fn reference(self) -> Option<muster_registry::Reference> {
        parse_reference(self.location.to_str()?).ok().filter(|_| !self.location.exists())
    }

    pub(super) async fn fetch(self) -> Result<LocalRelease, CommandFailure> {
        let location = self.location;
        if self.is_local() {
            let name = location.to_owned();
            let path = match location.try_exists() {
                Ok(false) => return Err(SourceError::Missing(name).into()),
                _ if location.is_dir() => {
                    only_blob(location, &location.join("index.json"), "manifests")
                        .and_then(|manifest| only_blob(location, &manifest, "layers"))
                        .map_err(SourceError::Layout)?
                }
                _ => name.clone(),
            };
            return Ok(LocalRelease { path, name, _download: None });
        }
        if let Some(reference) = self.reference().filter(is_talos_installer) {
            return Err(SourceError::TalosInstaller(reference.to_string()).into());
        }
        // A file without a name is gone after a signal too.
        let file = tempfile::tempfile().map_err(RegistryError::Store)?;
        let name = if let Some(reference) = self.reference() {
            let registry =
                registry::connect(reference, RegistryOperation::Pull, self.plain_http).await?;
            registry::download(&registry, self.architecture, &file).await?;
            location.to_owned()
        } else {
            download(location, &file)?;
            // A URL may hold a secret.
            "from that URL".into()
        };
        let path = format!("/proc/self/fd/{}", file.as_raw_fd()).into();
        Ok(LocalRelease { path, name, _download: Some(file) })
    }
}

fn download(url: &Path, file: &File) -> Result<(), SourceError> {
    curl::download(url.as_os_str(), file).map_err(|error| {
        let (why, next) = match error {
            DownloadError::NoCurl(error) => {
                (error.to_string(), "install curl, or download the file and give its path")
            }
            DownloadError::Write(why) => {
                (why, "free some space, or set TMPDIR to another directory")
            }
            DownloadError::Missing(why) | DownloadError::Transfer(why) => {
                (why, "check the URL and the network, and repeat the command")
            }
        };
        SourceError::Download { why, next }
    })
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

    async fn fetch(location: &Path) -> Result<LocalRelease, CommandFailure> {
        ReleaseSource { location, architecture: None, plain_http: false }.fetch().await
    }

    #[tokio::test]
    async fn the_layer_of_a_layout_is_found_and_no_other_file() {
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
            assert_eq!(fetch(layout.path()).await.ok().map(|local| local.path), expected);
        }
    }

    #[tokio::test]
    async fn a_url_is_downloaded() {
        let server = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let url = PathBuf::from(format!("http://{}/a", server.local_addr().unwrap()));
        std::thread::spawn(move || {
            let (mut client, _) = server.accept()?;
            client
                .read(&mut [0; 1024])
                .and_then(|_| client.write_all(b"HTTP/1.0 200 OK\r\n\r\nrelease"))
        });
        let local = fetch(&url).await.unwrap();
        let source = &local.path;
        assert_eq!(fs::metadata(source).unwrap().nlink(), 0, "a signal would leave it behind");
        assert_eq!(fs::read(source).unwrap(), b"release");
    }
}
