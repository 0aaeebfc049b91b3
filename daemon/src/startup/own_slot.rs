//! Completes the slot of the running release at its first start: with `etcdutl`, the container runtime and the CNI
//! plugins. The release does that itself, because the `musterd` that has installed it may not know them.

use std::ops::Range;
use std::path::Path;

use muster_boot::{BootPhase, BootSlot, BootSlots, ReleaseProgram};
use muster_os::entries::Esp;
use muster_os::paths::{ESP, RUN, is_muster_os};
use muster_os::run::reason;
use muster_release::{Digest, RUNTIME};
use muster_state::feature_level::SUPPORTED;
use muster_types::error::chain;
use tracing::warn;

use crate::disruption::layer;
use crate::machine::kept_settings;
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
    }
    let status = slots.status().ok();
    // An upgrade is the turn of all units. It has checked their current flags, and the former release may not have kept
    // their settings up to date.
    if status.as_ref().is_some_and(|status| matches!(status.phase, BootPhase::OnTrial { .. })) {
        kept_settings::release_at_next_start(state_dir);
    }
    let status = status.filter(|status| status.slot != BootSlot::Installed);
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

/// On Muster OS, checks the layer over the verified root once in each boot, and repairs its programs from the
/// catalogue. Blocks.
pub(super) fn check_layer(state_dir: &Path) -> Result<(), FatalError> {
    let slots = BootSlots::of_this_process(state_dir, VERSION, SUPPORTED);
    let Some(slots) = slots.ok().filter(|slots| is_muster_os() && slots.status().is_ok()) else {
        return Ok(());
    };
    let check = || {
        let Some(layer) = layer::running(&slots, None)? else { return Ok(()) };
        let release = layer.signed.digest();
        let checked = Path::new(RUN).join(format!("checked-{}-{release}", slots.status()?.slot));
        if checked.exists() {
            return Ok(());
        }
        layer.check_signatures()?;
        for name in layer.files()? {
            let Err(damage) = layer.check_file(&name) else { continue };
            warn!(reason = chain(&*damage), "a program is damaged; taking it from the release");
            let sources = sources(state_dir, &release).map_err(anyhow::Error::msg)?;
            let (program, range) =
                sources.into_iter().find(|(one, _)| one.name == name).ok_or(damage)?;
            slots.repair(&program, range)?;
        }
        std::fs::write(checked, "").ok(); // the next start checks again
        anyhow::Ok(())
    };
    check().map_err(|error| {
        let why = chain(&*error);
        FatalError::Machine(format!("cannot verify the Kubernetes-only release: {why}; remove this node, and install it again"))
    })
}

/// Enters an image that has come with a medium into the boot record.
fn adopt_image(slots: &BootSlots) -> Result<(), String> {
    let status = slots.status().map_err(|error| chain(&error))?;
    if status.digest.is_some() && status.good != BootSlot::Installed {
        return Ok(());
    }
    let partitions = slots.image_of(status.slot).map_err(|error| chain(&error))?;
    let image = Esp(ESP.as_ref()).image(partitions).map_err(|error| reason(&error))?;
    slots.adopt(image.as_installed()).map_err(|error| chain(&error))
}

/// The signatures of the manifest were verified when the slot got its digest.
fn copy_missing(
    slots: &BootSlots,
    state_dir: &Path,
    release: &Digest,
    has_kubernetes: bool,
) -> Result<(), String> {
    let mut programs = sources(state_dir, release)?;
    programs
        .retain(|(one, _)| one.name == ETCDUTL || has_kubernetes && one.path.ends_with(RUNTIME));
    slots.complete(&programs).map_err(|error| chain(&error))
}

/// Returns each program of a kept release, as a range of a file.
fn sources(
    state_dir: &Path,
    release: &Digest,
) -> Result<Vec<(ReleaseProgram, Range<u64>)>, String> {
    let stored = NodeReleases::new(state_dir).store().peek(release);
    let Some((signed, directory)) = stored.map_err(|error| chain(&error))? else {
        return Ok(Vec::new());
    };
    let mut programs = Vec::new();
    for component in signed.manifest().components() {
        let path = directory.join(component.name.as_str());
        let program = |name: &str, digest| ReleaseProgram {
            name: name.to_owned(),
            path: path.clone(),
            digest,
        };
        if component.name.as_str() != RUNTIME {
            programs.push((program(component.name.as_str(), component.digest), 0..component.size));
        }
        for one in &component.packed {
            programs
                .push((program(one.name.as_str(), one.digest), one.offset..one.offset + one.size));
        }
    }
    Ok(programs)
}
