//! The manifest: the contents of a release, and the versions that may be upgraded to it.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::str::FromStr;

use muster_types::format::{self, NewerFormat, RecordError};
use muster_types::limits::MAX_VERSION;
use muster_types::limits::{MAX_BLOCKED, MAX_COMPONENT_NAME, MAX_COMPONENTS};
use muster_types::{FeatureLevel, kubernetes};
use semver::Version;
use serde::{Deserialize, Serialize};

use crate::Digest;
use crate::chunks::{CHUNK, ChunkHasher};

/// Format of the manifest that this build writes, and the newest it reads.
const FORMAT: u32 = 1;

/// Bytes of a manifest. The largest one, with [`MAX_SIZE`] of programs, has about 90 KiB.
pub(crate) const MAX_MANIFEST: usize = 128 << 10;

/// Bytes of all components. A release is some 100 MiB, and each node keeps several.
pub const MAX_SIZE: u64 = 1 << 30;

/// A release with Muster has one of these components: the program, or the description of an image of Muster OS.
pub(crate) const MUSTERD: &str = "musterd";
pub(crate) const OS: &str = "os";

/// The component that is no program: an archive of container images.
pub const IMAGES: &str = "images";

/// The only component of an uploaded manifest for Kubernetes.
pub const OBJECTS: &str = "objects";

/// The component that packs the container runtime and the CNI plugins. Released versions read no manifest with more
/// than [`MAX_COMPONENTS`] components.
pub const RUNTIME: &str = "runtime";

/// The programs for which a manifest states a version. `bridge` stands for the CNI plugins.
pub const VERSIONED_PROGRAMS: [&str; 5] = [ETCD, "containerd", "runc", "bridge", "helm"];
pub(crate) const ETCD: &str = "etcd";

/// The contents of a release.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ReleaseManifest {
    format: u32,
    pub version: Version,
    pub architecture: Architecture,
    /// The highest feature level that its `musterd` supports.
    pub feature_level: FeatureLevel,
    /// The oldest version that may be upgraded to this one.
    pub upgrade_from: Version,
    /// Later versions that may not be upgraded to this one.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub blocked: Vec<Version>,
    /// Version of its programs of Kubernetes; `None` if it has none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub kubernetes: Option<Version>,
    /// Versions of its [`VERSIONED_PROGRAMS`], as far as its builder knew them.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub versions: BTreeMap<String, Version>,
    components: Vec<ReleaseComponent>,
}

/// A program of a release.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReleaseComponent {
    pub name: ComponentName,
    /// Size in bytes.
    pub size: u64,
    pub digest: Digest,
    /// Digests of its pieces of [`CHUNK`] bytes.
    chunks: Vec<Digest>,
    /// The programs inside it, if it is an archive.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub packed: Vec<PackedProgram>,
}

/// A range of a component's bytes that is a program. A node copies the range, and parses no archive.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PackedProgram {
    pub name: ComponentName,
    /// Position in the component, in bytes.
    pub offset: u64,
    /// Size in bytes.
    pub size: u64,
    pub digest: Digest,
}

/// A chunk of a release: its place and the digest of its bytes.
#[derive(Debug, Clone, Copy)]
pub struct ReleaseChunk<'a> {
    pub component: &'a ReleaseComponent,
    /// Position in the component, in bytes.
    pub offset: u64,
    pub size: usize,
    pub digest: Digest,
}

impl ReleaseChunk<'_> {
    /// Returns true if these are the bytes of the chunk.
    pub fn has(&self, bytes: &[u8]) -> bool {
        bytes.len() == self.size && Digest::of(bytes) == self.digest
    }
}

/// The name of a component: that of its program.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct ComponentName(String);

/// Processor architecture of a release, by Rust's name.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Architecture {
    #[serde(rename = "x86_64")]
    X86_64,
    #[serde(rename = "aarch64")]
    Aarch64,
}

