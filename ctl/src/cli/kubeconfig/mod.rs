//! `kubeconfig`: access for a stock kubectl.

mod api;
mod board;
mod merge;
mod wait;

pub(crate) use self::wait::wait_until_restorable;

use std::env;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use aws_lc_rs::digest::{SHA256, digest};
use clap::{Args, ValueEnum};
use data_encoding::{BASE64, HEXLOWER};
use muster_kubernetes_objects::ExecCredential;
use muster_messages::operator::kubeconfig_request::Role;
use muster_messages::operator::{KubeconfigReply, KubeconfigRequest};
use muster_pki::leaf::KeyPair;
use muster_types::UnixMillis;
use muster_types::time::whole_millis;
use serde::{Deserialize as _, Serialize};
use serde_json::{Value, json};
use tokio::time::Instant;
use zeroize::Zeroizing;

pub(super) use self::api::KubernetesApi;
use self::merge::{Entries, MergeError, has_name, without_cluster};
use self::wait::Patience;
use super::failure::{CommandError, CommandFailure, ExitCode};
use super::parse;
use crate::client::{ApiClient, CallError};
use crate::clock::{now, rfc3339};
use crate::context::ClusterContext;
use crate::files::{self, FileError};
use crate::local::{ClusterRecord, KubeconfigRecord};
use crate::output::{Printer, Render, non_empty, print_notice};

/// Largest kubeconfig that is read, in bytes.
const MAX_FILE: usize = 16 << 20;

/// The protocol of credential plugins that every kubectl since 1.11 has.
const EXEC_API: &str = "client.authentication.k8s.io/v1beta1";

/// Add the cluster to a kubeconfig. kubectl then gets short-lived certificates through musterctl
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  \
    musterctl kubeconfig                                         then: kubectl get nodes\n  \
    musterctl kubeconfig ci.yaml --embed --role view --ttl 8h    for a machine without musterctl")]
#[expect(clippy::struct_excessive_bools, reason = "flags of the command line")]
pub(crate) struct Kubeconfig {
    /// File to add it to, or - for standard output [default: the first of $KUBECONFIG, or ~/.kube/config]
    #[arg(value_name = "FILE")]
    file: Option<PathBuf>,
    /// Rights in all namespaces
    #[arg(long, value_enum, default_value = "admin")]
    role: KubernetesRole,
    /// Lifetime of a certificate. Kubernetes cannot revoke one
    #[arg(long, value_name = "DURATION", value_parser = parse::duration, default_value = "1h")]
    ttl: Duration,
    /// Put one certificate and its key into the file; it is not renewed
    #[arg(long)]
    embed: bool,
    /// URL of the API [default: cluster.controlPlane.endpoint, the floating address, or the node that answers]
    #[arg(long, value_name = "URL", value_parser = server_url)]
    server: Option<String>,
    /// Name of the context [default: role and cluster]
    #[arg(long)]
    name: Option<String>,
    /// Replace a context of this name that is for another cluster
    #[arg(long)]
    force: bool,
    /// Do not wait for a cluster that is starting [default: up to 2m, 1h for Muster OS on a terminal, or --timeout]
    #[arg(long)]
    no_wait: bool,
    /// Print a credential for kubectl, which calls this
    #[arg(long, hide = true)]
    credential: bool,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum KubernetesRole {
    Admin,
    View,
}

impl KubernetesRole {
    /// Its word on the command line, and its value in the call.
    const fn parts(self) -> (&'static str, Role) {
        match self {
            Self::Admin => ("admin", Role::Admin),
            Self::View => ("view", Role::View),
        }
    }
}

/// Error of `kubeconfig`. The file is unchanged.
#[derive(Debug, thiserror::Error)]
pub(crate) enum KubeconfigError {
    #[error(transparent)]
    File(#[from] FileError),
    #[error("cannot add the cluster to {}: {why}", path.display())]
    Merge { path: PathBuf, why: MergeError },
    #[error(
        "{} already has {name}\n\
         nothing was changed\n\
         try: another --name, or `kubectl config delete-context {name}` with delete-cluster and delete-user",
        path.display()
    )]
    NameInUse { path: PathBuf, name: String },
    #[error("{} is no kubeconfig\nnothing was changed\ntry: repair it, or move it away", .0.display())]
    Malformed(PathBuf),
    #[error("neither KUBECONFIG nor HOME is set\ntry: musterctl kubeconfig FILE")]
    NoFile,
    #[error("cannot find the paths of musterctl and its context")]
    Path(#[from] io::Error),
}

impl CommandError for KubeconfigError {
    fn exit_code(&self) -> ExitCode {
        ExitCode::Failed
    }
}

impl Kubeconfig {
    /// `endpoints` are those of the command line.
    pub(crate) async fn run(
        self,
        api: &mut ApiClient,
        endpoints: &[String],
        timeout: Option<Duration>,
        out: &mut Printer<'_>,
    ) -> Result<(), CommandFailure> {
        if self.credential {
            return Ok(out.raw(self.exec_credential(api).await?.to_string().as_bytes())?);
        }
        let path = self.file.clone().or_else(default_file).ok_or(KubeconfigError::NoFile)?;
        let credential = if self.no_wait {
            self.request(api).await?
        } else {
            Box::pin(self.request_when_usable(api, Patience::new(api, timeout))).await?
        };
        let (text, view) = self.merge(api, endpoints, &path, credential)?;
        if path == Path::new("-") {
            out.raw(text.as_bytes())?;
        } else {
            write(&path, &text)?;
            out.show(&view)?;
        }
        if let Some(node) = &view.depends_on {
            print_notice(&format!(
                "this kubeconfig depends on one machine: kubectl fails while {node} is down\n\
                 three control-plane nodes with a floating address avoid that; see docs/guide/access.md"
            ));
        }
        Ok(())
    }

