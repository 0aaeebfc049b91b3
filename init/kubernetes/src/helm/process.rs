//! One run of Helm: without privileges, in a directory in memory. No secret is an argument.

use std::fs::{self, File, Permissions};
use std::io;
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::{PermissionsExt as _, chown};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use data_encoding::BASE64;
use muster_types::kubernetes::{ChartSource, HELM_USER, HelmChart};
use muster_units::supervisor::{Privileges, kill_with_parent};
use serde_json::json;
use tokio::task::spawn_blocking;
use tokio::time::timeout;
use zeroize::Zeroizing;

use super::inputs::{ChartAccess, ChartInputs, Helm};
use crate::host::{HELM, RUN_DIR, failed, make_directory};
use crate::program;
use crate::registry_logins::RegistryLogin;
use crate::spec::{KeyFile, LOCAL_ENDPOINT};

/// Time limit of a run. Helm itself gives each hook five minutes.
const TIMEOUT: Duration = Duration::from_mins(30);

/// Name of the one repository that a run knows.
const REPOSITORY: &str = "repository";

impl std::fmt::Debug for ChartAccess {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ChartAccess").finish_non_exhaustive()
    }
}

/// The files of a run. Dropping it deletes them.
pub(super) struct Workspace<'a> {
    chart: &'a HelmChart,
    access: &'a ChartAccess,
    directory: PathBuf,
    /// Open, because Helm's user may not enter the directory of a release.
    program: File,
}

impl<'a> Workspace<'a> {
    pub(super) async fn create(
        helm: &Helm,
        chart: &'a HelmChart,
        inputs: &'a ChartInputs,
    ) -> io::Result<Self> {
        let path = helm.host.program(HELM);
        let program = File::open(&path).map_err(failed(format!("open {}", path.display())))?;
        if program.metadata()?.permissions().mode() & 0o001 == 0 {
            program.set_permissions(Permissions::from_mode(0o755))?;
        }
        let directory = Path::new(RUN_DIR).join(format!("{HELM}-{}", chart.name));
        let workspace =
            Self { chart, access: &inputs.access, directory: directory.clone(), program };
        let (files, archive) = (workspace.files(helm), inputs.archive.clone());
        let write = move || {
            // An earlier process may have left one, with whatever Helm's user has put there.
            fs::remove_dir_all(&directory).ok();
            make_directory(&directory, (0, 0), 0o700)?;
            files
                .iter()
                .try_for_each(|(name, text)| fs::write(directory.join(name), text.as_bytes()))?;
            archive.map(|archive| fs::copy(archive, directory.join("chart.tgz"))).transpose()?;
            let entries: Vec<_> =
                fs::read_dir(&directory)?.flatten().map(|entry| entry.path()).collect();
            entries
                .iter()
                .chain([&directory])
                .try_for_each(|path| chown(path, Some(HELM_USER), Some(HELM_USER)))
        };
        spawn_blocking(write).await?.map_err(failed("write the files of Helm"))?;
        Ok(workspace)
    }

