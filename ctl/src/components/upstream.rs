//! Asks upstream for its newest versions, and for the checksums of its official builds.

use std::collections::BTreeMap;
use std::io::Read as _;
use std::str::FromStr;
use std::{panic, thread};

use clap::Args;
use muster_release::{Architecture, ProgramVersion, Version};
use serde_json::{Value, json};

use super::error::ComponentError;
use super::layout::{Artifact, Mirrors, Project};
use crate::curl::{self, DownloadError};
use crate::output::print_notice;

/// Patch versions that are looked for at once. Projects skip a number now and then, after a failed release.
const LOOKAHEAD: u32 = 5;

/// Ends the search on a server that has every version. The longest series of these projects has about 50.
const MAX_PATCHES: u32 = 200;

/// Bytes of a file with a version or with checksums.
const MAX_TEXT: u64 = 1 << 20;

/// A version of Kubernetes as a user names it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum KubernetesChoice {
    Stable,
    /// The newest patch version of this minor version.
    Minor(u32),
    Exact(Version),
}

impl FromStr for KubernetesChoice {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let number = text.trim().trim_start_matches(['v', 'V']);
        match (number.strip_prefix("1.").map(str::parse), number.parse::<Version>()) {
            _ if number.eq_ignore_ascii_case("stable") => Ok(Self::Stable),
            (Some(Ok(minor)), _) => Ok(Self::Minor(minor)),
            (Some(_), Ok(version)) => Ok(Self::Exact(version)),
            _ => Err("expected stable, a minor version such as 1.37, or a version such as 1.37.4"),
        }
    }
}

impl KubernetesChoice {
    /// Returns true if it can mean this version.
    pub(crate) fn admits(&self, version: &Version) -> bool {
        match self {
            Self::Stable => false,
            Self::Minor(minor) => version.minor == u64::from(*minor),
            Self::Exact(exact) => exact == version,
        }
    }
}

/// The version of each component besides Kubernetes.
pub(crate) type ProjectVersions = BTreeMap<Project, ProgramVersion>;

/// The places of upstream's builds, and other versions than the newest that fit.
#[derive(Debug, Args)]
#[command(next_help_heading = "Downloads")]
pub(crate) struct Upstream {
    /// Version of etcd [default: the newest that fits]
    #[arg(long, value_name = "VERSION", value_parser = version)]
    etcd: Option<ProgramVersion>,
    /// Version of containerd [default: the newest that fits]
    #[arg(long, value_name = "VERSION", value_parser = version)]
    containerd: Option<ProgramVersion>,
    /// Version of runc [default: the newest that fits]
    #[arg(long, value_name = "VERSION", value_parser = version)]
    runc: Option<ProgramVersion>,
    /// Version of the CNI plugins [default: the newest that fits]
    #[arg(long, value_name = "VERSION", value_parser = version)]
    cni_plugins: Option<ProgramVersion>,
    /// Version of Helm [default: the newest that fits]
    #[arg(long, value_name = "VERSION", value_parser = version)]
    helm: Option<ProgramVersion>,
    #[command(flatten)]
    mirrors: Mirrors,
}

fn version(text: &str) -> Result<ProgramVersion, &'static str> {
    text.trim_start_matches(['v', 'V'])
        .parse()
        .map_err(|()| "expected three numbers, such as 3.6.14")
}

impl Upstream {
    /// Returns the version that the user has chosen.
    pub(crate) fn named(&self, project: Project) -> Option<ProgramVersion> {
        match project {
            Project::Etcd => self.etcd,
            Project::Containerd => self.containerd,
            Project::Runc => self.runc,
            Project::CniPlugins => self.cni_plugins,
            Project::Helm => self.helm,
        }
    }

    /// Returns true if the user has chosen the version of a component besides Kubernetes.
    pub(crate) fn names_versions(&self) -> bool {
        Project::ALL.into_iter().any(|project| self.named(project).is_some())
    }

    /// Asks for the version that a choice means today. `stable` goes no further than the minor version `known`.
    pub(crate) fn resolve(
        &self,
        choice: &KubernetesChoice,
        known: u32,
    ) -> Result<Version, ComponentError> {
        let marker = match choice {
            KubernetesChoice::Exact(version) => return Ok(version.clone()),
            KubernetesChoice::Minor(minor) => format!("stable-1.{minor}.txt"),
            KubernetesChoice::Stable => "stable.txt".to_owned(),
        };
        let url = self.mirrors.marker(&marker);
        let unknown = |why: String| ComponentError::Unknown {
            what: "that version of Kubernetes".to_owned(),
            url: url.clone(),
            why,
        };
        let text = read(&url)?.map_err(unknown)?;
        let is_stable = *choice == KubernetesChoice::Stable;
        let found = text.trim().trim_start_matches('v').parse().ok();
        let found = found.filter(|version| is_stable || choice.admits(version));
        let found = found.ok_or_else(|| unknown("it names no such version".to_owned()))?;
        if is_stable && found.minor > u64::from(known) {
            print_notice(&format!(
                "Kubernetes {found} is out, but this Muster does not know it, so stable means 1.{known}"
            ));
            return self.resolve(&KubernetesChoice::Minor(known), known);
        }
        Ok(found)
    }