    async fn request_when_usable(
        &self,
        api: &mut ApiClient,
        patience: Patience,
    ) -> Result<(KubeconfigReply, KeyPair), CommandFailure> {
        let credential = loop {
            wait::until_ready(api, patience).await?;
            match self.request(api).await {
                Err(error) if error.is_transient() && Instant::now() < patience.deadline => {}
                other => break other?,
            }
        };
        // Such a kubeconfig may be for another machine, or kubectl takes another way to the API.
        let has_proxy = ["HTTPS_PROXY", "https_proxy"]
            .iter()
            .any(|name| env::var_os(name).is_some_and(|value| !value.is_empty()));
        if !self.embed && self.server.is_none() && !has_proxy {
            let server = published_server(api).unwrap_or_else(|| credential.0.server.clone());
            wait::until_usable(&server, &credential, patience).await?;
        }
        Ok(credential)
    }

    /// The command without options.
    fn plain() -> Self {
        Self {
            file: None,
            role: KubernetesRole::Admin,
            ttl: Duration::from_hours(1),
            embed: false,
            server: None,
            name: None,
            force: false,
            no_wait: false,
            credential: false,
        }
    }

    /// Returns the text of the file with the cluster in it.
    fn merge(
        self,
        api: &ApiClient,
        endpoints: &[String],
        path: &Path,
        (reply, key): (KubeconfigReply, KeyPair),
    ) -> Result<(String, KubeconfigView), CommandFailure> {
        if let Some(path) = self.cache_path(api.context())? {
            // It may be from an authority that a rotation drops. There may be none.
            files::remove(&path).ok();
        }
        let encoded = |text: &str| BASE64.encode(text.as_bytes());
        let user = if self.embed {
            json!({"client-certificate-data": encoded(&reply.certificate_pem), "client-key-data": encoded(&key.to_pem())})
        } else {
            json!({"exec": self.exec_config(api, endpoints)?})
        };
        // The cluster knows nothing about another URL that the operator gives.
        let is_known = self.server.as_ref().is_none_or(|given| *given == reply.server);
        let depends_on = non_empty(reply.depends_on).filter(|_| is_known);
        let server = self.server.or_else(|| published_server(api)).unwrap_or(reply.server.clone());
        let mut cluster =
            json!({"server": server, "certificate-authority-data": encoded(&reply.authority_pem)});
        if let Some(name) = non_empty(reply.tls_server_name).filter(|_| server == reply.server) {
            cluster["tls-server-name"] = name.into();
        }
        let entries = Entries {
            name: self.name.unwrap_or_else(|| {
                format!("{}@{}", self.role.parts().0, api.context().description.cluster_name)
            }),
            cluster,
            user,
        };
        let known = if path == Path::new("-") { Zeroizing::default() } else { read(path)? };
        let config = entries
            .merge_into(&known, self.force)
            .map_err(|why| KubeconfigError::Merge { path: path.to_owned(), why })?;
        let text = serde_saphyr::to_string(&config).map_err(io::Error::other)?;
        let expires = rfc3339(reply.expires_ms).filter(|_| self.embed);
        let (file, context) = (path.to_owned(), entries.name);
        Ok((text, KubeconfigView { file, context, server, expires, depends_on }))
    }

