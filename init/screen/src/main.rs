//! `muster-screen` draws the state of a machine of Muster OS on its monitor (docs/guide/console.md). It only reads, and no
//! other program waits for it.

mod facts;
mod monitor;
mod view;

use std::io;
use std::thread::sleep;
use std::time::Duration;

use self::facts::Facts;
use self::monitor::Monitor;

/// Pause between two frames. It is also the longest time for which a scrolled screen stays so.
const INTERVAL: Duration = Duration::from_secs(1);

fn main() -> io::Result<()> {
    let mut monitor = Monitor::open()?;
    // systemd runs this after the screen's end. Unless that was a crash, the machine goes down.
    if std::env::args().nth(1).as_deref() == Some("stopped") {
        if std::env::var("SERVICE_RESULT").as_deref() == Ok("success") {
            monitor.show(&Facts::read().going_down())?;
        }
        return Ok(());
    }
    monitor.clear()?;
    loop {
        monitor.show(&Facts::read())?;
        sleep(INTERVAL);
    }
}
