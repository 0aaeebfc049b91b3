//! The parts of Muster OS that `musterctl` meets before a node: the medium, and the answer to its broadcast.

use std::net::UdpSocket;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use anyhow::{Context as _, Result};
use muster_os::maintenance::PORT;
use muster_os::maintenance::discovery::{Announcement, answer};
use muster_os::seed::Seed;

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
