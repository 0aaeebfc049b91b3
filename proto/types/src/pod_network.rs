//! Settings of the built-in pod network.

use serde::{Deserialize, Serialize};

/// The way of packets to the pods of another node.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum PodRouting {
    /// A route to the node's address. Clusters from before feature level 5 have it.
    #[default]
    Direct,
    /// Direct to the nodes on this link, and VXLAN to the others.
    Auto,
    Vxlan,
}

impl PodRouting {
    pub const ALL: [Self; 3] = [Self::Auto, Self::Direct, Self::Vxlan];

    /// Its name in the configuration.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Direct => "direct",
            Self::Auto => "auto",
            Self::Vxlan => "vxlan",
        }
    }

    pub const fn is_direct(&self) -> bool {
        matches!(self, Self::Direct)
    }
}

/// The pod network in the cluster's configuration. A node follows a change when its kubelet restarts.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PodNetworkSettings {
    /// `None` for the one that Kubernetes was enabled with.
    pub routing: Option<PodRouting>,
    /// Upper limit for the MTU of pods, in bytes.
    pub mtu: Option<u16>,
}
