//! Slots in a temporary state directory, for tests.

use std::fs;
use std::path::Path;

use muster_boot::{
    BootSlot, BootSlots, InitEnvironment, InstalledRelease, MUSTERD, ReleaseProgram, TrialLimits,
};
use muster_release::Digest;
use muster_state::feature_level::SUPPORTED;
use muster_types::kubernetes::KUBELET;

use crate::process::version::VERSION;

/// Opens the slots as the `musterd` in this slot does.
pub(super) fn open(root: &Path, slot: BootSlot) -> BootSlots {
    let (state_dir, installed) = (root.to_owned(), root.join(MUSTERD));
    BootSlots::open(InitEnvironment { state_dir, slot, installed }, root, VERSION, SUPPORTED)
        .unwrap()
}

/// Puts a release with Kubernetes on trial in slot A.
pub(super) fn begin_trial(root: &Path, digest: Digest) {
    install(root, digest, None);
    open(root, BootSlot::Installed).switch(&digest, TrialLimits::default()).unwrap();
}

/// Installs a release with Kubernetes.
pub(super) fn install(root: &Path, digest: Digest, in_use: Option<BootSlot>) {
    let (path, bytes) = (root.join(MUSTERD), b"#!/bin/sh\n");
    fs::write(&path, bytes).unwrap();
    let programs = [MUSTERD, KUBELET].map(|name| ReleaseProgram {
        name: name.to_owned(),
        path: path.clone(),
        digest: Digest::of(bytes),
    });
    let release = InstalledRelease { version: "0.2.0".into(), digest, feature_level: SUPPORTED };
    open(root, BootSlot::Installed).install(&release, &programs, in_use).unwrap();
}
