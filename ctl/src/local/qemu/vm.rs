//! One virtual machine: its files, its hardware, its start and its shutdown.

use std::fs::{self, File};
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use data_encoding::HEXLOWER;
use muster_types::NodeName;
use tokio::time::{sleep, timeout};

use super::firmware::Firmware;
use super::power::{SOCKET, press_button};
use super::record::{PROGRAM, QemuRecord, has_kvm};
use crate::files::{self, FileError};
use crate::local::bridge::{MachineError, NETWORK_SCRIPT};
use crate::local::process::{ProcessError, ProcessIdentity};
use crate::output::print_notice;

const DISK: &str = "disk.raw";
const CODE: &str = "firmware.fd";
const VARIABLES: &str = "variables.fd";

/// Directory with the state of swtpm. Only a machine with Secure Boot has it, and network.sh then starts that.
const TPM: &str = "tpm";

/// Options for Secure Boot, whose variables only the firmware may write, and for the TPM.
const SECURE: [(&str, &str); 5] = [
    ("-machine", "smm=on"),
    ("-global", "driver=cfi.pflash01,property=secure,value=on"),
    ("-chardev", "socket,id=swtpm,path=tpm/swtpm.sock"),
    ("-tpmdev", "emulator,id=tpm,chardev=swtpm"),
    ("-device", "tpm-crb,tpmdev=tpm"),
];

/// Bytes of a disk beyond its image. They take space only when they are written.
const DISK_SPACE: u64 = 16 << 30;

/// The least that the programs need. QEMU emulates it much faster than `max`.
const EMULATED_CPU: &str = "qemu64,+ssse3,+sse4.1,+sse4.2,+popcnt,+aes,+pclmulqdq";

/// Time for a machine to shut down.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_mins(3);

/// Interval between two presses of the power button. A machine that is still booting misses one.
const PRESS_INTERVAL: Duration = Duration::from_secs(1);

/// A node as a virtual machine.
#[derive(Debug)]
pub(crate) struct VirtualMachine {
    pub(crate) name: NodeName,
    pub(crate) address: IpAddr,
    /// Holds its disk and its firmware. QEMU runs in it, so no option has a path that needs quoting.
    pub(crate) directory: PathBuf,
}

impl VirtualMachine {
    pub(crate) fn disk(&self) -> PathBuf {
        self.directory.join(DISK)
    }

    /// QEMU's prefix, and the end of the IP address.
    fn mac_bytes(&self) -> [u8; 6] {
        let [.., a, b, c] = match self.address {
            IpAddr::V4(address) => address.to_ipv6_mapped().octets(),
            IpAddr::V6(address) => address.octets(),
        };
        [0x52, 0x54, 0, a, b, c]
    }

    pub(crate) fn mac(&self) -> String {
        self.mac_bytes().map(|byte| HEXLOWER.encode(&[byte])).join(":")
    }

    /// Returns the item of `patches` in `node.yaml` that gives this machine its name and its address.
    pub(crate) fn patch(&self, has_kubernetes: bool) -> String {
        let (Self { name, address, .. }, mac) = (self, self.mac());
        // The addresses of Services need a route before kube-proxy's rules apply. It has no gateway.
        let routes = if has_kubernetes { ", routes: [{network: 0.0.0.0/0}]" } else { "" };
        let lines = [
            format!("  - match: {{mac: [\"{mac}\"]}}"),
            "    patch:\n      machine:\n        network:".to_owned(),
            format!("          hostname: {name}\n          interfaces:"),
            format!(
                "            - {{deviceSelector: {{hardwareAddr: \"{mac}\"}}, dhcp: false, \
                 addresses: [{address}/24]{routes}}}\n"
            ),
        ];
        lines.join("\n")
    }

    /// Extends the disk, and copies the firmware: its variables fit only the build that wrote them.
    pub(crate) fn complete(&self, firmware: &Firmware) -> Result<(), FileError> {
        let disk = File::options().write(true).open(self.disk());
        disk.and_then(|disk| disk.set_len(disk.metadata()?.len() + DISK_SPACE))
            .map_err(|error| FileError::Write(self.disk(), error))?;
        for (source, name) in [(&firmware.code, CODE), (&firmware.variables, VARIABLES)] {
            let bytes = fs::read(source).map_err(|error| FileError::Read(source.clone(), error))?;
            files::replace(&self.directory.join(name), &bytes)?;
        }
        if firmware.is_secure {
            files::create_private_directory(&self.directory.join(TPM))?;
        }
        Ok(())
    }

    /// Fails if a file is missing, as after an interrupted `cluster create`.
    pub(crate) fn check_files(&self) -> Result<(), MachineError> {
        let paths = [DISK, CODE, VARIABLES].map(|name| self.directory.join(name));
        let missing = paths.into_iter().find(|path| !path.is_file());
        missing.map_or(Ok(()), |path| Err(MachineError::Incomplete(path)))
    }

