//! The files of a bundle: each is the output of a command of this program.

use crate::output::{OutputFormat, redact_secrets};

/// A file of the bundle.
#[derive(Debug, Clone, Copy)]
pub(super) struct Item {
    pub(super) name: &'static str,
    /// Command line without `musterctl`, `--output` and `--node`.
    pub(super) line: &'static str,
    pub(super) format: OutputFormat,
    /// True if only control-plane nodes have it.
    pub(super) is_of_control_plane: bool,
}

const fn json(name: &'static str, line: &'static str) -> Item {
    Item { name, line, format: OutputFormat::Json, is_of_control_plane: false }
}

const fn text(name: &'static str, line: &'static str) -> Item {
    Item { name, line, format: OutputFormat::Table, is_of_control_plane: false }
}

/// The outputs that a person reads first, together in one file.
pub(super) const SUMMARY: &[Item] = &[
    text("version", "version"),
    text("health", "health --verbose"),
    text("status", "status"),
    text("members", "members"),
    text("etcd status", "etcd status"),
    text("config status", "config status"),
];

/// Files of the cluster.
pub(super) const CLUSTER: &[Item] = &[
    json("version.json", "version"),
    json("health.json", "health"),
    json("status.json", "status"),
    json("members.json", "members"),
    json("pki.json", "pki show"),
    json("tokens.json", "token list"),
    json("operators.json", "operator list"),
    json("audit.json", "audit --limit 0"),
    json("events.json", "events --tail all"),
    json("rollouts.json", "rollout list"),
    json("config.json", "config get"),
    json("config-history.json", "config history"),
    json("config-status.json", "config status"),
    json("etcd-members.json", "etcd members"),
    json("etcd-status.json", "etcd status"),
    json("etcd-alarms.json", "etcd alarms"),
];

/// Files of each node.
pub(super) const NODE: &[Item] = &[
    json("services.json", "services"),
    text("musterd.log", "logs musterd --tail 10000"),
    Item { is_of_control_plane: true, ..text("etcd.log", "logs etcd --tail 10000") },
    text("kernel.log", "dmesg --tail 5000"),
    json("settings.json", "config get"),
    json("processes.json", "processes --no-arguments"),
    json("memory.json", "memory"),
    json("cpu.json", "cpu"),
    json("disks.json", "disks"),
    json("df.json", "df"),
    json("mounts.json", "mounts"),
    json("interfaces.json", "interfaces"),
    json("routes.json", "routes"),
    json("netstat.json", "netstat"),
    json("time.json", "time"),
];

/// Start of the kernel's message with its parameters, which may have passwords.
const KERNEL_PARAMETERS: &str = "ommand line:";

/// Returns a captured text without what may be a secret.
pub(super) fn clean(text: &str) -> String {
    let line = |line: &str| match line.find(KERNEL_PARAMETERS) {
        Some(at) => format!("{} left out\n", &line[..at + KERNEL_PARAMETERS.len()]),
        None => redact_secrets(line),
    };
    text.split_inclusive('\n').map(line).collect()
}

/// Describes the bundle for its reader. `missing` lists what could not be collected.
pub(super) fn read_me(cluster: &str, time: &str, missing: &[String]) -> String {
    let list = |items: &[Item]| -> String {
        let line = |item: &Item| format!("  {:<20} musterctl {}\n", item.name, item.line);
        items.iter().map(line).collect()
    };
    let missing: String = if missing.is_empty() {
        "Nothing is missing.\n".to_owned()
    } else {
        let lines = missing.iter().map(|one| format!("  {}\n", one.replace('\n', "\n    ")));
        format!("Missing:\n{}", lines.collect::<String>())
    };
    format!(
        "State of the cluster {cluster}, collected by musterctl {version} at {time}.\n\n\
         summary.txt has what to read first. Every other file is the output of a command.\n\n\
         Of the cluster:\n{of_cluster}\nOf each node, in nodes/NAME:\n{of_node}\n{missing}\n\
         Left out, because it is secret or may be:\n\
         \x20 private keys, tokens and passwords\n\
         \x20 contents of configured files and manifests, and kernel parameters that are keys\n\
         \x20 arguments and environment of processes, parameters of the kernel's command line\n\
         \x20 all data of etcd\n\n\
         It has names and addresses of machines and operators, and the logs of musterd, etcd and the kernel.\n",
        version = muster_types::VERSION,
        of_cluster = list(CLUSTER),
        of_node = list(NODE),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_log_has_neither_tokens_nor_the_parameters_of_the_kernel() {
        let secret = "a2".repeat(19);
        let log =
            format!("one\nKernel command line: root=/dev/sda pw={secret}\ntoken abc.{secret}\ntwo");
        assert_eq!(clean(&log), "one\nKernel command line: left out\ntoken abc.…\ntwo");
    }
}
