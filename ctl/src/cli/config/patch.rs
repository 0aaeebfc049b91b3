//! `config patch`: merges some values into the current version.

use std::path::{Path, PathBuf};

use clap::Args;
use muster_config::{ClusterConfig, ConfigError, SourceNode, merge_patch};
use muster_types::ConfigFiles;

use super::fetch::{Secrets, StoredFiles, fetch};
use super::options::ApplyOptions;
use super::review::review_and_apply;
use crate::cli::config_files::{self as files, ConfigInputError};
use crate::cli::failure::{CommandError, CommandFailure, ExitCode};
use crate::cli::secret_sources::{ReferenceError, SecretsOption, read_text};
use crate::client::ApiClient;
use crate::output::Printer;

/// Change some values of the configuration, and keep the others and the comments
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  \
    musterctl config patch -p 'machine: {sysctls: {vm.swappiness: 10}}' --dry-run\n  \
    musterctl config patch -p '{\"machine\": {\"nodeLabels\": {\"zone\": null}}}' --yes    null removes a value\n  \
    musterctl config patch -f patch.yaml --try 5m")]
#[group(id = "change", required = true, multiple = false, args = ["values", "file"])]
pub(crate) struct Patch {
    /// New values, as YAML, JSON or @FILE (JSON merge patch: mappings are merged, lists are replaced, null removes);
    /// may be repeated
    #[arg(short = 'p', long = "patch", value_name = "YAML", allow_hyphen_values = true)]
    values: Vec<String>,
    /// File with them, or - for standard input
    #[arg(short, long, value_name = "PATH")]
    file: Option<PathBuf>,
    #[command(flatten)]
    secrets: SecretsOption,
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
        let Self { values, file, secrets, options } = self;
        let (mut sources, mut patches) = (secrets.sources(), Vec::new());
        let arguments =
            values.iter().map(|text| (text.as_str(), text.strip_prefix('@').map(Path::new)));
        for (argument, file) in arguments.chain(file.as_deref().map(|file| ("", Some(file)))) {
            let text = file.map_or_else(|| Ok(argument.to_owned()), read_text)?;
            let name = file.map_or_else(|| "patch".to_owned(), |file| file.display().to_string());
            let resolved = sources.resolve(&text, file);
            patches.push(resolved.map_err(|error| ReferenceError::in_file(&name, error))?);
        }
        let documents = patches.iter().flat_map(|text| SourceNode::read_all("patch", text));
        files::reject_blanks(&documents.flatten().collect::<Vec<_>>())?;
        let (files, options) = patched(api, &patches, options).await?;
        review_and_apply(api, files, &options).await?.finish(api, &options, out).await
    }
}

/// Returns the current files with the patches, and the options to apply them with.
pub(super) async fn patched(
    api: &mut ApiClient,
    patches: &[String],
    options: ApplyOptions,
) -> Result<(ConfigFiles, ApplyOptions), CommandFailure> {
    let (StoredFiles { mut files, .. }, options) = base(api, options).await?;
    for patch in patches {
        files = merge_patch(&files, patch).map_err(PatchError)?;
    }
    Ok((checked(files)?, options))
}

/// Returns the files that a change begins with, and options that fail if another version comes between.
pub(super) async fn base(
    api: &mut ApiClient,
    options: ApplyOptions,
) -> Result<(StoredFiles, ApplyOptions), CommandFailure> {
    let what = "read the configuration";
    let current = fetch(api, what, options.if_version.unwrap_or(0), Secrets::Shown).await?;
    let options = options.based_on(&current)?;
    Ok((current.into(), options))
}

pub(super) fn checked(patched: ConfigFiles) -> Result<ConfigFiles, ConfigInputError> {
    if let Err(mut error) = ClusterConfig::parse(&patched) {
        error.0.iter_mut().for_each(|(name, _)| name.insert_str(0, "patched "));
        return Err(ConfigInputError::Invalid(error));
    }
    Ok(patched)
}
