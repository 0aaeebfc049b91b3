//! Log of the kernel, from `/dev/kmsg` (Documentation/ABI/testing/dev-kmsg of Linux).

use std::fs::File;
use std::io::{self, Read as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::time::{Duration, SystemTime};

use muster_messages::operator::KernelMessage;
use muster_types::UnixMillis;
use procfs::{Current as _, Uptime};
use rustix::fs::OFlags;
use rustix::io::Errno;

/// Largest record in bytes (`PRINTK_MESSAGE_MAX` of Linux is 2048, and was 8192).
const MAX_RECORD: usize = 8 << 10;

/// Reader of the kernel's log, from the oldest message that the kernel has.
#[derive(Debug)]
pub struct KernelLog {
    device: File,
    /// Time of the boot, so that messages get a time of day.
    boot: UnixMillis,
}

impl KernelLog {
    /// Opens the log. Needs root, or `kernel.dmesg_restrict` 0.
    pub fn open() -> io::Result<Self> {
        let flags = i32::try_from(OFlags::NONBLOCK.bits()).unwrap_or(0);
        let device = File::options().read(true).custom_flags(flags).open("/dev/kmsg")?;
        // The kernel does not count the time that the machine slept; nor does dmesg(1) know it.
        let running = Uptime::current().map_err(io::Error::other)?.uptime_duration();
        #[expect(clippy::disallowed_methods, reason = "messages get a time of day")]
        let now = SystemTime::now();
        Ok(Self { device, boot: UnixMillis::from(now - running) })
    }

    /// Reads the next message. `None` if there is none yet. Never blocks.
    pub fn read(&mut self) -> io::Result<Option<KernelMessage>> {
        let mut record = [0; MAX_RECORD];
        loop {
            match self.device.read(&mut record) {
                // A container may have /dev/null or its console in the place of the device.
                Ok(length) => {
                    let message = parse(&record[..length], self.boot);
                    let invalid = || io::Error::other("/dev/kmsg is not the kernel's device");
                    return message.map(Some).ok_or_else(invalid);
                }
                Err(error) => match Errno::from_io_error(&error) {
                    Some(Errno::AGAIN) => return Ok(None),
                    // Overwritten before it was read: the next one has a later sequence number.
                    Some(Errno::PIPE | Errno::INTR) => {}
                    _ => return Err(error),
                },
            }
        }
    }
}

/// Parses a record: `6,339,5140900,-;text`, then lines with properties. `None` if it is none.
pub(crate) fn parse(record: &[u8], boot: UnixMillis) -> Option<KernelMessage> {
    let separator = record.iter().position(|byte| *byte == b';')?;
    let (head, text) = (std::str::from_utf8(&record[..separator]).ok()?, &record[separator + 1..]);
    let mut fields = head.split(',');
    let priority: u32 = fields.next()?.parse().ok()?;
    let sequence = fields.next()?.parse().ok()?;
    let since_boot = Duration::from_micros(fields.next()?.parse().ok()?);
    let text = text.split(|byte| *byte == b'\n').next().unwrap_or_default();
    Some(KernelMessage {
        sequence,
        time_ms: boot.saturating_add(since_boot).as_millis(),
        severity: priority & 7,
        text: unescape(text),
    })
}

/// Replaces `\x` and two hexadecimal digits, which the kernel writes for bytes that are not ASCII.
fn unescape(text: &[u8]) -> String {
    let mut bytes = Vec::with_capacity(text.len());
    let mut rest = text;
    while let Some((first, after)) = rest.split_first() {
        let escaped = match rest {
            [b'\\', b'x', high, low, ..] => std::str::from_utf8(&[*high, *low])
                .ok()
                .and_then(|digits| u8::from_str_radix(digits, 16).ok()),
            _ => None,
        };
        bytes.push(escaped.unwrap_or(*first));
        rest = if escaped.is_some() { &rest[4..] } else { after };
    }
    String::from_utf8_lossy(&bytes).into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_record_becomes_a_message_with_a_time_of_day() {
        let record = b"14,339,5140900,-;NET: \\xc3\\xa4 \\x5c\n SUBSYSTEM=net\n";
        let message = parse(record, UnixMillis::from_millis(1_000_000)).unwrap();
        assert_eq!((message.sequence, message.severity), (339, 6));
        assert_eq!(message.time_ms, 1_005_140);
        assert_eq!(message.text, "NET: ä \\");
        for wrong in ["", ";", "6,1;x", "6,1,x,-;y", "-1,1,1,-;y"] {
            assert_eq!(parse(wrong.as_bytes(), UnixMillis::default()), None, "{wrong}");
        }
    }

    /// The bug: the reader never returned, and two calls took all threads of `musterd`.
    #[test]
    fn a_device_without_records_is_an_error() {
        for path in ["/dev/null", "/dev/zero"] {
            let mut log =
                KernelLog { device: File::open(path).unwrap(), boot: UnixMillis::default() };
            assert!(log.read().is_err(), "{path}");
        }
    }
}
