//! `debug`: what is needed to judge a cluster that does not work.

mod age;
mod archive;
mod bundle;
mod capture;
mod contents;

use clap::Subcommand;

use self::bundle::Bundle;
pub(crate) use self::capture::{Capture, Captured, RunLine};
use super::failure::Failure;
use crate::client::Api;
use crate::output::Output;

/// Collect what is needed to judge a cluster
#[derive(Debug, Subcommand)]
pub(crate) enum DebugCommand {
    Bundle(Bundle),
}

/// The command lines whose outputs a bundle has.
#[cfg(test)]
pub(super) fn lines() -> impl Iterator<Item = &'static str> {
    [contents::SUMMARY, contents::CLUSTER, contents::NODE]
        .into_iter()
        .flatten()
        .map(|item| item.line)
}

impl DebugCommand {
    /// `run` runs the command lines whose outputs are collected.
    pub(crate) async fn run(
        self,
        api: &mut Api,
        out: &mut Output<'_>,
        run: RunLine,
    ) -> Result<(), Failure> {
        let Self::Bundle(bundle) = self;
        bundle.run(api, out, run).await
    }
}
