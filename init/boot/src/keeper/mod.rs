//! Units and listening sockets that outlive `musterd`. `muster-init` is the parent of the units, and holds their output
//! and the sockets for the next `musterd`. It starts and restarts nothing, so `musterd` stays the only supervisor.
//!
//! No process id is read from a disk: a unit is known by the pidfd that it has sent before its program ran.
//!
//! This module is the side of `musterd`. Its functions block, and do nothing under a `muster-init` that keeps nothing.

mod spawn;
pub mod wire;

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, PipeReader};
use std::os::fd::{AsFd as _, OwnedFd};
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::sync::{Mutex, MutexGuard, OnceLock, PoisonError};

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::net::{RecvFlags, SocketType, sockopt};
use rustix::process::{Pid, getppid};

use self::wire::{KeeperMessage, KeeperRequest, KeptItem};

type Item = KeeperMessage<KeptItem>;

static KEEPER: OnceLock<Keeper> = OnceLock::new();

/// The connection of this process to `muster-init`.
#[derive(Debug)]
pub struct Keeper {
    socket: OwnedFd,
    init: Pid,
    /// What an earlier `musterd` has left, and no part of this one has taken yet.
    unclaimed: Mutex<BTreeMap<String, Item>>,
    /// The sockets that this process has opened or taken, with their notes.
    sockets: Mutex<BTreeMap<String, (OwnedFd, String)>>,
    /// The pidfds of the units that were running when this process started.
    inherited: BTreeMap<String, OwnedFd>,
    is_leaving: AtomicBool,
}

/// A child of `muster-init`. It may have ended.
#[derive(Debug)]
pub struct KeptProcess {
    pub pid: u32,
    pub pidfd: OwnedFd,
    pub output: PipeReader,
    pub note: String,
}

impl KeptProcess {
    fn of(item: Item) -> Option<Self> {
        let [pidfd, output]: [OwnedFd; 2] = item.descriptors.try_into().ok()?;
        Some(Self { pid: item.pid, pidfd, output: output.into(), note: item.body.note })
    }
}

/// Connects to `muster-init`, if it offers that. Call it once, before any child is started.
pub fn connect() -> io::Result<()> {
    let stdin = io::stdin();
    let creator = sockopt::socket_peercred(&stdin).ok().map(|peer| peer.pid);
    let is_offered = sockopt::socket_type(&stdin) == Ok(SocketType::SEQPACKET);
    let Some(init) = getppid().filter(|parent| is_offered && creator == Some(*parent)) else {
        return Ok(());
    };
    let socket = stdin.as_fd().try_clone_to_owned()?;
    // No child may talk to `muster-init`.
    rustix::stdio::dup2_stdin(File::open("/dev/null")?)?;
    let items = ask(&socket, &KeeperRequest::List)?;
    let mut inherited = BTreeMap::new();
    for item in items.iter().filter(|item| item.pid != 0 && item.body.exit.is_none()) {
        if let Some(pidfd) = item.descriptors.first() {
            inherited.insert(item.body.name.clone(), pidfd.try_clone()?);
        }
    }
    let unclaimed = items.into_iter().map(|item| (item.body.name.clone(), item)).collect();
    KEEPER.get_or_init(|| Keeper {
        socket,
        init,
        unclaimed: Mutex::new(unclaimed),
        sockets: Mutex::default(),
        inherited,
        is_leaving: AtomicBool::new(false),
    });
    Ok(())
}

/// Returns `None` if units end with this process.
pub fn get() -> Option<&'static Keeper> {
    KEEPER.get()
}

/// Returns true if a unit was running when this process started.
pub fn has_inherited_units() -> bool {
    get().is_some_and(|keeper| !keeper.inherited.is_empty())
}

/// Returns true while the process runs that an earlier `musterd` has started for this unit.
pub fn runs_inherited(unit: &str) -> bool {
    let Some(pidfd) = get().and_then(|keeper| keeper.inherited.get(unit)) else { return false };
    // In doubt it runs.
    poll(&mut [PollFd::new(pidfd, PollFlags::IN)], Some(&Timespec::default())) != Ok(1)
}

