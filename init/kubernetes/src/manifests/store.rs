//! The inventory as a Secret. It names the objects that Muster may delete, so only admins may write it.

use data_encoding::BASE64;
use muster_kubernetes_objects::{AnyObject, Secret};
use serde_json::json;

use super::inventory::Inventory;
use crate::api::{ApiError, KubernetesApiClient, WriteVerb};

const SECRETS: &str = "/api/v1/namespaces/kube-system/secrets";
const NAME: &str = "muster-manifests";

/// The inventory as it was last read or written.
#[derive(Debug)]
pub(super) struct StoredInventory {
    pub(super) inventory: Inventory,
    /// Resource version of the Secret; `None` while there is none.
    version: Option<String>,
}

impl StoredInventory {
    pub(super) async fn read(
        client: &mut KubernetesApiClient,
        cluster: &str,
        former: Option<&str>,
    ) -> Result<Self, ApiError> {
        let secret = client.find::<Secret>(&format!("{SECRETS}/{NAME}")).await?;
        let encoded = secret.as_ref().and_then(|secret| secret.data.get("inventory")?.as_deref());
        // A damaged one counts as empty: every object is applied again, and none is deleted.
        let bytes = BASE64.decode(encoded.unwrap_or_default().as_bytes()).unwrap_or_default();
        let inventory = serde_json::from_slice::<Inventory>(&bytes).unwrap_or_default();
        Ok(Self {
            inventory: inventory.of_cluster(cluster, former),
            version: secret.map(|secret| secret.metadata.resource_version),
        })
    }

    /// Writes an inventory that differs. Fails with a conflict if another node has written one meanwhile.
    pub(super) async fn write(
        &mut self,
        client: &mut KubernetesApiClient,
        new: &Inventory,
    ) -> Result<(), ApiError> {
        if self.inventory == *new {
            return Ok(());
        }
        let secret = json!({
            "metadata": {"name": NAME, "resourceVersion": self.version},
            "data": {"inventory": BASE64.encode(json!(new).to_string().as_bytes())},
        });
        let (verb, path) = match self.version {
            None => (WriteVerb::Create, SECRETS.to_owned()),
            Some(_) => (WriteVerb::Merge, format!("{SECRETS}/{NAME}")),
        };
        let stored: AnyObject = client.send(verb, &path, &secret.to_string()).await?;
        *self = Self { inventory: new.clone(), version: Some(stored.metadata.resource_version) };
        Ok(())
    }
}
