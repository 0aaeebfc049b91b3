//! Output for people: the journal, plain lines on the serial ports, and the report that `muster-screen` draws.

use std::fs::File;
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use muster_os::console_addresses::console_addresses;
use muster_os::image::{DESCRIPTION, OsImage};
use muster_os::paths::{LIVE, MONITOR};
use muster_os::report::{Condition, Report, uptime};
use muster_os::run::{read_text, reason};
use muster_types::text::{sanitize, sanitize_lines};
use rustix::fs::OFlags;
use rustix::termios::{OptionalActions, tcgetattr, tcsetattr};

/// Interval at which the block is written again, for a terminal that was connected later.
const REPEAT_INTERVAL: Duration = Duration::from_mins(5);

/// Time for which a failure stays while the machine only waits. A failing `musterd` starts again within it.
const FAILURE_HOLD: Duration = Duration::from_secs(30);

/// Writes a line to the journal.
pub(crate) fn log(line: &str) {
    writeln!(io::stderr(), "{line}").ok(); // there is nowhere else to report it
}

#[expect(clippy::needless_pass_by_value, reason = "it is given to `unwrap_or_else`")]
pub(crate) fn log_error(error: anyhow::Error) {
    log(&reason(&error));
}

/// Writes a message to the serial ports and below the screen, and not to the journal.
pub(crate) fn show(text: &str) {
    write_serial(text);
    write_to(MONITOR, None, &format!("{}\n", sanitize(text))).ok();
}

/// Gives a report to the screen and the serial ports, and not to the journal. To be called every few seconds, and before
/// a step that blocks. It writes only what has changed.
pub(crate) fn publish(report: Report) {
    static SHOWN: Mutex<Shown> = Mutex::new(Shown::NOTHING);
    let (mut shown, now) = (SHOWN.lock().unwrap_or_else(PoisonError::into_inner), uptime());
    let report = shown.hold_failure(report, now);
    report.store();
    let block = block(&report, &console_addresses());
    if shown.is_due(&block, now) {
        write_serial(&block);
    }
}

/// What was published, each with the uptime at that moment.
struct Shown {
    failure: Option<(Report, Duration)>,
    block: (String, Duration),
}

impl Shown {
    const NOTHING: Self = Self { failure: None, block: (String::new(), Duration::ZERO) };

    /// Returns the report to show in place of this one.
    fn hold_failure(&mut self, report: Report, now: Duration) -> Report {
        match (report.condition, &self.failure) {
            (Condition::Waiting, Some((failure, at))) if now < *at + FAILURE_HOLD => {
                return failure.clone();
            }
            (Condition::Failed, _) => self.failure = Some((report.clone(), now)),
            _ => self.failure = None,
        }
        report
    }

    fn is_due(&mut self, block: &str, now: Duration) -> bool {
        let is_due = block != self.block.0 || now > self.block.1 + REPEAT_INTERVAL;
        if is_due {
            self.block = (block.to_owned(), now);
        }
        is_due
    }
}

/// Scripts read these lines.
fn block(report: &Report, addresses: &[String]) -> String {
    let Report { version, source, name, state, code, .. } = report;
    let name = if name.is_empty() { "none yet" } else { name };
    let addresses =
        if addresses.is_empty() { "only link-local ones".to_owned() } else { addresses.join(", ") };
    let code = code
        .as_ref()
        .map(|code| format!("\n  code       {code}   maintenance mode: musterctl discover"));
    format!(
        "Muster OS {version} ({source})\n  name       {name}\n  addresses  {addresses}\n  state      {}{}",
        state.replace('\n', " "),
        code.unwrap_or_default()
    )
}

/// A port that does not take it, such as without a cable, is left out.
fn write_serial(text: &str) {
    let image = OsImage::read(&Path::new(LIVE).join(DESCRIPTION)).map(|image| image.command_line);
    let lines = [read_text("/proc/cmdline"), image.unwrap_or_default()];
    let active = read_text("/sys/class/tty/console/active");
    for (name, speed) in serial_ports(&active, &lines[0], &lines[1]) {
        write_to(&format!("/dev/{name}"), speed, &format!("\n{}\n", sanitize_lines(text))).ok();
    }
}

