//! `release sign`: adds a signature to a release.

use std::path::{Path, PathBuf};

use clap::Args;
use data_encoding::BASE64;
use minisign::{SecretKey, SecretKeyBox};
use muster_release::{MinisignSignature, SignedManifest};
use zeroize::Zeroizing;

use super::error::ReleaseError;
use super::file;
use super::view::ReleaseView;
use crate::cli::failure::CommandFailure;
use crate::cli::parse;
use crate::files;
use crate::output::Printer;

/// Bytes of a key or signature file. Those of minisign have some 200 and 400.
const MAX_FILE: usize = 4 << 10;

/// Add a signature to the release FILE; one of the same key is replaced
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  \
    musterctl release sign muster-0.2.0.release --key release.key\n  \
    musterctl release sign muster-0.2.0.release --signature manifest.json.minisig\n\n\
    The second one adds a signature that minisign made of manifest.json. `tar -xf FILE manifest.json` \
    unpacks it.")]
pub(crate) struct Sign {
    /// Path of the release
    #[arg(value_name = "FILE", value_parser = parse::path)]
    file: PathBuf,
    /// File of the private key
    #[arg(long, value_name = "KEY", value_parser = parse::path, required_unless_present = "signature")]
    key: Option<PathBuf>,
    /// File with a signature of the release's manifest
    #[arg(long, value_name = "SIGNATURE", value_parser = parse::path, conflicts_with = "key")]
    signature: Option<PathBuf>,
}

impl Sign {
    pub(super) fn run(self, out: &mut Printer<'_>) -> Result<(), CommandFailure> {
        let Self { file, key, signature } = self;
        let mut signed = file::open(&file)?.signed().clone();
        if let Some(key) = key {
            add_signature(&key, &mut signed)?;
        } else {
            let path = signature.unwrap_or_default();
            add(&files::read(&path, MAX_FILE)?, &path, &mut signed)?;
        }
        file::replace(&file, &signed)?;
        Ok(out.show(&ReleaseView::new(&file, &signed))?)
    }
}

/// Adds the signature of the private key in a file.
pub(super) fn add_signature(key: &Path, signed: &mut SignedManifest) -> Result<(), CommandFailure> {
    Ok(add(&sign(key, signed)?, key, signed)?)
}

fn add(text: &str, origin: &Path, signed: &mut SignedManifest) -> Result<(), ReleaseError> {
    let added = MinisignSignature::parse(text.as_bytes()).and_then(|one| signed.add(one));
    added.map_err(|source| ReleaseError::Signature { path: origin.to_owned(), source })
}

/// Signs the manifest. The comment, which is signed too, names the release.
fn sign(key: &Path, signed: &SignedManifest) -> Result<String, CommandFailure> {
    let secret = read_key(key)?;
    let manifest = signed.manifest();
    let comment = format!("Muster {} for {}", manifest.version, manifest.architecture);
    let signature = minisign::sign(None, &secret, signed.as_bytes(), Some(&comment), None);
    Ok(signature.map_err(ReleaseError::Sign)?.into_string())
}

/// Returns the public part of the private key in a file.
pub(super) fn public_key(key: &Path) -> Result<String, CommandFailure> {
    let public = minisign::PublicKey::from_secret_key(&read_key(key)?);
    Ok(public.map_err(|_| ReleaseError::PrivateKey(key.to_owned()))?.to_base64())
}

fn read_key(key: &Path) -> Result<SecretKey, CommandFailure> {
    let text = files::read(key, MAX_FILE)?;
    Ok(secret_key(&text).ok_or_else(|| ReleaseError::PrivateKey(key.to_owned()))?)
}

/// Reads a private key without a password.
fn secret_key(text: &str) -> Option<SecretKey> {
    let checked =
        SecretKeyBox::from_string(text).and_then(SecretKeyBox::into_unencrypted_secret_key);
    if let Ok(key) = checked {
        return Some(key);
    }
    // minisign 0.11 leaves the last 32 bytes, the checksum, empty if there is no password, and the library
    // refuses that. The third and fourth byte name the cipher: none.
    let bytes = Zeroizing::new(BASE64.decode(text.lines().nth(1)?.as_bytes()).ok()?);
    let is_plain = bytes.len() == 158 && bytes.starts_with(b"Ed\0\0") && bytes.ends_with(&[0; 32]);
    is_plain.then(|| SecretKey::from_bytes(&bytes).ok())?
}
