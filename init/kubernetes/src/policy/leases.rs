//! The addresses of this node's pods, from the files of CNI. They are there before a pod's first container starts.
//! kubelet reports an address only afterwards, and not while a `postStart` hook waits for the network.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use std::{fs, io};

use rustix::fs::inotify::{self, CreateFlags, WatchFlags};
use serde_json::Value;
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;
use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};

use crate::host::LEASE_DIR;
use crate::json::{items, text};
use crate::network::BridgePort;

/// Has a file of libcni for each sandbox, with the arguments that the runtime has passed.
const RESULT_DIR: &str = "/var/lib/cni/results";

/// Time after which a missing file in [`RESULT_DIR`] is no longer expected.
const RESULT_DELAY: Duration = Duration::from_secs(10);

/// Interval at which the files are read without an event.
const RESYNC_INTERVAL: Duration = Duration::from_secs(2);

/// An address that a sandbox has.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Lease {
    /// The ids of the sandbox and of its interface.
    pub attachment: String,
    pub holder: LeaseHolder,
    /// `None` without a record of the runtime.
    pub port: Option<BridgePort>,
}

/// The pod of a sandbox.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LeaseHolder {
    /// The plugins have not finished.
    Pending,
    /// An old runtime passes no uid.
    Pod { namespace: String, name: String, uid: Option<String> },
    /// The runtime has left no record, so only the API can tell.
    Unrecorded,
}

pub(super) type Leases = BTreeMap<IpAddr, Lease>;

/// Keeps `current` as the files have it. Never returns.
pub(super) async fn follow(current: &watch::Sender<Option<Leases>>) {
    let mut reader = LeaseReader::new(LEASE_DIR.as_ref(), RESULT_DIR.as_ref());
    let events = open_events();
    loop {
        let is_watched = events.as_ref().is_some_and(|events| watch_directories(events).is_ok());
        let mut next = reader.clone();
        let read = spawn_blocking(move || (next.read(Instant::now()), next)).await;
        if let Ok((Ok(leases), next)) = read {
            reader = next;
            current.send_if_modified(|known| known.replace(leases) != *known);
        }
        match events.as_ref().filter(|_| is_watched) {
            Some(events) => drop(timeout(RESYNC_INTERVAL, next_events(events)).await),
            None => sleep(RESYNC_INTERVAL / 10).await,
        }
    }
}

/// Returns `None` on a machine that has used up its instances of inotify.
fn open_events() -> Option<AsyncFd<OwnedFd>> {
    let events = inotify::init(CreateFlags::CLOEXEC | CreateFlags::NONBLOCK).ok()?;
    #[expect(unsafe_code, reason = "tokio has no safe way to register a descriptor")]
    // SAFETY: the result owns the descriptor, so that stays open and the same.
    let registered = unsafe { AsyncFd::register_with_interest(events, Interest::READABLE) };
    registered.ok()
}

/// A repetition changes nothing, unless a directory was replaced.
fn watch_directories(events: &AsyncFd<OwnedFd>) -> io::Result<()> {
    let changes = WatchFlags::MODIFY | WatchFlags::DELETE | WatchFlags::MOVED_TO;
    for directory in [LEASE_DIR, RESULT_DIR] {
        fs::create_dir_all(directory)?;
        inotify::add_watch(events, directory, changes)?;
    }
    Ok(())
}

async fn next_events(events: &AsyncFd<OwnedFd>) -> io::Result<usize> {
    events.async_io(Interest::READABLE, |fd| Ok(rustix::io::read(fd, &mut [0; 4096])?)).await
}

/// Reads the files, and remembers the holders.
#[derive(Debug, Clone)]
pub(super) struct LeaseReader {
    lease_dir: PathBuf,
    result_dir: PathBuf,
    /// The time at which each attachment was first seen, and its lease.
    seen: BTreeMap<String, (Instant, Lease)>,
}

impl LeaseReader {
    pub(super) fn new(lease_dir: &Path, result_dir: &Path) -> Self {
        Self { lease_dir: lease_dir.into(), result_dir: result_dir.into(), seen: BTreeMap::new() }
    }

    /// Blocks.
    pub(super) fn read(&mut self, now: Instant) -> io::Result<Leases> {
        let (mut leases, before) = (Leases::new(), std::mem::take(&mut self.seen));
        for entry in fs::read_dir(&self.lease_dir)? {
            let entry = entry?;
            let Ok(address) = entry.file_name().to_string_lossy().parse() else { continue };
            let content = match fs::read_to_string(entry.path()) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
                content => content?,
            };
            let attachment = content.split_whitespace().collect::<Vec<_>>().join("-");
            let known = before.get(&attachment);
            let since = known.map_or(now, |(since, _)| *since);
            let lease = match known {
                Some((_, lease @ Lease { holder: LeaseHolder::Pod { .. }, .. })) => lease.clone(),
                _ => self.recorded(&attachment).unwrap_or_else(|| {
                    let is_late = now.duration_since(since) >= RESULT_DELAY;
                    let holder =
                        if is_late { LeaseHolder::Unrecorded } else { LeaseHolder::Pending };
                    Lease { attachment: attachment.clone(), holder, port: None }
                }),
            };
            self.seen.insert(attachment, (since, lease.clone()));
            leases.insert(address, lease);
        }
        Ok(leases)
    }

    fn recorded(&self, attachment: &str) -> Option<Lease> {
        let bytes = fs::read(self.result_dir.join(format!("muster-{attachment}"))).ok()?;
        let record: Value = serde_json::from_slice(&bytes).ok()?;
        let argument = |name: &str| {
            let pair = items(&record["cniArgs"]).find(|pair| pair[0] == name)?;
            Some(text(&pair[1]).to_owned())
        };
        let holder = LeaseHolder::Pod {
            namespace: argument("K8S_POD_NAMESPACE")?,
            name: argument("K8S_POD_NAME")?,
            uid: argument("K8S_POD_UID"),
        };
        Some(Lease { attachment: attachment.to_owned(), holder, port: BridgePort::read(&record) })
    }
}
