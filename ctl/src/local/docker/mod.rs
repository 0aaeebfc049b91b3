//! Nodes as containers of the node image (`deploy/image.sh`), on a Docker network of their own.

mod command;
mod containers;
mod engine;
mod error;
mod ports;
mod record;

pub(crate) use self::containers::DockerOptions;
pub(crate) use self::engine::{DockerEngine, docker_subnets};
pub(crate) use self::error::DockerError;
pub(crate) use self::record::DockerRecord;
