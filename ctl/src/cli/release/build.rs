//! `release build`: a release file from built programs.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use clap::Args;
use muster_os::image::{FILES as OS_FILES, OsImage};
use muster_os::run::reason;
use muster_release::{
    Architecture, CHUNK, ChunkHasher, Digest, IMAGES, KUBERNETES_ONLY, RUNTIME, ReleaseComponent,
    ReleaseForm, ReleaseManifest, SignedManifest, VERSIONED_PROGRAMS, Version, write_release,
};
use muster_types::{FeatureLevel, kubernetes};
use tokio::process::Command;
use tokio::time::timeout;

use super::error::ReleaseError;
use super::runtime;
use super::view::ReleaseView;
use crate::cli::failure::CommandFailure;
use crate::cli::parse;
use crate::components;
use crate::files::PendingUserFile;
use crate::output::Printer;

/// Programs that a release can have, apart from those of Kubernetes and its runtime. Without the first, it has only Kubernetes.
const PROGRAMS: [&str; 5] = ["musterd", "musterctl", "muster-init", "etcd", "etcdutl"];

/// The first feature level and the first version of Muster that know releases without Muster.
const FIRST_WITHOUT_MUSTER: (FeatureLevel, Version) = (FeatureLevel(6), Version::new(0, 2, 0));

/// Time limit for `--version`.
const VERSION_TIMEOUT: Duration = Duration::from_secs(10);

/// Build the release FILE from DIR: musterd, Kubernetes or both, and any of musterctl, muster-init, etcd, containerd, runc, CNI plugins, catatonit, helm and images.tar
#[derive(Debug, Default, Args)]
#[command(after_help = "Examples:\n  \
    musterctl release build binaries muster-0.2.0.release\n  \
    musterctl release build binaries muster-0.2.0.release --upgrade-from 0.1.0 --block 0.1.2,0.1.3")]
pub(crate) struct Build {
    /// Directory with the programs
    #[arg(value_name = "DIR", value_parser = parse::path)]
    directory: PathBuf,
    /// Path of the new release; also as -o FILE
    #[arg(value_name = "FILE", value_parser = parse::path)]
    file: PathBuf,
    /// Version of the release [default: that of musterd, with Kubernetes as in 0.2.0+k8s.1.35.2]
    #[arg(long, value_name = "VERSION")]
    release_version: Option<Version>,
    /// Highest feature level that its musterd supports [default: as musterd says]
    #[arg(long, value_name = "N", value_parser = feature_level)]
    feature_level: Option<FeatureLevel>,
    /// Version of its programs of Kubernetes [default: as they say]
    #[arg(long, value_name = "VERSION")]
    kubernetes_version: Option<Version>,
    /// Oldest version that may be upgraded to it [default: the first one of the minor version before]
    #[arg(long, value_name = "VERSION")]
    upgrade_from: Option<Version>,
    /// Versions that may not be upgraded to it
    #[arg(long, value_name = "VERSION,…", value_delimiter = ',')]
    block: Vec<Version>,
    /// Write a plain tar archive instead of a compressed one
    #[arg(long)]
    uncompressed: bool,
}

fn feature_level(text: &str) -> Result<FeatureLevel, String> {
    parse::number(text, 1..=255, 2).map(FeatureLevel::from)
}

impl Build {
    pub(super) async fn run(self, out: &mut Printer<'_>) -> Result<(), CommandFailure> {
        let signed = self.write().await?;
        Ok(out.show(&ReleaseView::new(&self.file, &signed))?)
    }

    /// Builds a release of this version of Kubernetes, without Muster. It is imported at once, so it is not compressed.
    pub(crate) async fn kubernetes_only(
        directory: &Path,
        file: &Path,
        kubernetes: &Version,
    ) -> Result<(), CommandFailure> {
        let (directory, file, kubernetes_version) =
            (directory.to_owned(), file.to_owned(), Some(kubernetes.clone()));
        let build =
            Self { directory, file, kubernetes_version, uncompressed: true, ..Self::default() };
        build.write().await.map(drop)
    }

