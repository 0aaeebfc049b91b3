//! A node in a virtual machine that QEMU emulates, in place of a host of the lab.

use std::io::{BufRead as _, BufReader, Write as _};
use std::os::unix::net::UnixStream;

use anyhow::{Context as _, Result, ensure};
use muster_tests::cluster::HEALTHY;
use muster_tests::ctl::{binary, output_of};
use muster_tests::machines::in_workspace;
use muster_tests::{LabCluster, eventually};
use serde_json::{Value, json};

/// Hands the host's place in the network to the guest.
const NETWORK: &str = "
    ip address flush dev eth0
    ip tuntap add tap0 mode tap
    ip link add guest up type bridge
    ip link set eth0 master guest
    ip link set tap0 up master guest";

/// The paths are relative to the host's directory. QEMU emulates this processor much faster than `max`.
const QEMU_OPTIONS: &str = "-accel tcg -cpu qemu64,+ssse3,+sse4.1,+sse4.2,+popcnt,+aes,+pclmulqdq -m 768M \
    -nodefaults -display none -serial stdio -qmp unix:monitor,server=on,wait=off -kernel vmlinuz -initrd initrd \
    -drive file=disk.qcow2,if=virtio -device virtio-rng-pci \
    -netdev tap,id=lab,ifname=tap0,script=no,downscript=no -device virtio-net-pci,netdev=lab,romfile=";

/// The options after the console make the emulation faster.
const KERNEL_OPTIONS: &str =
    "quiet console=ttyS0 mitigations=off init_on_alloc=0 cryptomgr.notests";

/// The monitor of a running virtual machine.
pub(super) struct GuestMonitor(BufReader<UnixStream>);

impl GuestMonitor {
    /// Boots a node's machine. Its console is the node's log.
    pub(super) fn boot(cluster: &mut LabCluster, name: &str) -> Result<Self> {
        let host = cluster.node(name).host.clone();
        let mut build =
            std::process::Command::new(in_workspace("tests/e2e/disk/rollback/guest.sh"));
        build.arg(host.dir()).arg(binary("musterd")?).arg(&cluster.config);
        output_of(build.args([name, &host.address().to_string()]))?.success()?;
        host.script(NETWORK)?;
        let mut qemu = host.client("qemu-system-x86_64");
        qemu.current_dir(host.dir()).args(QEMU_OPTIONS.split_whitespace());
        qemu.args(["-append", KERNEL_OPTIONS]);
        cluster.node_mut(name).process = Some(host.spawn(qemu, "musterd")?);

        let socket =
            eventually("QEMU's monitor", || Ok(UnixStream::connect(host.dir().join("monitor"))?))?;
        socket.set_read_timeout(Some(HEALTHY))?;
        let mut monitor = Self(BufReader::new(socket));
        monitor.call(&json!({"execute": "qmp_capabilities"}))?;
        Ok(monitor)
    }

    /// Runs a command that prints nothing unless it fails, such as `savevm`.
    pub(super) fn run(&mut self, line: &str) -> Result<()> {
        let call = json!({"execute": "human-monitor-command", "arguments": {"command-line": line}});
        let printed = self.call(&call)?;
        ensure!(printed == "", "{line}: {printed}");
        Ok(())
    }

    fn call(&mut self, call: &Value) -> Result<Value> {
        writeln!(self.0.get_mut(), "{call}")?;
        // The greeting and events come in between.
        loop {
            let line = (&mut self.0).lines().next().context("QEMU has ended")??;
            let mut message: Value = serde_json::from_str(&line)?;
            ensure!(message.get("error").is_none(), "{call}: {message}");
            if let Some(result) = message.get_mut("return") {
                return Ok(result.take());
            }
        }
    }
}
