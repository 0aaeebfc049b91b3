//! The digest of manifests, programs and chunks: the same type by which the slots of a node know a release.

pub use muster_boot::{Digest, DigestError};