    /// Returns the text of each file by its name.
    fn files(&self, helm: &Helm) -> Vec<(&'static str, Zeroizing<String>)> {
        let (spec, access) = (Arc::clone(&helm.specs.borrow()), self.access);
        let [authority, admin] = [KeyFile::Authority, KeyFile::AdminClient]
            .map(|file| BASE64.encode(spec.keys.get(file).as_bytes()));
        let kubeconfig = json!({
            "apiVersion": "v1",
            "kind": "Config",
            "clusters": [{"name": "local", "cluster": {"server": format!("https://{LOCAL_ENDPOINT}"), "certificate-authority-data": authority}}],
            "users": [{"name": "local", "user": {"client-certificate-data": admin, "client-key-data": admin}}],
            "contexts": [{"name": "local", "context": {"cluster": "local", "user": "local"}}],
            "current-context": "local",
        });
        let mut files = vec![
            ("kubeconfig", kubeconfig.to_string().into()),
            ("values.yaml", self.chart.values.clone()),
        ];
        files.extend(access.authorities.clone().map(|pem| ("ca.pem", pem)));
        files.extend(access.identity.clone().map(|pem| ("client.pem", pem)));
        let RegistryLogin { username, password, identity_token } =
            access.login.clone().unwrap_or_default();
        match &self.chart.source {
            Some(ChartSource::Repository { url, .. }) => {
                let [ca, client] =
                    [(&access.authorities, "ca.pem"), (&access.identity, "client.pem")]
                        .map(|(pem, name)| pem.as_ref().map_or("", |_| name));
                let entry = json!({
                    "name": REPOSITORY, "url": url, "username": username, "password": password, "caFile": ca,
                    "certFile": client, "keyFile": client, "insecure_skip_tls_verify": access.skips_verification,
                });
                files.push((
                    "repositories.yaml",
                    json!({"repositories": [entry]}).to_string().into(),
                ));
            }
            Some(source @ ChartSource::Registry { .. }) if access.login.is_some() => {
                let pair = BASE64.encode(format!("{username}:{password}").as_bytes());
                let host = login_key(source.host().unwrap_or_default());
                let logins =
                    json!({"auths": {host: {"auth": pair, "identitytoken": identity_token}}});
                files.push(("registries.json", logins.to_string().into()));
            }
            _ => {}
        }
        files
    }

    /// Installs or upgrades the release. Waits for its hooks, and not for its workloads: they may need a later chart.
    pub(super) async fn upgrade(&self, labels: &str) -> Result<(), String> {
        let mut arguments = vec!["upgrade", "--install", &self.chart.name];
        let named;
        match &self.chart.source {
            Some(ChartSource::Repository { chart, version, .. }) => {
                self.run(&["repo", "update"]).await?;
                named = format!("{REPOSITORY}/{chart}");
                arguments.extend([&named, "--version", version]);
            }
            Some(ChartSource::Registry { reference, version, is_plain }) => {
                let ChartAccess { authorities, identity, skips_verification, .. } = self.access;
                arguments.extend([reference, "--version", version]);
                arguments.extend(is_plain.then_some("--plain-http"));
                arguments.extend(authorities.as_ref().map(|_| "--ca-file=ca.pem"));
                arguments.extend(
                    identity
                        .iter()
                        .flat_map(|_| ["--cert-file=client.pem", "--key-file=client.pem"]),
                );
                arguments.extend(skips_verification.then_some("--insecure-skip-tls-verify"));
            }
            Some(ChartSource::Upload(_)) | None => arguments.push("./chart.tgz"),
        }
        arguments.extend([
            "--values=values.yaml",
            "--reset-values",
            "--labels",
            labels,
            "--hide-notes",
        ]);
        // The configuration wins over a change with kubectl, as it does for manifests.
        arguments.extend(["--server-side=true", "--force-conflicts"]);
        self.run(&arguments).await
    }

    pub(super) async fn uninstall(&self) -> Result<(), String> {
        self.run(&["uninstall", &self.chart.name]).await
    }

    /// The error is Helm's. It may have values.
    async fn run(&self, arguments: &[&str]) -> Result<(), String> {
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
        let ended = timeout(TIMEOUT, command.output())
            .await
            .map_err(|_| format!("Helm has not ended within {TIMEOUT:?}"))?;
        let output = ended.map_err(|error| format!("cannot run Helm: {error}"))?;
        let [out, err] =
            [&output.stdout, &output.stderr].map(|bytes| String::from_utf8_lossy(bytes));
        match err.split_once("Error: ") {
            _ if output.status.success() => Ok(()),
            // It prints the cause as progress.
            _ if arguments[0] == "repo" => {
                Err(format!("{} {err}", out.lines().skip(1).collect::<String>()))
            }
            Some((_, why)) => Err(why.to_owned()),
            None => Err(format!("Helm has ended with {}: {err}", output.status)),
        }
    }
}

impl Drop for Workspace<'_> {
    fn drop(&mut self) {
        fs::remove_dir_all(&self.directory).ok();
    }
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