/// Returns the kernel's consoles without the monitor. iPXE replaces the kernel's command line, so if that names no
/// console, they are those in the image's own line, with the speeds that the kernel would have set.
fn serial_ports<'a>(active: &'a str, booted: &str, image: &'a str) -> Vec<(&'a str, Option<u32>)> {
    let named = |word: &'a str| {
        let console = word.strip_prefix("console=")?;
        let (name, options) = console.split_once(',').unwrap_or((console, ""));
        Some((name, options.split(|c: char| !c.is_ascii_digit()).next()?.parse().ok()))
    };
    let is_chosen = booted.split_whitespace().any(|word| word.starts_with("console="));
    let mut ports: Vec<_> = if is_chosen || image.is_empty() {
        active.split_whitespace().map(|name| (name, None)).collect()
    } else {
        image.split_whitespace().filter_map(named).collect()
    };
    ports.retain(|(name, _)| name.trim_end_matches(|c: char| c.is_ascii_digit()) != "tty");
    ports
}

fn write_to(device: &str, speed: Option<u32>, text: &str) -> io::Result<()> {
    let flags = (OFlags::NOCTTY | OFlags::NONBLOCK).bits().cast_signed();
    let mut port = File::options().write(true).custom_flags(flags).open(device)?;
    if let Some(speed) = speed {
        let mut settings = tcgetattr(&port)?;
        settings.set_speed(speed)?;
        tcsetattr(&port, OptionalActions::Now, &settings)?;
    }
    port.write_all(text.as_bytes())
}

#[cfg(test)]
mod tests {
    use Condition::{Failed, Ready, Waiting, Working};

    use super::*;

    #[test]
    fn the_block_keeps_the_lines_that_scripts_read() {
        let mut report = Report {
            version: "0.2.0".to_owned(),
            source: "live".to_owned(),
            cluster: "lab".to_owned(),
            state: "waits\n  code       forged".to_owned(),
            code: Some("ABCD".to_owned()),
            ..Report::default()
        };
        assert_eq!(
            block(&report, &[]),
            "Muster OS 0.2.0 (live)\n  name       none yet\n  addresses  only link-local ones\n  \
             state      waits   code       forged\n  code       ABCD   maintenance mode: musterctl discover"
        );
        (report.name, report.state, report.code) = ("cp-1".to_owned(), "ready".to_owned(), None);
        assert_eq!(
            block(&report, &["a".to_owned(), "b".to_owned()]),
            "Muster OS 0.2.0 (live)\n  name       cp-1\n  addresses  a, b\n  state      ready"
        );
    }

    #[test]
    fn a_failure_that_repeats_is_written_once_and_gives_way_to_any_progress() {
        let mut shown = Shown::NOTHING;
        for (seconds, condition, state, written) in [
            (0, Waiting, "starts", Some("starts")),
            (2, Failed, "has stopped", Some("has stopped")),
            (4, Waiting, "waits for etcd", None),
            (30, Failed, "has stopped", None),
            (58, Waiting, "waits for etcd", None),
            (60, Waiting, "waits for etcd", Some("waits for etcd")),
            (62, Failed, "has stopped", Some("has stopped")),
            (64, Working, "reboots", Some("reboots")),
            (66, Failed, "has stopped", Some("has stopped")),
            (68, Ready, "ready", Some("ready")),
            (70, Waiting, "waits for etcd", Some("waits for etcd")),
            (370, Waiting, "waits for etcd", None),
            (372, Waiting, "waits for etcd", Some("waits for etcd")),
        ] {
            let now = Duration::from_secs(seconds);
            let report = Report { condition, state: state.to_owned(), ..Report::default() };
            let state = shown.hold_failure(report, now).state;
            assert_eq!(shown.is_due(&state, now).then_some(&*state), written, "{seconds}");
        }
    }

    #[test]
    fn the_ports_are_the_kernels_unless_its_command_line_was_replaced() {
        let image = "ro console=tty0 console=ttyS1,57600n8";
        assert_eq!(serial_ports("tty0 ttyS1", image, image), [("ttyS1", None)]);
        assert_eq!(serial_ports("hvc0 tty1", "ro", ""), [("hvc0", None)]);
        assert_eq!(serial_ports("ttyS2", "a.efi console=ttyS2", image), [("ttyS2", None)]);
        assert_eq!(serial_ports("tty0", "a.efi", image), [("ttyS1", Some(57600))]);
    }
}