/// Error of parsing a [`ComponentName`] or an [`Architecture`].
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum NameError {
    #[error(
        "a component's name has 1 to {MAX_COMPONENT_NAME} lower-case letters, digits and '-', and begins with a letter"
    )]
    Component,
    #[error("the architecture is none of x86_64 and aarch64")]
    Architecture,
}

/// Reason why bytes are not a manifest that this version can use.
#[derive(Debug, thiserror::Error)]
pub enum ManifestError {
    #[error("the manifest has more than {MAX_MANIFEST} bytes")]
    TooLarge,
    #[error("the manifest was {0}")]
    Newer(NewerFormat),
    #[error("the manifest is malformed")]
    Malformed(#[source] serde_json::Error),
    #[error("the manifest is wrong: {0}")]
    Invalid(String),
}

impl ReleaseComponent {
    /// Describes a program whose bytes have passed the hasher.
    pub fn new(name: ComponentName, hasher: ChunkHasher) -> Self {
        let (size, digest, chunks) = hasher.finish();
        Self { name, size, digest, chunks, packed: Vec::new() }
    }

    /// Returns the programs in it: the packed ones, or else itself.
    pub fn programs(&self) -> Vec<PackedProgram> {
        let Self { name, size, digest, packed, .. } = self;
        let whole =
            || PackedProgram { name: name.clone(), offset: 0, size: *size, digest: *digest };
        if packed.is_empty() { vec![whole()] } else { packed.clone() }
    }

    /// Returns the chunks in their order.
    pub fn chunks(&self) -> impl Iterator<Item = ReleaseChunk<'_>> {
        self.chunks.iter().zip(0_u64..).map(|(digest, number)| {
            let offset = number * CHUNK as u64;
            let left = self.size.saturating_sub(offset);
            let size = usize::try_from(left).unwrap_or(CHUNK).min(CHUNK);
            ReleaseChunk { component: self, offset, size, digest: *digest }
        })
    }
}

impl ReleaseManifest {
    /// Creates a manifest. The rest of its fields allow every upgrade.
    pub fn new(
        (version, architecture): (Version, Architecture),
        feature_level: FeatureLevel,
        upgrade_from: Version,
        components: Vec<ReleaseComponent>,
    ) -> Self {
        let (format, blocked, kubernetes) = (FORMAT, Vec::new(), None);
        Self {
            format,
            version,
            architecture,
            feature_level,
            upgrade_from,
            blocked,
            kubernetes,
            versions: BTreeMap::new(),
            components,
        }
    }

    /// Describes an archive of images whose bytes have passed the hasher. It spreads like a release, but is none: its
    /// other fields have no meaning.
    pub fn of_images(hasher: ChunkHasher) -> Self {
        Self::of_file(IMAGES, hasher)
    }

    /// Like [`Self::of_images`], for a text with objects of Kubernetes.
    pub fn of_objects(hasher: ChunkHasher) -> Self {
        Self::of_file(OBJECTS, hasher)
    }

    fn of_file(name: &str, hasher: ChunkHasher) -> Self {
        let components = vec![ReleaseComponent::new(ComponentName(name.to_owned()), hasher)];
        let of = (Version::new(0, 0, 0), Architecture::X86_64);
        Self::new(of, FeatureLevel::FIRST, Version::new(0, 0, 0), components)
    }

    /// Returns true if it describes an archive of images, and no release.
    pub fn is_of_images(&self) -> bool {
        self.is_of_file(IMAGES)
    }

    /// Returns true if it describes objects of Kubernetes, and no release.
    pub fn is_of_objects(&self) -> bool {
        self.is_of_file(OBJECTS)
    }

    fn is_of_file(&self, name: &str) -> bool {
        self.version == Version::new(0, 0, 0)
            && matches!(&self.components[..], [only] if only.name.as_str() == name)
    }

