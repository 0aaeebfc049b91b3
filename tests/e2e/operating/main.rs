//! A node's start and local clusters, as an operator meets them on one machine.

mod bad_input;
mod components;
mod config;
mod dashboard;
mod first_release_keys;
mod import;
mod limits;
mod lists;
mod local;
mod log_destinations;
mod monitoring;
mod muster_init;
mod muster_os;
mod names;
mod ports;
mod python_client;
mod references;
mod release_push;
mod releases;
mod removals;
mod selected_nodes;
mod start;
mod stderr;
mod talos;
mod upgrade_image;
mod without_ssh;
