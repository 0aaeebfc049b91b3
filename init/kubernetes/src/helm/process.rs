//! The runs of Helm for one chart: without privileges, in a directory in memory. No secret is an argument.

use std::collections::BTreeSet;
use std::fs::{self, File, Permissions};
use std::io::{self, Write as _};
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::{PermissionsExt as _, chown, fchown};
use std::path::{Path, PathBuf};
use std::sync::Once;
use std::time::Duration;

use data_encoding::BASE64;
use muster_types::error::chain;
use muster_types::kubernetes::{ChartSource, HELM_USER, HelmChart};
use muster_units::supervisor::{Privileges, kill_with_parent};
use serde_json::json;
use tokio::time::timeout;
use tracing::warn;
use zeroize::Zeroizing;

use super::archive;
use super::inputs::{ChartAccess, ChartInputs};
use super::objects::{self, ChartObject};
use super::proxy::Proxy;
use super::reason::HelmError;
use super::report::{ChartProblem, blocking};
use crate::host::{HELM, KubernetesHost, RUN_DIR, failed, make_directory};
use crate::program;
use crate::registry_logins::RegistryLogin;

/// Time limit of a run, besides that of its longest hook.
const TIMEOUT: Duration = Duration::from_mins(25);

/// Name of the one repository that a run knows.
const REPOSITORY: &str = "repository";

/// The directory that has the chart's archive, and nothing else.
const DOWNLOADS: &str = "chart";
const DEFINITIONS: &str = "definitions.tgz";

/// The configuration wins over a change with kubectl, as it does for manifests.
const FORCED: [&str; 2] = ["--server-side=true", "--force-conflicts"];

impl std::fmt::Debug for ChartAccess {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ChartAccess").finish_non_exhaustive()
    }
}

/// The files of the runs, and their way to Kubernetes. Dropping it deletes the files.
pub(super) struct Workspace {
    chart: HelmChart,
    secrets: Vec<String>,
    /// The arguments for the certificates of a registry.
    tls_arguments: Vec<&'static str>,
    kubernetes_version: String,
    directory: PathBuf,
    /// Open, because Helm's user may not enter the directory of a release.
    program: File,
    proxy: Proxy,
}

impl Workspace {
    pub(super) async fn create(
        host: &KubernetesHost,
        chart: &HelmChart,
        inputs: &ChartInputs,
        proxy: Proxy,
        kubernetes_version: String,
    ) -> Result<Self, ChartProblem> {
        let path = host.program(HELM);
        let program = open(&path).map_err(|error| {
            ChartProblem::Failed(format!("cannot open {}: {error}; `musterctl components fetch` and Muster's releases have it", path.display()))
        })?;
        let access = &inputs.access;
        let mut tls_arguments = Vec::new();
        tls_arguments.extend(access.authorities.as_ref().map(|_| "--ca-file=ca.pem"));
        tls_arguments.extend(
            access
                .identity
                .iter()
                .flat_map(|_| ["--cert-file=client.pem", "--key-file=client.pem"]),
        );
        tls_arguments.extend(access.skips_verification.then_some("--insecure-skip-tls-verify"));
        let directory =
            Path::new(RUN_DIR).join(HELM).join(format!("{:016x}", rand::random::<u64>()));
        let files = files(chart, access, &proxy.kubeconfig);
        let archive = inputs.archive.clone();
        let workspace = Self {
            chart: chart.clone(),
            secrets: inputs.secrets.clone(),
            tls_arguments,
            kubernetes_version,
            directory: directory.clone(),
            program,
            proxy,
        };
        let write = move || {
            write(&directory, &files, archive.as_deref()).map_err(failed("write the files of Helm"))
        };
        blocking(move || write().map_err(|error| error.to_string())).await?;
        Ok(workspace)
    }

    /// Downloads the chart, unless it is an upload.
    pub(super) async fn fetch(&self) -> Result<(), ChartProblem> {
        let mut arguments = vec!["pull", "--destination", DOWNLOADS];
        let named;
        match &self.chart.source {
            Some(ChartSource::Repository { chart, version, .. }) => {
                self.run(&["repo", "update"]).await?;
                named = format!("{REPOSITORY}/{chart}");
                arguments.extend([&named, "--version", version]);
            }
            Some(ChartSource::Registry { reference, version, is_plain }) => {
                arguments.extend([reference, "--version", version]);
                arguments.extend(is_plain.then_some("--plain-http"));
                arguments.extend(&self.tls_arguments);
            }
            Some(ChartSource::Upload(_)) | None => return Ok(()),
        }
        self.run(&arguments).await?;
        Ok(())
    }

    /// Returns the path of the chart. Helm chooses the name of a download.
    fn archive(&self) -> Result<String, HelmError> {
        let first = fs::read_dir(self.directory.join(DOWNLOADS))
            .and_then(|mut all| all.next().ok_or(io::ErrorKind::NotFound)?);
        let first = first
            .map_err(|error| HelmError::other(format!("Helm has left no archive: {error}")))?;
        Ok(first.path().display().to_string())
    }