    /// Returns the newest patch version for each of these minimums. A version that the user has named stays as it is.
    pub(crate) fn newest(
        &self,
        minimums: &[(Project, ProgramVersion)],
        architecture: Architecture,
    ) -> Result<Vec<(Project, ProgramVersion)>, ComponentError> {
        in_parallel(minimums, |&(project, minimum)| {
            if self.named(project) == Some(minimum) {
                return Ok((project, minimum));
            }
            let artifact = |version| self.mirrors.project(project, version, architecture);
            let exists = |version: &ProgramVersion| Ok(published(&artifact(*version))?.is_ok());
            let newest = newest_patch(minimum, |versions| in_parallel(versions, exists))?;
            let newest = newest.ok_or_else(|| ComponentError::Unknown {
                what: format!("{} {minimum} or a later patch version", project.title()),
                url: artifact(minimum).checksums,
                why: "the server has no such checksum".to_owned(),
            })?;
            Ok((project, newest))
        })
    }

    /// Returns the versions for a new cluster.
    pub(crate) fn fitting(
        &self,
        kubernetes: &Version,
        architecture: Architecture,
    ) -> Result<ProjectVersions, ComponentError> {
        let minimum =
            |project: Project| self.named(project).unwrap_or(project.minimum(kubernetes.into()));
        let minimums = Project::ALL.map(|project| (project, minimum(project)));
        Ok(self.newest(&minimums, architecture)?.into_iter().collect())
    }

    /// Returns the list of components with these versions. Downloads only checksums.
    pub(crate) fn list(
        &self,
        kubernetes: &Version,
        others: &ProjectVersions,
        architecture: Architecture,
    ) -> Result<String, ComponentError> {
        let mut artifacts = self.mirrors.kubernetes(kubernetes, architecture);
        for (project, version) in others {
            artifacts.push(self.mirrors.project(*project, *version, architecture));
        }
        artifacts.extend(self.mirrors.catatonit(architecture));
        let entries = in_parallel(&artifacts, |artifact| {
            let Artifact { name, version, license, url, checksums, files, license_files } =
                artifact;
            let sha256 = published(artifact)?.map_err(|why| ComponentError::Unknown {
                what: format!("the checksum of {name} {version}"),
                url: checksums.clone(),
                why,
            })?;
            let mut entry = json!({
                "name": name, "version": version, "license": license, "files": [], "licenseFiles": license_files,
                "downloads": { architecture.as_str(): { "sha256": sha256, "urls": [url] } },
            });
            let kind = if *name == "kubeadm" { "optionalFiles" } else { "files" };
            entry[kind] = json!(files);
            Ok(entry)
        })?;
        Ok(format!("{:#}\n", Value::from(entries)))
    }
}

/// Finds the newest patch version from `minimum` on. `exist` tells which of some versions are released.
///
/// Asking for the files themselves works with any mirror. GitHub's API would also limit a shared address to 60 calls an hour.
fn newest_patch<E>(
    minimum: ProgramVersion,
    mut exist: impl FnMut(&[ProgramVersion]) -> Result<Vec<bool>, E>,
) -> Result<Option<ProgramVersion>, E> {
    let mut newest = None;
    let mut first = minimum.patch;
    while first <= minimum.patch.saturating_add(MAX_PATCHES) {
        let patches = first..first.saturating_add(LOOKAHEAD);
        let versions: Vec<_> = patches.map(|patch| ProgramVersion { patch, ..minimum }).collect();
        let Some(last) = exist(&versions)?.into_iter().rposition(|exists| exists) else { break };
        newest = Some(versions[last]);
        first = versions[last].patch + 1;
    }
    Ok(newest)
}

/// Makes all calls at once, because each mostly waits for a server. Returns the first error in their order.
fn in_parallel<T: Sync, R: Send>(
    items: &[T],
    call: impl Fn(&T) -> Result<R, ComponentError> + Sync,
) -> Result<Vec<R>, ComponentError> {
    thread::scope(|scope| {
        let threads: Vec<_> = items.iter().map(|item| scope.spawn(|| call(item))).collect();
        threads
            .into_iter()
            .map(|one| one.join().unwrap_or_else(|cause| panic::resume_unwind(cause)))
            .collect()
    })
}

