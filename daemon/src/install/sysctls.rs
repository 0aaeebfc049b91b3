//! The kernel parameters of a node. They only add to what the machine has.

use std::collections::BTreeSet;
use std::fs;

use super::units::HEADER;

pub(super) const SYSCTL_FILE: &str = "/etc/sysctl.d/50-muster.conf";

/// Linux gives outgoing connections the ports 32768 to 60999. One that holds Muster's port delays the next start.
const RESERVED_PORTS: &str = "net.ipv4.ip_local_reserved_ports";

/// Lowest limits with Kubernetes. One pod may have 16,384 processes, and all containers that run as root share the
/// inotify instances, of which Linux allows 128.
const MINIMA: [(&str, u64); 2] =
    [("kernel.pid_max", 4_194_304), ("fs.inotify.max_user_instances", 8192)];

/// Names and values.
pub(super) struct NodeSysctls(Vec<(&'static str, String)>);

impl NodeSysctls {
    pub(super) fn of_machine(port: u16, has_kubernetes: bool) -> Self {
        Self::new(port, has_kubernetes, |name| fs::read_to_string(path(name)).unwrap_or_default())
    }

    fn new(port: u16, has_kubernetes: bool, current: impl Fn(&str) -> String) -> Self {
        let raised = MINIMA.into_iter().filter(|_| has_kubernetes).map(|(name, minimum)| {
            (name, current(name).trim().parse().unwrap_or(0).max(minimum).to_string())
        });
        let ports = (RESERVED_PORTS, with_port(&current(RESERVED_PORTS), port));
        Self([ports].into_iter().chain(raised).collect())
    }

    pub(super) fn file(&self) -> String {
        let lines: Vec<_> =
            self.0.iter().map(|(name, value)| format!("{name} = {value}\n")).collect();
        HEADER.to_owned() + &lines.concat()
    }

    /// Sets the values. Returns a warning for each that the kernel refuses, as it does in containers.
    pub(super) fn apply(&self) -> Vec<String> {
        let set = |(name, value): &(&str, String)| {
            if fs::read_to_string(path(name)).is_ok_and(|current| current.trim() == value) {
                return None;
            }
            let error = fs::write(path(name), value).err()?;
            Some(format!("warning: cannot set {name} to {value}: {error}"))
        };
        self.0.iter().filter_map(set).collect()
    }
}

fn path(name: &str) -> String {
    format!("/proc/sys/{}", name.replace('.', "/"))
}

/// Adds a port to the kernel's list, in the form in which the kernel will show it.
fn with_port(reserved: &str, port: u16) -> String {
    let range = |item: &str| {
        let (first, last) = item.split_once('-').unwrap_or((item, item));
        Some(first.parse::<u16>().ok()?..=last.parse().ok()?)
    };
    let ports: BTreeSet<_> =
        reserved.trim().split(',').filter_map(range).flatten().chain([port]).collect();
    let ports = Vec::from_iter(ports);
    let runs = ports.chunk_by(|before, after| after - before == 1).map(|run| match run {
        [first, .., last] => format!("{first}-{last}"),
        _ => run[0].to_string(),
    });
    runs.collect::<Vec<_>>().join(",")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_ports_of_others_stay_reserved() {
        assert_eq!(with_port("\n", 50000), "50000");
        assert_eq!(with_port("80,49990-49999,65535\n", 50000), "80,49990-50000,65535");
        assert_eq!(with_port("80,49990-50000\n", 50000), "80,49990-50000");
    }

    #[test]
    fn limits_are_raised_only_for_kubernetes_and_never_lowered() {
        let file =
            |has_kubernetes| NodeSysctls::new(1, has_kubernetes, |_| "32768\n".into()).file();
        assert!(file(true).ends_with("pid_max = 4194304\nfs.inotify.max_user_instances = 32768\n"));
        assert!(file(false).ends_with("reserved_ports = 1,32768\n"));
    }
}
