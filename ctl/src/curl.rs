//! Downloads. curl has the user's proxies, authorities and credentials.

use std::ffi::OsStr;
use std::fs::File;
use std::io;
use std::process::{Command, Stdio};

use muster_types::text::sanitize;

/// A transfer that stands still for a minute fails. Before a retry, curl empties only an output that has a name.
const OPTIONS: &str = "--fail --silent --show-error --location --globoff --netrc-optional --retry 2 \
    --connect-timeout 20 --speed-limit 1 --speed-time 60 --max-filesize 8G --output /dev/stdout \
    --write-out %{stderr}%{http_code}";

/// curl's exit code if it cannot write its output.
const WRITE_ERROR: i32 = 23;

/// curl's exit code if it cannot open the file of a `file://` URL.
const NO_FILE: i32 = 37;

/// Why a download has failed. The texts are curl's.
#[derive(Debug)]
pub(crate) enum DownloadError {
    NoCurl(io::Error),
    Write(String),
    /// The server has answered that it has no such file.
    Missing(String),
    /// Another URL, or a later attempt, may succeed.
    Transfer(String),
}

/// Writes the content of a URL into an empty file.
pub(crate) fn download(url: &OsStr, to: &File) -> Result<(), DownloadError> {
    let to = to.try_clone().map_err(|error| DownloadError::Write(error.to_string()))?;
    // Only a user who names a server without TLS gets a download without it.
    let is_plain = url.as_encoded_bytes().starts_with(b"http://");
    let redirects = if is_plain { "=https,http" } else { "=https" };
    let mut curl = Command::new("curl");
    curl.args(OPTIONS.split_whitespace()).args(["--proto-redir", redirects, "--url"]).arg(url);
    let output = curl.stdin(Stdio::null()).stdout(to).output().map_err(DownloadError::NoCurl)?;
    let printed = String::from_utf8_lossy(&output.stderr);
    let mut lines = printed.lines();
    let http_status = lines.next_back();
    let why = lines.next_back().map_or_else(|| output.status.to_string(), sanitize);
    match output.status.code() {
        Some(0) => Ok(()),
        Some(WRITE_ERROR) => Err(DownloadError::Write(why)),
        Some(NO_FILE) => Err(DownloadError::Missing(why)),
        _ if http_status == Some("404") => Err(DownloadError::Missing(why)),
        _ => Err(DownloadError::Transfer(why)),
    }
}
