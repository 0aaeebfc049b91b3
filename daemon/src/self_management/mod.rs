//! The controllers with which the cluster does an operator's work by itself. They call [`crate::operations`].

pub(crate) mod gitops;
pub(crate) mod giving_way;
pub(crate) mod healing;
pub(crate) mod node_files;
pub(crate) mod survey;