    /// Parses and checks a manifest.
    pub fn parse(bytes: &[u8]) -> Result<Self, ManifestError> {
        if bytes.len() > MAX_MANIFEST {
            return Err(ManifestError::TooLarge);
        }
        let parsed = format::parse(
            FORMAT,
            || serde_json::from_slice(bytes),
            || serde_json::from_slice::<Self>(bytes),
        );
        let manifest = parsed.map_err(|error| match error {
            RecordError::Newer(newer) => ManifestError::Newer(newer),
            RecordError::Malformed(source) => ManifestError::Malformed(source),
        })?;
        manifest.problem().map_or(Ok(manifest), |problem| Err(ManifestError::Invalid(problem)))
    }

    /// Encodes the manifest, in lines for people.
    pub fn to_bytes(&self) -> Result<Vec<u8>, ManifestError> {
        let mut bytes = serde_json::to_vec_pretty(self).map_err(ManifestError::Malformed)?;
        bytes.push(b'\n');
        // All limits are checked in one place.
        Self::parse(&bytes)?;
        Ok(bytes)
    }

    /// Returns the first rule that the manifest breaks.
    fn problem(&self) -> Option<String> {
        let versions = [&self.version, &self.upgrade_from].into_iter().chain(&self.blocked);
        let versions = versions.chain(self.versions.values());
        if versions.chain(&self.kubernetes).any(|version| version.to_string().len() > MAX_VERSION) {
            return Some(format!("a version has more than {MAX_VERSION} bytes"));
        }
        if self.blocked.len() > MAX_BLOCKED {
            return Some(format!("it blocks more than {MAX_BLOCKED} versions"));
        }
        if self.components.len() > MAX_COMPONENTS {
            return Some(format!("it has more than {MAX_COMPONENTS} components"));
        }
        let mut names = BTreeSet::new();
        for ReleaseComponent { name, size, chunks, .. } in &self.components {
            if !names.insert(name.as_str()) {
                return Some(format!("it has {name} twice"));
            }
            if *size == 0 || *size > MAX_SIZE {
                return Some(format!("the size of {name} is not between 1 and {MAX_SIZE} bytes"));
            }
            if size.div_ceil(CHUNK as u64) != chunks.len() as u64 {
                return Some(format!("the number of chunks of {name} does not fit its size"));
            }
        }
        if let Some(problem) = self.packing_problem(names.clone()) {
            return Some(problem);
        }
        let has_muster = names.contains(MUSTERD) || names.contains(OS);
        if self.is_kubernetes_only() && (has_muster || self.kubernetes.is_none()) {
            return Some("its version says that it has Kubernetes and no Muster".to_owned());
        }
        if !(has_muster || self.is_kubernetes_only() || self.is_of_images() || self.is_of_objects())
        {
            return Some(format!("it has no {MUSTERD}"));
        }
        // An image has them in its root.
        let is_odd = |name: &&&str| {
            if self.kubernetes.is_some() {
                !names.contains(**name) && !self.is_image()
            } else {
                names.contains(**name)
            }
        };
        if let Some(name) = kubernetes::PROGRAMS.iter().find(is_odd) {
            return Some(match self.kubernetes {
                Some(_) => format!("it has Kubernetes without {name}"),
                None => format!("it has {name} without a version of Kubernetes"),
            });
        }
        (self.size() > MAX_SIZE).then(|| format!("its programs have more than {MAX_SIZE} bytes"))
    }

