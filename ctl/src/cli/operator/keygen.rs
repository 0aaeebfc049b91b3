//! `operator keygen`: a new key, or the public key of the context's.

use std::path::PathBuf;

use clap::Args;
use muster_pki::operator::OperatorIdentity;
use serde::Serialize;

use crate::cli::failure::CommandFailure;
use crate::cli::parse;
use crate::context::{ClusterContext, ContextError};
use crate::files;
use crate::output::{Printer, Render};

/// Write a new operator key to FILE and print its public key; without FILE print the public key of the
/// context
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  \
    musterctl operator keygen bob.key       Bob keeps the file and sends the printed public key\n  \
    musterctl operator keygen               the public key of the context that is in use")]
pub(crate) struct Keygen {
    /// Path of the new key file
    #[arg(value_name = "FILE", value_parser = parse::path)]
    file: Option<PathBuf>,
}

impl Keygen {
    pub(super) fn run(
        self,
        context: impl FnOnce() -> Result<ClusterContext, ContextError>,
        out: &mut Printer<'_>,
    ) -> Result<(), CommandFailure> {
        let identity = match &self.file {
            None => context()?.identity()?,
            Some(file) => {
                let identity = OperatorIdentity::generate();
                files::create_all(&[(file.clone(), identity.to_pem().as_bytes())])?;
                identity
            }
        };
        Ok(out.show(&Key { public_key: identity.public_key().to_string(), file: self.file })?)
    }
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct Key {
    public_key: String,
    file: Option<PathBuf>,
}

impl Render for Key {
    fn text(&self) -> String {
        self.public_key.clone()
    }

    fn prose(&self) -> String {
        let Some(file) = &self.file else { return String::new() };
        format!(
            "Wrote the private key to {}: keep it. An admin adds the public key with `musterctl operator \
             add NAME --key PUBLIC --role ROLE --out DIR`, and gives you DIR. Then run `musterctl context \
             add DIR --key {}`.",
            file.display(),
            file.display()
        )
    }
}
