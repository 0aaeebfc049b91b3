//! The end of a connection whose operator was removed, or is no longer an admin. Each call is checked elsewhere. But a
//! client that holds a call open would keep the connection, and with it a place that other operators need.

use std::time::{Duration, Instant};
use std::{fmt, io};

use muster_types::OperatorRole;

/// Time for which the client can still read why its calls are refused.
const GRACE: Duration = Duration::from_secs(30);

/// The check of one connection. It runs at each read, so at least at each answer to the server's pings.
pub(super) struct RevocationCheck {
    /// The connection may have a place of the reserve for admins.
    was_admin: bool,
    /// Returns the present role; `None` if the operator was removed.
    role: Box<dyn Fn() -> Option<OperatorRole> + Send>,
    /// Time of the first check that found the access revoked.
    revoked_since: Option<Instant>,
}

impl fmt::Debug for RevocationCheck {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RevocationCheck").finish_non_exhaustive()
    }
}

impl RevocationCheck {
    pub(super) fn new(
        was_admin: bool,
        role: impl Fn() -> Option<OperatorRole> + Send + 'static,
    ) -> Self {
        Self { was_admin, role: Box::new(role), revoked_since: None }
    }

    /// Fails if the connection must end.
    pub(super) fn check(&mut self, now: Instant) -> io::Result<()> {
        if (self.role)().is_some_and(|role| !self.was_admin || role == OperatorRole::Admin) {
            self.revoked_since = None;
        } else if now >= *self.revoked_since.get_or_insert(now) + GRACE {
            return Err(io::Error::other("the access of its operator was revoked"));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::watch;

    use super::*;

    /// The bug: a stolen key of an admin kept 64 of 256 connections after its removal.
    #[test]
    fn the_connection_of_a_removed_operator_or_a_former_admin_ends() {
        let (admin, reader) = (Some(OperatorRole::Admin), Some(OperatorRole::Reader));
        for (granted, revoked) in [(admin, None), (admin, reader), (reader, None)] {
            let (set, role) = watch::channel(granted);
            let mut revocation = RevocationCheck::new(granted == admin, move || *role.borrow());
            let mut now = Instant::now();
            let stays = [granted, granted, revoked, granted, revoked, revoked].map(|role| {
                set.send_replace(role);
                now += GRACE;
                revocation.check(now).is_ok()
            });
            assert_eq!(stays, [true, true, true, true, true, false]);
        }
    }
}