    async fn write(&self) -> Result<SignedManifest, CommandFailure> {
        let Self { directory, file, block, .. } = self;
        let paths = PROGRAMS.iter().chain(&kubernetes::PROGRAMS).map(|name| directory.join(name));
        let paths: Vec<_> = paths.collect();
        let os = OS_FILES.map(|name| directory.join(name));
        let image = os.iter().all(|path| path.is_file()).then(|| OsImage::read(&os[0])).transpose();
        let image = image.map_err(|why| ReleaseError::UnknownVersion {
            path: os[0].clone(),
            why: reason(&why),
        })?;
        let has_muster = paths[0].is_file() || image.is_some();
        if !has_muster && !directory.join(kubernetes::KUBELET).is_file() {
            return Err(ReleaseError::NoMusterd(directory.clone()).into());
        }
        let pending = PendingUserFile::create(file)?;
        let images = directory.join(IMAGES).with_extension("tar");
        let mut present: Vec<_> =
            paths.iter().chain([&images]).filter(|path| path.is_file()).collect();
        let to_pack = runtime::find(directory)?;
        let programs = [present.clone(), to_pack.iter().collect()].concat();
        let architecture = architecture(&programs, &os[3])?;
        present.extend(os.iter().filter(|_| image.is_some()));
        let kubernetes = self.kubernetes(&paths[PROGRAMS.len()..]).await?;
        let (mut components, mut sources) = (Vec::new(), Vec::new());
        for path in present {
            let name = path.file_stem().unwrap_or_default().to_string_lossy();
            components.push(describe(&name, path)?);
            sources.push(path.as_path());
        }
        let packed = (!to_pack.is_empty()).then(|| runtime::pack(&to_pack, file)).transpose()?;
        if let Some((archive, programs)) = &packed {
            let mut component = describe(RUNTIME, archive.path())?;
            component.packed.clone_from(programs);
            components.push(component);
            sources.push(archive.path());
        }
        let (version, feature_level, upgrade_from) = match &kubernetes {
            Some(kubernetes) if !has_muster => self.without_muster(kubernetes, &components),
            _ => self.with_muster((&paths[0], image.as_ref()), kubernetes.as_ref()).await?,
        };
        let mut manifest =
            ReleaseManifest::new((version, architecture), feature_level, upgrade_from, components);
        manifest.blocked.clone_from(block);
        manifest.kubernetes = kubernetes;
        manifest.versions = program_versions(directory, image.as_ref()).await;
        let signed = SignedManifest::unsigned(manifest).map_err(ReleaseError::Manifest)?;
        let (mut sources, mut program) = (sources.into_iter(), None);
        let read = |chunk: &muster_release::ReleaseChunk<'_>, bytes: &mut Vec<u8>| {
            if chunk.offset == 0 {
                program = sources.next().map(File::open).transpose()?;
            }
            let program = program.as_mut().ok_or(io::ErrorKind::NotFound)?;
            program.take(CHUNK as u64).read_to_end(bytes).map(drop)
        };
        let form = if self.uncompressed { ReleaseForm::Plain } else { ReleaseForm::Compressed };
        let written = write_release(pending.as_file(), form, &signed, read);
        written.map_err(ReleaseError::archive(file))?;
        pending.public()?.commit()?;
        Ok(signed)
    }

    /// Returns the version, the feature level and the oldest version to upgrade from.
    async fn with_muster(
        &self,
        (musterd, image): (&Path, Option<&OsImage>),
        kubernetes: Option<&Version>,
    ) -> Result<(Version, FeatureLevel, Version), ReleaseError> {
        let (mut version, feature_level) = self.version(musterd, image).await?;
        if let (Some(kubernetes), None, None) = (kubernetes, &self.release_version, image) {
            // One musterd may be released with several versions of Kubernetes.
            version.build = format!("k8s.{kubernetes}").parse().unwrap_or(version.build);
        }
        let upgrade_from = match (&self.upgrade_from, version.major, version.minor) {
            (Some(from), _, _) => from.clone(),
            (None, 1.., 0) => return Err(ReleaseError::NoUpgradeFrom(version)),
            (None, major, minor) => Version::new(major, minor.saturating_sub(1), 0),
        };
        Ok((version, feature_level, upgrade_from))
    }

    /// Like [`Self::with_muster`]. Other programs give another version, since a cluster keeps one release of each.
    fn without_muster(
        &self,
        kubernetes: &Version,
        components: &[ReleaseComponent],
    ) -> (Version, FeatureLevel, Version) {
        let digests: Vec<u8> =
            components.iter().flat_map(|one| one.digest.as_bytes().to_vec()).collect();
        let build = format!("{KUBERNETES_ONLY}.{:.8}", Digest::of(&digests).to_string());
        let own =
            Version { build: build.parse().expect("letters and digits"), ..kubernetes.clone() };
        let (level, first) = FIRST_WITHOUT_MUSTER;
        (
            self.release_version.clone().unwrap_or(own),
            level,
            self.upgrade_from.clone().unwrap_or(first),
        )
    }

    /// Returns the version and the feature level: those given, or those that the image or `musterd` states.
    async fn version(
        &self,
        musterd: &Path,
        image: Option<&OsImage>,
    ) -> Result<(Version, FeatureLevel), ReleaseError> {
        if let (Some(version), Some(level)) = (&self.release_version, self.feature_level) {
            return Ok((version.clone(), level));
        }
        let unknown = |why: String| ReleaseError::UnknownVersion { path: musterd.to_owned(), why };
        let text = match image {
            Some(image) => {
                format!("musterd {}\nfeature level {}", image.version, image.feature_level)
            }
            None => printed_version(musterd).await.map_err(unknown)?,
        };
        let (version, level) = parse_version(&text)
            .ok_or_else(|| unknown("`--version` does not print it as Muster does".to_owned()))?;
        let version = self.release_version.clone().unwrap_or(version);
        Ok((version, self.feature_level.unwrap_or(level)))
    }

    /// Returns the version of Kubernetes: the given one, or the one that all of its programs state. `None` without any.
    async fn kubernetes(&self, programs: &[PathBuf]) -> Result<Option<Version>, ReleaseError> {
        if self.kubernetes_version.is_some() {
            return Ok(self.kubernetes_version.clone());
        }
        let mut found = None;
        for path in programs.iter().filter(|path| path.is_file()) {
            let unknown = |why| ReleaseError::UnknownKubernetes { path: path.clone(), why };
            let text = printed_version(path).await.map_err(unknown)?;
            let version = text.trim().strip_prefix("Kubernetes v").and_then(|v| v.parse().ok());
            let Version { major, minor, patch, .. } =
                version.ok_or_else(|| unknown("`--version` prints none".to_owned()))?;
            let version = Version::new(major, minor, patch);
            if let Some(other) = found.replace(version.clone()).filter(|other| *other != version) {
                return Err(unknown(format!("it is {version}, and another program is {other}")));
            }
        }
        Ok(found)
    }
}

