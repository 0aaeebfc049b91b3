//! This node's containerd, for operators. Nothing here needs kubelet or the API of Kubernetes.

mod ctr;
#[cfg(test)]
mod fuzz;
mod images;
mod reference;
mod uploads;

pub use images::{Image, Images};
pub use reference::ImageReference;
pub use uploads::{ArchiveDigest, Chunk};

use crate::host::Host;

/// The images of this node.
#[derive(Debug)]
pub struct Runtime {
    pub images: Images,
}

impl Runtime {
    /// The caller runs [`Self::clean_up`].
    pub fn new(host: &Host) -> Self {
        Self { images: Images::new(host) }
    }

    /// Removes what interrupted calls have left. Runs until it is dropped.
    pub async fn clean_up(&self) {
        self.images.clean_up().await;
    }
}
