//! Completes the slot of the running release at its first start: with `etcdutl`, the container runtime and the CNI
//! plugins. The release does that itself, because the `musterd` that has installed it may not know them.

use std::path::Path;

use muster_boot::{BootPhase, BootSlot, BootSlots, ReleaseProgram};
use muster_os::entries::Esp;
use muster_os::paths::{ESP, is_muster_os};
use muster_os::run::reason;
use muster_release::{Digest, RUNTIME};
use muster_state::feature_level::SUPPORTED;
use muster_types::error::chain;
use tracing::warn;

use crate::process::fatal::FatalError;
use crate::process::version::VERSION;
use crate::releases::NodeReleases;

/// A restore takes the one next to etcd.
const ETCDUTL: &str = "etcdutl";

/// Copies the missing programs. Blocks.
///
/// # Errors
/// Only for a release on trial, so that the node falls back. An accepted one goes on with the installed programs.
pub(super) fn complete(state_dir: &Path, has_kubernetes: bool) -> Result<(), FatalError> {
    let Ok(slots) = BootSlots::of_this_process(state_dir, VERSION, SUPPORTED) else {
        return Ok(());
    };
    if is_muster_os() {
        // Without it the node runs, and refuses upgrades.
        if let Err(reason) = adopt_image(&slots) {
            warn!(reason, "cannot record the running image");
        }
        return Ok(());
    }
    let status = slots.status().ok().filter(|status| status.slot != BootSlot::Installed);
    let Some((release, phase)) = status.and_then(|status| Some((status.digest?, status.phase)))
    else {
        return Ok(());
    };
    let Err(reason) = copy_missing(&slots, state_dir, &release, has_kubernetes) else {
        return Ok(());
    };
    if matches!(phase, BootPhase::OnTrial { .. }) {
        return Err(FatalError::Machine(format!("cannot unpack the release: {reason}")));
    }
    warn!(reason, "cannot unpack the running release");
    Ok(())
}

/// Enters an image that has come with a medium into the boot record.
fn adopt_image(slots: &BootSlots) -> Result<(), String> {
    let status = slots.status().map_err(|error| chain(&error))?;
    if status.digest.is_some() && status.good != BootSlot::Installed {
        return Ok(());
    }
    let image = Esp(ESP.as_ref()).image(status.slot).map_err(|error| reason(&error))?;
    slots.adopt(image.as_installed()).map_err(|error| chain(&error))
}

/// The signatures of the manifest were verified when the slot got its digest.
fn copy_missing(
    slots: &BootSlots,
    state_dir: &Path,
    release: &Digest,
    has_kubernetes: bool,
) -> Result<(), String> {
    let stored = NodeReleases::new(state_dir).store().peek(release);
    let Some((signed, directory)) = stored.map_err(|error| chain(&error))? else { return Ok(()) };
    let program = |name: &str, file, digest| ReleaseProgram {
        name: name.to_owned(),
        path: directory.join(file),
        digest,
    };
    let etcdutl = signed.manifest().component(ETCDUTL);
    let etcdutl = etcdutl.map(|found| (program(ETCDUTL, ETCDUTL, found.digest), 0..found.size));
    let runtime = signed.manifest().component(RUNTIME).filter(|_| has_kubernetes);
    let packed = runtime.into_iter().flat_map(|runtime| &runtime.packed).map(|one| {
        (program(one.name.as_str(), RUNTIME, one.digest), one.offset..one.offset + one.size)
    });
    slots.complete(&packed.chain(etcdutl).collect::<Vec<_>>()).map_err(|error| chain(&error))
}
