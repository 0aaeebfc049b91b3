//! Certificates, the trust store, and the reset of operator keys.

pub mod certificate;
pub mod etcd_clients;
pub(crate) mod imported_authorities;
pub mod kubernetes_keys;
pub mod operator_reset;
pub mod renewal;
pub mod trust_store;
