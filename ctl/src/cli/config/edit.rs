//! `config edit`: the current version in an editor, then a new version.

use std::fs::Permissions;
use std::io::{self, IsTerminal as _};
use std::os::unix::fs::PermissionsExt as _;

use clap::Args;
use muster_config::ClusterConfig;
use muster_types::ConfigFiles;
use tokio::process::Command;

use super::fetch::{Secrets, StoredFiles, fetch};
use super::machine;
use super::options::ApplyOptions;
use super::review::review_and_apply;
use super::talos::merge::yaml;
use crate::cli::config_files as files;
use crate::cli::failure::{CommandError, CommandFailure, ExitCode};
use crate::client::ApiClient;
use crate::output::Printer;
use crate::signals::{SIGINT, TerminationSignals};

/// First lines of a configuration without files.
const FIRST: &str = "\
# Settings of all nodes; `musterctl config explain` describes them, docs/guide/configuration.md has examples.
# machine:
#   sysctls: {vm.max_map_count: 262144}
# patches:
#   - match: {role: worker}
#     patch: {machine: {nodeLabels: {zone: a}}}
";

/// Edit the configuration, or with --node the document of one node, with $EDITOR, then apply it
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  musterctl config edit --try 5m")]
pub(crate) struct Edit {
    #[command(flatten)]
    options: ApplyOptions,
}

/// Error of editing.
#[derive(Debug, thiserror::Error)]
enum EditError {
    #[error("cannot write the files to edit; nothing was changed")]
    Write(#[source] io::Error),
    #[error(
        "there is no terminal for the editor vi; nothing was changed\n\
         try: musterctl config patch -p PATCH, or musterctl config get --show-secrets and then musterctl config apply -f FILE"
    )]
    NoTerminal,
    #[error(
        "cannot start the editor {editor:?}: {why}; nothing was changed\ntry: EDITOR=vi musterctl config edit"
    )]
    Start { editor: String, why: io::Error },
    #[error("the editor {editor:?} ended with {status}; nothing was changed")]
    Failed { editor: String, status: std::process::ExitStatus },
    #[error("--node selects several nodes\ntry: one node, or musterctl patch machineconfig")]
    SeveralNodes,
    #[error("interrupted by {0}; nothing was changed")]
    Interrupted(&'static str),
    #[error("{error}\nyour text is kept in {path}\ntry: {command}")]
    Kept { error: String, path: String, command: String, exit_code: ExitCode },
}

impl CommandError for EditError {
    fn exit_code(&self) -> ExitCode {
        match self {
            Self::Kept { exit_code, .. } => *exit_code,
            Self::NoTerminal | Self::SeveralNodes => ExitCode::Usage,
            Self::Write(_) | Self::Start { .. } | Self::Failed { .. } | Self::Interrupted(_) => {
                ExitCode::Failed
            }
        }
    }
}

impl Edit {
    pub(super) async fn run(
        self,
        api: &mut ApiClient,
        out: &mut Printer<'_>,
    ) -> Result<(), CommandFailure> {
        let current = fetch(api, "read the configuration", 0, Secrets::Shown).await?;
        let options = self.options.based_on(&current)?;
        let before = StoredFiles::from(current);
        let targets = if api.has_target_node() { machine::targets(api).await? } else { Vec::new() };
        let texts = match targets.as_slice() {
            [] if before.files.is_empty() => template(),
            [] => before.files.clone(),
            [node] => [(format!("{}.yaml", node.name), yaml(&node.document(&before)))].into(),
            _ => return Err(EditError::SeveralNodes.into()),
        };
        // Their default action would leave the secrets in the directory.
        let mut signals = TerminationSignals::install();
        let directory = private_directory().map_err(EditError::Write)?;
        let paths: Vec<_> = texts.keys().map(|name| directory.path().join(name)).collect();
        for (path, text) in paths.iter().zip(texts.values()) {
            std::fs::write(path, text).map_err(EditError::Write)?;
        }
        edit(&paths, &mut signals).await?;

        // A mistake must not cost the text.
        let context = api.context().name.clone();
        let kept = |directory: tempfile::TempDir, error: String, exit_code| {
            let path = directory.keep().display().to_string();
            let command = match targets.first() {
                None => options.command_line(&context, &path),
                Some(node) => options
                    .command_line(&context, &paths[0].display().to_string())
                    .replacen("config apply", &format!("apply-config -n {}", node.name), 1),
            };
            EditError::Kept { error, path, command, exit_code }
        };
        let edited = match targets.first() {
            Some(node) => machine::with_document(&before, node, &paths[0]),
            None => files::read_changed(directory.path(), &texts).map_err(Into::into),
        };
        let edited = match edited {
            Ok(edited) => edited,
            Err(error) => return Err(kept(directory, error.to_string(), error.exit_code()).into()),
        };
        debug_assert!(ClusterConfig::parse(&edited).is_ok(), "it was checked");
        let applied = tokio::select! {
            biased;
            signal = signals.next() => {
                let error = format!("interrupted by {signal}; `musterctl config history` shows whether it was applied");
                return Err(kept(directory, error, ExitCode::Failed).into());
            }
            applied = review_and_apply(api, files_to_apply(before.files, edited), &options) => applied,
        };
        match applied {
            Ok(applied) => applied.finish(api, &options, out).await,
            Err(error) => Err(kept(directory, error.to_string(), error.exit_code()).into()),
        }
    }
}

