//! The errors of a fetch, each with its next step.

use std::io;
use std::path::PathBuf;

use muster_release::ComponentName;

use crate::files::FileError;

/// Error of fetching components.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ComponentError {
    #[error(transparent)]
    File(#[from] FileError),
    #[error("cannot run curl: {0}\ntry: install it (Debian: apt install curl)")]
    NoCurl(io::Error),
    #[error(
        "cannot download {name}; nothing was changed\n  {}\n\
         try: the command again, another source with --from, or copy the file to {}",
        failures.join("\n  "), cached.display()
    )]
    Download { name: ComponentName, failures: Vec<String>, cached: PathBuf },
    #[error(
        "cannot use the download of {0}: {1}; nothing was changed\ntry: correct its entry in the list"
    )]
    Unusable(ComponentName, io::Error),
    #[error(
        "cannot find {what}; nothing was changed\n  {url}: {why}\n\
         try: a version that upstream has released; for a mirror, check that it has this file"
    )]
    Unknown { what: String, url: String, why: String },
    #[error(
        "cannot ask upstream for its versions; nothing was changed\n  {url}: {why}\n\
         try: the command again. Without internet, name mirrors with --kubernetes-mirror, --github-mirror and --helm-mirror. \
         To repeat an earlier build, give its lock file to --lock of the build script, or to --from of the fetch"
    )]
    Unreachable { url: String, why: String },
    #[error("the mirror {0}")]
    Mirror(&'static str),
    #[error("there is no directory for downloads\ntry: set HOME or XDG_CACHE_HOME")]
    NoCache,
    #[error("cannot write {}: {}\ntry: another directory, another user, or free some space", .0.display(), .1)]
    Write(PathBuf, io::Error),
}
