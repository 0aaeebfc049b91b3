//! The inventory learns of a creation before it is made, because the pass may end before it can record one.

use muster_kubernetes_objects::{FieldManager, ManagedObject, VersionInfo};
use muster_types::error::chain;
use muster_types::kubernetes::ObjectName;
use tracing::debug;

use super::discovery::Discovery;
use super::inventory::Inventory;
use crate::api::{ApiError, KubernetesApiClient};

/// Records the objects that an earlier pass has announced and created, and forgets the other announcements. That of an
/// object which cannot be read stays.
pub(super) async fn settle(
    client: &mut KubernetesApiClient,
    inventory: &mut Inventory,
) -> Result<(), ApiError> {
    let is_ours = |one: &FieldManager| one.manager == "musterd" && one.operation == "Apply";
    for (name, found) in find_all(client, inventory.announced()).await? {
        let applied = found.filter(|one| one.metadata.managed_fields.iter().any(is_ours));
        inventory.settle(&name, applied.map(|one| one.metadata.uid));
    }
    Ok(())
}

/// Announces those of the objects that are absent.
pub(super) async fn announce(
    client: &mut KubernetesApiClient,
    inventory: &mut Inventory,
    names: Vec<ObjectName>,
) -> Result<(), ApiError> {
    for (name, found) in find_all(client, names).await? {
        if found.is_none() {
            inventory.announce(&name);
        }
    }
    Ok(())
}

/// Omits the objects that cannot be read; their application reports that. Fails if the API as a whole does not answer.
async fn find_all(
    client: &mut KubernetesApiClient,
    names: Vec<ObjectName>,
) -> Result<Vec<(ObjectName, Option<ManagedObject>)>, ApiError> {
    let mut discovery = Discovery::default();
    let mut silent_groups = Vec::new();
    let mut all = Vec::new();
    for name in names {
        if silent_groups.contains(&name.api_version) {
            continue;
        }
        match find(client, &mut discovery, &name).await {
            Ok(found) => all.push((name, found)),
            Err(ApiError::NoAnswer(_)) => {
                client.get::<VersionInfo>("/version").await?;
                silent_groups.push(name.api_version);
            }
            Err(error) => debug!(object = %name, error = chain(&error), "cannot read an object"),
        }
    }
    Ok(all)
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