    /// Returns the objects in `crds/` of the chart and of its enabled subcharts.
    pub(super) async fn definitions(&self) -> Result<Vec<ChartObject>, ChartProblem> {
        let archive = self.archive()?;
        let target = self.directory.join(DEFINITIONS);
        let strip = move || {
            let Some(stripped) = archive::only_definitions(&fs::read(archive)?)? else {
                return Ok(false);
            };
            // Helm's user owns the directory, so no link is followed.
            let mut file = File::create_new(target)?;
            fchown(&file, Some(HELM_USER), Some(HELM_USER))?;
            file.write_all(&stripped).map(|()| true)
        };
        if !blocking(move || {
            strip().map_err(|error: io::Error| format!("cannot read the chart's archive: {error}"))
        })
        .await?
        {
            return Ok(Vec::new());
        }
        self.template(&[DEFINITIONS, "--include-crds"]).await
    }

    /// Renders the chart without the cluster, as if that had these versions of APIs.
    pub(super) async fn render_alone(
        &self,
        versions: &[String],
        is_upgrade: bool,
    ) -> Result<Vec<ChartObject>, ChartProblem> {
        let archive = self.archive()?;
        let mut arguments = vec![archive.as_str()];
        arguments.extend(versions.iter().flat_map(|version| ["--api-versions", version]));
        arguments.extend(is_upgrade.then_some("--is-upgrade"));
        self.template(&arguments).await
    }

    async fn template(&self, arguments: &[&str]) -> Result<Vec<ChartObject>, ChartProblem> {
        let fixed = [
            "template",
            &self.chart.name,
            "--values=values.yaml",
            "--kube-version",
            &self.kubernetes_version,
        ];
        let manifest = self.run(&[&fixed[..], arguments].concat()).await?;
        blocking(move || objects::parse(&manifest)).await
    }

    /// Returns the JSON of the revision that an upgrade would make.
    pub(super) async fn render(&self) -> Result<String, HelmError> {
        self.upgrade_with(&["--dry-run=server", "--output=json"]).await
    }

    /// Installs or upgrades the release. Waits for its hooks, and not for its workloads.
    pub(super) async fn upgrade(&self, labels: &[(String, String)]) -> Result<(), ChartProblem> {
        let labels: Vec<_> = labels.iter().map(|(key, value)| format!("{key}={value}")).collect();
        self.upgrade_with(&["--labels", &labels.join(","), &self.hook_timeout()]).await?;
        Ok(())
    }

    async fn upgrade_with(&self, arguments: &[&str]) -> Result<String, HelmError> {
        let archive = self.archive()?;
        let fixed = [
            "upgrade",
            "--install",
            &self.chart.name,
            &archive,
            "--values=values.yaml",
            "--reset-values",
            "--hide-notes",
            "--skip-crds",
        ];
        self.run(&[&fixed[..], &FORCED, arguments].concat()).await
    }

    /// `secrets`: the values of that revision.
    pub(super) async fn roll_back(
        &mut self,
        number: u32,
        secrets: Vec<String>,
    ) -> Result<(), ChartProblem> {
        self.secrets.extend(secrets);
        let own = ["rollback", &self.chart.name, &number.to_string(), &self.hook_timeout()];
        self.run(&[&own[..], &FORCED].concat()).await?;
        Ok(())
    }

    pub(super) async fn uninstall(&self) -> Result<(), ChartProblem> {
        self.run(&["uninstall", &self.chart.name, &self.hook_timeout()]).await?;
        Ok(())
    }

    /// Returns all that Helm wanted to delete without consent.
    pub(super) async fn kept(&self) -> BTreeSet<String> {
        self.proxy.kept().await
    }

    fn hook_timeout(&self) -> String {
        format!("--timeout={}s", self.chart.timeout.as_secs())
    }

    /// Returns Helm's output, which may have values. The error has none.
    async fn run(&self, arguments: &[&str]) -> Result<String, HelmError> {
        let mut command =
            program::command(Path::new(&format!("/proc/self/fd/{}", self.program.as_raw_fd())));
        // It names the manager of the fields, so a person's Helm has no conflicts with this one.
        command
            .arg0(HELM)
            .args(arguments)
            .current_dir(&self.directory)
            .envs(program::proxy_variables());
        command.env("HELM_NAMESPACE", &self.chart.namespace);
        for (name, file) in [
            ("HOME", ""),
            ("TMPDIR", ""),
            ("KUBECONFIG", "kubeconfig"),
            ("HELM_REPOSITORY_CONFIG", "repositories.yaml"),
            ("HELM_REGISTRY_CONFIG", "registries.json"),
        ] {
            command.env(name, self.directory.join(file));
        }
        Privileges::User(HELM_USER).apply_to(command.as_std_mut());
        kill_with_parent(command.as_std_mut());
        let limit = TIMEOUT + self.chart.timeout;
        let ended = timeout(limit, command.output()).await;
        let ended =
            ended.map_err(|_| HelmError::other(format!("Helm has not ended within {limit:?}")))?;
        let output =
            ended.map_err(|error| HelmError::other(format!("cannot run Helm: {error}")))?;
        let [out, err] =
            [&output.stdout, &output.stderr].map(|bytes| String::from_utf8_lossy(bytes));
        let why = match err.split_once("Error: ") {
            _ if output.status.success() => return Ok(out.into_owned()),
            // It prints the cause as progress.
            _ if arguments[0] == "repo" => {
                format!("{} {err}", out.lines().skip(1).collect::<String>())
            }
            Some((_, why)) => why.to_owned(),
            None => format!("Helm has ended with {}: {err}", output.status),
        };
        Err(HelmError::of_output(&why, &self.secrets))
    }
}