    async fn request(&self, api: &mut ApiClient) -> Result<(KubeconfigReply, KeyPair), CallError> {
        let key = KeyPair::generate();
        let message = KubeconfigRequest {
            certificate_request: key.request(),
            ttl_ms: whole_millis(self.ttl),
            role: self.role.parts().1.into(),
        };
        let what = "get a client certificate for Kubernetes";
        let reply = api.kubeconfig(what, message).await?;
        Ok((reply, key))
    }

    /// Returns the command by which kubectl gets its credential, in any directory and environment.
    fn exec_config(&self, api: &ApiClient, endpoints: &[String]) -> Result<Value, KubeconfigError> {
        let context = std::path::absolute(&api.context().directory)?;
        let mut arguments = vec![
            "kubeconfig".to_owned(),
            "--credential".to_owned(),
            format!("--context={}", context.display()),
            format!("--role={}", self.role.parts().0),
            format!("--ttl={}s", self.ttl.as_secs().max(1)),
        ];
        arguments.extend(endpoints.iter().map(|endpoint| format!("--endpoint={endpoint}")));
        Ok(
            json!({"apiVersion": EXEC_API, "command": env::current_exe()?.to_string_lossy(), "args": arguments}),
        )
    }

    /// Returns the file in which the credential is kept.
    fn cache_path(&self, context: &ClusterContext) -> Result<Option<PathBuf>, CommandFailure> {
        let inputs = format!(
            "{:?}",
            (
                context.description.cluster_id.map(|id| id.to_string()),
                context.identity()?.public_key().to_string(),
                self.role,
                self.ttl
            )
        );
        let name = HEXLOWER.encode(digest(&SHA256, inputs.as_bytes()).as_ref());
        Ok(env::home_dir().map(|home| home.join(".kube/cache/muster").join(name)))
    }

