//! The lab: hosts as network namespaces, real `musterd` processes in them, faults by name, waits
//! that name their condition. No mocks: everything that runs here is what operators run. The tests
//! themselves are in `e2e`.

pub mod absent_worker;
pub mod address_change;
pub mod attack;
pub mod checker;
pub mod cluster;
pub mod cluster_id_on_disk;
pub mod coredns;
pub mod ctl;
pub mod ctl_checks;
pub mod disk_images;
pub mod dns;
pub mod documented_steps;
mod etcd_alarm;
pub mod exclusive;
pub mod first_seconds;
pub mod floating;
pub mod healing;
pub mod installed;
pub mod lab;
pub mod loopback;
pub mod machines;
pub mod merging;
pub mod metrics;
pub mod old_states;
pub mod operator;
pub mod os_machine;
pub mod outages;
pub mod paused_etcd;
pub mod pod_network;
pub mod pods;
pub mod power_cut;
pub mod recovery;
pub mod releases;
pub mod report;
pub mod resource_usage;
pub mod s3;
pub mod secrets;
pub mod service_load;
pub mod state_disks;
pub mod steady_clients;
pub mod store;
pub mod takeover;
pub mod terminal;
pub mod updater;
pub mod version;
pub mod wait;
pub mod write_request;
pub mod writers;

pub use cluster::{ClusterPlan, DiscoveryMethod, LabCluster, eventually};
pub use lab::{Lab, LabHost, exclusive_scenario, scenario};
pub use paused_etcd::{PausedEtcd, PausedStep};
pub use report::report;
pub use version::DaemonVersion;
pub use wait::until;
