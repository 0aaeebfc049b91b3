//! The platforms, and how a machine recognises its own.

use std::fmt;
use std::str::FromStr;

use muster_types::text::quoted;
use serde::{Deserialize, Serialize};

use crate::run::read_text;

/// The chassis asset tag that tells Azure from any other Hyper-V.
const AZURE_TAG: &str = "7783-7084-3265-9085-8269-3286-77";

/// Product names or asset tags of Nova and of the clouds that are built on it.
const OPENSTACK_NAMES: [&str; 5] =
    ["OpenStack Nova", "OpenStack Compute", "OpenTelekomCloud", "SAP CCloud VM", "HUAWEICLOUD"];

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Platform {
    /// None of the others.
    #[default]
    Metal,
    NoCloud,
    OpenStack,
    Aws,
    Gcp,
    Azure,
    Hetzner,
    Vmware,
}

impl Platform {
    pub const ALL: [Self; 8] = [
        Self::Metal,
        Self::NoCloud,
        Self::OpenStack,
        Self::Aws,
        Self::Gcp,
        Self::Azure,
        Self::Hetzner,
        Self::Vmware,
    ];

    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Metal => "metal",
            Self::NoCloud => "nocloud",
            Self::OpenStack => "openstack",
            Self::Aws => "aws",
            Self::Gcp => "gcp",
            Self::Azure => "azure",
            Self::Hetzner => "hetzner",
            Self::Vmware => "vmware",
        }
    }

    /// Returns true if it has a metadata service, and a network that carries only the addresses it has assigned.
    pub const fn is_cloud(self) -> bool {
        !matches!(self, Self::Metal | Self::NoCloud | Self::Vmware)
    }
}

impl fmt::Display for Platform {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

impl FromStr for Platform {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        Self::ALL.into_iter().find(|platform| platform.as_str() == text).ok_or_else(|| {
            format!("{} is not one of {}", quoted(text), Self::ALL.map(Self::as_str).join(", "))
        })
    }
}

/// What the firmware says about the machine's maker.
#[derive(Debug)]
pub(super) struct Dmi {
    pub(super) vendor: String,
    pub(super) product: String,
    pub(super) asset_tag: String,
}

impl Dmi {
    pub(super) fn read() -> Self {
        let [vendor, product, asset_tag] = ["sys_vendor", "product_name", "chassis_asset_tag"]
            .map(|name| read_text(format!("/sys/class/dmi/id/{name}")));
        Self { vendor, product, asset_tag }
    }

    /// `OpenStack` may run on another vendor's hypervisor, so it comes first.
    pub(super) fn platform(&self) -> Platform {
        match (self.vendor.as_str(), self.product.as_str(), self.asset_tag.as_str()) {
            (_, product, tag) if [product, tag].iter().any(|one| OPENSTACK_NAMES.contains(one)) => {
                Platform::OpenStack
            }
            (_, _, AZURE_TAG) => Platform::Azure,
            (_, "Google Compute Engine", _) => Platform::Gcp,
            ("Amazon EC2", ..) => Platform::Aws,
            ("Hetzner", "vServer", _) => Platform::Hetzner,
            ("VMware, Inc.", ..) => Platform::Vmware,
            _ => Platform::Metal,
        }
    }
}
