//! Slow links, slow disks and starved machines.

use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, Result};
use rustix::process::{Pid, Signal, kill_process};

use super::{Lab, LabHost, LabProcess, run};
use crate::wait::until;

/// Time for a helper program to start on a loaded machine.
const START_TIMEOUT: Duration = Duration::from_mins(1);

impl Lab {
    /// Delays every frame to and from a host. Two such hosts are four delays apart, there and back. The host loses its
    /// link when the result is dropped. Uses VDE, because some kernels lack netem.
    pub fn delay(&self, host: &LabHost, delay: Duration) -> Result<LabProcess> {
        let (lan, port) = (self.lan(), host.port());
        let in_lan = |script: &str| run("ip", &["netns", "exec", &lan, "sh", "-ec", script]);
        let socket = host.dir().join("vde").display().to_string();
        in_lan(&format!(
            "ip tuntap add a{port} mode tap; ip tuntap add b{port} mode tap
             ip link add d{port} type bridge mcast_snooping 0; ip link set d{port} up
             ip link set a{port} master d{port} up; ip link set b{port} master br0 up
             command -v wirefilter; vde_switch --daemon --hub --tap a{port} --sock {socket} >/dev/null 2>&1"
        ))
        .context("make a slow link (Debian packages vde-switch and vde-wirefilter)")?;
        until("the switch", START_TIMEOUT, || PathBuf::from(&socket).join("ctl").metadata())?;
        // wirefilter ends with its input.
        let filter = format!(
            "exec wirefilter -v {socket}:tap://b{port} -d {} < <(sleep infinity)",
            delay.as_millis()
        );
        let mut command = Command::new("ip");
        command.args(["netns", "exec", &lan, "bash", "-c", &filter]);
        let filter = host.spawn(command, "wirefilter")?;
        let is_up = format!(
            "bridge link show dev b{port} | grep forwarding; bridge link show dev a{port} | grep forwarding"
        );
        until("the slow link", START_TIMEOUT, || in_lan(&is_up))?;
        in_lan(&format!("ip link set {port} master d{port}"))?;
        Ok(filter)
    }
}

impl LabHost {
    /// Delays each sync of the processes that run on this host, until the result is dropped.
    pub fn slow_syncs(&self, delay: Duration) -> Result<LabProcess> {
        let mut command = Command::new("strace");
        let inject = format!("--inject=fsync,fdatasync:delay_enter={}", delay.as_micros());
        command.args(["-f", "--trace=fsync,fdatasync", "--signal=none", &inject]);
        command.args(self.pids()?.iter().map(|pid| format!("--attach={pid}")));
        self.spawn(command, "syncs")
    }

    /// Lets the processes of this host run and pause in turn, until `is_over`.
    pub fn starve(
        &self,
        runs: Duration,
        pauses: Duration,
        is_over: impl Fn() -> bool,
    ) -> Result<()> {
        let pids = self.pids()?;
        while !is_over() {
            for (signal, time) in [(Signal::STOP, pauses), (Signal::CONT, runs)] {
                for pid in pids.iter().filter_map(|pid| Pid::from_raw(pid.cast_signed())) {
                    kill_process(pid, signal).ok(); // it may have ended
                }
                std::thread::sleep(time);
            }
        }
        Ok(())
    }
}
