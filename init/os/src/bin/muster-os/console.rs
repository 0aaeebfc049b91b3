//! Output for people: the journal, and the screens and serial ports of the machine.

use std::fs::File;
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;

use muster_os::run::read_text;
use rustix::fs::OFlags;

/// Writes a line to the journal.
pub(crate) fn log(line: &str) {
    writeln!(io::stderr(), "{line}").ok(); // there is nowhere else to report it
}

/// Writes to each console, and not to the journal. One that does not take it, such as without a cable, is left out.
pub(crate) fn show(text: &str) {
    let plain: String = text.chars().filter(|c| *c == '\n' || !c.is_control()).collect();
    let flags = (OFlags::NOCTTY | OFlags::NONBLOCK).bits().cast_signed();
    for name in read_text("/sys/class/tty/console/active").split_whitespace() {
        let console = File::options().write(true).custom_flags(flags).open(format!("/dev/{name}"));
        console.and_then(|mut console| console.write_all(format!("\n{plain}\n").as_bytes())).ok();
    }
}
