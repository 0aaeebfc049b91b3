//! Ends the tracked connections of pods that are gone. They would stay open for the next pod with the address.

use std::path::Path;

use tokio::sync::watch::Receiver;

use super::leases::Leases;
use crate::program;

/// `loaded`: the leases of the table in the kernel; `None` without one. Runs until its sender ends.
pub(super) async fn end_with_leases(conntrack: &Path, mut loaded: Receiver<Option<Leases>>) {
    let mut before: Option<Leases> = None;
    while loaded.changed().await.is_ok() {
        let current = loaded.borrow_and_update().clone();
        if let Some((before, current)) = before.as_ref().zip(current.as_ref()) {
            for (address, old) in before {
                if current.get(address).is_some_and(|new| new.attachment == old.attachment) {
                    continue;
                }
                for side in ["--orig-src", "--reply-src"] {
                    // It also fails if there is none.
                    program::run(conntrack, &["-D", side, &address.to_string()]).await.ok();
                }
            }
        }
        before = current;
    }
}
