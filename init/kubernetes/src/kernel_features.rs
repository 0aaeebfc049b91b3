//! The check of the kernel's features that pods need. It loads no module.

use std::fs;
use std::path::Path;

use muster_types::kubernetes::{CONTAINERD, ClusterNetwork};

use crate::host::KubernetesHost;
use crate::network::BRIDGE;
use crate::program;

/// Returns the features that the kernel neither has nor can load. `root` has `proc`, `sys` and `lib`.
pub(crate) async fn kernel_problems(
    host: &KubernetesHost,
    network: &ClusterNetwork,
    root: &Path,
) -> Vec<String> {
    let read = |path: &str| fs::read_to_string(root.join(path)).unwrap_or_default();
    let mut found = Vec::new();
    // `br_netfilter` depends on `bridge`, so this covers both.
    let filters_bridges = root.join(BRIDGE.trim_start_matches('/')).exists();
    for module in unloaded_modules(host, network, &read("proc/filesystems"), filters_bridges) {
        match program::run(&host.program("modprobe"), &["--dry-run", "--verbose", module]).await {
            Ok(steps) if is_disabled(&steps) => found.push(format!(
                "the kernel's module {module} is disabled: remove its `install` line from /etc/modprobe.d"
            )),
            Ok(_) => {}
            Err(error) => found.push(format!(
                "the kernel lacks {module} ({error}): install its modules, and kmod"
            )),
        }
    }
    if network.has_bridge && !root.join("sys/module/veth").exists() {
        // Only these lists show a built-in `veth`. Without them, nothing is known.
        let modules = format!("lib/modules/{}", read("proc/sys/kernel/osrelease").trim());
        let lists = ["builtin", "dep"].map(|list| read(&format!("{modules}/modules.{list}")));
        if lists.iter().all(|list| !list.is_empty() && !list.contains("/veth.ko")) {
            found.push("the kernel lacks veth: install its modules".to_owned());
        }
    }
    let status = read("proc/self/status");
    if !status.is_empty() && !status.contains("\nSeccomp:") {
        found.push("the kernel lacks seccomp: boot one with CONFIG_SECCOMP_FILTER".to_owned());
    }
    found
}

/// Returns true if `modprobe` would run a program that does nothing, which is how hardening guides forbid a module.
fn is_disabled(steps: &str) -> bool {
    let mut programs = steps.lines().filter_map(|step| step.strip_prefix("install "));
    programs.any(|program| matches!(program.trim().rsplit('/').next(), Some("true" | "false")))
}

/// Returns the modules that this node needs and has not loaded. `filesystems`: the text of `/proc/filesystems`.
fn unloaded_modules(
    host: &KubernetesHost,
    network: &ClusterNetwork,
    filesystems: &str,
    filters_bridges: bool,
) -> Vec<&'static str> {
    let overlay = host.runs(CONTAINERD) && !filesystems.contains("\toverlay\n");
    let netfilter = network.has_bridge && !filters_bridges;
    overlay.then_some("overlay").into_iter().chain(netfilter.then_some("br_netfilter")).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::spec::NodeSpec;

    #[test]
    fn a_module_is_missed_only_by_a_node_that_needs_it() {
        let host = KubernetesHost::inspect(Path::new("/nowhere"), Path::new("/nowhere"));
        let network = ClusterNetwork { has_bridge: true, ..NodeSpec::example().network };
        let without = "\text4\nnodev\tfuse-overlay\n";
        assert_eq!(unloaded_modules(&host, &network, without, false), ["overlay", "br_netfilter"]);
        assert_eq!(unloaded_modules(&host, &network, "nodev\toverlay\n", true).len(), 0);
        let host = host.with_cri_socket(Some("/run/crio/crio.sock".into()));
        let network = ClusterNetwork { has_bridge: false, ..network };
        assert_eq!(unloaded_modules(&host, &network, without, false).len(), 0);
    }

    #[test]
    fn a_module_that_a_hardening_guide_has_disabled_is_no_available_one() {
        assert!(is_disabled("install /bin/false \n"));
        assert!(is_disabled("insmod /lib/modules/6.1/llc.ko \ninstall /usr/bin/true \n"));
        assert!(!is_disabled("insmod /lib/modules/6.1/overlay.ko \n"));
        assert!(!is_disabled("install /sbin/modprobe --ignore-install overlay \n"));
    }

    /// Returns the names of the missing features on a machine with these files and this `modprobe`.
    async fn missing(files: &[(&str, &str)], modprobe: &str) -> Vec<String> {
        let root = tempfile::tempdir().unwrap();
        for (path, text) in files {
            let path = root.path().join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        }
        std::os::unix::fs::symlink(modprobe, root.path().join("modprobe")).unwrap();
        let host = KubernetesHost::inspect(root.path(), Path::new("/nowhere"));
        let found = kernel_problems(&host, &NodeSpec::example().network, root.path()).await;
        found.iter().map(|problem| problem.split([' ', ':']).nth(3).unwrap().to_owned()).collect()
    }

    #[tokio::test]
    async fn each_missing_feature_of_the_kernel_is_named() {
        let (builtin, dep) = ("lib/modules/6.1/modules.builtin", "lib/modules/6.1/modules.dep");
        let bare = [
            ("proc/self/status", "Name:\tmusterd\n"),
            ("proc/sys/kernel/osrelease", "6.1\n"),
            (builtin, "kernel/fs/ext4/ext4.ko\n"),
            (dep, "kernel/drivers/net/ibmveth.ko:\n"),
        ];
        assert_eq!(
            missing(&bare, "/bin/false").await,
            ["overlay", "br_netfilter", "veth", "seccomp"]
        );
        for veth in [
            (builtin, "kernel/drivers/net/veth.ko\n"),
            (dep, "kernel/drivers/net/veth.ko.xz:\n"),
            ("sys/module/veth/refcnt", "0\n"),
        ] {
            let files = [bare.as_slice(), &[veth]].concat();
            assert_eq!(missing(&files, "/bin/true").await, ["seccomp"], "{veth:?}");
        }
    }

    #[tokio::test]
    async fn a_kernel_with_everything_built_in_needs_no_directory_of_modules() {
        let files = [
            ("proc/self/status", "Name:\tmusterd\nSeccomp:\t0\n"),
            ("proc/filesystems", "nodev\toverlay\n"),
            ("proc/sys/net/bridge/bridge-nf-call-iptables", "1\n"),
        ];
        assert_eq!(missing(&files, "/bin/false").await, [""; 0]);
    }
}