/// Returns the versions for the plan of an upgrade. A program of another architecture does not start, so the record of
/// `components fetch` speaks for it.
async fn program_versions(directory: &Path, image: Option<&OsImage>) -> BTreeMap<String, Version> {
    let mut versions = BTreeMap::new();
    for name in VERSIONED_PROGRAMS
        .into_iter()
        .filter(|name| image.is_some() || directory.join(name).is_file())
    {
        let printed = printed_version(&directory.join(name)).await.unwrap_or_default();
        let version = first_version(&printed)
            .or_else(|| first_version(&components::recorded_version(directory, name)?));
        versions.extend(version.map(|version| (name.to_owned(), version)));
    }
    versions.extend(image.and_then(|image| Some(("etcd".to_owned(), first_version(&image.etcd)?))));
    versions
}

/// Finds three numbers in the first line, as nodes report them: without a `v` and a suffix.
fn first_version(text: &str) -> Option<Version> {
    let mut words = text.lines().next()?.split(|c: char| !c.is_ascii_digit() && c != '.');
    words.find_map(|word| word.parse().ok())
}

/// Returns the output of `--version`.
async fn printed_version(program: &Path) -> Result<String, String> {
    // A name without a directory would be searched in PATH.
    let mut command =
        Command::new(std::path::absolute(program).map_err(|error| error.to_string())?);
    command.arg("--version").stdin(Stdio::null()).kill_on_drop(true);
    let output =
        timeout(VERSION_TIMEOUT, command.output()).await.map_err(|error| error.to_string())?;
    Ok(String::from_utf8_lossy(&output.map_err(|error| error.to_string())?.stdout).into_owned())
}