/// Returns true if an earlier `musterd` has left this unit or socket, and nothing has taken it yet. It has its ports.
pub fn is_unclaimed(name: &str) -> bool {
    let has_ports = |item: &Item| item.body.exit.is_none();
    get().is_some_and(|keeper| lock(&keeper.unclaimed).get(name).is_some_and(has_ports))
}

/// Makes the supervisors leave their units running when they end.
pub fn leave_units() {
    if let Some(keeper) = get() {
        keeper.is_leaving.store(true, SeqCst);
    }
}

pub fn is_leaving() -> bool {
    get().is_some_and(|keeper| keeper.is_leaving.load(SeqCst))
}

/// Stops the units of an earlier `musterd` that no supervisor has taken, and closes such sockets. Returns their names.
pub fn release_unclaimed() -> io::Result<Vec<String>> {
    let Some(keeper) = get() else { return Ok(Vec::new()) };
    // Held until they have ended, so that no supervisor starts a second process meanwhile.
    let mut unclaimed = lock(&keeper.unclaimed);
    let names: Vec<_> = std::mem::take(&mut *unclaimed).into_keys().collect();
    ask(&keeper.socket, &KeeperRequest::Release { names: names.clone() })?;
    Ok(names)
}

/// Stops all units. The sockets stay for the next `musterd`.
pub fn release_units() -> io::Result<()> {
    let Some(keeper) = get() else { return Ok(()) };
    let items = ask(&keeper.socket, &KeeperRequest::List)?;
    let names = items.into_iter().filter(|item| item.pid != 0).map(|item| item.body.name).collect();
    ask(&keeper.socket, &KeeperRequest::Release { names }).map(drop)
}

/// Returns the socket of this name with its note. Calls `open` unless an earlier `musterd` has left one. Clients wait
/// in the socket while no `musterd` runs, so it must never be shut down.
pub fn socket<T: From<OwnedFd> + Into<OwnedFd>>(
    name: &str,
    open: impl FnOnce() -> io::Result<(T, String)>,
) -> io::Result<(T, String)> {
    let Some(keeper) = get() else { return open() };
    let mut sockets = lock(&keeper.sockets);
    let left = lock(&keeper.unclaimed).remove(name);
    let left = left.and_then(|mut item| Some((item.descriptors.pop()?, item.body.note)));
    let (socket, note) = if let Some(known) = sockets.remove(name).or(left) {
        known
    } else {
        let (socket, note) = open()?;
        let socket: OwnedFd = socket.into();
        let body = wire::encode(&KeeperRequest::Keep { name: name.into(), note: note.clone() })?;
        wire::send(keeper.socket.as_fd(), 0, &body, &[socket.as_fd()])?;
        (socket, note)
    };
    let copy = socket.try_clone();
    sockets.insert(name.to_owned(), (socket, note.clone()));
    Ok((copy?.into(), note))
}

impl Keeper {
    /// Takes the process that an earlier `musterd` has started for a unit.
    pub fn claim(&self, unit: &str) -> Option<KeptProcess> {
        lock(&self.unclaimed).remove(unit).and_then(KeptProcess::of)
    }

    /// Makes `muster-init` forget a process that has ended. Returns its status, as wait(2) reports it.
    pub fn collect(&self, unit: &str) -> io::Result<Option<i32>> {
        let items = ask(&self.socket, &KeeperRequest::Release { names: vec![unit.to_owned()] })?;
        Ok(items.first().and_then(|item| item.body.exit))
    }
}

/// Each request has its own socket for the reply, so threads do not wait for each other.
fn ask(socket: &OwnedFd, request: &KeeperRequest) -> io::Result<Vec<Item>> {
    let (replies, theirs) = wire::socket_pair()?;
    wire::send(socket.as_fd(), 0, &wire::encode(request)?, &[theirs.as_fd()])?;
    drop(theirs);
    let mut items = Vec::new();
    while let Some(item) = wire::receive(replies.as_fd(), RecvFlags::empty())? {
        items.push(item);
    }
    Ok(items)
}

/// A panic leaves a map as it is: each change is one step.
fn lock<T>(map: &Mutex<T>) -> MutexGuard<'_, T> {
    map.lock().unwrap_or_else(PoisonError::into_inner)
}
