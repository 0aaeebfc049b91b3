//! Calls about images and containers to the container runtime, by gRPC.

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use std::time::Duration;

use muster_types::error::chain;
use muster_types::text::{sanitize, sanitize_within};
use tokio::net::UnixStream;
use tokio::time::{sleep, timeout};
use tonic::metadata::MetadataValue;
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Request, Response, Status};
use tracing::warn;

use self::generated::cri::image_service_client::ImageServiceClient;
use self::generated::cri::runtime_service_client::RuntimeServiceClient;
pub(crate) use self::generated::cri::{Container, Image, NamespaceMode, PodSandboxStatus};
use self::generated::{containerd, cri};
use crate::host::CONTAINERD_SOCKET;
use crate::registry_logins::RegistryLogin;

pub(crate) mod generated {
    #![allow(
        clippy::pedantic,
        clippy::enum_variant_names,
        clippy::allow_attributes_without_reason,
        clippy::clone_on_ref_ptr,
        missing_debug_implementations,
        unreachable_pub,
        unused_qualifications,
        reason = "generated code"
    )]

    pub(crate) mod cri {
        tonic::include_proto!("runtime.v1");
    }

    pub(super) mod containerd {
        tonic::include_proto!("containerd.services.images.v1");
    }

    pub(crate) mod content {
        pub(crate) mod v1 {
            tonic::include_proto!("containerd.services.content.v1");
        }
    }

    pub(crate) mod diff {
        pub(crate) mod v1 {
            tonic::include_proto!("containerd.services.diff.v1");
        }
    }

    pub(crate) mod snapshots {
        pub(crate) mod v1 {
            tonic::include_proto!("containerd.services.snapshots.v1");
        }
    }
}

/// The namespace of containerd that kubelet uses.
pub(crate) const KUBERNETES_NAMESPACE: &str = "k8s.io";

/// Time limit of a call that only asks.
const TIMEOUT: Duration = Duration::from_secs(30);

/// Bytes of a reply: a list of some ten thousand images.
const MAX_REPLY: usize = 16 << 20;

/// Bytes of an error. containerd names the image several times before the cause.
const MAX_ERROR: usize = 2048;

/// Time for which a trial sandbox must stay up.
const TRIAL_TIME: Duration = Duration::from_millis(100);

/// Trial sandboxes that may end early. kubelet stops those that it does not know, every 2 s.
const TRIALS: usize = 3;

/// A connection to a runtime. Dropping a call ends it in the runtime too.
#[derive(Debug)]
pub(crate) struct ImageClient(Channel);

impl ImageClient {
    pub(crate) async fn connect(socket: &str) -> io::Result<Self> {
        let silent = |error: io::Error| {
            io::Error::other(if socket == CONTAINERD_SOCKET {
                format!("containerd does not answer ({error}); see `musterctl services -n all`")
            } else {
                format!("the container runtime does not answer at {socket} ({error}); start it")
            })
        };
        // tonic's error would bury the cause.
        UnixStream::connect(socket).await.map_err(silent)?;
        let endpoint = Endpoint::from_shared(format!("unix://{socket}"));
        Ok(Self(endpoint.map_err(io::Error::other)?.connect_lazy()))
    }

    pub(crate) fn channel(&self) -> Channel {
        self.0.clone()
    }

    fn cri(&self) -> ImageServiceClient<Channel> {
        ImageServiceClient::new(self.0.clone()).max_decoding_message_size(MAX_REPLY)
    }

    /// Returns the images that kubelet sees.
    pub(crate) async fn list(&self) -> io::Result<Vec<Image>> {
        Ok(ask(self.cri().list_images(cri::ListImagesRequest {})).await?.images)
    }

    /// Returns a directory on the disk of the images, if this process sees it.
    pub(crate) async fn directory(&self) -> Option<PathBuf> {
        let reply = ask(self.cri().image_fs_info(cri::ImageFsInfoRequest {})).await.ok()?;
        let first = reply.image_filesystems.into_iter().next()?;
        Some(PathBuf::from(first.fs_id?.mountpoint)).filter(|path| path.exists())
    }

    /// Pulls and unpacks an image, without a time limit. containerd gives a login only to its host.
    pub(crate) async fn pull(
        &self,
        image: &str,
        login: Option<(&str, &RegistryLogin)>,
    ) -> io::Result<()> {
        let auth = login.map(|(host, login)| {
            let RegistryLogin { username, password, identity_token } = login.clone();
            let server_address = format!("https://{host}");
            cri::AuthConfig { username, password, server_address, identity_token }
        });
        let image = Some(cri::ImageSpec { image: image.to_owned() });
        let pulled = Box::pin(self.cri().pull_image(cri::PullImageRequest { image, auth })).await;
        pulled.map(drop).map_err(|status| failure(&status))
    }

    /// Returns the digest of each image in a namespace of containerd, by its name. Other runtimes refuse.
    pub(crate) async fn digests(
        &self,
        namespace: &'static str,
    ) -> io::Result<BTreeMap<String, String>> {
        let request = in_namespace(namespace, containerd::ListImagesRequest {});
        let client = containerd::images_client::ImagesClient::new(self.0.clone());
        let reply = ask(client.max_decoding_message_size(MAX_REPLY).list(request)).await?;
        let entry = |image: containerd::Image| {
            (sanitize(&image.name), sanitize(&image.target.unwrap_or_default().digest))
        };
        Ok(reply.images.into_iter().map(entry).collect())
    }
}

/// A connection to a runtime, for its containers.
#[derive(Debug)]
pub(crate) struct ContainerClient(Channel);

