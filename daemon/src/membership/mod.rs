//! Membership of this node, and its view of the other members.

pub mod address_selection;
pub mod check;
pub(crate) mod claim;
pub(crate) mod clock_follower;
pub mod cluster_view;
pub mod directory;
pub mod former_cluster;
pub mod founding;
pub(crate) mod handover;
pub mod instance;
pub(crate) mod key_erasure;
pub mod new_identity;
pub mod node_reset;
pub mod own_addresses;
pub(crate) mod referral;
pub mod report;
pub mod role_change;
pub(crate) mod twins;