    /// Returns the first rule that a packed program breaks. `names`: those of the components.
    fn packing_problem<'a>(&'a self, mut names: BTreeSet<&'a str>) -> Option<String> {
        for component in &self.components {
            for PackedProgram { name, offset, size, .. } in &component.packed {
                if !names.insert(name.as_str()) {
                    return Some(format!("it has {name} twice"));
                }
                if *size == 0 || offset.saturating_add(*size) > component.size {
                    return Some(format!("{name} is empty, or not within {}", component.name));
                }
            }
        }
        let packed = names.len() - self.components.len();
        (packed > MAX_COMPONENTS).then(|| format!("it packs more than {MAX_COMPONENTS} programs"))
    }

    /// Returns the bytes of all programs.
    pub fn size(&self) -> u64 {
        self.components.iter().map(|component| component.size).sum()
    }

    /// Returns the programs.
    pub fn components(&self) -> &[ReleaseComponent] {
        &self.components
    }

    /// Returns the program of this name.
    pub fn component(&self, name: &str) -> Option<&ReleaseComponent> {
        self.components.iter().find(|component| component.name.as_str() == name)
    }

    /// Returns the chunks of all programs. A chunk's number is its position here.
    pub fn chunks(&self) -> impl Iterator<Item = ReleaseChunk<'_>> {
        self.components.iter().flat_map(ReleaseComponent::chunks)
    }
}

impl ComponentName {
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl FromStr for ComponentName {
    type Err = NameError;

    fn from_str(text: &str) -> Result<Self, NameError> {
        let is_allowed = |b: u8| b.is_ascii_lowercase() || b.is_ascii_digit() || b == b'-';
        let fits = text.len() <= MAX_COMPONENT_NAME
            && text.starts_with(|first: char| first.is_ascii_lowercase())
            && text.bytes().all(is_allowed);
        if fits { Ok(Self(text.to_owned())) } else { Err(NameError::Component) }
    }
}

impl TryFrom<String> for ComponentName {
    type Error = NameError;

    fn try_from(text: String) -> Result<Self, NameError> {
        text.parse()
    }
}

impl From<ComponentName> for String {
    fn from(name: ComponentName) -> Self {
        name.0
    }
}

impl fmt::Display for ComponentName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&self.0)
    }
}

impl Architecture {
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::X86_64 => "x86_64",
            Self::Aarch64 => "aarch64",
        }
    }

    /// Returns the architecture of this build. `None` on one that has no releases.
    pub fn of_this_build() -> Option<Self> {
        std::env::consts::ARCH.parse().ok()
    }

    /// Returns the architecture of an ELF program by its first 20 bytes. `None` for other files, such as
    /// scripts.
    ///
    /// # Errors
    /// If it is a program for another architecture.
    pub fn of_program(start: &[u8]) -> Result<Option<Self>, NameError> {
        // `e_machine` is the 16-bit number at byte 18; both architectures are little-endian.
        match start {
            [0x7f, b'E', b'L', b'F', .., 62, 0] if start.len() == 20 => Ok(Some(Self::X86_64)),
            [0x7f, b'E', b'L', b'F', .., 183, 0] if start.len() == 20 => Ok(Some(Self::Aarch64)),
            [0x7f, b'E', b'L', b'F', ..] => Err(NameError::Architecture),
            _ => Ok(None),
        }
    }
}

impl fmt::Display for Architecture {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}

impl FromStr for Architecture {
    type Err = NameError;

