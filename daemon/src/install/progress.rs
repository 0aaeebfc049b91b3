//! Follows a started node until it is ready, or until it is clear what it waits for.

use std::thread::sleep;
use std::time::{Duration, Instant};

use super::systemd::{SERVICE, ServiceState, systemctl};
use crate::process::fatal::FatalError;
use crate::process::service_status::ServiceStatus;

const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Time for a node outside of a cluster: the search, and a bootstrap or a join. After it, the node waits for other
/// machines, which the same script may install next.
const OUTSIDE_TIMEOUT: Duration = Duration::from_secs(10);

/// Time for a member to start etcd and Kubernetes.
const MEMBER_TIMEOUT: Duration = Duration::from_mins(2);

/// Time after which a service that does not run has failed. systemd starts it again after 2 s.
const STOPPED_TIMEOUT: Duration = Duration::from_secs(5);

/// Returns the last line for the operator. `wait` is the value of `--wait`.
pub(super) fn follow(
    wait: Option<Duration>,
    was_installed: bool,
    say: &dyn Fn(&str),
) -> Result<String, FatalError> {
    let started = Instant::now();
    let (mut first_status, mut last, mut stopped) = (None, None, Duration::ZERO);
    loop {
        let service = ServiceState::query()?;
        let status = ServiceStatus::read(&service.status).filter(|_| service.is_running);
        if !service.is_running {
            stopped += POLL_INTERVAL;
        }
        if stopped >= STOPPED_TIMEOUT {
            let service = after_failure(was_installed)?;
            return Err(FatalError::Missing(format!(
                "musterd exits, and {service}\n`journalctl -u musterd` has the reason; correct it, then repeat \
                 this command"
            )));
        }
        // A slow machine may need long for the first status.
        first_status = first_status.or(status.is_some().then(Instant::now));
        let elapsed =
            if wait.is_some() { started } else { first_status.unwrap_or(started) }.elapsed();
        if let Some(outcome) = outcome(status.as_ref(), elapsed, wait) {
            return outcome;
        }
        if let Some(status) = status.filter(|status| last.as_ref() != Some(status)) {
            say(&format!("the node {status}"));
            last = Some(status);
        }
        sleep(POLL_INTERVAL);
    }
}

/// Ends a service that does not start, unless it `was_installed` for a member before. Returns what it does now.
pub(super) fn after_failure(was_installed: bool) -> Result<&'static str, FatalError> {
    if was_installed {
        return Ok("the service goes on trying");
    }
    systemctl(&["disable", "--now", SERVICE])?;
    Ok("the service is stopped and disabled")
}

/// Returns `None` while it is worth waiting.
fn outcome(
    status: Option<&ServiceStatus>,
    elapsed: Duration,
    wait: Option<Duration>,
) -> Option<Result<String, FatalError>> {
    let limit = match status {
        Some(ServiceStatus::Ready) => {
            return Some(Ok("the node has joined and is ready".to_owned()));
        }
        // It cannot become ready before that command, which the same script may run next.
        Some(status) if status.awaits_restore() => {
            return Some(Ok("the node has joined, and waits for the backup".to_owned()));
        }
        // A member that has just started accepts no token, so a rejection gets the same time.
        Some(ServiceStatus::Outside(_) | ServiceStatus::Rejected(_)) => OUTSIDE_TIMEOUT,
        Some(ServiceStatus::Joined(_)) | None => MEMBER_TIMEOUT,
    };
    let state = status.map_or_else(|| "reports no status".to_owned(), ToString::to_string);
    let line = format!(
        "installed; the node {state}\nit continues by itself; see `systemctl status musterd`"
    );
    (elapsed >= wait.unwrap_or(limit)).then(|| match status {
        Some(ServiceStatus::Rejected(_)) => Err(FatalError::Machine(format!(
            "installed, but the node {state}\ncorrect that, and repeat this command; the service goes on trying"
        ))),
        Some(_) if wait.is_none() => Ok(line),
        _ => Err(FatalError::Missing(line)),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_that_stays_rejected_or_silent_fails_the_installation() {
        let rejected = ServiceStatus::Rejected("a valid token".into());
        assert!(outcome(Some(&rejected), Duration::ZERO, None).is_none());
        let failed = outcome(Some(&rejected), OUTSIDE_TIMEOUT, None);
        assert!(matches!(failed, Some(Err(FatalError::Machine(_)))), "{failed:?}");
        outcome(None, MEMBER_TIMEOUT, None).unwrap().unwrap_err();
    }

    #[test]
    fn a_node_that_waits_for_its_backup_is_not_waited_for() {
        let waiting =
            ServiceStatus::Joined(format!("Kubernetes: {}", muster_state::AWAITS_RESTORE));
        for wait in [None, Some(MEMBER_TIMEOUT)] {
            outcome(Some(&waiting), Duration::ZERO, wait).unwrap().unwrap();
        }
    }

    #[test]
    fn the_first_founder_returns_early_unless_it_is_told_to_wait() {
        let (alone, joined) =
            (ServiceStatus::Outside("2 more".into()), ServiceStatus::Joined("etcd".into()));
        assert!(
            outcome(Some(&alone), OUTSIDE_TIMEOUT, None)
                .unwrap()
                .unwrap()
                .contains("waits for 2 more")
        );
        assert!(outcome(Some(&joined), OUTSIDE_TIMEOUT, None).is_none());
        let wait = Some(MEMBER_TIMEOUT);
        assert!(outcome(Some(&alone), OUTSIDE_TIMEOUT, wait).is_none());
        outcome(Some(&alone), MEMBER_TIMEOUT, wait).unwrap().unwrap_err();
        outcome(Some(&ServiceStatus::Ready), Duration::ZERO, wait).unwrap().unwrap();
    }
}
