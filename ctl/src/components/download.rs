//! Downloads with curl into a cache in which each file is named by its checksum.

use std::fs::{self, File};
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};

use aws_lc_rs::digest::{Algorithm, Context, SHA256, SHA512};
use data_encoding::HEXLOWER;
use muster_types::text::sanitize;

use super::error::ComponentError;
use super::list::{Component, Download};
use crate::curl::{self, DownloadError};
use crate::files::FileError;

/// A download with the right checksum.
#[derive(Debug)]
pub(super) struct VerifiedFile {
    pub(super) path: PathBuf,
    pub(super) sha256: String,
}

/// Returns the component's file from the cache, or from the first URL that has it. The caller has locked the cache.
pub(super) fn obtain(
    component: &Component,
    cache: &Path,
    report: &mut dyn FnMut(&str),
) -> Result<VerifiedFile, ComponentError> {
    let Component { name, version, download, .. } = component;
    let path = cache.join(download.checksum());
    if let Ok(Ok(sha256)) = verify(&path, download) {
        return Ok(VerifiedFile { path, sha256 });
    }
    report(&format!("Downloading {name} {version}"));
    let (partial, mut failures) = (cache.join("partial"), Vec::new());
    for url in &download.urls {
        let outcome = transfer(url, &partial).and_then(|transfer| match transfer {
            Ok(()) => Ok(verify(&partial, download)?),
            Err(why) => Ok(Err(why)),
        });
        if let Ok(Ok(sha256)) = outcome {
            fs::rename(&partial, &path).map_err(|error| FileError::Write(path.clone(), error))?;
            return Ok(VerifiedFile { path, sha256 });
        }
        fs::remove_file(&partial).ok(); // curl may have written nothing
        // A query may have a signature that grants access.
        let shown = sanitize(url.split('?').next().unwrap_or_default());
        failures.extend(outcome?.err().map(|why| format!("{shown}: {why}")));
    }
    Err(ComponentError::Download { name: name.clone(), failures, cached: path })
}

/// The inner error is one that another URL may not have.
fn transfer(url: &str, to: &Path) -> Result<Result<(), String>, ComponentError> {
    let unwritten = |error| ComponentError::Write(to.to_owned(), error);
    match curl::download(url.as_ref(), &File::create(to).map_err(unwritten)?) {
        Ok(()) => Ok(Ok(())),
        Err(DownloadError::NoCurl(error)) => Err(ComponentError::NoCurl(error)),
        Err(DownloadError::Write(why)) => Err(unwritten(io::Error::other(why))),
        Err(DownloadError::Missing(why) | DownloadError::Transfer(why)) => Ok(Err(why)),
    }
}

/// Returns the file's SHA-256 if it has the expected checksum, and otherwise the difference.
fn verify(path: &Path, download: &Download) -> Result<Result<String, String>, FileError> {
    let sum =
        |algorithm| checksum(path, algorithm).map_err(|e| FileError::Read(path.to_owned(), e));
    let sha256 = sum(&SHA256)?;
    let found = if download.sha512.is_some() { sum(&SHA512)? } else { sha256.clone() };
    let expected = download.checksum();
    Ok(if found == expected {
        Ok(sha256)
    } else {
        Err(format!("its checksum is {found}, not {expected}"))
    })
}

fn checksum(path: &Path, algorithm: &'static Algorithm) -> io::Result<String> {
    let (mut file, mut context, mut buffer) =
        (File::open(path)?, Context::new(algorithm), vec![0; 1 << 16]);
    loop {
        match file.read(&mut buffer)? {
            0 => return Ok(HEXLOWER.encode(context.finish().as_ref())),
            count => context.update(&buffer[..count]),
        }
    }
}