    /// Returns an `ExecCredential`. kubectl asks at each of its runs, and each certificate is an entry of the
    /// audit log. So one is kept for most of its lifetime.
    async fn exec_credential(&self, api: &mut ApiClient) -> Result<Value, CommandFailure> {
        let path = self.cache_path(api.context())?;
        let kept = path.as_ref().and_then(|path| {
            serde_json::from_str::<Value>(&files::read(path, MAX_FILE).ok()?).ok()
        });
        // Times of one form compare as text.
        let needed = rfc3339(UnixMillis::from(now()).saturating_add(self.ttl / 10).as_millis());
        if let Some(kept) = kept
            && ExecCredential::deserialize(&kept)
                .is_ok_and(|it| it.status.expiration_timestamp > needed)
        {
            return Ok(kept);
        }
        let (reply, key) = self.request(api).await?;
        let credential = json!({
            "apiVersion": EXEC_API,
            "kind": "ExecCredential",
            "status": {
                "clientCertificateData": reply.certificate_pem,
                "clientKeyData": *key.to_pem(),
                "expirationTimestamp": rfc3339(reply.expires_ms),
            },
        });
        if let Some(path) = path {
            // Without the file the next run asks the cluster.
            write(&path, &credential.to_string()).ok();
        }
        Ok(credential)
    }
}

/// Returns an admin's access to Kubernetes' API. `server` replaces the URL that the cluster names.
pub(super) async fn connect(
    api: &mut ApiClient,
    server: Option<String>,
) -> Result<KubernetesApi, CommandFailure> {
    let credential = Kubeconfig::plain().request(api).await?;
    let server = server.or_else(|| published_server(api));
    let patience = Patience::new(api, Some(api.timeout()));
    wait::until_usable(server.as_ref().unwrap_or(&credential.0.server), &credential, patience).await
}

/// Returns the published URL of the node that has answered, in a local cluster that has such ports.
fn published_server(api: &ApiClient) -> Option<String> {
    let all = ClusterRecord::read(api.context().description.local.as_ref()?).ok()?.published();
    let own = all.iter().find(|(endpoint, _)| endpoint == api.endpoint());
    own.or(all.first()).map(|(_, server)| server.clone())
}

/// Returns the kubeconfig for a new local cluster. Fails if the cluster could not be added to it.
pub(super) fn plan_local(cluster: &str) -> Result<KubeconfigRecord, KubeconfigError> {
    let path = std::path::absolute(default_file().ok_or(KubeconfigError::NoFile)?)?;
    let name = format!("{}@{cluster}", KubernetesRole::Admin.parts().0);
    match has_name(&read(&path)?, &name) {
        Ok(false) => Ok(KubeconfigRecord { existed: path.symlink_metadata().is_ok(), file: path }),
        Ok(true) => Err(KubeconfigError::NameInUse { path, name }),
        Err(_) => Err(KubeconfigError::Malformed(path)),
    }
}

/// Adds a new local cluster to a kubeconfig.
pub(super) async fn add_local(api: &mut ApiClient, path: &Path) -> Result<(), CommandFailure> {
    let credential = Kubeconfig::plain().request(api).await?;
    let (text, _) = Kubeconfig::plain().merge(api, &[], path, credential)?;
    Ok(write(path, &text)?)
}

/// Removes a local cluster from its kubeconfig, and the credential that kubectl has kept.
pub(super) fn remove_local(
    added: &KubeconfigRecord,
    cluster: &ClusterRecord,
    context: Option<&ClusterContext>,
) -> Result<(), KubeconfigError> {
    let path = &added.file;
    let servers: Vec<_> = cluster.published().into_iter().map(|(_, server)| server).collect();
    match without_cluster(&read(path)?, &cluster.name, &servers) {
        Ok(None) => {}
        Ok(Some(rest)) if !added.existed && merge::is_empty(&rest) => files::remove(path)?,
        Ok(Some(rest)) => write(path, &serde_saphyr::to_string(&rest).map_err(io::Error::other)?)?,
        Err(_) => return Err(KubeconfigError::Malformed(path.clone())),
    }
    let cached = context.and_then(|context| Kubeconfig::plain().cache_path(context).ok()?);
    Ok(cached.map_or(Ok(()), |path| files::remove(&path))?)
}

/// Reads a kubeconfig. A missing one is empty.
fn read(path: &Path) -> Result<Zeroizing<String>, FileError> {
    match files::read(path, MAX_FILE) {
        Err(error) if error.is_missing() => Ok(Zeroizing::default()),
        other => other,
    }
}

pub(super) fn server_url(text: &str) -> Result<String, &'static str> {
    text.starts_with("https://")
        .then(|| text.to_owned())
        .ok_or("expected a URL such as https://10.0.0.11:6443")
}

fn default_file() -> Option<PathBuf> {
    let listed = env::var_os("KUBECONFIG").unwrap_or_default();
    let first = env::split_paths(&listed).find(|path| !path.as_os_str().is_empty());
    first.or_else(|| Some(env::home_dir()?.join(".kube/config")))
}

/// Replaces a file, or the one that it links to.
fn write(path: &Path, text: &str) -> Result<(), FileError> {
    let path = path.canonicalize().unwrap_or_else(|_| path.to_owned());
    path.parent().map_or(Ok(()), files::create_private_directory)?;
    files::replace(&path, text.as_bytes())
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct KubeconfigView {
    file: PathBuf,
    context: String,
    server: String,
    /// `None` if kubectl gets new certificates by itself.
    expires: Option<String>,
    /// The node without which `server` does not answer.
    depends_on: Option<String>,
}

impl Render for KubeconfigView {
    fn prose(&self) -> String {
        let Self { file, context, server, expires, .. } = self;
        let until = expires.as_ref().map_or_default(|time| format!(" It is valid until {time}."));
        let option = if default_file().as_ref() == Some(file) {
            String::new()
        } else {
            format!(" --kubeconfig {}", file.display())
        };
        format!(
            "The current context of {} is now {context}, at {server}.{until}\n\nTry:\n  kubectl{option} get pods -A",
            file.display()
        )
    }
}
