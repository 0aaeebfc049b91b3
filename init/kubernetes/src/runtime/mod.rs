//! This node's container runtime, for operators. Nothing here needs kubelet or the API of Kubernetes.

mod ctr;
mod debug;
#[cfg(test)]
mod fuzz;
mod images;
mod listing;
mod reference;
mod terminal;
mod uploads;

use std::sync::Arc;

pub use debug::{DebugContainers, DebugEvent, DebugInput, DebugRequest, DebugSession};
pub use images::{ImageOverwritePolicy, ImageStore};
pub use listing::ContainerImage;
pub use reference::ImageReference;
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
