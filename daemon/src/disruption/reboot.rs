//! Reboot or shutdown of this machine by its driver, perhaps into another operating system. The evidence is another
//! boot id of the kernel: a restart of `musterd` alone does not count.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Result;
use muster_messages::node::disrupt_request::Drain;
use muster_state::PowerAction;
use muster_types::error::chain;
use tokio::fs::read_to_string;
use tokio::task::spawn_blocking;
use tracing::info;

use super::drain;
use super::job::{Attempt, DisruptionProgress, Job};
use crate::machine::hooks::HookProgram;
use crate::machine::kept_settings::release_at_next_start;
use crate::machine::node_paths::NodePaths;
use crate::membership::node_reset::driver_action;

/// Time limit of each action of the driver. The longest one downloads an operating system.
const DRIVER_TIMEOUT: Duration = Duration::from_hours(1);

/// File in the state directory with the last order and the boot in which it came. Further words are ignored.
const RECORD: &str = "reboot";

/// The two steps. The second needs an order of its own: the node may lose the slot during the first.
#[derive(Debug, Default)]
pub(super) struct RebootJobs {
    switch: Job,
    reboot: Job,
}

impl RebootJobs {
    /// Returns true if the machine may go down at any moment.
    pub(super) fn is_imminent(&self) -> bool {
        self.reboot.is_working()
    }
}

pub(super) fn driver(config_dir: &Path) -> Result<HookProgram> {
    HookProgram::driver(config_dir).map_err(anyhow::Error::msg)
}

/// Runs an action of the driver about an operating system. Without one there is nothing to do.
pub(super) async fn run_driver(config_dir: &Path, action: &str, os: &str) -> Result<()> {
    if os.is_empty() {
        return Ok(());
    }
    driver(config_dir)?.run(&[action, os], DRIVER_TIMEOUT).await.map_err(Into::into)
}

/// Carries out an order as far as it is not yet, without waiting for long. `is_new`: this `musterd` runs since
/// before the order was given.
pub(super) async fn proceed(
    paths: &NodePaths,
    RebootJobs { switch: job, reboot: last }: &RebootJobs,
    attempt: Attempt,
    is_new: bool,
    drain: Drain,
    action: PowerAction,
    os: &str,
) -> DisruptionProgress {
    let (path, config_dir, os) =
        (paths.state_dir.join(RECORD), paths.config_dir.clone(), os.to_owned());
    let boot = match muster_files::boot_id() {
        Ok(boot) => boot,
        Err(error) => return DisruptionProgress::Failed(error.to_string()),
    };
    let record = read_to_string(&path).await.unwrap_or_default();
    match (ordered_in(&record, attempt), drain) {
        (Some(before), _) if before != boot && os.is_empty() => DisruptionProgress::Done,
        (Some(before), _) if before != boot => {
            job.poll(attempt, async move { run_driver(&config_dir, "status", &os).await.into() })
        }
        (None, Drain::Unspecified) if !job.has_begun(attempt) => DisruptionProgress::Working,
        (None, Drain::Cancelled) if !job.has_begun(attempt) => {
            job.poll(attempt, async { DisruptionProgress::Cancelled })
        }
        _ => {
            let record = (path, encode(attempt, &boot));
            let switched =
                job.poll(attempt, async move { switch(&config_dir, record, &os).await.into() });
            // The driver may have taken an hour, so the present order decides.
            match (switched, drain::progress(after_switch(drain, is_new))) {
                (DisruptionProgress::Done, DisruptionProgress::Working)
                    if !last.has_begun(attempt) =>
                {
                    DisruptionProgress::Working
                }
                (DisruptionProgress::Done, DisruptionProgress::Done) => {
                    last.poll(attempt, end_boot(paths.clone(), action))
                }
                (DisruptionProgress::Done, cancelled) => last.poll(attempt, async { cancelled }),
                (progress, _) => progress,
            }
        }
    }
}

/// Ignores a cancellation if an earlier process may have asked the driver to reboot: the machine may still go down.
const fn after_switch(drain: Drain, is_new: bool) -> Drain {
    if matches!(drain, Drain::Cancelled) && !is_new { Drain::Unspecified } else { drain }
}

/// Returns the text of [`RECORD`].
fn encode((rollout, granted): Attempt, boot: &str) -> String {
    format!("{rollout} {granted} {boot}\n")
}

/// Returns the boot id in a record of this attempt.
fn ordered_in(record: &str, (rollout, granted): Attempt) -> Option<&str> {
    record.strip_prefix(&format!("{rollout} {granted} "))?.split_whitespace().next()
}

async fn switch(config_dir: &Path, (path, record): (PathBuf, String), os: &str) -> Result<()> {
    let written = spawn_blocking(move || {
        muster_files::replace(&path, record.as_bytes(), muster_files::PRIVATE_MODE)
    });
    written.await??;
    run_driver(config_dir, "apply", os).await
}

async fn end_boot(paths: NodePaths, action: PowerAction) -> DisruptionProgress {
    let NodePaths { config_dir, state_dir, .. } = paths;
    // Machines that are switched off may all come back at once, so only a reboot is the turn of the units.
    if action == PowerAction::Reboot
        && let Err(error) = spawn_blocking(move || release_at_next_start(&state_dir)).await
    {
        return DisruptionProgress::Failed(chain(&error));
    }
    let action = driver_action(action);
    info!(action, "a rollout calls the driver of this machine");
    let driver = match driver(&config_dir) {
        Ok(driver) => driver,
        Err(why) => return why.into(),
    };
    match driver.run(&[action], DRIVER_TIMEOUT).await {
        Ok(()) => {}
        Err(error) if error.is_interrupted => {
            info!(error = chain(&error), "the driver was ended, perhaps by the shutdown");
        }
        Err(error) => return DisruptionProgress::Failed(error.to_string()),
    }
    DisruptionProgress::Working
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_restarted_musterd_gives_up_no_order_that_has_begun() {
        use super::Drain::{Cancelled, Done, Unspecified};
        let taken = |is_new| [Done, Cancelled].map(|drain| super::after_switch(drain, is_new));
        assert_eq!([taken(true), taken(false)], [[Done, Cancelled], [Done, Unspecified]]);
    }

    #[test]
    fn a_record_is_read_as_it_was_written() {
        let written = super::encode((9, 12), "a-b");
        let sample = muster_compat::check("node/reboot.txt", written.as_bytes());
        assert_eq!(super::ordered_in(&String::from_utf8(sample).unwrap(), (9, 12)), Some("a-b"));
    }

    #[test]
    fn a_record_counts_for_its_attempt_only_and_may_have_more_words() {
        assert_eq!(super::ordered_in("9 12 a-b\nnewer\n", (9, 12)), Some("a-b"));
        assert_eq!(super::ordered_in("9 12 a-b\n", (9, 1)), None);
    }
}
