//! Disks and files: faults under a running cluster, damaged files, power cuts.

mod damaged_files;
mod damaged_while_running;
mod disk_faults;
mod diverged_state;
mod old_states;
mod power_cut_cluster;
mod power_cut_files;
mod power_cut_slots;
mod power_cut_store;
mod rollback;
mod store_faults;
