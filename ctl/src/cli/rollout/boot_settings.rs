//! The last step of a rebuild on Muster OS. Its machines have booted before they got the configuration of the backup, and
//! take modules, extensions, the proxy and arguments of the kernel only at a boot.

use std::time::Duration;

use muster_messages::NeededRestart;
use muster_messages::operator::ConfigStatusRequest;
use muster_messages::operator::disruption::Kind;
use muster_messages::operator::rollout::Progress;
use muster_types::text::short_list;
use tokio::time::{Instant, sleep};

use super::Start;
use super::start::MIN_REDUNDANT;
use super::watch::{Goal, RolloutError, end, list_rollouts};
use crate::cli::failure::CommandFailure;
use crate::client::ApiClient;
use crate::output::{ProgressDisplay, print_notice};

const INTERVAL: Duration = Duration::from_secs(1);

/// Reboots the machines that need it, one after the other, and waits for them. `deadline` is the time for each;
/// without one it only names them.
pub(crate) async fn reboot_outdated(
    api: &mut ApiClient,
    deadline: Option<Duration>,
) -> Result<(), CommandFailure> {
    let what = "ask which machines need a reboot";
    let status = api.config_status(what, ConfigStatusRequest {}).await?;
    let Some(NeededRestart { kind: kind @ Kind::Reboot(_), nodes, .. }) =
        NeededRestart::of(&status.nodes)
    else {
        return Ok(());
    };
    let need = format!("the restored configuration needs a reboot of {}", short_list(&nodes));
    let Some(deadline) = deadline else {
        print_notice(&format!("{need}\ntry: musterctl config rollout"));
        return Ok(());
    };
    print_notice(&format!("{need}; `musterctl rollout status` also shows it"));
    let members = api.list_members().await?.members;
    let allow_outage = super::start::control_plane_names(&members).len() < MIN_REDUNDANT;
    let start = Start::defaults(allow_outage).with_deadline(deadline);
    let Some(started) = start.send_quietly(nodes, kind, api).await?.rollout else { return Ok(()) };
    let mut display = ProgressDisplay::new();
    let outcome = wait(started.id, deadline, api, &mut display).await;
    display.finish();
    outcome
}

/// The only control-plane node may be silent until its deadline.
async fn wait(
    id: u64,
    deadline: Duration,
    api: &mut ApiClient,
    display: &mut ProgressDisplay,
) -> Result<(), CommandFailure> {
    let mut answered = Instant::now();
    loop {
        sleep(INTERVAL).await;
        let rollouts = match list_rollouts(api).await {
            Err(error) if error.is_transient() && answered.elapsed() < deadline => continue,
            reply => reply?.rollouts,
        };
        answered = Instant::now();
        let rollout =
            rollouts.iter().find(|it| it.id == id).ok_or(RolloutError::Unlisted { id })?;
        if let Some(end) = end(rollout, Goal::AllNodes) {
            return Ok(end?);
        }
        let done = rollout.nodes.iter().filter(|node| node.progress() == Progress::Done).count();
        display.update("reboots", &format!("{done} of {} are done", rollout.nodes.len()));
    }
}