fn template() -> ConfigFiles {
    [(files::SINGLE_FILE.to_owned(), FIRST.to_owned())].into()
}

/// An untouched template is no change of a configuration without files.
fn files_to_apply(before: ConfigFiles, edited: ConfigFiles) -> ConfigFiles {
    if before.is_empty() && edited == template() { before } else { edited }
}

/// Runs the user's editor on the files. `$EDITOR` may have arguments. The meaning of Ctrl-C is left to it.
async fn edit(
    paths: &[std::path::PathBuf],
    signals: &mut TerminationSignals,
) -> Result<(), EditError> {
    let set = |name| std::env::var(name).ok().filter(|editor| !editor.trim().is_empty());
    let editor = match set("VISUAL").or_else(|| set("EDITOR")) {
        Some(editor) => editor,
        None if io::stdin().is_terminal() => "vi".to_owned(),
        None => return Err(EditError::NoTerminal),
    };
    let mut words = editor.split_whitespace();
    let program = words.next().unwrap_or("vi");
    let mut ended = std::pin::pin!(Command::new(program).args(words).args(paths).status());
    let ended = loop {
        tokio::select! {
            biased;
            signal = signals.next() => if signal != SIGINT {
                return Err(EditError::Interrupted(signal));
            },
            ended = &mut ended => break ended,
        }
    };
    match ended {
        Ok(status) if status.success() => Ok(()),
        Ok(status) => Err(EditError::Failed { editor, status }),
        Err(why) => Err(EditError::Start { editor, why }),
    }
}

/// The files have secrets, and so have the editor's copies of them.
fn private_directory() -> io::Result<tempfile::TempDir> {
    tempfile::Builder::new()
        .prefix("muster-config-")
        .permissions(Permissions::from_mode(0o700))
        .tempdir()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn other_users_cannot_read_the_edited_files() {
        let directory = private_directory().unwrap();
        assert_eq!(directory.path().metadata().unwrap().permissions().mode() & 0o077, 0);
    }

    /// The bug: the suggested command lacked `--try`, and so made the change for good.
    #[test]
    fn the_command_for_a_kept_text_has_the_options_of_the_edit() {
        let options = ApplyOptions {
            if_version: Some(3),
            dry_run: true,
            trial: Some(std::time::Duration::from_mins(5)),
            message: "Ann's".to_owned(),
            ..ApplyOptions::default()
        };
        let expected = "musterctl config apply -f '/a b' --context 'demo' --if-version 3 --dry-run --try 300s \
                        --message='Ann'\\''s'";
        assert_eq!(options.command_line("demo", "/a b"), expected);
    }

    #[test]
    fn an_untouched_template_is_no_change() {
        assert!(files_to_apply(ConfigFiles::new(), template()).is_empty());
        let own = ConfigFiles::from([(files::SINGLE_FILE.to_owned(), "machine: {}".to_owned())]);
        assert_eq!(files_to_apply(ConfigFiles::new(), own.clone()), own);
        assert_eq!(files_to_apply(own, template()), template());
    }
}