impl ContainerClient {
    pub(crate) async fn connect(socket: &str) -> io::Result<Self> {
        ImageClient::connect(socket).await.map(|client| Self(client.0))
    }

    fn cri(&self) -> RuntimeServiceClient<Channel> {
        RuntimeServiceClient::new(self.0.clone()).max_decoding_message_size(MAX_REPLY)
    }

    pub(crate) async fn running(&self) -> io::Result<Vec<Container>> {
        let state =
            cri::ContainerStateValue { state: cri::ContainerState::ContainerRunning.into() };
        let filter = Some(cri::ContainerFilter { state: Some(state) });
        Ok(ask(self.cri().list_containers(cri::ListContainersRequest { filter })).await?.containers)
    }

    pub(crate) async fn sandbox_of(&self, container: &Container) -> io::Result<PodSandboxStatus> {
        let request =
            cri::PodSandboxStatusRequest { pod_sandbox_id: container.pod_sandbox_id.clone() };
        Ok(ask(self.cri().pod_sandbox_status(request)).await?.status.unwrap_or_default())
    }

    /// Starts a sandbox in the host's network, below this cgroup, and removes it again.
    pub(crate) async fn try_sandbox(&self, cgroup: &str) -> io::Result<()> {
        for _ in 0..TRIALS {
            let started = ask(self.cri().run_pod_sandbox(trial_sandbox(cgroup))).await?;
            let id = || started.pod_sandbox_id.clone();
            sleep(TRIAL_TIME).await;
            let request = cri::PodSandboxStatusRequest { pod_sandbox_id: id() };
            let reply = ask(self.cri().pod_sandbox_status(request)).await;
            // That stops it first. kubelet removes one that stays.
            let request = cri::RemovePodSandboxRequest { pod_sandbox_id: id() };
            if let Err(error) = ask(self.cri().remove_pod_sandbox(request)).await {
                warn!(error = chain(&error), "cannot remove a trial sandbox");
            }
            let status = reply.ok().and_then(|reply| reply.status);
            if status.is_some_and(|status| status.state() == cri::PodSandboxState::SandboxReady) {
                return Ok(());
            }
        }
        Err(io::Error::other("a new sandbox ends at once"))
    }

    /// Kills what is left in a sandbox, and takes it off the network. A sandbox that is gone is no error.
    pub(crate) async fn stop_sandbox(&self, id: &str) -> io::Result<()> {
        let request = cri::StopPodSandboxRequest { pod_sandbox_id: id.to_owned() };
        match Box::pin(self.cri().stop_pod_sandbox(request)).await {
            Err(status) if status.code() != Code::NotFound => Err(failure(&status)),
            _ => Ok(()),
        }
    }

    /// Runs a command in a container, without a time limit.
    pub(crate) async fn exec(&self, container: &Container, cmd: Vec<String>) -> io::Result<()> {
        let request = cri::ExecSyncRequest { container_id: container.id.clone(), cmd };
        Box::pin(self.cri().exec_sync(request)).await.map(drop).map_err(|status| failure(&status))
    }

    /// Sends the container its stop signal, and kills it after `grace`. Returns when it has ended.
    pub(crate) async fn stop(&self, container: &Container, grace: Duration) -> io::Result<()> {
        let timeout = i64::try_from(grace.as_millis().div_ceil(1_000)).unwrap_or(i64::MAX);
        let request = cri::StopContainerRequest { container_id: container.id.clone(), timeout };
        Box::pin(self.cri().stop_container(request))
            .await
            .map(drop)
            .map_err(|status| failure(&status))
    }
}

fn trial_sandbox(cgroup: &str) -> cri::RunPodSandboxRequest {
    let metadata = cri::PodSandboxMetadata {
        name: "trial".to_owned(),
        uid: format!("{:032x}", rand::random::<u128>()),
        namespace: "muster".to_owned(),
    };
    let namespace_options = Some(cri::NamespaceOption { network: NamespaceMode::Node.into() });
    let linux = cri::LinuxPodSandboxConfig {
        cgroup_parent: cgroup.to_owned(),
        security_context: Some(cri::LinuxSandboxSecurityContext { namespace_options }),
    };
    let config = cri::PodSandboxConfig { metadata: Some(metadata), linux: Some(linux) };
    cri::RunPodSandboxRequest { config: Some(config) }
}

/// Returns a request of containerd's own API.
pub(crate) fn in_namespace<T>(namespace: &'static str, message: T) -> Request<T> {
    let mut request = Request::new(message);
    request.metadata_mut().insert("containerd-namespace", MetadataValue::from_static(namespace));
    request
}

pub(crate) fn ask<T>(
    call: impl Future<Output = Result<Response<T>, Status>>,
) -> impl Future<Output = io::Result<T>> {
    let call = Box::pin(call);
    async {
        let silent = |_| io::Error::other(format!("the runtime has not answered in {TIMEOUT:?}"));
        let reply = timeout(TIMEOUT, call).await.map_err(silent)?;
        reply.map(Response::into_inner).map_err(|status| failure(&status))
    }
}

pub(crate) fn failure(status: &Status) -> io::Error {
    let mut why = sanitize_within(status.message(), MAX_ERROR);
    if status.code() == Code::Unimplemented {
        why.push_str("; the runtime must serve version 1 of CRI");
    }
    let kind = match status.code() {
        Code::NotFound => io::ErrorKind::NotFound,
        Code::InvalidArgument => io::ErrorKind::InvalidInput,
        _ => io::ErrorKind::Other,
    };
    io::Error::new(kind, why)
}