/// Parses the output of `musterd --version`.
fn parse_version(text: &str) -> Option<(Version, FeatureLevel)> {
    let mut lines = text.lines();
    let version = lines.next()?.strip_prefix("musterd ")?.parse().ok()?;
    let level = lines.next()?.strip_prefix("feature level ")?;
    Some((version, feature_level(level).ok()?))
}

/// Returns the architecture of all programs. Scripts run on each; alone they are for that of an image's `kernel`, or else
/// for this machine's.
fn architecture(programs: &[&PathBuf], kernel: &Path) -> Result<Architecture, ReleaseError> {
    let mut found: Option<Architecture> = None;
    for path in programs {
        let mut start = Vec::new();
        let file = File::open(path).map_err(ReleaseError::read(path))?;
        file.take(20).read_to_end(&mut start).map_err(ReleaseError::read(path))?;
        let own = Architecture::of_program(&start);
        let is_other =
            |expected: String| ReleaseError::Architecture { path: (*path).clone(), expected };
        let own = own.map_err(|_| is_other("x86_64 or aarch64".to_owned()))?;
        match (found, own) {
            (Some(first), Some(own)) if first != own => return Err(is_other(first.to_string())),
            _ => found = found.or(own),
        }
    }
    let found = found.or_else(|| architecture_of_uki(kernel));
    Ok(found.or(Architecture::of_this_build()).unwrap_or(Architecture::X86_64))
}

/// Reads `Machine` in the header of the PE format, whose offset is at 0x3c.
fn architecture_of_uki(path: &Path) -> Option<Architecture> {
    let mut start = Vec::new();
    File::open(path).ok()?.take(4096).read_to_end(&mut start).ok()?;
    let offset = u32::from_le_bytes(*start.get(0x3c..)?.first_chunk()?);
    match start.get(usize::try_from(offset).ok()?..)? {
        [b'P', b'E', 0, 0, 0x64, 0x86, ..] => Some(Architecture::X86_64),
        [b'P', b'E', 0, 0, 0x64, 0xaa, ..] => Some(Architecture::Aarch64),
        _ => None,
    }
}

/// Computes the digests of a program.
fn describe(name: &str, path: &Path) -> Result<ReleaseComponent, ReleaseError> {
    let failed = ReleaseError::read(path);
    let mut file = File::open(path).map_err(&failed)?;
    let (mut hasher, mut buffer) = (ChunkHasher::default(), vec![0; CHUNK]);
    loop {
        match file.read(&mut buffer).map_err(&failed)? {
            0 => break,
            len => hasher.update(&buffer[..len]),
        }
    }
    Ok(ReleaseComponent::new(name.parse().expect("one of the programs"), hasher))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_version_is_read_as_musterd_prints_it() {
        let parsed = parse_version("musterd 0.2.0\nfeature level 3\n");
        assert_eq!(parsed, Some((Version::new(0, 2, 0), FeatureLevel(3))));
        for other in
            ["", "musterd 0.2.0\n", "etcd Version: 3.4.23\n", "musterd 0.2.0\nfeature level 0"]
        {
            assert_eq!(parse_version(other), None, "{other}");
        }
    }
}
