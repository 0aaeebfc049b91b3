//! A cgroup for each unit, `/muster/UNIT`. It accounts for the unit's memory and processor time, and gives the units a
//! share of the processors next to that of the pods.
//!
//! They are next to the cgroup of `musterd`, as those that kubelet makes for `--kubelet-cgroups`. Below it, cgroup v2
//! would allow no controllers, because that one has processes.

use std::num::NonZeroU32;
use std::path::{Path, PathBuf};
use std::{fs, io};

use crate::host::failed;

const ROOT: &str = "/sys/fs/cgroup";
const PARENT: &str = "muster";

/// Most threads of a unit with a user of its own. A busy API server has some hundred.
const MAX_TASKS: &str = "4096";

/// Moves a process into the cgroup of its unit. `is_limited`: it starts no containers. Blocks.
pub(super) fn enter(unit: &str, pid: u32, is_limited: bool) -> io::Result<()> {
    // 0 would move this process.
    let pid = NonZeroU32::new(pid).ok_or(io::ErrorKind::InvalidInput)?;
    for parent in parents()? {
        let directory = parent.join(unit);
        fs::create_dir_all(&directory)
            .map_err(failed(format!("create {}", directory.display())))?;
        let write = |file: &str, value: &str| {
            let path = directory.join(file);
            fs::write(&path, value).map_err(failed(format!("write {}", path.display())))
        };
        if is_limited && directory.join("pids.max").exists() {
            write("pids.max", MAX_TASKS)?;
        }
        write("cgroup.procs", &pid.to_string())?;
    }
    Ok(())
}

/// Returns the parent of the units' cgroups: one with cgroup v2, and one for each controller with v1.
fn parents() -> io::Result<Vec<PathBuf>> {
    let root = Path::new(ROOT);
    if !root.join("cgroup.controllers").exists() {
        let hierarchies = ["cpu", "cpuacct", "memory", "pids"].map(|name| root.join(name));
        return Ok(hierarchies
            .iter()
            .filter(|one| one.exists())
            .map(|one| one.join(PARENT))
            .collect());
    }
    let parent = root.join(PARENT);
    fs::create_dir_all(&parent).map_err(failed(format!("create {}", parent.display())))?;
    // The root is the service manager's, so its choice of controllers stays.
    let offered = fs::read_to_string(parent.join("cgroup.controllers"))?;
    for name in offered.split_whitespace().filter(|name| ["cpu", "memory", "pids"].contains(name)) {
        fs::write(parent.join("cgroup.subtree_control"), format!("+{name}"))
            .map_err(failed(format!("enable the cgroup controller {name}")))?;
    }
    Ok(vec![parent])
}