impl Drop for Workspace {
    fn drop(&mut self) {
        remove(&self.directory);
    }
}

fn remove(directory: &Path) {
    if let Err(error) = fs::remove_dir_all(directory)
        && error.kind() != io::ErrorKind::NotFound
    {
        warn!(error = chain(&error), "cannot delete the files of Helm");
    }
}

fn open(path: &Path) -> io::Result<File> {
    let program = File::open(path)?;
    if program.metadata()?.permissions().mode() & 0o001 == 0 {
        program.set_permissions(Permissions::from_mode(0o755))?;
    }
    Ok(program)
}

fn write(
    directory: &Path,
    files: &[(&str, Zeroizing<String>)],
    archive: Option<&Path>,
) -> io::Result<()> {
    // An earlier process may have left its files.
    static CLEARED: Once = Once::new();
    let all = Path::new(RUN_DIR).join(HELM);
    CLEARED.call_once(|| remove(&all));
    make_directory(&all, (0, 0), 0o711)?;
    make_directory(directory, (0, 0), 0o700)?;
    let give = |path: &Path| chown(path, Some(HELM_USER), Some(HELM_USER));
    for (name, text) in files {
        fs::write(directory.join(name), text.as_bytes())?;
        give(&directory.join(name))?;
    }
    let downloads = directory.join(DOWNLOADS);
    make_directory(&downloads, (HELM_USER, HELM_USER), 0o700)?;
    if let Some(archive) = archive {
        let copy = downloads.join("chart.tgz");
        fs::copy(archive, &copy)?;
        give(&copy)?;
    }
    give(directory)
}

/// Returns the text of each file by its name.
fn files(
    chart: &HelmChart,
    access: &ChartAccess,
    kubeconfig: &str,
) -> Vec<(&'static str, Zeroizing<String>)> {
    let mut files =
        vec![("kubeconfig", kubeconfig.to_owned().into()), ("values.yaml", chart.values.clone())];
    files.extend(access.authorities.clone().map(|pem| ("ca.pem", pem)));
    files.extend(access.identity.clone().map(|pem| ("client.pem", pem)));
    let RegistryLogin { username, password, identity_token } =
        access.login.clone().unwrap_or_default();
    match &chart.source {
        Some(ChartSource::Repository { url, .. }) => {
            let [ca, client] = [(&access.authorities, "ca.pem"), (&access.identity, "client.pem")]
                .map(|(pem, name)| pem.as_ref().map_or("", |_| name));
            let entry = json!({
                "name": REPOSITORY, "url": url, "username": username, "password": password, "caFile": ca,
                "certFile": client, "keyFile": client, "insecure_skip_tls_verify": access.skips_verification,
            });
            files.push(("repositories.yaml", json!({"repositories": [entry]}).to_string().into()));
        }
        Some(source @ ChartSource::Registry { .. }) if access.login.is_some() => {
            let pair = BASE64.encode(format!("{username}:{password}").as_bytes());
            let host = login_key(source.host().unwrap_or_default());
            let logins = json!({"auths": {host: {"auth": pair, "identitytoken": identity_token}}});
            files.push(("registries.json", logins.to_string().into()));
        }
        _ => {}
    }
    files
}

/// Returns the key of a registry in Docker's file of logins. Docker Hub has one key for all its names.
fn login_key(host: &str) -> &str {
    match host {
        "docker.io" | "index.docker.io" | "registry-1.docker.io" => "https://index.docker.io/v1/",
        other => other,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The bug: the login for `mydocker.io` was filed under Docker Hub, so its own registry got none.
    #[test]
    fn only_the_login_for_docker_hub_has_the_key_of_docker_hub() {
        for hub in ["docker.io", "index.docker.io", "registry-1.docker.io"] {
            assert_eq!(login_key(hub), "https://index.docker.io/v1/");
        }
        for other in ["mydocker.io", "charts.mydocker.io", "registry.example.com:5000"] {
            assert_eq!(login_key(other), other);
        }
    }
}
