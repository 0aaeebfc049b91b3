//! `release`: signed files with the programs of a version. Building, signing and verifying need no
//! cluster.

mod build;
mod error;
mod file;
mod import;
mod keygen;
mod list;
mod os;
mod public_key;
mod push;
mod registry;
mod runtime;
mod sign;
mod source;
mod trust;
mod verified;
mod verify;
mod view;

use clap::Subcommand;

pub(crate) use self::build::Build;
use self::import::Import;
use self::keygen::Keygen;
pub(crate) use self::list::{list_releases, remove_release};
pub(crate) use self::os::OsRelease;
use self::push::Push;
use self::sign::Sign;
pub(crate) use self::source::ReleaseSource;
pub(crate) use self::verified::VerifiedRelease;
use self::verify::Verify;
use super::failure::CommandFailure;
use crate::client::ApiClient;
use crate::context::ContextError;
use crate::output::Printer;

/// Build, sign and verify releases of Muster, and give them to the nodes
#[derive(Debug, Subcommand)]
pub(crate) enum ReleaseCommand {
    Keygen(Keygen),
    PublicKey(public_key::PublicKey),
    Build(Build),
    Sign(Sign),
    Verify(Verify),
    Push(Push),
    Import(Import),
    /// List the releases that every node keeps, the nodes that do not have all of them yet, and the trusted keys
    #[command(after_help = "Examples:\n  musterctl release list")]
    List,
    /// Remove a release from every node
    #[command(after_help = "Examples:\n  musterctl release remove 0.2.0")]
    Remove {
        #[arg(value_name = "VERSION", value_parser = |text: &str| text.strip_prefix('v').unwrap_or(text).parse::<muster_release::Version>())]
        version: muster_release::Version,
    },
}

impl ReleaseCommand {
    /// Runs the command. `api` opens the selected cluster.
    pub(crate) async fn run(
        self,
        api: impl FnOnce() -> Result<ApiClient, ContextError>,
        out: &mut Printer<'_>,
    ) -> Result<(), CommandFailure> {
        match self {
            Self::Keygen(keygen) => keygen.run(out),
            Self::PublicKey(key) => key.run(api, out),
            Self::Build(build) => build.run(out).await,
            Self::Sign(sign) => sign.run(out),
            Self::Verify(verify) => verify.run(out),
            Self::Push(push) => push.run(out).await,
            Self::Import(import) => import.run(&mut api()?, out).await,
            Self::List => list::list(&mut api()?, out).await,
            Self::Remove { version } => list::remove(version.to_string(), &mut api()?, out).await,
        }
    }
}
