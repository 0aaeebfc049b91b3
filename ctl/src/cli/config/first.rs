//! Gives a new cluster the settings that its context has kept for it. They are too large for `node.yaml`, and every worker
//! has that file.

use std::path::{Path, PathBuf};
use std::time::Duration;

use muster_poll::Poller;

use super::error::ApplyError;
use super::fetch::{Secrets, fetch};
use super::options::ApplyOptions;
use super::review::review_and_apply;
use super::upload::send_all;
use crate::cli::config_files as files;
use crate::cli::failure::{CommandFailure, ExitCode};
use crate::cli::secret_sources::SecretSources;
use crate::client::{ApiClient, CALL_TIMEOUT};
use crate::context::FIRST_SETTINGS;
use crate::files::FileError;
use crate::output::print_notice;

/// Time in which a new cluster raises its feature level, once its founders have reported.
const PATIENCE: Duration = Duration::from_mins(1);

const RETRY_DELAY: Duration = Duration::from_millis(250);

fn directory(api: &ApiClient) -> PathBuf {
    api.context().directory.join(FIRST_SETTINGS)
}

/// Returns true until the cluster has got them.
pub(crate) fn has_first_settings(api: &ApiClient) -> bool {
    directory(api).is_dir()
}

/// Applies them to a cluster that exists, and deletes the context's copy.
pub(crate) async fn give_first_settings(api: &mut ApiClient) -> Result<(), CommandFailure> {
    let directory = directory(api);
    let timeout = api.timeout();
    let poller = Poller::new(RETRY_DELAY, PATIENCE);
    let files = files::read_checked(&directory, &mut SecretSources::none())?;
    api.set_timeout(timeout.max(CALL_TIMEOUT));
    let result = loop {
        let result = Box::pin(apply(api, &directory, &files)).await;
        let may_pass = result
            .as_ref()
            .is_err_and(|error| !matches!(error.exit_code(), ExitCode::Config | ExitCode::Usage));
        if !may_pass || !poller.next_attempt().await {
            break result;
        }
    };
    api.set_timeout(timeout);
    result.inspect_err(|_| {
        print_notice(&format!("the cluster has not taken the settings in {}", directory.display()));
    })?;
    Ok(std::fs::remove_dir_all(&directory).map_err(|error| FileError::Remove(directory, error))?)
}

async fn apply(
    api: &mut ApiClient,
    directory: &Path,
    files: &muster_types::ConfigFiles,
) -> Result<(), CommandFailure> {
    const MESSAGE: &str = "the first settings";
    // A bucket needs it.
    api.deliver_backup_key().await?;
    let current = fetch(api, "read the configuration", 0, Secrets::Redacted)
        .await
        .map_err(ApplyError::from)?;
    if !current.files.is_empty() {
        if current.message != MESSAGE {
            print_notice(
                "the cluster has a configuration already, so it does not get the settings of `init`; `config apply` takes them",
            );
        }
        return Ok(());
    }
    send_all(api, &files::uploads(directory)?).await?;
    let mut options = ApplyOptions { message: MESSAGE.to_owned(), ..ApplyOptions::default() };
    // The machines may still start.
    options.safety.no_preview = true;
    review_and_apply(api, files.clone(), &options).await?;
    Ok(())
}
