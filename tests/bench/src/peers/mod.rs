//! Comparable programs, run as their users would.

pub mod etcd;
pub mod kubeadm;
pub mod serf;
