//! Privileged containers for operators. A container may exist only while its session does: every other one with
//! the prefix is removed. That one rule covers a caller that leaves, the time limit, and a crash of `musterd`.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use muster_types::error::chain;
use muster_types::limits::MAX_DEBUG_PIECE;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWriteExt as _};
use tokio::process::{ChildStdin, Command};
use tokio::sync::{Notify, mpsc};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tracing::{debug, info};

use super::ctr::Ctr;
use super::images::ImageStore;
use super::reference::ImageReference;
use super::terminal::{PseudoTerminal, TerminalSize};
use super::uploads::Reserve;
use crate::cri::KUBERNETES_NAMESPACE;
use crate::host::{KubernetesHost, RUN_DIR, failed, make_directory};
use crate::program;

/// Start of the ids of these containers. Those of kubelet are hexadecimal.
const PREFIX: &str = "muster-debug-";

/// Containers at a time.
const MAX_CONTAINERS: usize = 8;

/// Memory of one container, in bytes.
const MEMORY_LIMIT: u64 = 1 << 30;

/// Pieces of output that wait for a slow reader. Then the container waits.
const MAX_QUEUED: usize = 4;

/// Interval of the removal without an event: containerd may finish a container whose `ctr` was killed.
const CLEAN_UP_INTERVAL: Duration = Duration::from_secs(30);

/// The same after a removal that has failed.
const RETRY_INTERVAL: Duration = Duration::from_secs(2);

/// Interval at which the start of a container is checked.
const START_INTERVAL: Duration = Duration::from_millis(20);

/// A container to run.
pub struct DebugRequest {
    pub image: ImageReference,
    /// Empty for that of the image.
    pub command: Vec<String>,
    pub ttl: Duration,
    pub has_input: bool,
    /// `None` for pipes.
    pub terminal: Option<TerminalSize>,
}

/// A piece of a container's input.
pub enum DebugInput {
    /// Empty for the end of the input.
    Bytes(Vec<u8>),
    /// Ignored without a terminal.
    Resize(TerminalSize),
}

/// Omits the bytes, which may be secrets.
impl std::fmt::Debug for DebugInput {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("DebugInput")
    }
}

/// Omits the command, which may have secrets.
impl std::fmt::Debug for DebugRequest {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} for {:?}", self.image, self.ttl)
    }
}

/// A step of a session.
#[derive(Debug)]
pub enum DebugEvent {
    Pulling(ImageReference),
    /// Has the secret for its input.
    Starting {
        secret: Vec<u8>,
        has_terminal: bool,
    },
    Output(Vec<u8>),
    Errors(Vec<u8>),
    Exited(i32),
}

type Events = mpsc::Sender<io::Result<DebugEvent>>;

/// One run of a container. Dropping it removes the container.
#[derive(Debug)]
pub struct DebugSession {
    events: mpsc::Receiver<io::Result<DebugEvent>>,
    /// A task, so that the time limit holds while nothing reads the events.
    _task: JoinSet<()>,
}

impl DebugSession {
    /// Returns `None` after the exit, or after an error.
    pub async fn next(&mut self) -> Option<io::Result<DebugEvent>> {
        self.events.recv().await
    }
}

/// The standard input of a container. Its id is visible on the machine, so the secret is another value.
struct Input {
    secret: [u8; 16],
    pieces: mpsc::Sender<DebugInput>,
}

impl std::fmt::Debug for Input {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Input")
    }
}

/// The debug containers of this node.
#[derive(Debug)]
pub struct DebugContainers {
    ctr: Ctr,
    runc: PathBuf,
    images: Arc<ImageStore>,
    /// By the id of the container. An id is here before its container exists, and never returns.
    sessions: Mutex<BTreeMap<String, Option<Input>>>,
    session_ended: Notify,
}

/// The permission for one container to exist.
struct Registration {
    containers: Arc<DebugContainers>,
    id: String,
}

impl Drop for Registration {
    fn drop(&mut self) {
        self.containers.sessions().remove(&self.id);
        self.containers.session_ended.notify_one();
    }
}

impl DebugContainers {
    pub(super) fn new(host: &KubernetesHost, images: &Arc<ImageStore>) -> Self {
        Self {
            ctr: Ctr::new(host, KUBERNETES_NAMESPACE),
            runc: host.program("runc"),
            images: Arc::clone(images),
            sessions: Mutex::default(),
            session_ended: Notify::new(),
        }
    }

