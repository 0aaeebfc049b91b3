//! The status line of the systemd service (`sd_notify(3)`). `systemctl status` shows it, and `musterd install` follows it.

use std::{env, fmt};

use muster_os::paths::is_muster_os;
use muster_os::status::{StateCode, Status};
use muster_types::text::sanitize;

use super::systemd::notify;

const SOCKET: &str = "NOTIFY_SOCKET";

const READY: &str = "ready";
const JOINED: &str = "has joined, waits for ";
const REJECTED: &str = "is rejected, waits for ";
const OUTSIDE: &str = "waits for ";

/// How far a node has come. Each text reads well after "waits for".
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum ServiceStatus {
    /// It does not run as a member yet.
    Outside(String),
    /// Like `Outside`, and other nodes reject its token, name or identity.
    Rejected(String),
    Joined(String),
    Ready,
}

/// Returns true if systemd listens, or the console of Muster OS.
pub(crate) fn is_wanted() -> bool {
    env::var_os(SOCKET).is_some() || is_muster_os()
}

impl ServiceStatus {
    /// Returns true if systemd has got the status. Never blocks.
    pub(crate) fn publish(&self) -> bool {
        if is_muster_os() {
            let code = match self {
                Self::Outside(_) => StateCode::Outside,
                Self::Rejected(_) => StateCode::Rejected,
                Self::Joined(_) => StateCode::Joined,
                Self::Ready => StateCode::Ready,
            };
            return Status::new(code, self.to_string()).publish().is_ok();
        }
        notify(&format!("STATUS={self}")).is_ok()
    }

    /// Returns true for a member whose Kubernetes waits for `musterctl restore`. systemd passes on only this line.
    pub(crate) fn awaits_restore(&self) -> bool {
        matches!(self, Self::Joined(condition) if condition.contains(muster_state::AWAITS_RESTORE))
    }

    pub(crate) fn read(line: &str) -> Option<Self> {
        let after = |prefix| line.strip_prefix(prefix).map(str::to_owned);
        let waiting = after(JOINED).map(Self::Joined).or_else(|| after(OUTSIDE).map(Self::Outside));
        let waiting = waiting.or_else(|| after(REJECTED).map(Self::Rejected));
        waiting.or_else(|| (line == READY).then_some(Self::Ready))
    }
}

impl fmt::Display for ServiceStatus {
    /// One line: a condition may have a peer's words, and systemd takes each line as an order.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Outside(condition) => write!(f, "{OUTSIDE}{}", sanitize(condition)),
            Self::Joined(condition) => write!(f, "{JOINED}{}", sanitize(condition)),
            Self::Rejected(condition) => write!(f, "{REJECTED}{}", sanitize(condition)),
            Self::Ready => f.write_str(READY),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::ServiceStatus::{self, Joined, Outside, Ready, Rejected};

    #[test]
    fn a_status_is_one_line_and_is_read_as_it_was_written() {
        for status in [
            Rejected("a token".to_owned()),
            Ready,
            Joined("etcd".to_owned()),
            Outside("ready".to_owned()),
        ] {
            assert_eq!(ServiceStatus::read(&status.to_string()), Some(status));
        }
        assert_eq!(Outside("a\nb".to_owned()).to_string(), "waits for a b");
        assert_eq!(ServiceStatus::read(""), None);
    }
}
