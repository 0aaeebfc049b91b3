//! Public paths of earlier releases. New code names a module by its folder.

pub use crate::config::agreed as agreed_config;
pub use crate::etcd::clients as etcd_clients;
pub use crate::etcd::restore;
pub use crate::etcd::saved_snapshots;
pub use crate::etcd::snapshot as etcd_snapshot;
pub use crate::health::status;
pub use crate::kubernetes::manifest_files;
pub use crate::machine::unit_orders;
pub use crate::membership::convert;
pub use crate::membership::node_reset;
pub use crate::membership::own_addresses;
pub use crate::node::compose;
pub use crate::node::member;
pub use crate::pki::certificate;
pub use crate::pki::kubernetes_keys;
pub use crate::pki::operator_reset;
pub use crate::pki::trust_store;
pub use crate::process::allocator;
pub use crate::process::args;
pub use crate::process::clock;
pub use crate::process::core_dump;
pub use crate::process::fatal;
pub use crate::process::log_output;
pub use crate::process::open_files;
pub use crate::process::restart;
pub use crate::process::tasks;
pub use crate::process::throttle;
pub use crate::rollout::disruptions;
pub use crate::rollout::fleet_lock;
pub use crate::rollout::hooks;
pub use crate::rollout::observer as rollout_observer;
pub use crate::rollout::user_check;
pub use crate::startup::node_paths;
pub use crate::startup::ports;
pub use crate::startup::prepare;
pub use crate::startup::state_dir;

pub mod controllers {
    pub use crate::api::hello::neighbours;
    pub use crate::audit::events;
    pub use crate::audit::file as audit_file;
    pub use crate::config;
    pub use crate::etcd;
    pub use crate::kubernetes;
    pub use crate::membership::check as membership_check;
    pub use crate::membership::cluster_view;
    pub use crate::membership::directory;
    pub use crate::membership::founding;
    pub use crate::membership::instance;
    pub use crate::membership::report;
    pub use crate::pki::renewal as certificate;
    pub use crate::raft::controllers::checkpoint;
    pub use crate::raft::controllers::cluster_time;
    pub use crate::raft::controllers::feature_level;
    pub use crate::raft::controllers::scrub;
    pub use crate::raft::controllers::voters;
    pub use crate::releases::controller as releases;

    pub mod rollout {
        use std::sync::Arc;

        use tokio_util::sync::CancellationToken;

        use crate::api::operator::OperatorContext;
        use crate::rollout::observer::RolloutObserver;

        /// Runs the controller with the operations of the operator API.
        pub async fn run(
            operators: Arc<OperatorContext>,
            observer: RolloutObserver,
            stop: CancellationToken,
        ) {
            crate::rollout::controller::run(operators, observer, stop).await;
        }
    }
}