    fn from_str(text: &str) -> Result<Self, NameError> {
        let mut all = [Self::X86_64, Self::Aarch64].into_iter();
        all.find(|one| one.as_str() == text).ok_or(NameError::Architecture)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::testing::{PROGRAMS, manifest};

    #[test]
    fn only_an_archive_of_images_may_lack_musterd() {
        let mut hasher = ChunkHasher::default();
        hasher.update(b"layer");
        let mut images = ReleaseManifest::of_images(hasher);
        assert!(ReleaseManifest::parse(&images.to_bytes().unwrap()).unwrap().is_of_images());
        assert!(!manifest(&PROGRAMS).is_of_images());
        images.version = Version::new(0, 2, 0);
        assert!(images.to_bytes().unwrap_err().to_string().contains("no musterd"));
    }

    #[test]
    fn a_manifest_that_breaks_a_rule_is_refused_with_the_rule() {
        let good: Value = serde_json::from_slice(&manifest(&PROGRAMS).to_bytes().unwrap()).unwrap();
        let digest = Digest::of(b"").to_string();
        let long = format!("1.0.0-{}", "x".repeat(60));
        let packed = |name: &str, offset: u64| json!([{"name": name, "offset": offset, "size": 2, "digest": digest}]);
        for (field, value, reason) in [
            ("/components", json!([]), "no musterd"),
            ("/components/0/name", json!("../musterd"), "lower-case letters"),
            ("/components/0/name", json!("musterctl"), "musterctl twice"),
            ("/components/0/size", json!(0), "between 1 and"),
            ("/components/0/size", json!(1_u64 << 40), "between 1 and"),
            ("/components/0/size", json!(CHUNK + 1), "does not fit its size"),
            ("/components/0/chunks", json!([digest, digest]), "does not fit its size"),
            ("/components/0/digest", json!("00"), "64 lower-case"),
            ("/components/0/packed", packed("../runc", 0), "lower-case letters"),
            ("/components/0/packed", packed("musterctl", 0), "musterctl twice"),
            ("/components/0/packed", packed("runc", 9), "not within musterd"),
            ("/components/0/packed", packed("runc", u64::MAX), "not within musterd"),
            ("/version", json!("1.0"), "minor version"),
            ("/version", json!(long), "more than 64 bytes"),
            ("/blocked", json!(vec!["1.0.0"; 65]), "more than 64 versions"),
            ("/architecture", json!("riscv64"), "riscv64"),
            ("/format", json!(2), "written by a newer Muster"),
        ] {
            let mut changed = good.clone();
            changed["components"][0]["packed"] = packed("runc", 8);
            match changed.pointer_mut(field) {
                Some(field) => *field = value,
                None => changed[field.trim_start_matches('/')] = value,
            }
            let error = ReleaseManifest::parse(&serde_json::to_vec(&changed).unwrap()).unwrap_err();
            let text = muster_types::error::chain(&error);
            assert!(text.contains(reason), "{field}: {text}");
        }
        let large = vec![b' '; MAX_MANIFEST + 1];
        assert!(matches!(ReleaseManifest::parse(&large), Err(ManifestError::TooLarge)));
    }

    #[test]
    fn the_largest_release_has_a_manifest_within_the_limit() {
        let size = MAX_SIZE / MAX_COMPONENTS as u64;
        let chunks = vec![Digest::of(b""); usize::try_from(size).unwrap() / CHUNK];
        let component = |number: usize| ReleaseComponent {
            name: if number == 0 { MUSTERD.to_owned() } else { format!("{number:a>32}") }
                .parse()
                .unwrap(),
            size,
            digest: Digest::of(b""),
            chunks: chunks.clone(),
            packed: Vec::new(),
        };
        let mut largest = manifest(&PROGRAMS);
        largest.components = (0..MAX_COMPONENTS).map(component).collect();
        largest.blocked = vec![Version::new(1, 0, 0); MAX_BLOCKED];
        assert!(largest.to_bytes().unwrap().len() > MAX_MANIFEST / 2);
        assert_eq!(largest.chunks().count(), 1024);
        largest.components[0].size += 1;
        largest.components[0].chunks.push(Digest::of(b""));
        assert!(matches!(largest.to_bytes(), Err(ManifestError::Invalid(_))));
    }

    #[test]
    fn the_architecture_is_that_of_the_program() {
        let elf = |machine: u8| {
            let mut start = [0_u8; 20];
            start[..4].copy_from_slice(b"\x7fELF");
            start[18] = machine;
            start
        };
        let own = std::fs::read(std::env::current_exe().unwrap()).unwrap();
        assert_eq!(Architecture::of_program(&own[..20]), Ok(Architecture::of_this_build()));
        assert_eq!(Architecture::of_program(&elf(183)), Ok(Some(Architecture::Aarch64)));
        assert_eq!(Architecture::of_program(&elf(3)), Err(NameError::Architecture));
        assert_eq!(Architecture::of_program(b"#!/bin/sh\nexec true\n"), Ok(None));
        assert_eq!(Architecture::of_program(b""), Ok(None));
    }
}