    /// A panic leaves the map as it is: each change is one step.
    fn sessions(&self) -> MutexGuard<'_, BTreeMap<String, Option<Input>>> {
        self.sessions.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Starts a session, without waiting.
    pub fn start(self: &Arc<Self>, request: DebugRequest) -> io::Result<DebugSession> {
        let id = format!("{PREFIX}{:016x}", rand::random::<u64>());
        let (secret, (pieces, input)) = (rand::random(), mpsc::channel(1));
        let mut sessions = self.sessions();
        if sessions.len() >= MAX_CONTAINERS {
            return Err(io::Error::other(format!(
                "it runs {MAX_CONTAINERS} debug containers; end one"
            )));
        }
        sessions.insert(id.clone(), request.has_input.then_some(Input { secret, pieces }));
        drop(sessions);
        let registration = Registration { containers: Arc::clone(self), id };
        let ((sender, events), mut task) = (mpsc::channel(MAX_QUEUED), JoinSet::new());
        task.spawn(async move {
            let Registration { containers, id } = &registration;
            let run = Box::pin(containers.run(id, &request, secret, input, &sender));
            let ended = timeout(request.ttl, run).await.unwrap_or_else(|_| {
                let ttl = request.ttl;
                Err(io::Error::other(format!(
                    "the container was killed after {ttl:?}; --ttl sets that time"
                )))
            });
            drop(registration);
            sender.send(ended.map(DebugEvent::Exited)).await.ok();
        });
        Ok(DebugSession { events, _task: task })
    }

    /// Writes to the input of the container with this secret.
    pub async fn write(&self, secret: &[u8], piece: DebugInput) -> io::Result<()> {
        let is_it = |input: &&Input| input.secret == secret;
        let pieces =
            self.sessions().values().flatten().find(is_it).map(|input| input.pieces.clone());
        let closed = || io::Error::other("the container has ended, or takes no input");
        pieces.ok_or_else(closed)?.send(piece).await.map_err(|_| closed())
    }

    /// Runs a container, and returns its exit code.
    async fn run(
        &self,
        id: &str,
        request: &DebugRequest,
        secret: [u8; 16],
        input: mpsc::Receiver<DebugInput>,
        events: &Events,
    ) -> io::Result<i32> {
        let image = &request.image;
        if !self.images.has(image).await? {
            events.send(Ok(DebugEvent::Pulling(image.clone()))).await.ok();
            self.images.pull_within(image, &[], Reserve::Least).await?;
        }
        let directory = directory().join(id);
        make_directory(&directory, (0, 0), 0o700)?;
        let mut command = self.command(id, request, &directory);
        let terminal = request.terminal.map(|size| PseudoTerminal::attach(&mut command, size));
        let terminal = terminal.transpose().map_err(failed("open a terminal"))?;
        let mut child = command.spawn().map_err(failed("run ctr"))?;
        // The output of a terminal ends only when no copy of its other side is open.
        drop(command);
        info!(container = id, %image, "debug container started");
        let (secret, has_terminal) = (secret.to_vec(), terminal.is_some());
        events.send(Ok(DebugEvent::Starting { secret, has_terminal })).await.ok();
        let mut feeder = JoinSet::new();
        match terminal.clone() {
            Some(terminal) => feeder.spawn(feed_terminal(terminal, input, child.id())),
            None => feeder.spawn(feed(child.stdin.take(), input, directory.join("pid"))),
        };
        let pipe = child.stdout.take();
        let output = async {
            forward(terminal, DebugEvent::Output, events).await?;
            forward(pipe, DebugEvent::Output, events).await
        };
        let errors = forward(child.stderr.take(), DebugEvent::Errors, events);
        let ((), (), status) = tokio::try_join!(output, errors, child.wait())?;
        status.code().ok_or_else(|| io::Error::other(format!("ctr has ended with {status}")))
    }

    fn command(&self, id: &str, request: &DebugRequest, directory: &Path) -> Command {
        let mut run =
            self.ctr.command(&["run", "--rm", "--privileged", "--allow-new-privs", "--net-host"]);
        for namespace in ["pid", "ipc", "uts"] {
            run.arg(format!("--with-ns={namespace}:/proc/1/ns/{namespace}"));
        }
        // It inherits the protection of `musterd` from the OOM killer, so pods would be killed first.
        run.arg(format!("--memory-limit={MEMORY_LIMIT}"));
        // As a slave it sees later mounts, and holds back no unmount of a volume.
        run.arg("--mount=type=bind,src=/,dst=/host,options=rbind:rslave:rw");
        // The directory of kubelet's containers, which the removal of the node empties.
        run.arg(format!("--runc-root={RUN_DIR}/runc"));
        run.arg("--fifo-dir").arg(directory).arg("--pid-file").arg(directory.join("pid"));
        run.args(request.terminal.map(|_| "--tty"));
        run.args([request.image.as_str(), id]).args(&request.command).stdin(Stdio::piped());
        run
    }

