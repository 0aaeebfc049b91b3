//! Process of a test, and the signals that a fault sends to it.

use std::fs::OpenOptions;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow};
use rustix::process::{Pid, Signal, kill_process};

use crate::wait::until;

/// Started process. Drop kills it.
#[derive(Debug)]
pub struct LabProcess {
    child: Child,
    log: PathBuf,
}

impl LabProcess {
    pub(super) fn spawn(mut command: Command, log: &Path) -> Result<Self> {
        let file = OpenOptions::new().create(true).append(true).open(log)?;
        let child = command
            .stdin(Stdio::null())
            .stdout(file.try_clone()?)
            .stderr(file)
            .spawn()
            .with_context(|| format!("start {command:?}"))?;
        Ok(Self { child, log: log.to_owned() })
    }

    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// File with its output.
    pub fn log(&self) -> &Path {
        &self.log
    }

    /// Kills it without a chance to clean up.
    pub fn kill(&mut self) -> Result<()> {
        self.child.kill()?;
        self.child.wait()?;
        Ok(())
    }

    /// Sends `SIGTERM` and waits for the exit.
    pub fn stop(&mut self, limit: Duration) -> Result<ExitStatus> {
        self.signal(Signal::TERM)?;
        self.wait_exit(limit)
    }

    /// Waits for its exit.
    pub fn wait_exit(&mut self, limit: Duration) -> Result<ExitStatus> {
        let log = self.log.clone();
        let child = &mut self.child;
        until(&format!("the end of the process that logs to {}", log.display()), limit, || {
            match child.try_wait() {
                Ok(Some(status)) => Ok(status),
                Ok(None) => Err("still running".to_owned()),
                Err(error) => Err(error.to_string()),
            }
        })
    }

    pub fn is_running(&mut self) -> bool {
        matches!(self.child.try_wait(), Ok(None))
    }

    /// Pauses it (`SIGSTOP`).
    pub fn pause(&self) -> Result<()> {
        self.signal(Signal::STOP)
    }

    /// Resumes it after a pause.
    pub fn resume(&self) -> Result<()> {
        self.signal(Signal::CONT)
    }

    fn signal(&self, signal: Signal) -> Result<()> {
        let pid = i32::try_from(self.child.id()).ok().and_then(Pid::from_raw);
        kill_process(pid.ok_or_else(|| anyhow!("no process id"))?, signal)?;
        Ok(())
    }
}

impl Drop for LabProcess {
    fn drop(&mut self) {
        self.resume().ok();
        self.kill().ok();
    }
}
