//! `release keygen`: a new key that signs releases.

use std::path::PathBuf;

use clap::Args;
use serde::Serialize;

use crate::cli::failure::CommandFailure;
use crate::cli::{parse, release_keys};
use crate::files;
use crate::output::{Printer, Render};

/// Write a new key that signs releases to FILE, and print its public key
#[derive(Debug, Args)]
#[command(
    after_help = "The file is a private key of minisign without a password, as `minisign -G -W` writes it."
)]
#[command(after_help = "Examples:\n  musterctl release keygen release.key")]
pub(crate) struct Keygen {
    /// Path of the new key file
    #[arg(value_name = "FILE", value_parser = parse::path)]
    file: PathBuf,
}

impl Keygen {
    pub(super) fn run(self, out: &mut Printer<'_>) -> Result<(), CommandFailure> {
        let Self { file } = self;
        let (public, text) = release_keys::generate();
        files::create_all(&[(file.clone(), text.as_bytes())])?;
        Ok(out.show(&Key { public_key: public.to_string(), file })?)
    }
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct Key {
    public_key: String,
    file: PathBuf,
}

impl Render for Key {
    fn text(&self) -> String {
        self.public_key.clone()
    }

    fn prose(&self) -> String {
        let file = self.file.display();
        format!(
            "Wrote the private key to {file}: keep it offline. Sign with `musterctl release sign RELEASE --key \
             {file}`."
        )
    }
}