    /// Removes the containers without a session. Runs until it is dropped.
    pub(super) async fn clean_up(&self) {
        loop {
            let removed = self.kill_abandoned().await.and(self.remove_abandoned().await);
            let interval = removed.map_or_else(
                |error| {
                    debug!(error = chain(&error), "cannot remove debug containers; retrying");
                    RETRY_INTERVAL
                },
                |()| CLEAN_UP_INTERVAL,
            );
            timeout(interval, self.session_ended.notified()).await.ok();
        }
    }

    /// Kills all of them, because `musterd` stops. Its next start removes what containerd has of them.
    pub async fn kill_all(&self) -> io::Result<()> {
        self.sessions().clear();
        self.kill_abandoned().await
    }

    /// Returns the ids in a list that have no session. The list must be the older of the two.
    fn abandoned(&self, ids: impl Iterator<Item = String>) -> Vec<String> {
        let ids: Vec<_> = ids.filter(|id| id.starts_with(PREFIX)).collect();
        let sessions = self.sessions();
        ids.into_iter().filter(|id| !sessions.contains_key(id)).collect()
    }

    /// Kills their processes. It goes through runc, so it works while containerd is stopped.
    async fn kill_abandoned(&self) -> io::Result<()> {
        let root = format!("{RUN_DIR}/runc/{KUBERNETES_NAMESPACE}");
        let mut result = Ok(());
        for id in self.abandoned(entries(Path::new(&root))) {
            let killed =
                program::run(&self.runc, &["--root", &root, "delete", "--force", &id]).await;
            result = result.and(killed.map(|_| info!(container = id, "debug container killed")));
        }
        result
    }

    /// Removes their records, file systems and pipes.
    async fn remove_abandoned(&self) -> io::Result<()> {
        let listed = self.ctr.run(&["containers", "list", "--quiet"]).await?;
        let mut result = Ok(());
        for id in self.abandoned(listed.lines().map(str::to_owned)) {
            // It may have no task. One that stays makes the next step fail.
            self.ctr.run(&["tasks", "delete", "--force", &id]).await.ok();
            result = result.and(self.ctr.run(&["containers", "delete", &id]).await.map(drop));
        }
        for id in self.abandoned(entries(&directory())) {
            result = result.and(tokio::fs::remove_dir_all(directory().join(id)).await);
        }
        result
    }
}

/// Has a directory with the pipes of each container.
fn directory() -> PathBuf {
    Path::new(RUN_DIR).join("debug")
}

/// Returns the names in a directory that is in memory; none if it is missing.
fn entries(directory: &Path) -> impl Iterator<Item = String> + use<> {
    let entries = std::fs::read_dir(directory).into_iter().flatten().flatten();
    entries.filter_map(|entry| entry.file_name().into_string().ok())
}

/// Writes the input of a container, and closes it.
async fn feed(pipe: Option<ChildStdin>, mut input: mpsc::Receiver<DebugInput>, pid_file: PathBuf) {
    let Some(mut pipe) = pipe else { return };
    // `ctr` loses an end of its input that comes before it has created the process. `cat` would never end.
    while !pid_file.exists() {
        sleep(START_INTERVAL).await;
    }
    while let Some(piece) = input.recv().await {
        let DebugInput::Bytes(piece) = piece else { continue };
        if piece.is_empty() || pipe.write_all(&piece).await.is_err() {
            return;
        }
    }
}

/// Writes the input of a container to the terminal of `ctr`. That input has no end.
async fn feed_terminal(
    terminal: PseudoTerminal,
    mut input: mpsc::Receiver<DebugInput>,
    ctr: Option<u32>,
) {
    while let Some(piece) = input.recv().await {
        let written = match piece {
            DebugInput::Bytes(bytes) => terminal.write_all(&bytes).await,
            DebugInput::Resize(size) => terminal.resize(size, ctr),
        };
        if written.is_err() {
            return;
        }
    }
}

/// Sends the output of a pipe until it ends.
async fn forward(
    pipe: Option<impl AsyncRead + Unpin>,
    event: fn(Vec<u8>) -> DebugEvent,
    events: &Events,
) -> io::Result<()> {
    let Some(mut pipe) = pipe else { return Ok(()) };
    loop {
        let mut piece = Vec::with_capacity(MAX_DEBUG_PIECE);
        if pipe.read_buf(&mut piece).await? == 0 || events.send(Ok(event(piece))).await.is_err() {
            return Ok(());
        }
    }
}
