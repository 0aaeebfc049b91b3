//! Types shared by all parts of Muster: identifiers, names, numbers, roles, times, versions, the description
//! of an etcd member, and the bounds of what crosses the network. Plain data: no I/O, no clock, no runtime.

pub mod address;
pub mod backoff;
pub mod concurrency;
pub mod dns;
pub mod error;
pub mod etcd;
pub mod format;
pub mod gate;
pub mod id;
pub mod kubernetes;
pub mod limits;
pub mod name;
mod node_map;
mod node_selector;
pub mod number;
mod operator_key;
pub mod pod_network;
pub mod rate;
pub mod role;
mod subnet;
pub mod text;
pub mod time;
mod unit_documents;
pub mod version;
pub mod wire;

pub use id::{ClusterId, NodeId, PublicKey};
pub use name::NodeName;
pub use node_map::NodeMap;
pub use node_selector::{NodeSelector, NodeSelectorError};
pub use operator_key::{OperatorKey, P256Point};
pub use role::{OperatorRole, Role};
pub use subnet::Subnet;
pub use time::{DurationMillis, UnixMillis};
pub use unit_documents::{HOST_DROP_IN_DIR, UnitDocuments, UnitFile, UnitFiles};
pub use version::{ConfigVersion, FeatureLevel, LogIndex, Timeline, VersionText};

/// The files of a cluster's configuration: the text of each by its name.
pub type ConfigFiles = std::collections::BTreeMap<String, String>;

/// The version of this build, as every node and `musterctl` report it.
pub const VERSION: &str = env!("CARGO_PKG_VERSION");

/// UDP (QUIC) and TCP (operator API) port of every node, unless the config says otherwise.
pub const DEFAULT_PORT: u16 = 50_000;

/// Port of etcd's clients on every control-plane node (IANA: etcd-client).
pub const ETCD_CLIENT_PORT: u16 = 2379;

/// Port of etcd's peers on every control-plane node (IANA: etcd-server).
pub const ETCD_PEER_PORT: u16 = 2380;

/// The name of the file of the configuration that the MusterConfig object owns.
pub const OBJECT_FILE: &str = "musterconfig-object.yaml";
