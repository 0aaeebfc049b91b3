//! This node's containerd, for operators. Nothing here needs kubelet or the API of Kubernetes.

mod ctr;
mod debug;
#[cfg(test)]
mod fuzz;
mod images;
mod reference;
mod uploads;

use std::sync::Arc;

pub use debug::{DebugContainers, DebugEvent, DebugRequest, DebugSession};
pub use images::{Existing, Image, Images};
pub use reference::ImageReference;
pub use uploads::{ArchiveDigest, UploadChunk};

use crate::host::Host;

/// The images and the debug containers of this node.
#[derive(Debug)]
pub struct Runtime {
    pub images: Arc<Images>,
    pub debug: Arc<DebugContainers>,
}

impl Runtime {
    /// The caller runs [`Self::clean_up`].
    pub fn new(host: &Host) -> Self {
        let images = Arc::new(Images::new(host));
        Self { debug: Arc::new(DebugContainers::new(host, &images)), images }
    }

    /// Removes what interrupted calls have left. Runs until it is dropped.
    pub async fn clean_up(&self) {
        tokio::join!(Box::pin(self.images.clean_up()), Box::pin(self.debug.clean_up()));
    }
}
