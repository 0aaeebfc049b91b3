//! `release verify`: checks the signatures and every byte of a release.

use std::path::PathBuf;

use clap::Args;
use muster_release::{MAX_KEYS, MinisignKey, TrustedKeys};

use super::error::ReleaseError;
use super::file;
use super::view::ReleaseView;
use crate::cli::failure::CommandFailure;
use crate::cli::parse;
use crate::output::Printer;

/// Verify the signatures and the contents of the release FILE
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  musterctl release verify 0.2.0.release --key RWQ…")]
pub(crate) struct Verify {
    /// Path of the release
    #[arg(value_name = "FILE", value_parser = parse::path)]
    file: PathBuf,
    /// Public key that is trusted; may be repeated
    #[arg(long = "key", value_name = "PUBLIC", required = true)]
    keys: Vec<MinisignKey>,
    /// Number of these keys that must have signed the release
    #[arg(long, value_name = "N", default_value = "1", value_parser = threshold)]
    threshold: usize,
}

fn threshold(text: &str) -> Result<usize, String> {
    let number = parse::number(text, 1..=u32::try_from(MAX_KEYS).unwrap_or(u32::MAX), 2)?;
    usize::try_from(number).map_err(|error| error.to_string())
}

impl Verify {
    pub(super) fn run(self, out: &mut Printer<'_>) -> Result<(), CommandFailure> {
        let Self { file: path, keys, threshold } = self;
        let trusted = TrustedKeys::new(keys, threshold).map_err(ReleaseError::Keys)?;
        let mut release = file::open(&path)?;
        let verified = release.signed().verify(&trusted);
        verified.map_err(|reason| ReleaseError::NotTrusted { path: path.clone(), reason })?;
        file::check_contents(&mut release).map_err(ReleaseError::archive(&path))?;
        Ok(out.show(&ReleaseView::new(&path, release.signed()))?)
    }
}
