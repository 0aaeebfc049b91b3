//! The inventory learns of a creation before it is made, because the pass may end before it can record one.

use muster_kubernetes_objects::{FieldManager, ManagedObject};
use muster_types::error::chain;
use muster_types::kubernetes::ObjectName;
use tracing::debug;

use super::discovery::Discovery;
use super::inventory::Inventory;
use crate::api::{ApiError, KubernetesApiClient};

/// Records the objects that an earlier pass has announced and created, and forgets the other announcements.
pub(super) async fn settle(client: &mut KubernetesApiClient, inventory: &mut Inventory) {
    let is_ours = |one: &FieldManager| one.manager == "musterd" && one.operation == "Apply";
    let mut discovery = Discovery::default();
    for name in inventory.announced() {
        match find(client, &mut discovery, &name).await {
            Ok(found) => {
                let applied = found.filter(|one| one.metadata.managed_fields.iter().any(is_ours));
                inventory.settle(&name, applied.map(|one| one.metadata.uid));
            }
            // The announcement stays for the next pass.
            Err(error) => debug!(object = %name, error = chain(&error), "cannot read an object"),
        }
    }
}

/// Announces those of the objects that are absent.
pub(super) async fn announce(
    client: &mut KubernetesApiClient,
    inventory: &mut Inventory,
    names: &[&ObjectName],
) {
    let mut discovery = Discovery::default();
    for name in names {
        // The application of the object reports an error.
        if matches!(find(client, &mut discovery, name).await, Ok(None)) {
            inventory.announce(name);
        }
    }
}

async fn find(
    client: &mut KubernetesApiClient,
    discovery: &mut Discovery,
    name: &ObjectName,
) -> Result<Option<ManagedObject>, ApiError> {
    match discovery.path(client, name).await? {
        Some(path) => client.find(&path).await,
        None => Ok(None),
    }
}
