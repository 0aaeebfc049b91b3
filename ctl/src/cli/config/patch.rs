//! `config patch`: merges some values into the current version.

use std::path::{Path, PathBuf};

use clap::Args;
use muster_config::{ClusterConfig, ConfigError, merge_patch};

use super::apply::{Applied, ApplyOptions, apply};
use super::fetch::{Secrets, fetch};
use super::files::{self, ConfigInputError, STDIN, read_text};
use crate::cli::failure::{CommandError, CommandFailure, ExitCode};
use crate::client::ApiClient;
use crate::output::Printer;

/// Change some values of the configuration, and keep the others and the comments
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  \
    musterctl config patch -p 'machine: {sysctls: {vm.swappiness: 10}}' --dry-run\n  \
    musterctl config patch -p '{\"machine\": {\"nodeLabels\": {\"zone\": null}}}'     null removes a value\n  \
    musterctl config patch -f patch.yaml --try 5m")]
#[group(id = "change", required = true, multiple = false, args = ["values", "file"])]
pub(crate) struct Patch {
    /// New values, as YAML, JSON or @FILE (JSON merge patch: mappings are merged, lists are replaced, null removes)
    #[arg(short = 'p', long = "patch", value_name = "YAML", allow_hyphen_values = true)]
    values: Option<String>,
    /// File with them, or - for standard input
    #[arg(short, long, value_name = "PATH")]
    file: Option<PathBuf>,
    #[command(flatten)]
    options: ApplyOptions,
}

/// Error of a patch.
#[derive(Debug, thiserror::Error)]
#[error("the patch cannot be used; nothing was changed\n{}", .0.in_file("patch"))]
struct PatchError(ConfigError);

impl CommandError for PatchError {
    fn exit_code(&self) -> ExitCode {
        ExitCode::Config
    }
}

impl Patch {
    pub(super) async fn run(
        self,
        api: &mut ApiClient,
        out: &mut Printer<'_>,
    ) -> Result<(), CommandFailure> {
        let Self { values, file, options } = self;
        let patch = match (values, file) {
            (Some(values), _) => match values.strip_prefix('@') {
                Some(file) => read_text(Path::new(file))?,
                None => values,
            },
            (None, file) => read_text(&file.unwrap_or_else(|| STDIN.into()))?,
        };
        apply_patch(api, &patch, options).await?.show(out)
    }
}

pub(super) async fn apply_patch(
    api: &mut ApiClient,
    patch: &str,
    options: ApplyOptions,
) -> Result<Applied, CommandFailure> {
    let what = "read the configuration";
    let current = fetch(api, what, options.if_version.unwrap_or(0), Secrets::Shown).await?;
    let options = options.based_on(&current)?;
    let patched = merge_patch(&files::from_messages(current.files), patch);
    let patched = patched.map_err(PatchError)?;
    if let Err(mut error) = ClusterConfig::parse(&patched) {
        error.0.iter_mut().for_each(|(name, _)| name.insert_str(0, "patched "));
        return Err(ConfigInputError::Invalid(error).into());
    }
    Ok(apply(api, patched, &options).await?)
}
