//! The machine's watchdog, by the kernel's `Documentation/watchdog/watchdog-api.rst`.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use muster_types::error::chain;
use rustix::system::{RebootCommand, reboot};

use super::systemd;

/// The timeouts to ask for, in seconds. Some hardware cannot do the first, and each second delays a fence by two.
const TIMEOUTS: [u32; 3] = [3, 5, 10];

const CLASS: &str = "/sys/class/watchdog";

/// The pipe of deploy/kubernetes/machine.sh. It has the first of [`TIMEOUTS`].
const STAND_IN: &str = "/run/machine-watchdog";

/// The inode of the kernel's first PID namespace (`PROC_PID_INIT_INO`).
const FIRST_PID_NAMESPACE: u64 = 0xEFFF_FFFC;

/// From linux/watchdog.h: `struct watchdog_info` begins with its options, and has ten words.
type Support = [u32; 10];
const WDIOC_GETSUPPORT: libc::Ioctl = libc::_IOR::<Support>(b'W' as u32, 0);
const WDIOC_SETTIMEOUT: libc::Ioctl = libc::_IOWR::<u32>(b'W' as u32, 6);
const WDIOF_MAGICCLOSE: u32 = 0x100;

/// A running watchdog. It goes on if this value is dropped.
#[derive(Debug)]
pub(super) struct Watchdog {
    device: File,
    timeout: Duration,
    is_stand_in: bool,
    is_from_systemd: bool,
}

impl Watchdog {
    /// Starts a free watchdog of the machine, or else the kernel's `softdog`.
    pub(super) fn open() -> Result<Self> {
        if fs::metadata("/proc/self/ns/pid")?.ino() != FIRST_PID_NAMESPACE {
            // The host's kernel would outlast the container, and write what its pods have left in the page cache.
            ensure!(
                Path::new(STAND_IN).exists(),
                "it runs in a container, which has no watchdog of its own"
            );
            let device = File::options().write(true).open(STAND_IN)?;
            let timeout = Duration::from_secs(TIMEOUTS[0].into());
            return Ok(Self { device, timeout, is_stand_in: true, is_from_systemd: false });
        }
        if let Ok(watchdog) = Self::open_first() {
            return Ok(watchdog);
        }
        let mut modprobe = Command::new("modprobe");
        let loaded = modprobe.arg("softdog").stdout(Stdio::null()).status();
        let why = if loaded.is_ok_and(|status| status.success()) {
            ""
        } else {
            ", and `modprobe softdog` fails"
        };
        Self::open_first().with_context(|| format!("it has no usable watchdog{why}"))
    }

    fn open_first() -> Result<Self> {
        let entries = fs::read_dir(CLASS).into_iter().flatten().flatten();
        let mut names: Vec<_> = entries.map(|entry| entry.file_name()).collect();
        names.sort();
        let mut problems = Vec::new();
        for name in names {
            match Self::open_named(Path::new(&name)) {
                Ok(watchdog) => return Ok(watchdog),
                Err(error) => problems.push(format!("{}: {}", name.display(), chain(&*error))),
            }
        }
        ensure!(!problems.is_empty(), "{CLASS} lists none");
        bail!(problems.join("; "))
    }

    fn open_named(name: &Path) -> Result<Self> {
        // Before the open, which starts it.
        let nowayout = fs::read_to_string(Path::new(CLASS).join(name).join("nowayout"));
        ensure!(
            nowayout.context("cannot read nowayout")?.trim() == "0",
            "it cannot be stopped (nowayout)"
        );
        if name != Path::new(systemd::DEVICE) {
            return Self::start(name);
        }
        match systemd::take_watchdog().and_then(|()| Self::start(name)) {
            Ok(watchdog) => Ok(Self { is_from_systemd: true, ..watchdog }),
            Err(error) => {
                systemd::return_watchdog()?;
                Err(error)
            }
        }
    }

    fn start(name: &Path) -> Result<Self> {
        let device = File::options().write(true).open(Path::new("/dev").join(name))?;
        let mut watchdog =
            Self { device, timeout: Duration::ZERO, is_stand_in: false, is_from_systemd: false };
        match watchdog.configure() {
            Ok(()) => Ok(watchdog),
            Err(error) => {
                watchdog.stop()?;
                Err(error)
            }
        }
    }

    fn configure(&mut self) -> Result<()> {
        let mut support = Support::default();
        self.control(WDIOC_GETSUPPORT, &mut support)?;
        ensure!(support[0] & WDIOF_MAGICCLOSE != 0, "it would stop if the guard were killed");
        for mut seconds in TIMEOUTS {
            // The driver writes back what the hardware can do.
            if self.control(WDIOC_SETTIMEOUT, &mut seconds).is_ok() && seconds <= TIMEOUTS[2] {
                self.timeout = Duration::from_secs(seconds.into());
                return Ok(());
            }
        }
        bail!("it takes no timeout of up to {} s", TIMEOUTS[2])
    }

    /// `T` must be the type of the request.
    fn control<T>(&self, request: libc::Ioctl, argument: &mut T) -> io::Result<()> {
        #[expect(unsafe_code, reason = "no library has these two requests")]
        // SAFETY: the kernel writes at most the size that the request names, which is that of `T`.
        let result =
            unsafe { libc::ioctl(self.device.as_raw_fd(), request, std::ptr::from_mut(argument)) };
        if result < 0 { Err(io::Error::last_os_error()) } else { Ok(()) }
    }

    pub(super) const fn timeout(&self) -> Duration {
        self.timeout
    }

    pub(super) fn feed(&mut self) -> io::Result<()> {
        self.device.write_all(b".")
    }

    pub(super) fn stop(mut self) -> io::Result<()> {
        self.device.write_all(b"V")?;
        drop(self.device);
        if self.is_from_systemd {
            systemd::return_watchdog().map_err(io::Error::other)?;
        }
        Ok(())
    }

    /// Reboots without a sync, for hardware that has not fired.
    pub(super) fn reset_in_its_place(&self) -> io::Result<()> {
        if self.is_stand_in {
            return Ok(());
        }
        // reboot(2) comes second: it stops the watchdog, and then waits for each driver while the pods go on.
        fs::write("/proc/sysrq-trigger", "b").or_else(|_| Ok(reboot(RebootCommand::Restart)?))
    }
}
