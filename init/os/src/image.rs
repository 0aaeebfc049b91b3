//! The description of one image of the OS, and the names of its files in a release.

use std::path::Path;

use anyhow::{Context as _, Result, anyhow};
use aws_lc_rs::digest::{SHA256, digest};
use data_encoding::HEXLOWER;
use muster_boot::{Digest, InstalledRelease};
use muster_types::FeatureLevel;
use serde::{Deserialize, Serialize};

use crate::paths::PCR_KEY;

/// The file with the [`OsImage`].
pub const DESCRIPTION: &str = "os";
/// The erofs root.
pub const ROOT: &str = "os-root";
/// Its dm-verity hash tree.
pub const VERITY: &str = "os-verity";
/// The UKI: kernel, initrd and command line.
pub const KERNEL: &str = "os-kernel";

/// All files of an image.
pub const FILES: [&str; 4] = [DESCRIPTION, ROOT, VERITY, KERNEL];

/// What deploy/os/build.sh says about an image. Unknown fields are ignored.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct OsImage {
    pub version: String,
    /// The highest one that its `musterd` supports.
    pub feature_level: FeatureLevel,
    /// Version of its etcd.
    pub etcd: String,
    /// Of dm-verity, in hexadecimal. The root has the digest of the kernel, so this identifies the image.
    pub root_hash: String,
    /// That of the UKI.
    pub command_line: String,
    /// SHA-256 of the public key of its policy for the TPM. Only a signed image has one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pcr_key: Option<String>,
}

/// Returns [`OsImage::pcr_key`] of the running image.
pub fn running_pcr_key() -> Option<String> {
    Some(HEXLOWER.encode(digest(&SHA256, &std::fs::read(PCR_KEY).ok()?).as_ref()))
}

/// Returns true if the running image is signed.
pub fn is_signed() -> bool {
    Path::new(PCR_KEY).exists()
}

impl OsImage {
    pub fn read(path: &Path) -> Result<Self> {
        let bytes =
            std::fs::read(path).with_context(|| format!("cannot read {}", path.display()))?;
        Self::parse(&bytes).with_context(|| format!("{}", path.display()))
    }

    fn parse(bytes: &[u8]) -> Result<Self> {
        let image: Self =
            serde_json::from_slice(bytes).context("cannot read the image's description")?;
        let is_hash =
            image.root_hash.len() == 64 && image.root_hash.bytes().all(|b| b.is_ascii_hexdigit());
        let has_control = [&image.version, &image.command_line]
            .iter()
            .any(|text| text.contains(char::is_control));
        if is_hash && !has_control {
            Ok(image)
        } else {
            Err(anyhow!("is no description of an image"))
        }
    }

    /// Returns the UUIDs of its root and verity partitions. The initrd finds them as the halves of the root hash.
    pub fn partition_uuids(&self) -> [String; 2] {
        let (root, verity) = self.root_hash.split_at(32);
        [root, verity].map(|h| [&h[..8], &h[8..12], &h[12..16], &h[16..20], &h[20..]].join("-"))
    }

    /// Returns the name in the boot record of an image that came with a medium, and not with a release.
    pub fn as_installed(&self) -> InstalledRelease {
        InstalledRelease {
            version: self.version.as_str().into(),
            digest: Digest::of(self.root_hash.as_bytes()),
            feature_level: self.feature_level,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_description_keeps_its_format_and_names_its_partitions() {
        let image = OsImage {
            version: "0.1.0+os.1".to_owned(),
            feature_level: FeatureLevel(5),
            etcd: "3.5.30".to_owned(),
            root_hash: "0123456789abcdef".repeat(3) + "ffffffffffffffff",
            command_line: "ro".to_owned(),
            pcr_key: None,
        };
        let stored =
            muster_compat::check("node/os-image.json", &serde_json::to_vec(&image).unwrap());
        assert_eq!(OsImage::parse(&stored).unwrap(), image);
        assert_eq!(image.partition_uuids()[1], "01234567-89ab-cdef-ffff-ffffffffffff");
        for wrong in [
            OsImage { root_hash: "ab".to_owned(), ..image.clone() },
            OsImage { command_line: "ro\nefi /other".to_owned(), ..image },
        ] {
            OsImage::parse(&serde_json::to_vec(&wrong).unwrap()).unwrap_err();
        }
    }
}
