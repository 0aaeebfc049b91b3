//! The inputs of the last zone, in a file. Pods keep running while `musterd` restarts, and the next process answers
//! from this file until it has reached the API.

use std::path::PathBuf;
use std::{fs, io};

use muster_files::{PRIVATE_MODE, create_private_directory, parent, replace_if_changed};
use muster_types::ClusterId;
use muster_types::kubernetes::ClusterNetwork;
use serde::{Deserialize, Serialize};

use super::objects::{EndpointSlice, Service};
use super::zone::Zone;
use crate::api::watch::WatchedObjects;

/// Largest file, in bytes: it is in memory. It is enough for about 25,000 services with ten endpoints each.
const MAX_SIZE: usize = 16 << 20;

/// The file, and the cluster that this node belongs to.
#[derive(Debug, Clone)]
pub(super) struct LastZone {
    pub(super) path: PathBuf,
    pub(super) cluster: ClusterId,
}

/// The file's content. Each object has its namespace and its name.
#[derive(Serialize, Deserialize)]
struct Content {
    cluster: ClusterId,
    services: Vec<((String, String), Service)>,
    slices: Vec<((String, String), EndpointSlice)>,
}

impl LastZone {
    /// Returns the zone of an earlier process. Its services are unknown if the file is missing, damaged, or of
    /// another cluster. Blocks.
    pub(super) fn read(&self, network: &ClusterNetwork) -> Zone {
        let bytes = fs::read(&self.path).unwrap_or_default();
        let mut zone = Zone::new(network);
        if let Ok(Content { cluster, services, slices }) = serde_json::from_slice(&bytes)
            && cluster == self.cluster
        {
            zone = zone.with(services.into_iter().collect(), slices.into_iter().collect());
            zone.is_restored = true;
        }
        zone
    }

    /// Replaces the file. A failure deletes the old one, which would fall behind indefinitely. Blocks.
    pub(super) fn write(
        &self,
        services: WatchedObjects<Service>,
        slices: WatchedObjects<EndpointSlice>,
    ) -> io::Result<()> {
        let content = Content {
            cluster: self.cluster,
            services: services.into_iter().collect(),
            slices: slices.into_iter().collect(),
        };
        let written = self.replace(&content);
        if written.is_err() {
            fs::remove_file(&self.path).ok();
        }
        written
    }

    fn replace(&self, content: &Content) -> io::Result<()> {
        let bytes = serde_json::to_vec(content)?;
        if bytes.len() > MAX_SIZE {
            return Err(io::Error::other(format!("it has more than {MAX_SIZE} bytes")));
        }
        create_private_directory(parent(&self.path))?;
        Ok(replace_if_changed(&self.path, &bytes, PRIVATE_MODE)?)
    }
}
