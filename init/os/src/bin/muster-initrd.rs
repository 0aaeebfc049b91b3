//! The first process of a signed image. It starts systemd, unless something was appended to the kernel's command line.
//!
//! systemd-stub appends a string from SMBIOS even under Secure Boot. The signed line ends with `--` and a mark, so the kernel
//! interprets nothing after it, and passes it all to this program.

use std::ffi::OsString;
use std::io::{self, Write as _};
use std::os::unix::process::CommandExt as _;
use std::process::Command;

/// deploy/os/assemble.sh has it too.
const MARK: &str = "muster.end";

fn is_as_signed(arguments: &[OsString]) -> bool {
    arguments.iter().skip_while(|word| *word != MARK).count() == 1
}

fn main() {
    if is_as_signed(&std::env::args_os().collect::<Vec<_>>()) {
        // The kernel panics when this process ends, and the next entry boots.
        drop(Command::new("/usr/lib/systemd/systemd").exec());
        return;
    }
    let why = "its kernel has other arguments than the signed ones; remove them from SMBIOS or from the boot entry";
    writeln!(io::stderr(), "\nMuster OS does not start: {why}").ok(); // there is nowhere else to report it
    // Reboots would use up the tries of a good image.
    loop {
        std::thread::park();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nothing_may_follow_the_first_mark() {
        let check =
            |line: &str| is_as_signed(&line.split(' ').map(OsString::from).collect::<Vec<_>>());
        assert!(check("/init muster.end") && check("/init splash muster.end"));
        for line in ["/init", "/init muster.end roothash=0", "/init muster.end a muster.end"] {
            assert!(!check(line), "{line}");
        }
    }
}
