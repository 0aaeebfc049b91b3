//! Errors of the commands about release files.

use std::io;
use std::path::{Path, PathBuf};

use muster_release::{ArchiveError, ManifestError, SignatureError, TrustedKeysError, VerifyError};

use crate::cli::failure::{CommandError, ExitCode};

/// Failure of a command about a release file.
#[derive(Debug, thiserror::Error)]
pub(super) enum ReleaseError {
    #[error("cannot use the release {}", path.display())]
    Archive { path: PathBuf, source: ArchiveError },
    #[error("the release {} is not trusted: {reason}\ntry: musterctl release sign {} --key KEY", path.display(), crate::output::shell_word(path.display()))]
    NotTrusted { path: PathBuf, reason: VerifyError },
    #[error("the given keys cannot verify a release")]
    Keys(#[from] TrustedKeysError),
    #[error("cannot read {}", path.display())]
    Read { path: PathBuf, source: io::Error },
    #[error("{} is no image of Muster OS for {expected}\ntry: a release of deploy/os/build.sh", path.display())]
    NoImage { path: PathBuf, expected: String },
    #[error("{} has neither musterd nor Kubernetes\ntry: the directory of the built programs, such as target/release", .0.display())]
    NoMusterd(PathBuf),
    #[error(
        "{} has {present} without {missing}\n\
         try: add the rest from the same build; `musterctl components fetch DIR` gets all of them",
        directory.display()
    )]
    Partial { directory: PathBuf, present: String, missing: String },
    #[error("cannot pack the container runtime next to {}", path.display())]
    Pack { path: PathBuf, source: io::Error },
    #[error("{} is no program for {expected}", path.display())]
    Architecture { path: PathBuf, expected: String },
    #[error(
        "cannot learn the version of {}: {why}\n\
         try: give it with --release-version and --feature-level", path.display()
    )]
    UnknownVersion { path: PathBuf, why: String },
    #[error(
        "cannot learn the version of Kubernetes from {}: {why}\n\
         try: programs of one version; for another architecture, --kubernetes-version", path.display()
    )]
    UnknownKubernetes { path: PathBuf, why: String },
    #[error(
        "a release of version {0} needs --upgrade-from: the oldest version that may be upgraded to it"
    )]
    NoUpgradeFrom(muster_release::Version),
    #[error("cannot describe the release")]
    Manifest(#[from] ManifestError),
    #[error("two of the releases are for {0}\ntry: one file for each architecture")]
    SameArchitecture(muster_release::Architecture),
    #[error(
        "a download is not signed: that would vouch for whatever the server sent\n\
         try: let its builder sign it, or download it, check it, and give the file"
    )]
    SignsDownload,
    #[error(
        "{} is no private key of minisign without a password\n\
         try: `musterctl release keygen FILE` for a new one. With a password, let minisign sign manifest.json of \
         the release, and add its signature with --signature", .0.display()
    )]
    PrivateKey(PathBuf),
    #[error("cannot sign the release: {0}")]
    Sign(minisign::PError),
    #[error(
        "the release was not imported: each node that answered lacked parts of it\n\
         try: again, with `-e ADDRESS` of one node"
    )]
    NotImported,
    #[error("cannot use the signature in {}", path.display())]
    Signature { path: PathBuf, source: SignatureError },
}

impl ReleaseError {
    pub(super) fn archive(path: &Path) -> impl Fn(ArchiveError) -> Self {
        |source| Self::Archive { path: path.to_owned(), source }
    }

    pub(super) fn read(path: &Path) -> impl Fn(io::Error) -> Self {
        |source| Self::Read { path: path.to_owned(), source }
    }
}

impl CommandError for ReleaseError {
    fn exit_code(&self) -> ExitCode {
        match self {
            Self::Keys(_) | Self::NoUpgradeFrom(_) | Self::SignsDownload => ExitCode::Usage,
            _ => ExitCode::Failed,
        }
    }
}
