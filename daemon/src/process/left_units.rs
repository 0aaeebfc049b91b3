//! The units that an earlier `musterd` has left running. Each supervisor takes its own; this module ends the others.

use std::thread;
use std::time::Duration;

use muster_boot::keeper;
use muster_types::error::chain;
use tracing::warn;

use super::fatal::FatalError;

/// Time after the start within which a supervisor must take a unit. No operator can stop it before that.
const CLAIM_TIMEOUT: Duration = Duration::from_mins(1);

/// Receives the units from `muster-init`.
pub fn receive() -> Result<(), FatalError> {
    let failed = |error| FatalError::start("take over the units from muster-init", error);
    keeper::connect().map_err(failed)?;
    if keeper::get().is_some() {
        let expire = || {
            thread::sleep(CLAIM_TIMEOUT);
            stop_unclaimed();
        };
        thread::Builder::new().name("left-units".to_owned()).spawn(expire).map_err(failed)?;
    }
    Ok(())
}

/// Stops the units that no supervisor has taken. Call it before their data or their pods are removed. Blocks.
pub fn stop_unclaimed() {
    match keeper::release_unclaimed() {
        Ok(names) if names.is_empty() => {}
        Ok(names) => warn!(names = names.join(", "), "released what an earlier musterd had left"),
        Err(error) => warn!(error = chain(&error), "cannot stop the units of an earlier musterd"),
    }
}

/// Leaves no unit to the next `musterd`, unless this one has decided to. Blocks.
pub fn stop_all() {
    if !keeper::is_leaving()
        && let Err(error) = keeper::release_units()
    {
        warn!(error = chain(&error), "cannot make muster-init stop the units");
    }
}
