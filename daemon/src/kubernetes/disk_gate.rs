//! Holds kubelet back on Muster OS until each disk of `machine.disks` is mounted. A pod would otherwise start without
//! its data. The settings controller mounts them.

use std::path::PathBuf;
use std::time::Duration;

use muster_os::data_disks;
use muster_types::kubernetes::{CONTAINERD, KUBELET};
use muster_types::{NodeName, Role};
use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tokio::time::sleep;

use crate::config::agreed::ConfigReceiver;

const INTERVAL: Duration = Duration::from_secs(1);

/// Returns true if a unit waits for disks.
pub(super) fn holds(unit: &str) -> bool {
    [KUBELET, CONTAINERD].contains(&unit) && muster_os::paths::is_muster_os()
}

/// Publishes what a unit waits for. The unit is held from this call on. The future runs until it is dropped.
pub(super) fn run(
    unit: &'static str,
    (name, role): (NodeName, Role),
    config: ConfigReceiver,
    obstacle: watch::Sender<Option<String>>,
) -> impl Future<Output = ()> {
    obstacle.send_replace(Some("the check of its disks".to_owned()));
    async move {
        loop {
            // Not only the stored settings: the cluster's may have come with the certificates, a moment ago.
            let agreed = config.borrow().as_ref().and_then(|now| now.config.clone().ok());
            let disks = agreed.and_then(|agreed| agreed.settings(&name, role).host.disks);
            let awaited = spawn_blocking(move || {
                data_disks::admit_pods(disks).map_err(|error| muster_os::run::reason(&error))
            })
            .await;
            let awaited = awaited.unwrap_or_else(|error| Err(error.to_string()));
            obstacle.send_replace(reason(unit, &awaited));
            if awaited.is_ok_and(|awaited| awaited.is_empty()) {
                return std::future::pending().await;
            }
            sleep(INTERVAL).await;
        }
    }
}

/// `awaited`: mount points with their devices.
fn reason(unit: &str, awaited: &Result<Vec<(PathBuf, PathBuf)>, String>) -> Option<String> {
    let awaited = match awaited {
        Ok(awaited) => awaited,
        Err(why) => return Some(format!("the check of its disks: {why}")),
    };
    // containerd keeps nothing there, and `musterctl debug` needs it.
    let (point, device) =
        awaited.iter().find(|(point, _)| unit == KUBELET || !point.starts_with("/var/mnt"))?;
    Some(format!(
        "the disk {} on {}, without which no pod starts; see `musterctl config status`",
        device.display(),
        point.display()
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kubelet_waits_for_every_disk_and_containerd_for_those_that_it_may_use() {
        let awaited = |point: &str| Ok(vec![(point.into(), "/dev/sdb".into())]);
        for (awaited, expected) in [
            (Ok(Vec::new()), [false, false]),
            (awaited("/var/mnt/data"), [true, false]),
            (awaited("/var/lib/containerd"), [true, true]),
            (Err("cannot read node.yaml".to_owned()), [true, true]),
        ] {
            assert_eq!(
                [KUBELET, CONTAINERD].map(|unit| reason(unit, &awaited).is_some()),
                expected
            );
        }
    }
}
