//! A Kubernetes-only release as a layer over Muster. Its slot also gets the `musterd` that runs, and the slot of a later
//! release with Muster gets those of its programs that are newer. All functions block.

use std::fs;
use std::path::PathBuf;

use anyhow::{Context as _, Result, bail, ensure};
use muster_boot::{BootSlot, BootSlots, EARLIER_MUSTERD, MUSTERD, ReleaseProgram};
use muster_os::paths::is_muster_os;
use muster_os::stored;
use muster_release::{Digest, ReleaseManifest, SignedManifest, TrustedKeys};
use muster_types::kubernetes::{KUBELET, PROGRAMS};
use muster_units::releases::StoredRelease;

/// The file in a slot with the manifest and the signatures of its layer.
const HEAD: &str = "kubernetes-only.tar";

/// The part of a Kubernetes-only release that a slot has.
#[derive(Debug)]
pub(crate) struct Layer {
    pub(crate) signed: SignedManifest,
    head: ReleaseProgram,
    programs: Vec<ReleaseProgram>,
}

impl Layer {
    pub(crate) fn in_slot(slots: &BootSlots, slot: BootSlot) -> Result<Option<Self>> {
        if slots.program(slot, HEAD).is_none() {
            return Ok(None);
        }
        let mut programs = slots.programs(slot)?;
        let Some(head) = programs.iter().find(|one| one.name == HEAD).cloned() else {
            return Ok(None);
        };
        let unreadable = || format!("cannot read {}", head.path.display());
        let bytes = fs::read(&head.path).with_context(unreadable)?;
        let signed = SignedManifest::from_head(&bytes).with_context(unreadable)?;
        programs.retain(|one| signed.manifest().digest_of(&one.name) == Some(one.digest));
        Ok(Some(Self { signed, head, programs }))
    }

    pub(crate) fn directory(&self) -> PathBuf {
        muster_files::parent(&self.head.path).to_owned()
    }

    pub(crate) fn has(&self, name: &str) -> bool {
        self.programs.iter().any(|one| one.name == name)
    }

    /// Returns the stated versions of its programs. `kubelet` stands for Kubernetes.
    pub(crate) fn versions(&self) -> impl Iterator<Item = (String, String)> {
        let stated = self.signed.manifest().program_versions().into_iter();
        stated
            .filter(|(name, _)| self.has(name))
            .filter_map(|(name, version)| Some((name, version?.to_string())))
    }

    /// On Muster OS, checks its signatures with the keys that the cluster trusted when the node installed it.
    pub(crate) fn check_signatures(&self) -> Result<()> {
        let path = stored::path(&keys_file(self.signed.digest()));
        let keys =
            fs::read_to_string(&path).with_context(|| format!("cannot read {}", path.display()))?;
        let keys = keys.lines().map(str::parse).collect::<Result<_, _>>()?;
        Ok(self.signed.verify(&TrustedKeys::new(keys, 1)?)?)
    }

    /// Returns the names of the files in its directory that may run.
    pub(crate) fn files(&self) -> Result<Vec<String>> {
        let mut names = Vec::new();
        for entry in fs::read_dir(self.directory())? {
            names.push(entry?.file_name().to_string_lossy().into_owned());
        }
        // Copies of the image's Kubernetes are only for stages. No program has a dot in its name.
        names.retain(|name| {
            !name.contains('.') && (self.has(KUBELET) || !PROGRAMS.contains(&name.as_str()))
        });
        names.extend(self.programs.iter().map(|one| one.name.clone()));
        names.sort_unstable();
        names.dedup();
        Ok(names)
    }

    /// Compares a file in its directory with the manifest.
    pub(crate) fn check_file(&self, name: &str) -> Result<()> {
        let path = self.directory().join(name);
        let found =
            Digest::of_file(&path).with_context(|| format!("cannot read {}", path.display()))?;
        ensure!(
            Some(found) == self.signed.manifest().digest_of(name),
            "{} is not the signed one",
            path.display()
        );
        Ok(())
    }
}

/// Returns the name of the file with the keys for a layer. It is on the configuration partition, not beside the layer.
fn keys_file(release: Digest) -> String {
    format!("release-keys-{release}")
}

/// Returns the file that makes a slot a layer. On Muster OS, also stores the keys for the check at each boot.
pub(super) fn head_of(
    release: &StoredRelease,
    trusted: Option<TrustedKeys>,
) -> Result<ReleaseProgram> {
    if is_muster_os() {
        let keys = trusted.context(crate::releases::NO_KEYS)?;
        let lines: Vec<_> = keys.keys().iter().map(ToString::to_string).collect();
        stored::write(&keys_file(release.digest()), &lines.join("\n"))?;
    }
    let path = release.head_path();
    let digest =
        Digest::of_file(&path).with_context(|| format!("cannot read {}", path.display()))?;
    Ok(ReleaseProgram { name: HEAD.to_owned(), path, digest })
}

/// Returns the layer of the slot whose programs run.
pub(crate) fn running(slots: &BootSlots, in_use: Option<BootSlot>) -> Result<Option<Layer>> {
    Layer::in_slot(slots, in_use.unwrap_or(slots.status()?.slot))
}

/// Returns the programs that the slot of a release takes over. `in_use`: the slot whose Kubernetes runs.
/// `is_return`: a rollback installs the release again.
pub(super) fn inherited(
    (slots, in_use): (&BootSlots, Option<BootSlot>),
    release: &ReleaseManifest,
    is_return: bool,
) -> Result<Vec<ReleaseProgram>> {
    let (status, layer) = (slots.status()?, running(slots, in_use)?);
    let leaves_layer = layer.as_ref().is_some_and(|one| Some(one.signed.digest()) == status.digest);
    if !release.is_kubernetes_only() {
        let Some(Layer { signed, head, mut programs }) =
            layer.filter(|_| !(is_return && leaves_layer))
        else {
            return Ok(Vec::new());
        };
        programs.retain(|one| signed.manifest().outlasts(&one.name, release));
        programs.extend((!programs.is_empty()).then_some(head));
        return Ok(programs);
    }
    if is_return && !leaves_layer {
        bail!(
            "it no longer has the Muster of {0}; use `musterctl upgrade --release {0} --allow-downgrade`",
            release.version
        );
    }
    if is_muster_os() {
        return Ok(Vec::new());
    }
    let mut programs = slots.programs(in_use.unwrap_or(status.slot))?;
    programs.retain(|one| {
        ![HEAD, MUSTERD, EARLIER_MUSTERD].contains(&one.name.as_str())
            && !release.has_program(&one.name)
    });
    let name = if status.runs_earlier_musterd { EARLIER_MUSTERD } else { MUSTERD };
    let running = slots.programs(status.slot)?.into_iter().find(|one| one.name == name);
    programs.extend(running.map(|one| ReleaseProgram { name: MUSTERD.to_owned(), ..one }));
    Ok(programs)
}

/// Returns the bytes of programs.
pub(super) fn size(programs: &[ReleaseProgram]) -> u64 {
    programs.iter().filter_map(|one| one.path.metadata().ok()).map(|file| file.len()).sum()
}
