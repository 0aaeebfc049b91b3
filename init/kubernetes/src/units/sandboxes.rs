//! Keeps the containers of an older runc alive through a start of containerd 2, with cgroup v1.
//!
//! With systemd's cgroups, runc 1.1 can leave the first process of a container outside of its `devices` cgroup. `runc ps`
//! lists the processes of that cgroup, and containerd 2 ends the shim of a container for which it lists none.

use std::fs;
use std::path::Path;

use serde_json::Value;

use crate::host::RUN_DIR;

/// Moves the first process of each container into the container's `devices` cgroup. Blocks.
pub(super) fn repair_cgroups() {
    let containers = fs::read_dir(Path::new(RUN_DIR).join("runc/k8s.io"));
    for container in containers.into_iter().flatten().flatten() {
        repair(&container.path().join("state.json"));
    }
}

fn repair(state: &Path) -> Option<()> {
    let state: Value = serde_json::from_slice(&fs::read(state).ok()?).ok()?;
    let members = |controller: &str| {
        Some(Path::new(state["cgroup_paths"][controller].as_str()?).join("cgroup.procs"))
    };
    let process = state["init_process_pid"].as_u64()?.to_string();
    let is_in =
        |list: &Path| Some(fs::read_to_string(list).ok()?.lines().any(|one| one == process));
    let devices = members("devices")?;
    // The id may be another process's by now.
    if is_in(&members("pids")?)? && !is_in(&devices)? {
        fs::write(devices, &process).ok()?;
    }
    Some(())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_the_own_process_of_a_container_is_moved() {
        for (in_pids, expected) in [("6\n7\n", "7"), ("77\n", "")] {
            let (pids, devices) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
            fs::write(pids.path().join("cgroup.procs"), in_pids).unwrap();
            fs::write(devices.path().join("cgroup.procs"), "").unwrap();
            let paths = json!({"pids": pids.path(), "devices": devices.path()});
            let state = pids.path().join("state.json");
            let text = json!({"init_process_pid": 7, "cgroup_paths": paths}).to_string();
            fs::write(&state, text).unwrap();
            repair(&state);
            assert_eq!(fs::read_to_string(devices.path().join("cgroup.procs")).unwrap(), expected);
        }
    }
}
