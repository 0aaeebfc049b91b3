//! `release public-key`: the public part of a key that signs releases.

use std::path::PathBuf;

use clap::Args;
use serde::Serialize;

use super::sign;
use crate::cli::failure::CommandFailure;
use crate::cli::parse;
use crate::client::ApiClient;
use crate::context::ContextError;
use crate::output::{Printer, Render};

/// Print the public part of a key that signs releases, as cluster.releases.keys takes it
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  \
    musterctl release public-key           the key that `init` made\n  \
    musterctl release public-key new.key")]
pub(crate) struct PublicKey {
    /// The private key [default: release.key of the context]
    #[arg(value_name = "FILE", value_parser = parse::path)]
    file: Option<PathBuf>,
}

impl PublicKey {
    /// Calls no cluster.
    pub(super) fn run(
        self,
        api: impl FnOnce() -> Result<ApiClient, ContextError>,
        out: &mut Printer<'_>,
    ) -> Result<(), CommandFailure> {
        let file = match self.file {
            Some(file) => file,
            None => api()?.context().release_key()?,
        };
        Ok(out.show(&PublicKeyView { public_key: sign::public_key(&file)?, file })?)
    }
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct PublicKeyView {
    public_key: String,
    file: PathBuf,
}

impl Render for PublicKeyView {
    fn text(&self) -> String {
        self.public_key.clone()
    }
}