/// Returns the SHA-256 that upstream has published for a download. The inner error is the reason why there is none.
fn published(artifact: &Artifact) -> Result<Result<String, String>, ComponentError> {
    let text = match read(&artifact.checksums)? {
        Ok(text) => text,
        Err(why) => return Ok(Err(why)),
    };
    let file = artifact.url.rsplit('/').next().unwrap_or_default();
    // A proxy's page in place of the file must not count as "no newer version".
    let sha256 = checksum_of(file, &text).ok_or_else(|| ComponentError::Unknown {
        what: format!("the checksum of {} {}", artifact.name, artifact.version),
        url: artifact.checksums.clone(),
        why: format!("it has no SHA-256 for {file}"),
    })?;
    Ok(Ok(sha256))
}

/// Downloads a short text. The inner error is the server's answer that it has none.
fn read(url: &str) -> Result<Result<String, String>, ComponentError> {
    super::list::check_url(url).map_err(ComponentError::Mirror)?;
    let unwritten = |error| ComponentError::Write(std::env::temp_dir(), error);
    let file = tempfile::NamedTempFile::new().map_err(unwritten)?;
    match curl::download(url.as_ref(), file.as_file()) {
        Err(DownloadError::NoCurl(error)) => return Err(ComponentError::NoCurl(error)),
        Err(DownloadError::Write(why)) => return Err(unwritten(std::io::Error::other(why))),
        Err(DownloadError::Transfer(why)) => {
            return Err(ComponentError::Unreachable { url: url.to_owned(), why });
        }
        Err(DownloadError::Missing(why)) => return Ok(Err(why)),
        Ok(()) => {}
    }
    let mut bytes = Vec::new();
    file.reopen()
        .and_then(|file| file.take(MAX_TEXT).read_to_end(&mut bytes))
        .map_err(unwritten)?;
    Ok(Ok(String::from_utf8_lossy(&bytes).into_owned()))
}

/// Finds the SHA-256 of a file in the output of `sha256sum`, or in a text that has only a checksum.
fn checksum_of(file: &str, text: &str) -> Option<String> {
    let is_sum = |word: &str| word.len() == 64 && word.bytes().all(|byte| byte.is_ascii_hexdigit());
    let of_file = text.lines().find_map(|line| {
        let (sum, name) = line.split_once(' ')?;
        (name.trim().rsplit(['/', '*']).next() == Some(file)).then_some(sum)
    });
    of_file.or(Some(text.trim())).filter(|sum| is_sum(sum)).map(str::to_ascii_lowercase)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_checksum_is_that_of_the_named_file() {
        let [one, other] = ["a", "b"].map(|digit| digit.repeat(64));
        let signed = format!(
            "-----BEGIN PGP SIGNED MESSAGE-----\n\n{other}  runc.amd64.asc\r\n{one} *./runc.amd64\r\n"
        );
        assert_eq!(checksum_of("runc.amd64", &signed), Some(one.clone()));
        assert_eq!(checksum_of("runc.arm64", &signed), None);
        assert_eq!(checksum_of("kubelet", &format!("{one}\n")), Some(one));
        assert_eq!(checksum_of("kubelet", "<html>"), None);
    }

    #[test]
    fn the_newest_patch_is_found_behind_skipped_numbers_and_never_below_the_minimum() {
        let newest = |released: &[u32]| {
            let exist = |asked: &[ProgramVersion]| {
                Ok::<_, ()>(asked.iter().map(|version| released.contains(&version.patch)).collect())
            };
            newest_patch("2.3.9".parse().unwrap(), exist).unwrap().map(|version| version.patch)
        };
        assert_eq!(newest(&[8, 9]), Some(9));
        assert_eq!(newest(&[9, 14, 19]), Some(19));
        assert_eq!(newest(&[11]), Some(11));
        assert_eq!(newest(&Vec::from_iter(0..60)), Some(59));
        assert_eq!(newest(&[7, 8]), None);
    }

    #[test]
    fn versions_are_read_as_people_write_them() {
        assert_eq!("v1.37".parse(), Ok(KubernetesChoice::Minor(37)));
        assert_eq!("1.37.4".parse(), Ok(KubernetesChoice::Exact(Version::new(1, 37, 4))));
        assert_eq!("Stable".parse(), Ok(KubernetesChoice::Stable));
        for wrong in ["latest", "37", "2.0.0", "1.37.x", "1.37/../x"] {
            assert!(wrong.parse::<KubernetesChoice>().is_err(), "{wrong}");
        }
    }
}
