//! The inventory as a Secret. It names the objects that Muster may delete, so only admins may write it.

use data_encoding::BASE64;
use serde_json::{Value, json};

use super::inventory::Inventory;
use crate::api::{ApiError, KubernetesApiClient, WriteVerb, text};

const SECRETS: &str = "/api/v1/namespaces/kube-system/secrets";
const NAME: &str = "muster-manifests";

/// The inventory as it was last read or written.
#[derive(Debug)]
pub(super) struct StoredInventory {
    pub(super) inventory: Inventory,
    /// Resource version of the Secret; null while there is none.
    version: Value,
}

impl StoredInventory {
    pub(super) async fn read(
        client: &mut KubernetesApiClient,
        cluster: &str,
    ) -> Result<Self, ApiError> {
        let mut secret = match client.get(&format!("{SECRETS}/{NAME}")).await {
            Err(error) if error.is_not_found() => Value::Null,
            secret => secret?,
        };
        // A damaged one counts as empty: every object is applied again, and none is deleted.
        let bytes =
            BASE64.decode(text(&secret["data"]["inventory"]).as_bytes()).unwrap_or_default();
        let inventory = serde_json::from_slice::<Inventory>(&bytes).unwrap_or_default();
        Ok(Self {
            inventory: inventory.of_cluster(cluster),
            version: secret["metadata"]["resourceVersion"].take(),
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
            Value::Null => (WriteVerb::Create, SECRETS.to_owned()),
            _ => (WriteVerb::Merge, format!("{SECRETS}/{NAME}")),
        };
        let mut stored: Value = client.send(verb, &path, &secret.to_string()).await?;
        *self =
            Self { inventory: new.clone(), version: stored["metadata"]["resourceVersion"].take() };
        Ok(())
    }
}
