//! The parts of Muster OS that `musterctl` meets before a node: the medium, the answer to its broadcast, and the adoption.

use std::net::{TcpListener, UdpSocket};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, SystemTime};

use anyhow::{Context as _, Result};
use muster_os::maintenance::PORT;
use muster_os::maintenance::access::{DiskAccess, MachineAccess};
use muster_os::maintenance::discovery::{Announcement, answer};
use muster_os::maintenance::messages::{MachineDescription, MaintenanceAction, Transfer};
use muster_os::maintenance::server::serve;
use muster_os::seed::Seed;
use muster_pki::identity::IdentityKey;
use muster_pki::tls::maintenance_server_config;

use crate::ctl::CommandOutput;
use crate::lab::inside;
use crate::{LabCluster, LabHost};

/// Runs `os image` with the cluster's file on an image that is only a seed. Returns the medium's `node.yaml`.
pub fn write_medium(cluster: &LabCluster, options: &[&str]) -> Result<String> {
    let directory = tempfile::tempdir_in(cluster.operator.dir())?;
    let [built, medium] = ["built.raw", "medium.raw"].map(|name| directory.path().join(name));
    Seed::default().write(&built)?;
    let [config, from, to] =
        [&cluster.config, &built, &medium].map(|path| path.display().to_string());
    let line = ["os", "image", "--config", &config, "--from", &from, &to];
    cluster.ctl_bare(&[&line, options].concat())?.success()?;
    Seed::read(&medium)?.node_file.context("the medium has no node.yaml")
}

/// Runs `os adopt` with the cluster's file for a host that serves the maintenance mode. Returns the `node.yaml` that the
/// host has received, if any.
pub fn adopt(
    cluster: &LabCluster,
    host: &LabHost,
    options: &[&str],
) -> Result<(CommandOutput, Option<String>)> {
    let (address, file) = (host.ip().to_string(), cluster.config.display().to_string());
    let line = [&["os", "adopt", &address, "--file", &file, "--insecure"], options].concat();
    Ok(match maintain(cluster, host, &line)? {
        (output, Some(MaintenanceAction::Apply { node_file, .. })) => (output, Some(node_file)),
        (output, _) => (output, None),
    })
}

/// Runs `musterctl` while a host serves the maintenance mode. Returns the last request that the host has admitted.
pub fn maintain(
    cluster: &LabCluster,
    host: &LabHost,
    line: &[&str],
) -> Result<(CommandOutput, Option<MaintenanceAction>)> {
    let listener = inside(host, || async { Ok(TcpListener::bind((host.ip(), PORT))?) })?;
    listener.set_nonblocking(true)?;
    let admin = cluster.document()?["cluster"]["operators"][0]["publicKey"].clone();
    let admin = admin.as_str().context("no admin")?.parse()?;
    let access = || MachineAccess {
        is_in_maintenance: true,
        code: muster_os::maintenance::proof::new_code(),
        image_key: None,
        operators: vec![admin],
        has_stale_operators: false,
        rescue_key: None,
        disk: DiskAccess::Plain,
    };
    let tls = Arc::new(maintenance_server_config(
        IdentityKey::generate().self_signed(SystemTime::UNIX_EPOCH),
    ));
    let mut received = None;
    let output = std::thread::scope(|scope| {
        let command = scope.spawn(|| cluster.ctl_bare(line));
        while !command.is_finished() {
            let Ok((socket, _)) = listener.accept() else {
                std::thread::sleep(Duration::from_millis(20));
                continue;
            };
            let act = |action, _, _: &mut dyn Transfer| {
                received = Some(action);
                Ok("starts".to_owned())
            };
            // A session that only reads the description ends early.
            serve((socket, Arc::clone(&tls)), MachineDescription::default(), access, act).ok();
        }
        command.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    })?;
    Ok((output, received))
}

/// Answers the broadcast on a host, until it is dropped.
#[derive(Debug)]
pub struct Announcer {
    is_stopped: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

impl Announcer {
    /// Claims that the host has a node of this cluster.
    pub fn start(host: &LabHost, cluster: &str) -> Result<Self> {
        let socket = inside(host, || async { Ok(UdpSocket::bind(("0.0.0.0", PORT))?) })?;
        socket.set_read_timeout(Some(Duration::from_millis(100)))?;
        let announcement = Announcement {
            boot_id: host.name().to_owned(),
            name: host.name().to_owned(),
            cluster: cluster.to_owned(),
            port: muster_types::DEFAULT_PORT,
            ..Announcement::default()
        };
        let is_stopped = Arc::new(AtomicBool::new(false));
        let stop = Arc::clone(&is_stopped);
        let thread = std::thread::spawn(move || {
            while !stop.load(Ordering::Relaxed) {
                answer(&socket, || announcement.clone()).ok(); // mostly the timeout
            }
        });
        Ok(Self { is_stopped, thread: Some(thread) })
    }
}

impl Drop for Announcer {
    fn drop(&mut self) {
        self.is_stopped.store(true, Ordering::Relaxed);
        self.thread.take().map(JoinHandle::join);
    }
}
