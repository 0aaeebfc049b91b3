//! Shows `muster-init` that the runtime still runs its tasks.

use std::{env, thread};

use muster_boot::{HEARTBEAT, HEARTBEAT_INTERVAL, InitEnvironment, signal_init};

use super::tick::next_tick;

/// Runs until it is dropped. Returns at once without `muster-init`.
pub async fn run() {
    if InitEnvironment::read(env::var_os).is_none() {
        return;
    }
    loop {
        signal_init(HEARTBEAT);
        next_tick(HEARTBEAT_INTERVAL).await;
    }
}

/// Sends heartbeats for the rest of the process, whose last step may wait long for another program.
pub fn until_exit() {
    if InitEnvironment::read(env::var_os).is_some() {
        thread::spawn(|| {
            loop {
                signal_init(HEARTBEAT);
                thread::sleep(HEARTBEAT_INTERVAL);
            }
        });
    }
}