    /// Starts the machine, with its serial console and QEMU's errors in `log`.
    pub(crate) fn start(
        &self,
        qemu: &QemuRecord,
        log: &File,
    ) -> Result<ProcessIdentity, ProcessError> {
        let mut all = ["-c", NETWORK_SCRIPT, "network.sh", "vm"].map(str::to_owned).to_vec();
        let directory = self.directory.display().to_string();
        all.extend([qemu.bridge.id(), self.tap(), directory, PROGRAM.to_owned()]);
        all.extend(self.arguments(qemu.memory, has_kvm()));
        ProcessIdentity::start(Path::new("bash"), &all, log)
    }

    fn tap(&self) -> String {
        format!("node{}", self.mac_bytes()[5])
    }

    /// Arguments of QEMU.
    fn arguments(&self, memory: u32, has_kvm: bool) -> Vec<String> {
        let (accelerator, cpu, cpus) =
            if has_kvm { ("kvm", "host", "2") } else { ("tcg", EMULATED_CPU, "1") };
        let uuid = format!("6d757374-6572-4000-8000-{}", HEXLOWER.encode(&self.mac_bytes()));
        let options: [(&str, &str); 18] = [
            ("-name", self.name.as_str()),
            ("-machine", "q35"),
            ("-accel", accelerator),
            ("-cpu", cpu),
            ("-smp", cpus),
            ("-m", &format!("{memory}M")),
            ("-uuid", &uuid),
            ("-display", "none"),
            ("-serial", "stdio"),
            ("-qmp", &format!("unix:{SOCKET},server=on,wait=off")),
            ("-drive", &format!("if=pflash,format=raw,readonly=on,file={CODE}")),
            ("-drive", &format!("if=pflash,format=raw,file={VARIABLES}")),
            ("-drive", &format!("if=none,id=disk,format=raw,discard=unmap,file={DISK}")),
            ("-device", "virtio-blk-pci,drive=disk,bootindex=0"),
            ("-netdev", &format!("tap,id=lan,ifname={},script=no,downscript=no", self.tap())),
            // Without the option ROM, which is a package of its own.
            ("-device", &format!("virtio-net-pci,netdev=lan,mac={},romfile=", self.mac())),
            ("-device", "virtio-rng-pci"),
            ("-device", "i6300esb"),
        ];
        let secure = self.directory.join(TPM).is_dir().then_some(SECURE).into_iter().flatten();
        let options = options.into_iter().chain(secure).flat_map(<[&str; 2]>::from);
        ["-nodefaults", "-no-user-config"].into_iter().chain(options).map(str::to_owned).collect()
    }

    /// Presses the power button until QEMU has exited. Says so if it has not, and leaves it to the caller then.
    pub(crate) async fn power_off(self, process: &ProcessIdentity) {
        let mut failure = None;
        let presses = async {
            while process.is_alive() {
                failure = press_button(&self.directory).await.err();
                sleep(PRESS_INTERVAL).await;
            }
        };
        if timeout(SHUTDOWN_TIMEOUT, presses).await.is_err() {
            let reason = failure.map_or_default(|error| format!(" ({SOCKET}: {error})"));
            print_notice(&format!(
                "{} did not shut down within {} s{reason}, so its power is cut",
                self.name,
                SHUTDOWN_TIMEOUT.as_secs()
            ));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn vm(directory: &Path) -> VirtualMachine {
        let (name, address) = ("worker-1".parse().unwrap(), "10.77.3.101".parse().unwrap());
        VirtualMachine { name, address, directory: directory.to_owned() }
    }

    /// The tests that boot a machine have KVM only on some hosts.
    #[test]
    fn a_machine_uses_the_processor_of_the_host_only_with_kvm() {
        let arguments = |has_kvm| vm(Path::new("/a,b")).arguments(1024, has_kvm).join(" ");
        assert!(arguments(true).contains("-accel kvm -cpu host -smp 2 -m 1024M"));
        assert!(arguments(false).contains(&format!("-accel tcg -cpu {EMULATED_CPU} -smp 1 ")));
        assert!(arguments(false).contains("mac=52:54:00:4d:03:65,"));
        assert!(!arguments(false).contains("/a,b"));
    }

    #[test]
    fn a_machine_can_start_only_when_its_files_are_complete() {
        let dir = tempfile::tempdir().unwrap();
        let (vm, source) = (vm(dir.path()), dir.path().join("ovmf"));
        fs::write(vm.disk(), "image").unwrap();
        fs::write(&source, "firmware").unwrap();
        assert!(matches!(vm.check_files(), Err(MachineError::Incomplete(_))));
        vm.complete(&Firmware { code: source.clone(), variables: source, is_secure: false })
            .unwrap();
        vm.check_files().unwrap();
        assert_eq!(fs::metadata(vm.disk()).unwrap().len(), DISK_SPACE + 5);
    }
}
