//! What `machine.files` and `machine.sysctls` may write on Muster OS. Anything else could add a unit, a driver or a
//! program beside the verified root. Pure.

use std::path::Path;

const ALLOWED: [&str; 8] = [
    "/etc/hosts",
    "/etc/cni",
    "/etc/containerd/certs.d",
    "/etc/kubernetes",
    "/etc/ssl/certs",
    "/var/etc",
    "/var/lib/kubelet",
    "/var/mnt",
];

/// Bits of a mode that make a program.
const EXECUTABLE: u32 = 0o7111;

/// Returns the reason against a file.
pub fn refusal(path: &Path, mode: u32) -> Option<String> {
    if !ALLOWED.iter().any(|allowed| path.starts_with(allowed)) {
        return Some(format!(
            "is not written: Muster OS allows files only in {}",
            ALLOWED.join(", ")
        ));
    }
    (mode & EXECUTABLE != 0)
        .then(|| "is not written: Muster OS runs only the programs of its image".to_owned())
}

/// Returns the reason against a kernel parameter, by its path below `/proc/sys`.
pub fn parameter_refusal(path: &str) -> Option<String> {
    let runs_program =
        ["kernel/core_pattern", "kernel/modprobe", "kernel/poweroff_cmd", "kernel/hotplug"];
    runs_program
        .contains(&path)
        .then(|| "is not set: on Muster OS, no setting makes the kernel run a program".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_file_adds_a_unit_a_driver_or_a_program() {
        for path in [
            "/etc/systemd/system/a.service",
            "/etc/muster/driver",
            "/etc/udev/rules.d/a.rules",
            "/etc/ld.so.preload",
            "/etc/hosts.allow",
            "/run/systemd/system/a.service",
            "/var/run/systemd/system/a.service",
            "/boot/loader/entries/a.conf",
            "/config/node.yaml",
            "/opt/cni/bin/bridge",
        ] {
            assert!(refusal(Path::new(path), 0o644).is_some(), "{path}");
        }
        assert!(
            parameter_refusal("kernel/core_pattern").is_some()
                && parameter_refusal("vm/swappiness").is_none()
        );
        assert_eq!(refusal(Path::new("/var/etc/a"), 0o644), None);
        assert!(refusal(Path::new("/var/etc/a"), 0o755).is_some());
    }
}
