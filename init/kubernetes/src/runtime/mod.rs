//! This node's container runtime, for operators. Nothing here needs kubelet or the API of Kubernetes.

mod ctr;
mod debug;
#[cfg(test)]
mod fuzz;
mod images;
mod layer_client;
mod layer_files;
mod layer_graph;
mod layer_record;
mod layers;
mod listing;
mod reference;
mod sandbox_image;
mod terminal;
mod uploads;

use std::sync::Arc;

pub use debug::{DebugContainers, DebugEvent, DebugInput, DebugRequest, DebugSession};
pub use images::{ImageOverwritePolicy, ImageStore};
pub use layers::{LayerStore, UnpackReport};
pub use listing::ContainerImage;
pub use reference::ImageReference;
pub(crate) use sandbox_image::{SANDBOX_IMAGE, ensure_sandbox_image, has_sandbox_image};
pub use terminal::TerminalSize;
pub use uploads::{ArchiveDigest, UploadChunk};

use crate::host::KubernetesHost;

/// The images and the debug containers of this node.
#[derive(Debug)]
pub struct ContainerRuntime {
    pub images: Arc<ImageStore>,
    pub debug: Arc<DebugContainers>,
    /// False for a runtime that the host manages. With that one, images can only be listed and pulled.
    pub is_own: bool,
    pub(crate) socket: String,
}

impl ContainerRuntime {
    /// The caller runs [`Self::clean_up`].
    pub fn new(host: &KubernetesHost) -> Self {
        let (images, is_own) = (Arc::new(ImageStore::new(host)), host.cri_socket.is_none());
        let debug = Arc::new(DebugContainers::new(host, &images));
        Self { debug, images, is_own, socket: host.runtime_socket() }
    }

    /// Removes what interrupted calls have left. Runs until it is dropped.
    pub async fn clean_up(&self) {
        tokio::join!(Box::pin(self.images.clean_up()), Box::pin(self.debug.clean_up()));
    }
}

/// Puts links to containerd's socket and data at the paths that add-ons such as Spegel expect. Only for a machine that runs
/// no other containerd: Docker would take them for its own. Blocks.
pub fn link_usual_paths(host: &KubernetesHost) -> std::io::Result<()> {
    let (socket, data) =
        (host.runtime_socket().into(), host.state_dir.join(muster_types::kubernetes::CONTAINERD));
    std::fs::create_dir_all("/run/containerd")?;
    for (link, target) in
        [("/run/containerd/containerd.sock", socket), ("/var/lib/containerd", data)]
    {
        match std::os::unix::fs::symlink(target, link) {
            Err(error) if error.kind() != std::io::ErrorKind::AlreadyExists => return Err(error),
            _ => {}
        }
    }
    Ok(())
}
